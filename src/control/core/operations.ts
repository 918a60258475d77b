/**
 * An operation is the durable record of a job: a change outside the metadata database, such as a compute start or an
 * upgrade. Its row is written before the work begins and closed afterwards. After a crash, job-recovery.ts repeats or
 * abandons the open operations. Steps and progress are only in memory.
 *
 * `begin` writes the row, in the same transaction as the metadata that the change concerns. `run` does the work, and
 * then marks the row `finished` or `failed` in the same transaction as the resulting metadata updates. `perform` does
 * both, for a job that writes no metadata beforehand.
 *
 * A job claims the locks of its kind with its row, waits for its turn in `run`, and releases them when the row closes.
 *
 * A job that can be cancelled runs only as long as its caller has the rights that the request used. They are checked
 * whenever the metadata behind them changes, and before each step and the commit, because a key also expires.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { withOutcome } from '../../api/jobs/interruptions.ts';
import { Job, JobCancelled, type JobRefs, type JobRunner } from '../../api/jobs/job.ts';
import { JOB_KINDS, type JobKind, type OperationAction, traitsOf } from '../../api/jobs/job-kinds.ts';
import { isPausable, pauseForTest } from '../../base/process/test-pause.ts';
import { StrataError, errorTable, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { labelOf } from '../metadata/branch-labels.ts';
import { IS_UNFINISHED } from '../metadata/conditions.ts';
import { db, lit } from '../metadata/query.ts';
import { type Caller, currentCaller, denialOf } from './caller.ts';
import { newOperationId } from './ids.ts';
import { JobLocks } from './job-locks.ts';
import { type Page, type PageRequest, decodeCursor, encodeCursor } from './pagination.ts';
import type { OperationRow, Metadata } from '../metadata/metadata.ts';

const CLOSE_DEADLINE_MS = 10_000;
const RETRY_DELAYS_MS = [100, 300, 1000, 3000, 10_000];
const HOUR_MS = 3_600_000;
const RETENTION_MS = 30 * 24 * HOUR_MS;
const DELETE_BATCH_SIZE = 1000;
const RIGHTS_TABLES = new Set(['api_keys', 'users', 'members', 'projects', 'branches']);

/** The `project_id` of the operations of the whole platform. */
export const NO_PROJECT = '';

export interface OperationOutcome<T> {
  /** Called on success, in the transaction that marks the operation `finished`. */
  readonly onFinished?: (result: T) => void;
  /** Called on failure, in the transaction that marks the operation `failed`. */
  readonly onFailed?: (error: StrataError) => void;
  /** Whether to retry the operation's work a limited number of times after a retryable error. */
  readonly retry?: boolean;
}

export class Operations implements JobRunner {
  readonly locks: JobLocks;
  readonly #metadata: Metadata;
  readonly #now: () => number;
  readonly #log: Logger;
  readonly #inFlight = new Set<Promise<unknown>>();
  readonly #stopping = new AbortController();
  readonly #jobs = new Map<string, Job>();
  readonly #callers = new WeakMap<Job, Caller>();
  /** For each recurring task that is running or has failed, the earliest time of its next attempt. */
  readonly #nextAttemptMs = new Map<string, number>();
  #nextDeletionAtMs = 0;

  constructor(metadata: Metadata, now: () => number, log: Logger) {
    this.locks = new JobLocks(metadata);
    this.#metadata = metadata;
    this.#now = now;
    this.#log = log;
    metadata.watch((changes) => {
      if (changes.some(({ table }) => RIGHTS_TABLES.has(table))) this.#jobs.forEach((job) => this.#authorize(job));
    });
  }

  /**
   * Inserts the operation's row, or throws `locked` if running work excludes it. Call it in the transaction that
   * records the change in the metadata.
   */
  begin(kind: JobKind, refs: JobRefs, status: 'running' | 'finished' = 'running'): string {
    return this.#insert(kind, JOB_KINDS[kind].action, refs, status);
  }

  /** Like `begin`, for a job that writes no metadata beforehand. */
  beginAlone(kind: JobKind, refs: JobRefs): string {
    // A release that does not know the kind recovers this action by only marking it as failed. Under `create_branch`,
    // it would create the branch again, and remove it after an error.
    return this.#insert(kind, 'apply_schema_from_branch', refs, 'running');
  }

  async perform<T>(kind: JobKind, refs: JobRefs, work: (job: Job) => Promise<T>): Promise<T> {
    return this.run(this.beginAlone(kind, refs), work);
  }

  #insert(kind: JobKind, action: OperationAction, refs: JobRefs, status: OperationRow['status']): string {
    this.locks.check(kind, refs);
    const now = this.#now();
    const id = newOperationId();
    const branch = this.#metadata.byId('branches', refs.branchId ?? null);
    this.#metadata.insert('operations', {
      id,
      project_id: refs.projectId ?? NO_PROJECT,
      branch_id: refs.branchId ?? null,
      branch_label: refs.label ?? (branch === undefined ? null : labelOf(this.#metadata, branch)),
      endpoint_id: refs.endpointId ?? null,
      kind,
      action,
      status,
      cancelled_at: null,
      committed_at: null,
      error: null,
      failures_count: 0,
      retry_at: null,
      created_at: now,
      updated_at: now,
    });
    if (status !== 'running') return id;
    this.#metadata.afterCommit(() => this.locks.claim(id, kind, refs));
    this.#bindToCaller(id, kind);
    return id;
  }

  /** Runs the work and closes the operation's row. Rejects with the work's error, converted to a `StrataError`. */
  async run<T>(id: string, work: (job: Job) => Promise<T>, outcome: OperationOutcome<T> = {}): Promise<T> {
    const job = this.job(id);
    for (let attempt = 0; ; attempt++) {
      let result: T;
      try {
        const turn = this.locks.turn(id, job.signal);
        if (turn !== undefined) await turn;
        if (isPausable) await this.#pause(id, 'start');
        result = await work(job);
        job.isCommitted = true;
        if (isPausable) await this.#pause(id, 'end');
      } catch (thrown) {
        // Interrupted work fails with arbitrary errors, such as a lost connection.
        let error = toStrataError(thrown instanceof JobCancelled ? thrown : (job.signal.reason ?? thrown));
        const delayMs = outcome.retry && errorTable[error.code].retry ? RETRY_DELAYS_MS[attempt] : undefined;
        if (delayMs !== undefined) {
          if (await this.#waitToRetry(id, error, delayMs)) continue;
          // The retry was cancelled because the platform is stopping. The operation stays unfinished, and the next
          // start recovers it.
          throw error;
        }
        // Release the locks even if the metadata cannot be written.
        this.locks.release(id);
        const kind = this.#metadata.byId('operations', id)?.kind;
        if (kind) error = withOutcome(error, kind, job.isCommitted);
        this.#metadata.transaction(() => {
          this.fail(id, error.message);
          outcome.onFailed?.(error);
        });
        throw error;
      }
      this.locks.release(id);
      this.#metadata.transaction(() => {
        this.finish(id);
        outcome.onFinished?.(result);
      });
      return result;
    }
  }

  /** Returns the job of an unfinished operation. */
  job(id: string): Job {
    const known = this.#jobs.get(id);
    if (known !== undefined) return known;
    const job: Job = new Job(id, {
      authorize: () => this.#authorize(job),
      onCancel: () => this.#metadata.update('operations', id, { cancelled_at: this.#now() }),
      onCommit: () => this.#metadata.update('operations', id, { committed_at: this.#now() }),
      onStep: (step) => {
        this.#log.info({ operation: id, step }, 'an operation began a step');
        return isPausable ? this.#pause(id, step) : undefined;
      },
    });
    this.#jobs.set(id, job);
    return job;
  }

  /** Ties a new job to the current request's caller. A follow's copy belongs to its project instead. */
  #bindToCaller(id: string, kind: JobKind): void {
    const caller = currentCaller();
    if (caller === undefined || !('right' in JOB_KINDS[kind]) || kind === 'follow_copy') return;
    const bind = (): void => {
      this.#callers.set(this.job(id), caller);
      this.#authorize(this.job(id));
    };
    this.#metadata.afterCommit(bind);
  }

  #authorize(job: Job): void {
    const caller = job.isCommitted || job.signal.aborted ? undefined : this.#callers.get(job);
    const denial = caller && denialOf(() => caller.requireAgain());
    if (denial !== undefined) job.cancel(denial);
  }

  running(id: string): Job | undefined {
    return this.#jobs.get(id);
  }

  /** Returns why the operation cannot be cancelled now, or undefined if it can. */
  cancelObstacle(row: OperationRow): string | undefined {
    const job = this.running(row.id);
    if (job === undefined && row.status !== 'running') return 'it has already ended';
    if (traitsOf(row).right === undefined) return `${row.kind ?? row.action} cannot be interrupted; wait until it ends`;
    return job?.isCommitted ? 'it is past its point of no return; wait until it ends' : undefined;
  }

  /** Deletes one batch of expired operations. It reads only the oldest rows, in the order of the primary key. */
  deleteExpired(): void {
    const nowMs = this.#now();
    if (nowMs < this.#nextDeletionAtMs) return;
    for (const [what, atMs] of this.#nextAttemptMs) if (atMs <= nowMs) this.#nextAttemptMs.delete(what);
    const oldest = db.selectFrom('operations').select('sequence').orderBy('sequence').limit(lit(DELETE_BATCH_SIZE));
    const expired = db
      .selectFrom('operations')
      .select('sequence')
      .where('sequence', 'in', oldest)
      .where('updated_at', '<', nowMs - RETENTION_MS)
      .where((eb) => eb.not(IS_UNFINISHED));
    const count = this.#metadata.has(expired)
      ? this.#metadata.run(db.deleteFrom('operations').where('sequence', 'in', expired))
      : 0;
    if (count < DELETE_BATCH_SIZE / 2) this.#nextDeletionAtMs = nowMs + HOUR_MS;
  }

  /**
   * Registers background work that no caller awaits. If the work fails, its error is logged. `idle()` waits for all
   * such work.
   */
  inBackground(what: string, work: Promise<unknown>): void {
    const logged = work.catch((error: unknown) => {
      if (!(error instanceof JobCancelled)) this.#log.error({ err: error }, `${what} failed`);
    });
    const tracked: Promise<unknown> = logged.finally(() => this.#inFlight.delete(tracked));
    this.#inFlight.add(tracked);
  }

  /**
   * Starts a recurring task in the background, unless `what` is running or has failed within `retryMs`. `work` can
   * resolve to false for a failure that need not be logged.
   */
  attempt(what: string, retryMs: number, work: () => Promise<unknown>): void {
    if (this.#now() < (this.#nextAttemptMs.get(what) ?? 0)) return;
    this.#nextAttemptMs.set(what, Infinity);
    const postpone = () => this.#nextAttemptMs.set(what, this.#now() + retryMs);
    const done = work().then((result) => (result === false ? postpone() : this.#nextAttemptMs.delete(what)));
    done.catch(postpone);
    this.inBackground(what, done);
  }

  /** Resolves when no background work is left. */
  async idle(): Promise<void> {
    while (this.#inFlight.size > 0) await Promise.all(this.#inFlight);
  }

  /**
   * Cancels pending retries, then waits a limited time for background work. Unfinished operations stay open for the
   * next start.
   */
  async close(): Promise<void> {
    this.#stopping.abort();
    await Promise.race([this.idle(), sleep(CLOSE_DEADLINE_MS, undefined, { ref: false })]);
  }

  finish(id: string): void {
    this.#jobs.delete(id);
    this.locks.release(id);
    this.#metadata.update('operations', id, {
      status: 'finished',
      error: null,
      retry_at: null,
      updated_at: this.#now(),
    });
  }

  fail(id: string, message: string): void {
    this.#jobs.delete(id);
    this.locks.release(id);
    this.#metadata.run(
      countFailure(id).set({ status: 'failed', error: message, retry_at: null, updated_at: this.#now() }),
    );
  }

  /** Returns the unfinished operations, oldest first. */
  unfinished(): OperationRow[] {
    return this.#metadata.all(db.selectFrom('operations').selectAll().where(IS_UNFINISHED).orderBy('sequence'));
  }

  byIds(ids: readonly string[]): OperationRow[] {
    return ids.map((id) => this.#metadata.byId('operations', id)).filter((row) => row !== undefined);
  }

  /** Returns a page of the project's operations, newest first. */
  list(projectId: string, page: PageRequest): Page<OperationRow> {
    const before = page.cursor === undefined ? Number.MAX_SAFE_INTEGER : decodeSequence(page.cursor);
    const items = this.#metadata.all(
      db
        .selectFrom('operations')
        .selectAll()
        .where('project_id', '=', projectId)
        .where('sequence', '<', before)
        .orderBy('sequence', 'desc')
        .limit(page.limit),
    );
    const last = items.at(-1);
    return { items, ...(last === undefined ? {} : { cursor: encodeCursor([last.sequence]) }) };
  }

  #pause(id: string, step: string): Promise<void> {
    return pauseForTest(`${this.#metadata.byId('operations', id)?.kind}:${step}`);
  }

  async #waitToRetry(id: string, error: StrataError, delayMs: number): Promise<boolean> {
    if (this.#stopping.signal.aborted) return false;
    const now = this.#now();
    this.#metadata.run(countFailure(id).set({ error: error.message, retry_at: now + delayMs, updated_at: now }));
    this.#log.warn({ operation: id, err: error }, `operation failed; retrying in ${delayMs} ms`);
    return sleep(delayMs, true, { signal: this.#stopping.signal, ref: false }).catch(() => false);
  }
}

function countFailure(id: string) {
  return db
    .updateTable('operations')
    .set((eb) => ({ failures_count: eb('failures_count', '+', lit(1)) }))
    .where('id', '=', id);
}

function decodeSequence(cursor: string): number {
  const [sequence] = decodeCursor(cursor);
  if (typeof sequence !== 'number') throw new StrataError('bad-request', `invalid cursor: ${JSON.stringify(cursor)}`);
  return sequence;
}
