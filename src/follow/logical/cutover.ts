/**
 * The cutover of a logically followed branch. It compares every table with the source while the application still
 * writes. Once the application has stopped, it compares only what has changed since.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { type CutoverOptions, STOP_THE_APPLICATION } from '../../api/follow/follower.ts';
import { StrataError } from '../../base/errors.ts';
import type { Table } from '../../pg-tools/schema/catalog.ts';
import { Comparison } from './comparison.ts';
import { LargeObjectCopies } from './copy/large-objects.ts';
import type { Parts } from './parts.ts';
import { listed } from './source/catalog.ts';
import { LARGE_OBJECTS } from './source/probe.ts';
import { writersOf } from './source/writers.ts';

/** What a cutover needs from the running engine. */
export interface Following {
  readonly parts: Parts;
  /** The `performance.now` time of the last known write, or else the time at which following began. */
  writtenAtMs: number;
  /** Applies to the branch every transaction that the source has committed so far. */
  catchUp(signal: AbortSignal): Promise<void>;
  /** Schedules a synchronization if a table or materialized view needs one, or in order to copy the large objects. */
  refresh(copiesLargeObjects: boolean): Promise<void>;
  /**
   * Runs `read`, and rolls back the target's transaction. Returns false if `read` must be repeated, for example because
   * of a lock or a schema change in the source.
   */
  inspect(read: () => Promise<void>): Promise<boolean>;
  /** Schedules a new copy of the tables. */
  distrust(tables: readonly Table[]): void;
}

/**
 * How long the source must be without writes before a cutover succeeds. The final checks begin after half that time.
 */
const QUIET_MS = 1_000;
const POLL_MS = 20;
const CATCH_UP_MS_MIN = 60_000;
const CATCH_UP_FACTOR = 5;
/** While the application writes, this many changed rows cause another comparison, so that the last one is short. */
const CHANGED_KEYS_MAX = 10_000;
const EARLY_ROUNDS_MAX = 3;

export class Cutover implements AsyncDisposable {
  readonly #following: Following;
  readonly #parts: Parts;
  readonly #options: CutoverOptions;
  readonly #signal: AbortSignal;
  readonly #comparison: Comparison;
  #deadlineMs = 0;
  #quietSinceMs = 0;

  constructor(following: Following, options: CutoverOptions, signal: AbortSignal) {
    [this.#following, this.#parts, this.#options, this.#signal] = [following, following.parts, options, signal];
    this.#comparison = new Comparison(following.parts, options.comparesChecksums);
  }

  /** Resolves to the number of compared tables. */
  async run(onStep: (text: string) => Promise<void>): Promise<number> {
    const { comparesChecksums, timeoutMs } = this.#options;
    const compared = comparesChecksums ? 'row counts and checksums' : 'row counts';
    await onStep(`comparing ${compared}; the application can keep running`);
    this.#deadlineMs = Date.now() + timeoutMs;
    await this.#parts.privileges.verify();
    await this.#parts.settings.verify();
    await this.#following.refresh(false);
    for (let round = 0; round === 0 || (round < EARLY_ROUNDS_MAX && this.#hasManyChanges); round++) {
      await this.#compare();
      // Apply the changes that have piled up during the comparison.
      await this.#following.catchUp(this.#signal);
    }
    await this.#checkpoint();
    this.#deadlineMs = Date.now() + timeoutMs;
    for (let isFirst = true; ; isFirst = false) {
      await onStep(STOP_THE_APPLICATION);
      const mark = await this.#awaitQuiet();
      await onStep('comparing the latest changes');
      if (isFirst) this.#parts.configuration.retryRejected();
      if (await this.#finish(mark)) return this.#comparison.tables.length;
      if (Date.now() >= this.#deadlineMs) throw stillWritten(await this.#writers());
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#comparison[Symbol.asyncDispose]();
  }

  get #hasManyChanges(): boolean {
    return this.#comparison.changed.keyCount >= CHANGED_KEYS_MAX;
  }

  /**
   * Returns true if the branch equals the source, and the source has had no writes since `#writeMark` returned `mark`.
   */
  async #finish(mark: string): Promise<boolean> {
    const { state, target, sequences } = this.#parts;
    const { commitCount } = this.#parts.backlog;
    await this.#following.refresh(!(await this.#hasSameLargeObjects()));
    await this.#catchUp();
    const values = await sequences.readAll(state.summary.sequences);
    await target.begin();
    await sequences.write(values);
    await state.commit();
    if (this.#comparison.pending.length > 0) await this.#compare();
    await this.#checkpoint();
    await sleep(Math.max(0, this.#quietSinceMs + QUIET_MS - Date.now()), undefined, { signal: this.#signal });
    while (!(await this.#mayFinish())) this.#signal.throwIfAborted();
    if (!(await this.#isStill(mark)) || this.#comparison.pending.length > 0) return false;
    // Any commit may have written a large object, even one that shows no change.
    if (this.#parts.backlog.commitCount === commitCount) return true;
    return (await this.#hasSameLargeObjects()) && this.#isStill(mark);
  }

  /**
   * Returns true if the source has had no writes since `mark`. It checks for open writing transactions first: one that
   * ended before that check shows up in `#writeMark` after the branch has caught up.
   */
  async #isStill(mark: string): Promise<boolean> {
    const open = await this.#writers();
    await this.#catchUp();
    return open.length === 0 && (await this.#writeMark()) === mark && (await this.#writers()).length === 0;
  }

  /** Throws if a table differs. */
  async #compare(): Promise<void> {
    const { differences } = this.#comparison;
    await this.#catchUp();
    this.#comparison.beginRound();
    for (let stepMs: number | undefined; !this.#comparison.isRoundOver;) {
      const startedAtMs = Date.now();
      // Changes pile up during a long step.
      if (stepMs !== undefined) await this.#catchUp(CATCH_UP_FACTOR * stepMs);
      const isDone = await this.#following.inspect(() => this.#comparison.step(this.#signal));
      stepMs = Date.now() - startedAtMs;
      // Extend the deadline by the duration of a successful step, so that only waiting counts against it.
      if (isDone) this.#deadlineMs += stepMs;
      if (isDone || Date.now() < this.#deadlineMs) continue;
      const problem = 'could not compare all tables, because the source keeps locking or changing them';
      throw new StrataError('timeout', `${problem}: stop the application, and try again`);
    }
    if (differences.size === 0) return;
    this.#following.distrust([...differences.keys()]);
    const next = 'Strata is copying these tables again; repeat the cutover afterwards';
    throw new StrataError(
      'conflict',
      `the branch differs from the source: ${listed([...differences.values()])}. ${next}`,
    );
  }

  /**
   * The branch's compute restarts before the application can write. An earlier checkpoint leaves less for its shutdown
   * to write, and runs while the application is still up or the cutover has to wait anyway.
   */
  #checkpoint(): Promise<void> {
    return this.#parts.target.run(['CHECKPOINT']);
  }

  #hasSameLargeObjects(): Promise<boolean> {
    return new LargeObjectCopies(this.#parts, true).areSame();
  }

  /**
   * Waits until the source has had no writes for half of `QUIET_MS`, and the application has stopped. Returns the value
   * of `#writeMark` during that time.
   */
  async #awaitQuiet(): Promise<string> {
    let last = '';
    for (;;) {
      await this.#catchUp();
      const [mark, open] = [await this.#writeMark(), await this.#writers()];
      if (mark !== last || open.length > 0) {
        if (Date.now() >= this.#deadlineMs && (last !== '' || open.length > 0)) throw stillWritten(open);
        if (last !== '') this.#following.writtenAtMs = performance.now();
        [last, this.#quietSinceMs] = [mark, Date.now()];
        if (this.#hasManyChanges) await this.#compare();
      } else if (Date.now() - this.#quietSinceMs >= QUIET_MS / 2 && (await this.#mayFinish())) {
        return mark;
      }
      await sleep(POLL_MS, undefined, { signal: this.#signal });
    }
  }

  async #mayFinish(): Promise<boolean> {
    return this.#options.mayFinish?.(performance.now() - this.#following.writtenAtMs) ?? true;
  }

  async #catchUp(extraMs = 0): Promise<void> {
    const limit = AbortSignal.timeout(Math.max(this.#deadlineMs - Date.now(), CATCH_UP_MS_MIN) + extraMs);
    await this.#following.catchUp(AbortSignal.any([this.#signal, limit])).catch((error: unknown) => {
      if (error !== limit.reason) throw error;
      throw new StrataError('timeout', 'the branch has not caught up with the source: check its lag, and try again');
    });
  }

  async #writers(): Promise<string[]> {
    const { probe, state } = this.#parts;
    const tables = state.objects().flatMap(({ oid, table, copy }) => (table || copy ? oid : []));
    tables.push(...this.#parts.configuration.tableOids);
    return (await writersOf(probe.client, [LARGE_OBJECTS, ...tables])).map(({ description }) => description);
  }

  /**
   * Returns a text that changes with every write to the source's schema, logged tables and sequences. Writes to large
   * objects and unlogged tables change it once they are in the statistics.
   */
  async #writeMark(): Promise<string> {
    const { applier, probe, sequences, state } = this.#parts;
    const values = [...(await sequences.readAll(state.summary.sequences))];
    const unstreamed = [await probe.activity(), await probe.unloggedWrites(), state.summary.configuration];
    return JSON.stringify([applier.changeCount, await probe.fingerprint(), values, unstreamed]);
  }
}

function stillWritten(open: readonly string[]): StrataError {
  const who = open.length === 0 ? '' : ` (${listed(open)})`;
  return new StrataError('timeout', `the source is still being written${who}: stop the application, and try again`);
}
