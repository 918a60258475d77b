/**
 * One run of the logical method, between a source connection and a target connection. See
 * docs/internals/follow-logical.md.
 *
 * Invariants:
 * - A transaction of the target has whole transactions of the source, and the position after them.
 * - The source is told a position only after the target has committed it, or has spooled the changes before it.
 * - Changes are applied only after the source's schema was seen unchanged at a moment after their commits. Otherwise
 *   a synchronization applies them together with the new schema.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import {
  type CutoverOptions,
  type CutoverResult,
  excludesAnything,
  type FollowExclusions,
  type FollowHalt,
  type FollowObserver,
  type FollowProgress,
  type FollowSpec,
} from '../../api/follow/follower.ts';
import { StrataError } from '../../base/errors.ts';
import { propertiesOf } from '../../pg-tools/database-properties.ts';
import type { Named, Table } from '../../pg-tools/schema/catalog.ts';
import type { SchemaObject } from '../../pg-tools/schema/objects.ts';
import { STRATEGIES } from '../../pg-tools/schema/plan.ts';
import { withSource } from '../source/connect.ts';
import { RecoverablePosition } from '../source/recoverable-position.ts';
import { checkBatch } from './batch-check.ts';
import { BranchState } from './branch-state.ts';
import { verifyEarlierCopy } from './migrations/earlier-state.ts';
import { COMPARED } from './comparison.ts';
import { KeylessTables } from './copy/keyless-tables.ts';
import { ViewCopies } from './copy/view-copies.ts';
import { Cutover, type Following } from './cutover.ts';
import { applyKeylessBatch } from './keyless-batch.ts';
import { assembleParts, type Parts } from './parts.ts';
import { PlanFailed } from './schema-writer.ts';
import { BATCH_MS_PER_SEQUENCE } from './sequences.ts';
import { createSlot, enableFailover, findLoss } from './slot.ts';
import { bind, bindFirst } from './source/exclusions.ts';
import { assertContinues, HistoryDiverged, identify } from './source/history.ts';
import { LARGE_OBJECTS, Probe } from './source/probe.ts';
import { ask, disconnect, SourceBusy, SourceSessions } from './source/sessions.ts';
import { TablesDiverged } from './stream/applier.ts';
import { ChangeTooLarge } from './stream/change-stream.ts';
import { type Request, Synchronization } from './synchronization.ts';
import { findMisordered } from './target/column-order.ts';
import { isPrepared, prepareDatabase } from './target/database.ts';
import { isRejection, type Target, TargetSession } from './target/session.ts';

export interface EngineOptions {
  readonly spec: Pick<FollowSpec, 'source' | 'name' | 'exclusions' | 'isCopied' | 'copyJobs'>;
  readonly target: Target;
  readonly observer: FollowObserver;
  readonly log: (text: string) => void;
  /** A fixed interval between checks for changes that the stream omits. It also turns off the pacing of views. */
  readonly scheduleMs?: number;
}

const BATCH_INTERVAL_MS = 100;
/** After this time, the remaining small transactions of a batch share one commit. */
const SEPARATE_MS_MAX = 1_000;
const IDLE_WAIT_MS = 200;
const IDLE_CHECK_MS = 1_000;
const [SCHEDULE_MS_MIN, SCHEDULE_MS_MAX] = [2_000, 60_000];
const READ_PAUSE_MS_MIN = 500;
/**
 * To limit the load on the source, each pause is at least a multiple of the preceding work. The factors are for work
 * that a batch waits for, for a scheduled copy, and for the check whether such a copy is needed.
 */
const CHECK_PAUSE_FACTOR = 4;
const PAUSE_FACTOR = 10;
const SCHEDULE_PAUSE_FACTOR = 400;
const BUSY_PAUSE_MS = 100;
const BUSY_PAUSE_MAX_MS = 2_000;
const REPORT_INTERVAL_MS = 250;
const ROUTINE: Request = { strategy: 'alter', diverged: new Set(), copiesLargeObjects: false };

export class LogicalEngine implements Following {
  parts!: Parts;
  writtenAtMs = 0;
  readonly #recoverable: RecoverablePosition;
  readonly #options: EngineOptions;
  /** All parts share this object, so they see the exclusions as they were last bound. */
  readonly #scope: EngineOptions['spec'] & { exclusions: FollowExclusions };
  readonly #end = new AbortController();
  /** The tables without a replica identity that the next batch must read again. */
  readonly #outdated = new Set<number>();
  readonly #keyless = new KeylessTables();
  #views!: ViewCopies;
  /** When a batch last had to read the source's tables or large objects, and for how long. */
  #lastRead = { endedAtMs: 0, durationMs: 0 };
  /** The synchronization (synchronization.ts) that has been requested and has not yet completed. */
  #due: (Request & { readonly sinceMs: number; isScheduled?: boolean }) | undefined;
  /** Why the due synchronization has to wait. */
  #obstacle: string | undefined;
  /** The source's position when this run began. Before it, an empty queue does not mean that there is no lag. */
  #startLsn = 0;
  #checkedAtMs = 0;
  #checkMs = 0;
  #scheduledAtMs = 0;
  /** The fields of the progress report that are cached, because they change only with the branch's stored state. */
  #standing: Pick<FollowProgress, 'phase' | 'notes' | 'deviations'> & { readonly keyless?: readonly SchemaObject[] } = {
    phase: 'copying',
  };
  #cutover: (() => Promise<void>) | undefined;
  readonly #ended = Promise.withResolvers<never>();

  constructor(options: EngineOptions) {
    this.#options = options;
    this.#scope = { ...options.spec };
    this.#recoverable = new RecoverablePosition(options.observer.uploaded);
    this.#ended.promise.catch(() => {});
  }

  /** See `Follower.run`. */
  async run(stop: AbortSignal): Promise<FollowHalt> {
    const { spec } = this.#options;
    const signal = AbortSignal.any([stop, this.#end.signal]);
    const sessions = new SourceSessions(spec.source, signal);
    let reporting: Promise<void> | undefined;
    try {
      const halt = await this.#start(sessions);
      if (halt !== undefined) return halt;
      reporting = this.#report(signal).catch((error: unknown) => this.#end.abort(error));
      return await this.#follow();
    } catch (error) {
      stop.throwIfAborted();
      const cause: unknown = signal.aborted ? signal.reason : error;
      this.#end.abort(cause);
      const position = (this.parts as Parts | undefined)?.backlog.durable.lsn ?? 0;
      if (cause instanceof HistoryDiverged) return { reason: 'diverged', message: cause.message };
      if (cause instanceof ChangeTooLarge) return { reason: 'unsupported', message: cause.message };
      if (position === 0) throw cause;
      const halt = await withSource(spec.source, (client) => findLoss(client, spec.name, position)).catch(() => {});
      if (!halt) throw cause;
      return halt;
    } finally {
      this.#end.abort();
      (this.parts as Parts | undefined)?.backlog.close();
      this.#ended.reject(new StrataError('unavailable', 'following was interrupted: try the cutover again'));
      await reporting;
    }
  }

  /** See `Follower.cutover`. It runs between two batches of `run`. */
  async cutover(
    options: CutoverOptions,
    onStep: (text: string) => Promise<void>,
    signal: AbortSignal,
  ): Promise<CutoverResult> {
    if (this.#cutover !== undefined) throw new StrataError('locked', 'a cutover is already in progress');
    const { promise, resolve, reject } = Promise.withResolvers<Omit<CutoverResult, 'notes'>>();
    this.#cutover = async () => {
      const run = async () => {
        await using cutover = new Cutover(this, options, signal);
        const tableCount = await cutover.run(onStep);
        // Later changes must stay in the slot, and out of the branch, until the control plane has stopped this run.
        this.#recoverable.heldUntilMs = performance.now() + (options.holdMs ?? 0);
        const jobSettings = await this.parts.configuration.jobSettings();
        return { tableCount, verifiedLsn: this.parts.state.position, ...(jobSettings && { jobSettings }) };
      };
      await this.parts.privileges.duringCutover(run).then(resolve, reject);
      this.#cutover = undefined;
    };
    signal.addEventListener('abort', () => reject(signal.reason), { once: true });
    return { ...(await Promise.race([promise, this.#ended.promise])), notes: this.#notes };
  }

  async catchUp(signal: AbortSignal): Promise<void> {
    const barrier = await this.parts.probe.barrier();
    do {
      signal.throwIfAborted();
      await this.#step(barrier);
    } while (this.#due !== undefined || this.parts.state.position < barrier);
  }

  async refresh(copiesLargeObjects: boolean): Promise<void> {
    const { probe, state } = this.parts;
    if (copiesLargeObjects) return this.#request({ copiesLargeObjects });
    if (this.parts.configuration.hasRetries) this.#request({});
    if (await this.parts.privileges.haveChanged('builtIns')) this.#request({});
    // A staged copy can be older than the table's storage.
    const isOutdated = state
      .objects()
      .some(
        ({ table, copy }) => copy && (copy.outdatedAtMs !== undefined || (table && table.storage !== copy.storage)),
      );
    const [activity, known] = [await probe.activity(), state.summary.activity];
    if (activity[LARGE_OBJECTS] !== known[LARGE_OBJECTS]) this.#request({ copiesLargeObjects: true });
    else if (isOutdated || !isDeepStrictEqual(activity, known)) this.#request({});
  }

  async inspect(read: () => Promise<void>): Promise<boolean> {
    const { probe, state } = this.parts;
    try {
      await read();
    } catch (error) {
      const fingerprint = await this.#rollBack()
        .then(() => probe.fingerprint())
        .catch(() => Promise.reject(error));
      const isPassing = error instanceof SourceBusy || error instanceof TablesDiverged;
      if (!isPassing && fingerprint === state.summary.fingerprint) throw error;
      await sleep(BUSY_PAUSE_MS);
      return false;
    }
    await this.#rollBack();
    return true;
  }

  distrust(tables: readonly Named[]): void {
    this.#request({ diverged: new Set([...(this.#due?.diverged ?? []), ...tables.map(({ oid }) => oid)]) });
  }

  async #start(sessions: SourceSessions): Promise<FollowHalt | undefined> {
    const { spec, target: address, log } = this.#options;
    const probe = new Probe(await sessions.open(), this.#scope);
    // A source that is shutting down waits for its replication connections, so end the run as soon as the source closes
    // this session, even in the middle of a long step.
    probe.client.once('end', () =>
      this.#end.abort(new StrataError('unavailable', 'lost the connection to the source')),
    );
    if (!(await isPrepared(address))) {
      if (spec.isCopied)
        return { reason: 'diverged', message: 'the branch has no record of its position in the source' };
      await prepareDatabase(address, await propertiesOf(probe.client));
    }
    const [path] = await ask<{ value: string; encoding: string }>(
      probe.client,
      `SELECT reset_val AS value, getdatabaseencoding() AS encoding FROM pg_settings WHERE name = 'search_path'`,
    );
    const target = await TargetSession.open(address, path!.value, sessions.signal);
    target.client.once('end', () =>
      this.#end.abort(new StrataError('unavailable', "lost the connection to the branch's compute")),
    );
    const state = new BranchState(target);
    await state.takeOver();
    this.#startLsn = await probe.barrier();
    if (state.position === 0) await this.#createSlot(sessions, target, state);
    this.parts = await assembleParts({ scope: this.#scope, sessions, probe, target, state, log }, path!.encoding);
    const isUrgent = (): boolean => this.#cutover !== undefined || this.#options.scheduleMs !== undefined;
    this.#views = new ViewCopies(this.parts, isUrgent);
    const { scratch, staging, spool } = this.parts;
    await scratch.delete([COMPARED]);
    const staged = await staging.recover();
    // Finish these copies before any batch, which would make their ranges useless.
    if (staged.length > 0) this.distrust(staged);
    // A branch without recorded deviations also lacks disabled triggers, and has some columns in another order.
    if (state.summary.phase === 'following' && state.summary.deviations === undefined)
      this.#request({ replaced: await findMisordered(target, state.objects()) });
    spool.follow(Promise.resolve([...staged, ...state.objects().flatMap(({ table }) => table ?? [])]));
    this.#adoptState();
    return this.#connect();
  }

  /** Starts the stream, if the server still has the slot and continues the branch's WAL history. */
  async #connect(): Promise<FollowHalt | undefined> {
    const { scope, sessions, state, probe, backlog } = this.parts;
    const client = await sessions.open('logical');
    const [known, server, { lsn }] = [state.history!, await identify(client), backlog.durable];
    if (server.system === known.system && server.timeline !== known.timeline) await this.#options.observer.failedOver();
    await assertContinues(client, known, server, lsn, state.summary.barrier);
    await enableFailover(client, scope.name);
    const loss = await findLoss(probe.client, scope.name, lsn);
    if (loss !== undefined) return loss;
    // Store a new Postgres timeline before the spool has any position on it.
    state.history = { ...known, timeline: server.timeline };
    await this.parts.target.begin();
    await state.commit();
    if (excludesAnything(scope.exclusions)) probe.onRearranged = () => this.#bindExclusions();
    await probe.fingerprint(); // Throws if the stream would become a synchronous standby.
    // End the run at once if the stream breaks, even during a long index build, or the source would keep its WAL.
    await backlog.connect(client, scope.name, this.#recoverable, (error) => this.#end.abort(error));
    await verifyEarlierCopy(state.summary, state.mark, backlog.cursor());
    return undefined;
  }

  async #bindExclusions(): Promise<void> {
    const [{ probe, state }, { exclusions: before }] = [this.parts, this.#scope];
    const { system } = state.history!;
    const exclusions = await (before.bound === undefined
      ? bindFirst(probe.client, before, system, state)
      : bind(probe.client, before, system));
    if (isDeepStrictEqual(exclusions, before)) return;
    await this.#options.observer.recordExclusions?.(exclusions);
    this.#scope.exclusions = exclusions;
  }

  async #createSlot(sessions: SourceSessions, target: TargetSession, state: BranchState): Promise<void> {
    const { spec, observer } = this.#options;
    const obstacle = 'creating the replication slot, which waits for the open transactions in the source';
    await observer.progress({ phase: 'copying', scheduledTables: [], notes: [obstacle, ...state.databaseNotes] });
    const replication = await sessions.open('logical');
    const position = await createSlot(replication, spec.name);
    const { system, timeline } = await identify(replication);
    disconnect(replication);
    state.history = { system, timeline };
    await target.begin();
    await state.commit(position);
  }

  async #follow(): Promise<never> {
    const { state } = this.parts;
    while (state.summary.phase !== 'following') {
      if (state.summary.phase === 'loading' || state.position >= state.summary.barrier) this.#request({});
      await this.#step(state.summary.barrier);
    }
    this.writtenAtMs = performance.now();
    await this.parts.settings.follow();
    await this.parts.statistics.start();
    // Report the final notes first, because a command that waits for the copy prints them.
    await this.#options.observer.progress(this.#progress());
    await this.#options.observer.copied();
    const pause = () => sleep(BUSY_PAUSE_MS, undefined, { signal: this.parts.sessions.signal });
    for (;;) await (this.#cutover?.() ?? (this.#recoverable.isHeld ? pause() : this.#step()));
  }

  /**
   * Commits one batch of changes or one synchronization. After a failure, it chooses what to try next. If `until` is
   * given, it does not pause to let a larger batch accumulate.
   */
  async #step(until?: number): Promise<void> {
    this.parts.sessions.signal.throwIfAborted();
    const changeCount = (): number => this.parts.applier.changeCount + this.parts.sequences.changeCount;
    const [due, countBefore, { summary }] = [this.#due, changeCount(), this.parts.state];
    using synchronization = due && new Synchronization(this.parts, due, this.#views);
    try {
      if (synchronization !== undefined) await this.#synchronize(synchronization);
      else if (this.#outdated.size > 0) await this.#applyKeylessBatch();
      else await this.#applyBatch(until);
    } catch (error) {
      synchronization?.[Symbol.dispose]();
      await this.#recover(error, synchronization);
    }
    const { fingerprint, largeObjects, activity } = this.parts.state.summary;
    const isWritten =
      changeCount() !== countBefore ||
      fingerprint !== summary.fingerprint ||
      largeObjects !== summary.largeObjects ||
      // A cutover polls the statistics itself, and so notices such a write before it is copied.
      (this.#cutover === undefined && !isDeepStrictEqual(activity, summary.activity));
    if (isWritten) this.writtenAtMs = performance.now();
  }

  async #applyBatch(until: number | undefined): Promise<void> {
    const { state, target, applier, sequences, backlog } = this.parts;
    if (until === undefined) {
      const intervalMs = Math.max(
        BATCH_INTERVAL_MS,
        CHECK_PAUSE_FACTOR * this.#checkMs,
        this.parts.objectWatch.pauseMs,
        this.parts.configuration.pauseMs,
        BATCH_MS_PER_SEQUENCE * state.summary.sequences.length,
      );
      await backlog.gather(
        Math.min(intervalMs, Math.max(0, this.#checkedAtMs + intervalMs - Date.now())),
        IDLE_WAIT_MS,
      );
      if (await this.#checkSchedule()) return;
      if (backlog.oldestCommitMs === undefined && Date.now() - this.#checkedAtMs < IDLE_CHECK_MS) return;
    } else if (state.position < until) {
      await backlog.cursor().next();
    }
    const [{ endLsn: end, xids, cutLsns, optionalCutLsns }, startedAtMs] = [await backlog.nextBatch(), Date.now()];
    const other = await checkBatch(this.parts, end, xids);
    if (other === 'data') await this.#pauseBeforeReading();
    if (other !== undefined) return this.#request({});
    const values = await sequences.readChanged(state.summary.sequences, end);
    // Let the estimated duration of a schema check grow only gradually, so that one slow check does not delay the next
    // batch.
    this.#checkMs = Math.min(Date.now() - startedAtMs, 1.2 * this.#checkMs + 1);
    this.#checkedAtMs = startedAtMs;
    if (end <= state.position && values.size === 0) return;
    const [required, lateAtMs] = [new Set([...cutLsns, end]), Date.now() + SEPARATE_MS_MAX];
    for (const [i, lsn] of [...new Set([...required, ...optionalCutLsns])].sort((a, b) => a - b).entries()) {
      if (i > 0 && !required.has(lsn) && Date.now() > lateAtMs) continue;
      await target.begin();
      const mark = await applier.apply(lsn);
      if (i === 0) await sequences.write(values);
      await this.parts.statistics.afterChanges();
      const hasOutdated = state.hasUnsaved;
      await applier.commit(mark);
      this.#obstacle = undefined;
      if (hasOutdated) this.#adoptState();
    }
  }

  async #applyKeylessBatch(): Promise<void> {
    await this.#pauseBeforeReading();
    const onRead = (durationMs: number): void => void (this.#lastRead = { endedAtMs: Date.now(), durationMs });
    if (await applyKeylessBatch(this.parts, this.#keyless, this.#outdated, onRead)) this.#finishReading();
    else this.#request({});
  }

  /** A cutover shortens the pause, because the application may be waiting. */
  async #pauseBeforeReading(): Promise<void> {
    const { endedAtMs, durationMs } = this.#lastRead;
    const pauseMs = Math.max(READ_PAUSE_MS_MIN, CHECK_PAUSE_FACTOR * durationMs);
    while (Date.now() - endedAtMs < (this.#cutover === undefined ? pauseMs : pauseMs / CHECK_PAUSE_FACTOR))
      await sleep(BUSY_PAUSE_MS, undefined, { signal: this.parts.sessions.signal });
  }

  #finishReading(): void {
    [this.#due, this.#obstacle] = [undefined, undefined];
    this.#outdated.clear();
    this.#adoptState();
  }

  /** Requests a synchronization if the schedule is due, and there are changes that the stream could not apply. */
  async #checkSchedule(): Promise<boolean> {
    const nowMs = Date.now();
    if (nowMs < this.#scheduledAtMs) return false;
    await this.refresh(false);
    const pauseMs = Math.min(SCHEDULE_MS_MAX, SCHEDULE_MS_MIN + SCHEDULE_PAUSE_FACTOR * (Date.now() - nowMs));
    this.#scheduledAtMs = nowMs + (this.#options.scheduleMs ?? pauseMs);
    if (this.#due !== undefined) this.#due.isScheduled = true;
    return this.#due !== undefined;
  }

  async #synchronize(synchronization: Synchronization): Promise<void> {
    const startedAtMs = Date.now();
    if (this.parts.state.summary.phase === 'loading') await synchronization.load();
    else if (!(await synchronization.run(() => this.#announceDeviations()))) return;
    if (this.#due!.isScheduled && this.#options.scheduleMs === undefined)
      this.#scheduledAtMs += PAUSE_FACTOR * (Date.now() - startedAtMs);
    this.#views.finish();
    this.#lastRead = { endedAtMs: Date.now(), durationMs: 0 };
    this.#finishReading();
  }

  /** Reports the deviations of the open transaction, so that no child can have one without a warning. */
  async #announceDeviations(): Promise<void> {
    const { deviations: known = [] } = this.#standing;
    const added = this.parts.state.summary.deviations!.filter((each) => !known.includes(each));
    if (added.length === 0) return;
    this.#standing = { ...this.#standing, deviations: [...known, ...added] };
    await this.#options.observer.progress(this.#progress());
  }

  /**
   * Rolls back a failed step, and chooses what to try next: a new copy of some tables, a pause, or another strategy for
   * the schema. Throws if none of these can help.
   */
  async #recover(error: unknown, synchronization: Synchronization | undefined): Promise<void> {
    if (error instanceof HistoryDiverged || error instanceof ChangeTooLarge) throw error;
    const { state, probe, sessions, log } = this.parts;
    const [due, { message }] = [this.#due, error as Error];
    const tried = synchronization?.snapshot.fingerprint || probe.lastFingerprint;
    const fingerprint = await this.#rollBack()
      .then(() => probe.fingerprint())
      .catch(() => Promise.reject(error));
    const hasYielded = synchronization?.snapshot.hasYielded === true;
    const isKeyless = ({ oid, hasIdentity }: Table): boolean => !hasIdentity && !this.#outdated.has(oid);
    if (error instanceof TablesDiverged && due === undefined && error.tables.every(isKeyless)) {
      return error.tables.forEach(({ oid }) => this.#outdated.add(oid));
    }
    if (error instanceof TablesDiverged && error.tables.some(({ oid }) => !due?.diverged.has(oid))) {
      log(message);
      return this.distrust(error.tables);
    }
    if (error instanceof SourceBusy || hasYielded || fingerprint !== tried) {
      this.#obstacle = `waiting, because ${error instanceof SourceBusy ? message : "the source's schema is changing"}`;
      if (hasYielded) this.#obstacle = 'a copy was interrupted, because the application needed a lock in the source';
      if (fingerprint !== state.summary.fingerprint) this.#request({});
      const waitedMs = Date.now() - (due?.sinceMs ?? Date.now());
      const pauseMs = Math.min(BUSY_PAUSE_MAX_MS, BUSY_PAUSE_MS + waitedMs / PAUSE_FACTOR);
      return sleep(pauseMs, undefined, { signal: sessions.signal });
    }
    if (!(error instanceof PlanFailed || error instanceof TablesDiverged || isRejection(error))) throw error;
    const strategy = due === undefined ? 'alter' : STRATEGIES[STRATEGIES.indexOf(due.strategy) + 1];
    if (strategy === undefined) throw new StrataError('conflict', `could not apply the source's schema: ${message}`);
    log(`${message}; trying the strategy "${strategy}"`);
    this.#request({ strategy });
  }

  async #rollBack(): Promise<void> {
    const { state, sequences } = this.parts;
    await state.rollBack();
    sequences.forget();
    this.#adoptState();
  }

  #request(change: Partial<Request>): void {
    this.#due = { ...ROUTINE, sinceMs: Date.now(), ...this.#due, ...change };
  }

  #adoptState(): void {
    const { state, applier } = this.parts;
    applier.reset();
    const keyless = state.objects().filter(({ table, copy }) => copy && table?.hasIdentity === false);
    const phase = state.summary.phase === 'following' ? 'following' : 'copying';
    this.#standing = {
      phase,
      keyless,
      deviations: state.summary.deviations ?? [],
      notes: [...state.databaseNotes, ...state.summary.notes, ...this.parts.privileges.notes],
    };
  }

  get #notes(): string[] {
    return [...(this.#standing.notes ?? []), ...this.parts.settings.notes];
  }

  #progress(): FollowProgress {
    const { state, probe, backlog, copy } = this.parts;
    const { phase, keyless = [], deviations = [] } = this.#standing;
    const notes = this.#notes;
    const oldestMs = (backlog.oldestCommitMs ?? Infinity) - probe.clockOffsetMs;
    const lagMs = Math.round(Math.max(0, Date.now() - Math.min(oldestMs, this.#due?.sinceMs ?? Infinity)));
    const isLagKnown = lagMs > 0 || state.position >= this.#startLsn;
    return {
      phase,
      ...(phase === 'following'
        ? { appliedLsn: state.position, ...(isLagKnown && { lagMs }), silentMs: Date.now() - backlog.heardAtMs }
        : copy && { copy: { ...copy } }),
      scheduledTables: keyless.map(({ schema, name, copy: rows }) => ({
        ...{ schema, name },
        copiedAtMs: Math.round(rows!.outdatedAtMs ?? Date.now() - lagMs),
      })),
      notes: [probe.obstacle ?? this.#views.obstacle ?? this.#obstacle ?? [], notes].flat(),
      deviations,
    };
  }

  async #report(signal: AbortSignal): Promise<void> {
    for (;;) {
      await this.#options.observer.progress(this.#progress());
      await sleep(REPORT_INTERVAL_MS, undefined, { signal });
    }
  }
}
