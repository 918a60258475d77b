/**
 * Keeps one engine running: it starts the engine again after each failure, and remembers its progress.
 *
 * The logical engine writes through a temporary endpoint, which no client can reach. Clients get a hot standby.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { Job } from '../../api/jobs/job.ts';
import {
  COPY_JOBS_DEFAULT,
  type CutoverOptions,
  type CutoverResult,
  type Follower,
  type FollowFinding,
  type FollowHalt,
  type FollowObserver,
  type FollowProgress,
  type FollowSpec,
  type SourceConnection,
  withBoundNames,
} from '../../api/follow/follower.ts';
import type { SourceApplication } from '../../api/follow/source-state.ts';
import { STATEMENT_STATISTICS } from '../../api/settings/preload-libraries.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { formatBytes, formatProgress } from '../../base/format.ts';
import type { Inspection } from '../../follow/physical/contents.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { readyFrom } from '../branches/branch-row.ts';
import { DEFAULT_DATABASE_NAME, DEFAULT_ROLE_NAME, isClusterDatabase } from '../core/identifiers.ts';
import type { PastBranches } from '../point-in-time/past-branches.ts';
import { applicationOf } from '../metadata/follows.ts';
import type { BranchRow, FollowRow } from '../metadata/metadata.ts';
import type { DeletedProjects } from '../projects/deleted-projects.ts';
import type { Projects } from '../projects/projects.ts';
import { deviationRecorder } from './deviations.ts';
import { exclusionsOf, type FollowRecords } from './follow-records.ts';
import { platformFacts } from './platform-facts.ts';
import { Retries } from './retries.ts';
import { assertMayOpen, awaitUpload } from './slot-ownership.ts';
import type { SlotWatch } from './slot-watch.ts';
import { loadSourceCode } from './source-code.ts';
import { addLibraries } from './source-libraries.ts';

const EPOCH_CHECK_INTERVAL_MS = 600_000;
const APPLICATION_INTERVAL_MS = 30_000;

export interface FollowParts extends BranchParts {
  readonly projects: Pick<Projects, 'get' | 'insertWith'>;
  readonly deletedProjects: Pick<DeletedProjects, 'remove'>;
  readonly pastBranches: Pick<PastBranches, 'use'>;
}

export class FollowRun {
  progress: FollowProgress | undefined;
  /** When the source last responded, according to the last progress. It also stands still if the engine hangs. */
  heardAtMs: number | undefined;
  /** Present from a failure until the engine makes progress again. */
  failure: { readonly message: string; readonly sinceMs: number } | undefined;
  /** The notes of the last verification, for the physical engine, whose progress lacks them. */
  cutoverNotes: readonly string[] = [];
  /** What Strata's Postgres cannot use in a physical copy, as of the last inspection. */
  contentNotes: readonly string[] | undefined;
  /** Resolves when the engine has stopped and will not run again. Never rejects. */
  readonly done: Promise<void>;
  readonly #parts: FollowParts;
  readonly #records: FollowRecords;
  readonly #row: FollowRow;
  readonly #stopping = new AbortController();
  /** Ends only the attempt in progress. */
  #interrupting = new AbortController();
  readonly #retries: Retries;
  readonly #watch: SlotWatch;
  /** The job of the first copy. */
  #copy: { readonly job: Job; readonly end: () => void } | undefined;
  /** The specification of the attempt in progress. */
  #spec: FollowSpec | undefined;
  #epochCheckedAtMs = 0;
  #applicationReadAtMs = 0;
  /** True if the primary may be running in an earlier epoch of transaction IDs than the recorded one. */
  #needsRestart = false;

  constructor(parts: FollowParts, records: FollowRecords, row: FollowRow, watch: SlotWatch, retries = new Retries()) {
    this.#retries = retries;
    this.#parts = parts;
    this.#records = records;
    this.#row = row;
    this.#watch = watch;
    watch.onObstacle = (problem) => this.#interrupting.abort(new StrataError('unavailable', problem));
    this.done = this.#retry().finally(() => this.#stopping.abort());
  }

  stop(): Promise<void> {
    this.#stopping.abort(new StrataError('unavailable', 'following was stopped'));
    return this.done;
  }

  /** Reports the first copy as `job`. Resolves when the copy is complete, and rejects if the engine stops first. */
  async copying(job: Job): Promise<void> {
    const copied = new Promise<void>((end) => (this.#copy = { job, end }));
    await job.step('copy');
    job.progress = () =>
      this.failure ? `retrying: ${this.failure.message}` : this.progress?.copy && formatProgress(this.progress.copy);
    await Promise.race([copied, this.done]);
    if (job.isCommitted) return;
    const reason =
      this.#records.find(this.#row.id)?.stop_message ?? 'the copy was interrupted: see "strata follow status"';
    throw new StrataError('unavailable', reason);
  }

  /** Verifies the branch for a cutover. The engine keeps running. */
  async cutover(options: CutoverOptions, onStep: (text: string) => void, signal: AbortSignal): Promise<CutoverResult> {
    if (this.#spec === undefined) {
      const reason = this.failure?.message ?? 'try again in a moment';
      throw new StrataError('conflict', `cannot cut over, because following is interrupted: ${reason}`);
    }
    const signals = AbortSignal.any([signal, this.#stopping.signal]);
    const spec = { ...this.#spec, isCopied: true };
    const result = await this.#engine.cutover(spec, options, async (text) => onStep(text), signals);
    if (spec.method === 'physical') this.cutoverNotes = result.notes;
    return result;
  }

  /** Repeats the part of the physical check that concerns the source's contents, and updates `contentNotes`. */
  async inspectContents(): Promise<Inspection> {
    const { context } = this.#parts;
    const { inspectContents } = await import('../../follow/physical/contents.ts');
    const { pg_version: major, pg_build: pgBuild } = context.metadata.byId('branches', this.#row.branch_id)!;
    const platform = platformFacts(context, pgBuild);
    const inspection = await inspectContents(this.#records.sourceOf(this.#row), major, platform);
    this.contentNotes = inspection.findings.map(describeFinding);
    return inspection;
  }

  /** Updates the column `application`. Unless `isWhole`, it reads only the database of the connection string. */
  async inspectApplication(isWhole: boolean): Promise<void> {
    const { metadata, now } = this.#parts.context;
    this.#applicationReadAtMs = now();
    const { readApplication } = await loadSourceCode();
    const { id, method, project_id: projectId } = this.#row;
    const [source, exclusions] = [this.#records.sourceOf(this.#row), exclusionsOf(this.#records.find(id)!)];
    const known = Object.values(applicationOf(metadata, projectId)?.roles ?? {}).flat();
    const found = await readApplication(source, method, withBoundNames(exclusions), isWhole, known);
    this.#stopping.signal.throwIfAborted();
    const before = applicationOf(metadata, projectId);
    const roles = new Map(Object.entries(isWhole ? {} : (before?.roles ?? {})));
    for (const [dbname, facts] of found) roles.set(targetDatabase(method, { dbname }), facts.roles);
    const isFound = [...found.values()].some((facts) => facts.hasStatementStatistics);
    const application: SourceApplication = {
      roles: Object.fromEntries([...roles].filter(([, names]) => names.length > 0)),
      hasStatementStatistics: isFound || (!isWhole && before?.hasStatementStatistics === true),
    };
    if (isDeepStrictEqual(application, before)) return;
    metadata.transaction(() => {
      this.#records.update(id, { application: JSON.stringify(application) });
      if (isFound && !before?.hasStatementStatistics) addLibraries(metadata, projectId, [STATEMENT_STATISTICS]);
    });
  }

  get #engine(): Follower {
    const { context } = this.#parts;
    return this.#row.method === 'logical' ? context.logicalFollower : context.storage.physicalFollower;
  }

  async #retry(): Promise<void> {
    const { context, endpoints } = this.#parts;
    const { signal } = this.#stopping;
    const attempts = async (): Promise<void> => {
      while (!signal.aborted) {
        const startedMs = context.now();
        try {
          const { reason, message } = await this.#attempt();
          if (signal.aborted) return;
          context.log.error({ branchId: this.#row.branch_id, reason: message }, 'a branch has stopped following');
          return this.#records.stop(this.#row.id, reason, message);
        } catch (error) {
          if (signal.aborted) return;
          this.#noteFailure(error);
          this.#retries.failed(startedMs, context.now(), this.#records.find(this.#row.id)?.copied_at === null);
          if (this.#stopIfHarmful()) return;
          await sleep(this.#retries.delayMs, undefined, { signal }).catch(() => {});
        }
      }
    };
    try {
      if (this.#row.method === 'physical') return await attempts();
      // Hold the endpoint across attempts, so that its compute keeps its cache while the source is unreachable.
      const branch = context.metadata.byId('branches', this.#row.branch_id)!;
      await endpoints.lifecycle.temporary.withWriter(branch, attempts);
    } catch (error) {
      this.#noteFailure(error);
    }
  }

  /** Stops following, which releases the slot, if a lasting failure could fill the source's disk. */
  #stopIfHarmful(): boolean {
    const { log, now } = this.#parts.context;
    const { slot, isCurrent } = this.#watch;
    if (!isCurrent || slot === undefined || !this.#retries.mustRelease(slot, now())) return false;
    const message =
      `Strata stopped following to protect the source's disk, because its slot retained ` +
      `${formatBytes(slot.retainedBytes)} of WAL while following kept failing: ${this.failure!.message}`;
    log.error({ branchId: this.#row.branch_id, reason: message }, 'a branch has stopped following');
    this.#records.stop(this.#row.id, 'failing', message);
    return true;
  }

  async #attempt(): Promise<FollowHalt> {
    const { context, endpoints } = this.#parts;
    const row = this.#records.find(this.#row.id)!;
    const branch = context.metadata.byId('branches', row.branch_id)!;
    const project = context.metadata.byId('projects', row.project_id)!;
    const source = this.#records.sourceOf(row);
    const spec: FollowSpec = {
      ...{ method: row.method, source, name: row.id, exclusions: exclusionsOf(row), isCopied: row.copied_at !== null },
      ...{ projectId: project.id, branchId: branch.id, tenantId: project.tenant_id },
      ...{ timelineId: row.timeline_id, pgVersion: branch.pg_version, copyJobs: row.copy_jobs ?? COPY_JOBS_DEFAULT },
    };
    if (row.method === 'physical') {
      await context.storage.setRetention(project.tenant_id, project.history_retention_seconds);
      // If this fails, the engine reports the cause, and a cutover repeats it.
      if (this.contentNotes === undefined) this.inspectContents().catch(() => {});
      return this.#run(spec);
    }
    if (this.#records.recorded(this.#row.id).xidEpochMin === undefined) {
      // If this fails, the engine reports the cause, and its first progress repeats the check.
      await this.#checkXidEpoch(source).catch(() => (this.#epochCheckedAtMs = 0));
    }
    if (this.#needsRestart) {
      const { lifecycle } = endpoints;
      await lifecycle.temporary.withWriter(branch, ({ id }) => lifecycle.suspendIf(id, async () => true));
      this.#needsRestart = false;
    }
    const target = { database: targetDatabase(row.method, source), ownerName: DEFAULT_ROLE_NAME };
    return endpoints.lifecycle.withAwakeCompute(
      branch,
      ({ id }) => this.#run({ ...spec, target: { ...target, endpointId: id } }),
      this.#stopping.signal,
    );
  }

  /** Keeps the branch's transaction IDs above those of the source (follow/source/transaction-ids.ts). */
  async #checkXidEpoch(source: SourceConnection): Promise<void> {
    this.#epochCheckedAtMs = this.#parts.context.now();
    const { epochForCopy } = await loadSourceCode();
    const before = this.#records.recorded(this.#row.id).xidEpochMin ?? 0;
    const xidEpochMin = await epochForCopy(source, before);
    if (xidEpochMin === before || this.#stopping.signal.aborted) return;
    this.#records.record(this.#row.id, { xidEpochMin });
    this.#needsRestart = true;
    this.#interrupting.abort(new StrataError('unavailable', 'the branch restarts to advance its transaction IDs'));
  }

  async #run(spec: FollowSpec): Promise<FollowHalt> {
    const { context } = this.#parts;
    await assertMayOpen(context, this.#watch, spec.isCopied);
    const recordDeviations = deviationRecorder(context, this.#records, this.#row);
    const { ownership } = context;
    const observer: FollowObserver = {
      progress: async (progress) => {
        await recordDeviations(progress.deviations);
        this.#noteProgress(progress);
        // Only a new attempt waits for uploads. A first copy would start over, so it may finish.
        if (context.ownership !== ownership && this.#records.find(this.#row.id)?.copied_at !== null)
          this.#interrupting.abort(new StrataError('unavailable', 'following restarts for the new object store'));
      },
      copied: (lsn) => this.#noteCopied(lsn),
      recordSource: async (parts) => this.#records.record(this.#row.id, parts),
      recordedSource: async () => this.#records.recorded(this.#row.id),
      recordExclusions: async (each) => this.#records.update(this.#row.id, { exclusions: JSON.stringify(each) }),
      failedOver: () => this.#watch.noteFailover(),
      // An error of a callback would later replace the run's own error (base/net/invocations.ts).
      uploaded:
        context.ownership &&
        ((lsn) => awaitUpload(context, this.#watch, spec, lsn, this.#stopping.signal).catch(() => false)),
    };
    this.#stopping.signal.throwIfAborted();
    [this.#spec, this.#interrupting] = [spec, new AbortController()];
    try {
      return await this.#engine.run(
        spec,
        observer,
        AbortSignal.any([this.#stopping.signal, this.#interrupting.signal]),
      );
    } finally {
      this.#spec = undefined;
    }
  }

  #noteProgress(progress: FollowProgress): void {
    const before = this.progress;
    this.progress = progress;
    this.heardAtMs = Date.now() - (progress.silentMs ?? 0);
    // Reset the retry delay only if the engine has caught up or advanced. An engine that keeps failing at the same
    // change also reports progress at each start.
    const isCurrent = progress.lagMs === 0 || (progress.appliedLsn ?? 0) > (before?.appliedLsn ?? Infinity);
    if (isCurrent) this.#retries.recovered();
    if (isCurrent || (progress.copy?.doneBytes ?? 0) > (before?.copy?.doneBytes ?? 0)) this.failure = undefined;
    const isDue = this.#parts.context.now() - this.#epochCheckedAtMs > EPOCH_CHECK_INTERVAL_MS;
    // After a failure, the next check is still early enough.
    if (isDue && this.#spec?.method === 'logical') this.#checkXidEpoch(this.#spec.source).catch(() => {});
    const ageMs = this.#parts.context.now() - this.#applicationReadAtMs;
    if (progress.phase === 'following' && ageMs > APPLICATION_INTERVAL_MS && this.#spec !== undefined) {
      this.inspectApplication(this.#records.find(this.#row.id)?.application === null).catch(() => {});
    }
  }

  async #noteCopied(given: Lsn | undefined): Promise<void> {
    const { metadata, storage, now } = this.#parts.context;
    const { id, branch_id: branchId, timeline_id: timelineId, method } = this.#row;
    if (this.#records.find(id)!.copied_at !== null) return;
    // The first copy may have recreated the database. Refresh the metadata's list of the branch's roles and databases
    // now, because a new child branch inherits that list.
    await this.#parts.endpoints.catalogSync.look(branchId);
    // No child can exist yet, and the first one must already get the application's role and libraries.
    await this.inspectApplication(true);
    const lsn = given ?? (await storage.headLsn(timelineId));
    await this.#copy?.job.step('record');
    this.#stopping.signal.throwIfAborted();
    const at = now();
    metadata.transaction(() => {
      this.#copy?.job.commit();
      this.#records.update(id, { copied_lsn: lsn, copied_at: at });
      if (method === 'physical') metadata.update('branches', branchId, readyFrom(lsn, at));
    });
    this.#copy?.end();
    this.failure = undefined;
    this.#retries.recovered();
  }

  #noteFailure(error: unknown): void {
    const { log, now } = this.#parts.context;
    const { message } = toStrataError(error);
    // Log only the message, because the error of a Postgres client can refer to the client and its password.
    const details = { branchId: this.#row.branch_id, reason: message };
    if (message !== this.failure?.message) log.warn(details, 'could not follow a source; retrying');
    this.failure = { message, sinceMs: this.failure?.sinceMs ?? now() };
  }
}

/** Runs `use` with the endpoint of a hidden child of a physically followed branch, and then discards that child. */
export function withCopyAt<T>(
  { endpoints, pastBranches }: FollowParts,
  { project_id: projectId, branch_id: branchId, timeline_id: timelineId }: FollowRow,
  lsn: Lsn,
  use: (endpointId: string) => Promise<T>,
  purpose: 'follow' | 'read' = 'follow',
): Promise<T> {
  const read = (copy: BranchRow) => endpoints.lifecycle.withAwakeCompute(copy, ({ id }) => use(id));
  return pastBranches.use(projectId, { branchId, timelineId, lsn: formatLsn(lsn), purpose }, read, () => false);
}

export function describeFinding({ message, fix }: FollowFinding): string {
  return fix === undefined ? message : `${message} (${fix})`;
}

/** Returns the name of the source's database in the branch. In a logical copy, `postgres` belongs to the platform. */
export function targetDatabase(method: FollowRow['method'], { dbname = '' }: SourceConnection): string {
  return method === 'logical' && isClusterDatabase(dbname) ? DEFAULT_DATABASE_NAME : dbname;
}
