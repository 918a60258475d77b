/**
 * Schedules and runs the compaction of all timelines of a pageserver, and switches them to the merged layers.
 *
 * A timeline is checked after each flush and slow read (compaction-plan.ts). Merges run one at a time, in turn. The
 * exception is a large merge, which takes minutes: small merges of unrelated timelines run alongside it. A failed
 * merge is retried after the timeline's next flush. It does no harm, because its layers take effect only once the index
 * lists them.
 *
 * A long merge yields the CPU to other processes (merge-pace.ts), unless merges are *urgent*. They are urgent while a
 * timeline has RUNS_TO_INSIST runs to merge, for as long as slow reads recur, and while a caller waits for a merge or
 * is queued behind one.
 *
 * A crash can occur between any of these steps:
 * - 'compaction begins'
 * - 'compacted layers written': the new layers are durable.
 * - 'compacted index written': the index lists them instead of the old layers.
 * - 'compacted layer removed': one old file is deleted.
 *
 * Startup removes any files that the index does not list.
 */

import type { Logger } from '../../base/log.ts';
import { SingleRun } from '../../base/concurrency/single-run.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import {
  deltaRuns,
  bytesOf,
  isPaidByReads,
  mayWait,
  mergeMsOf,
  planImages,
  planUpkeep,
  RUNS_TO_INSIST,
} from './compaction-plan.ts';
import type { LayerRun } from './compaction-plan.ts';
import type { Compactor } from './compactor.ts';
import { compareKeys } from '../key.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import { LayerCorruptError } from '../layers/block.ts';
import { MergeCancelled } from './merge.ts';
import type { MergeJob, Retention } from './merge.ts';
import type { OnStep } from '../step.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { RepairBound } from '../timeline/repairing-reads.ts';
import type { Repair } from '../timeline/repairing-reads.ts';
import { LayerAbsentError } from '../layers/block.ts';
import { layerPath } from '../layers/layer-format.ts';

export interface CompactionOptions {
  readonly compactor: Compactor;
  readonly log: Logger;
  /** Returns the part of a timeline's history that must stay readable, or undefined for all of it. */
  readonly retentionOf: (timeline: Timeline) => Retention | undefined;
  /** Downloads a layer that is not on disk. */
  readonly fetch: Repair;
  /** Repairs a corrupt layer that a compaction has found. */
  readonly repair?: (damage: LayerCorruptError) => Promise<void>;
  readonly onStep?: OnStep;
  /** The input size above which a compaction counts as large, so that small ones may run alongside it. */
  readonly largeBytes: number;
  /**
   * Compaction is deferred while a timeline receives much WAL. It starts once the timeline has received little WAL for
   * at least this long. Slow reads make compaction urgent for the same time.
   */
  readonly pauseMs: number;
}

type ChooseRuns = (runs: readonly LayerRun[]) => readonly LayerRun[] | undefined;
/** Why merges are urgent: a timeline with many runs, a promise that a caller waits for, or recent slow reads. */
type UrgencyReason = Timeline | Promise<unknown> | 'slow reads';

const PAUSE_WAL_BYTES = 1024 * 1024;

export class Compaction {
  readonly #options: CompactionOptions;
  readonly #largeBytes: number;
  readonly #waiting = new Set<Timeline>();
  /** The timelines that have left `#waiting`, until their compaction ends. */
  readonly #merging = new Set<Timeline>();
  /** The timelines whose compaction is deferred until their ingest next pauses. */
  readonly #putOff = new Map<Timeline, NodeJS.Timeout>();
  /** The records that reads have replayed in long chains since each timeline's last merge. */
  readonly #replayCounts = new WeakMap<Timeline, number>();
  /** The unfinished work of `#requestImages`, by timeline. */
  readonly #imaging = new Map<Timeline, Promise<void>>();
  readonly #runs = new SingleRun(
    () => this.#run(),
    () => this.#waiting.size > 0,
  );
  /**
   * The timeline on which a large compaction is running, if any. Small compactions can run alongside it, and the
   * promise `#small` resolves when they end. Any queued task that replaces or evicts layers waits for both the large
   * and the small compactions.
   */
  #large: Timeline | undefined;
  #small: Promise<void> | undefined;
  /** The most recently queued task that replaces or evicts layers. Such tasks run one at a time. */
  #last: Promise<unknown> = Promise.resolve();
  /** For each timeline, the highest revision number that a compaction has used in layer file names. */
  readonly #revisions = new WeakMap<Timeline, number>();
  readonly #urgent = new Set<UrgencyReason>();
  /** The size of `#urgent`, for the thread that merges. */
  readonly #urgency = new Int32Array(new SharedArrayBuffer(4));
  /** Ends the urgency that slow reads have caused. */
  #slowReadsTimer: NodeJS.Timeout | undefined;
  #isClosed = false;

  constructor(options: CompactionOptions) {
    this.#options = options;
    this.#largeBytes = options.largeBytes;
  }

  /**
   * Schedules a compaction of the timeline if it needs one. The compaction is queued now or, if the timeline is
   * receiving much WAL, when that WAL slows down.
   */
  request(timeline: Timeline): void {
    const runs = this.#isClosed ? undefined : plannedFor(timeline);
    if (runs === undefined) return;
    if (runs.length >= RUNS_TO_INSIST) this.#setUrgent(timeline, true);
    // `runs` includes those that are being merged. The end of that merge checks the timeline again.
    if (this.#merging.has(timeline)) return;
    if (!mayWait(runs)) this.#hurry(timeline);
    else if (!this.#putOff.has(timeline)) this.#awaitPause(timeline);
  }

  /** The size of the layers whose merge is running, queued or deferred. */
  get pendingBytes(): number {
    const timelines = new Set([...this.#putOff.keys(), ...this.#waiting, ...this.#merging]);
    return bytesOf([...timelines].flatMap((timeline) => plannedFor(timeline) ?? []));
  }

  /**
   * Counts the records that reads have replayed in long chains, and speeds up the merge that they justify.
   * `inheritedLsn` is the LSN at which a descendant reads. It is safe to call during a read.
   */
  noteReplay(timeline: Timeline, count: number, inheritedLsn?: Lsn): void {
    const total = (this.#replayCounts.get(timeline) ?? 0) + count;
    this.#replayCounts.set(timeline, total);
    const runs = deltaRuns(timeline.index.layers);
    if (inheritedLsn !== undefined) {
      if (isPaidByReads(planImages(runs, inheritedLsn) ?? [], total)) this.#requestImages(timeline, inheritedLsn);
      return;
    }
    if (!isPaidByReads(planUpkeep(runs) ?? [], total)) return;
    if (this.#putOff.has(timeline)) this.#hurry(timeline);
    if (this.#waiting.has(timeline) || this.#merging.has(timeline)) this.#urgeBriefly();
  }

  #urgeBriefly(): void {
    this.#setUrgent('slow reads', true);
    clearTimeout(this.#slowReadsTimer);
    this.#slowReadsTimer = setTimeout(() => this.#setUrgent('slow reads', false), this.#options.pauseMs).unref();
  }

  /** Flushes and compacts the timeline's history up to `lsn`, unless that was done before. The work starts later. */
  #requestImages(timeline: Timeline, lsn: Lsn): void {
    if (this.#imaging.has(timeline)) return this.#urgeBriefly();
    const work = async (): Promise<void> => {
      if (timeline.isStopped || this.#isClosed) return;
      if (timeline.diskConsistentLsn < lsn) await timeline.flush();
      if (planImages(deltaRuns(timeline.index.layers), lsn) === undefined) return;
      this.#urgeBriefly();
      await this.#queueMerge(timeline, (runs) => planImages(runs, lsn));
    };
    const done = Promise.resolve()
      .then(work)
      .catch((error: unknown) => this.#failed(timeline, error))
      .finally(() => this.#imaging.delete(timeline));
    this.#imaging.set(timeline, done);
  }

  /** `quietMs` is how long the timeline's ingest has paused so far. */
  #awaitPause(timeline: Timeline, quietMs = 0): void {
    const { lastRecordLsn } = timeline;
    const look = (): void => {
      const pausedMs = quietMs + this.#options.pauseMs;
      if (timeline.lastRecordLsn - lastRecordLsn >= PAUSE_WAL_BYTES) this.#awaitPause(timeline);
      else if (pausedMs < mergeMsOf(plannedFor(timeline) ?? [])) this.#awaitPause(timeline, pausedMs);
      else void this.#flushAndHurry(timeline);
    };
    this.#putOff.set(timeline, setTimeout(look, this.#options.pauseMs).unref());
  }

  /** Flushes first, so that the merge also covers the last changes before the pause. */
  async #flushAndHurry(timeline: Timeline): Promise<void> {
    // A failed flush is logged and retried elsewhere.
    if (!timeline.isStopped) await timeline.flush().catch(() => {});
    if (this.#putOff.has(timeline)) this.#hurry(timeline);
  }

  #hurry(timeline: Timeline): void {
    clearTimeout(this.#putOff.get(timeline));
    this.#putOff.delete(timeline);
    this.#waiting.add(timeline);
    this.#runs.start();
    this.#startSmall();
  }

  /** Resolves when no compaction is running or pending. Starts deferred compactions immediately. */
  settled(): Promise<void> {
    return this.#urgently(this.#settled());
  }

  async #settled(): Promise<void> {
    do {
      await Promise.all(this.#imaging.values());
      for (const timeline of this.#putOff.keys()) this.#hurry(timeline);
      await this.#runs.settled();
      await this.#last;
      await this.#small;
    } while (this.#putOff.size > 0);
  }

  /** Prevents new compactions. A running compaction is cancelled when its timeline closes. */
  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#slowReadsTimer);
    this.#waiting.clear();
    for (const timer of this.#putOff.values()) clearTimeout(timer);
    this.#putOff.clear();
  }

  /**
   * Queues a compaction of the sorted runs of layers that `choose` selects when its turn comes. `choose` gets all runs,
   * oldest first. Resolves to false if it selects none.
   */
  merge(timeline: Timeline, choose: ChooseRuns): Promise<boolean> {
    return this.#urgently(this.#queueMerge(timeline, choose));
  }

  #queueMerge(timeline: Timeline, choose: ChooseRuns): Promise<boolean> {
    return this.#queue(() => this.#mergeChosen(timeline, choose));
  }

  async #mergeChosen(timeline: Timeline, choose: ChooseRuns): Promise<boolean> {
    const runs = timeline.isStopped || this.#isClosed ? undefined : choose(deltaRuns(timeline.index.layers));
    if (runs === undefined || runs.length === 0) return false;
    try {
      if (bytesOf(runs) > this.#largeBytes) this.#large = timeline;
      this.#startSmall();
      await this.#mergeRuns(timeline, runs);
    } finally {
      this.#large = undefined;
    }
    return true;
  }

  /**
   * Queues a task that replaces layer files. It starts when all earlier such tasks, including compactions, have
   * finished.
   */
  exclusively<T>(work: () => Promise<T>): Promise<T> {
    return this.#urgently(this.#queue(work));
  }

  /** Makes all merges urgent until `work` has finished. */
  #urgently<T>(work: Promise<T>): Promise<T> {
    this.#setUrgent(work, true);
    return work.finally(() => this.#setUrgent(work, false));
  }

  #setUrgent(reason: UrgencyReason, isUrgent: boolean): void {
    if (isUrgent) this.#urgent.add(reason);
    else this.#urgent.delete(reason);
    Atomics.store(this.#urgency, 0, this.#urgent.size);
  }

  #queue<T>(work: () => Promise<T>): Promise<T> {
    const done = this.#last.then(() => this.#small).then(work);
    this.#last = done.catch(() => {});
    return done;
  }

  async #run(): Promise<void> {
    for (const timeline of this.#waiting) {
      // The timeline stays in `#waiting` until its turn, so that it can be compacted alongside a large merge.
      // After a compaction, check whether the timeline needs another one. If so, it goes to the back of the queue.
      await this.#queue(() => this.#takeTurn(timeline, () => this.#mergeChosen(timeline, planUpkeep)))
        .then((isMerged) => isMerged && this.request(timeline))
        .catch((error: unknown) => this.#failed(timeline, error));
    }
  }

  async #takeTurn<T>(timeline: Timeline, merge: () => Promise<T>): Promise<T> {
    this.#waiting.delete(timeline);
    this.#merging.add(timeline);
    try {
      return await merge();
    } finally {
      this.#merging.delete(timeline);
      this.#setUrgent(timeline, false);
    }
  }

  #startSmall(): void {
    if (this.#large === undefined || this.#small !== undefined) return;
    this.#small = this.#runSmall().finally(() => (this.#small = undefined));
  }

  /** Runs small compactions alongside the running large one. Never rejects. */
  async #runSmall(): Promise<void> {
    for (let next = this.#nextSmall(); next !== undefined; next = this.#nextSmall()) {
      const { timeline, runs } = next;
      await this.#takeTurn(timeline, () => this.#mergeRuns(timeline, runs))
        .then(() => this.request(timeline))
        .catch((error: unknown) => this.#failed(timeline, error));
    }
  }

  /**
   * Picks the next small compaction. A compaction reads inherited layers, so it must not run alongside that of an
   * ancestor or descendant.
   */
  #nextSmall(): { readonly timeline: Timeline; readonly runs: readonly LayerRun[] } | undefined {
    const large = this.#large;
    if (large === undefined || this.#isClosed) return undefined;
    const above = new Set(large.ancestors());
    for (const timeline of this.#waiting) {
      if (timeline === large || timeline.isStopped || above.has(timeline)) continue;
      const runs = plannedFor(timeline);
      if (runs === undefined || bytesOf(runs) > this.#largeBytes || timeline.ancestors().includes(large)) continue;
      return { timeline, runs };
    }
    return undefined;
  }

  async #mergeRuns(timeline: Timeline, runs: readonly LayerRun[]): Promise<void> {
    const cancel = new Int32Array(new SharedArrayBuffer(4));
    const work = (): Promise<void> => this.#merge(timeline, runs, cancel);
    try {
      await timeline.inBackground(work, () => Atomics.store(cancel, 0, 1));
    } catch (error) {
      if (error instanceof LayerCorruptError) this.#repair(timeline, error);
      throw error;
    }
  }

  #failed(timeline: Timeline, error: unknown): void {
    if (error instanceof MergeCancelled || timeline.isStopped) return;
    this.#options.log.error({ timelineId: timeline.timelineId, err: error }, 'compaction failed');
  }

  /**
   * Starts the repair of a corrupt layer without awaiting it, because the repair is queued behind this compaction. The
   * compaction is retried afterwards.
   */
  #repair(timeline: Timeline, damage: LayerCorruptError): void {
    this.#options.repair?.(damage).then(
      () => this.request(timeline),
      () => {}, // Ignore a failure of the repair, which logs its own error.
    );
  }

  async #merge(timeline: Timeline, runs: readonly LayerRun[], cancel: Int32Array): Promise<void> {
    const { log, retentionOf, onStep } = this.#options;
    const startMs = performance.now();
    // Compaction reads only layer files, so ancestors must first flush the history that this timeline inherits.
    for (const { timeline: ancestor, endLsn } of timeline.ancestry()) {
      if (ancestor.diskConsistentLsn < endLsn) await ancestor.flush();
    }
    onStep?.('compaction begins');
    const job: MergeJob = {
      directory: timeline.directory,
      timelineId: timeline.timelineId,
      versions: timeline.versions,
      runs: runs.map((run) => [...run.layers].sort(byKey)),
      lineage: [
        { directory: timeline.directory, layers: timeline.index.layers, endLsn: Infinity },
        ...timeline.ancestry().map(({ timeline: { directory, index }, endLsn }) => {
          return { directory, layers: index.layers, endLsn };
        }),
      ],
      retention: retentionOf(timeline),
      revision: this.#nextRevision(timeline, runs),
      cancel,
      urgency: this.#urgency,
    };
    const merged = await this.#mergeWhole(timeline, job);
    onStep?.('compacted layers written');
    const old = runs.flatMap((run) => run.layers);
    await timeline.replaceLayers(old, merged);
    this.#replayCounts.delete(timeline);
    const bytes = (layers: readonly { sizeBytes: number }[]): number => layers.reduce((sum, l) => sum + l.sizeBytes, 0);
    log.debug(
      {
        timelineId: timeline.timelineId,
        lsnStart: formatLsn(runs[0]!.lsnStart),
        lsnEnd: formatLsn(runs.at(-1)!.lsnEnd),
        layersBefore: old.length,
        layersAfter: merged.length,
        bytesBefore: bytes(old),
        bytesAfter: bytes(merged),
        tookMs: Math.round(performance.now() - startMs),
      },
      'compacted',
    );
  }

  /**
   * Returns an unused revision number for the file names of a compaction's layers. Numbers are never reused, even after
   * a failed compaction. If its index write had an unknown outcome, the index on disk may list its layers, so the next
   * compaction must not overwrite or remove them.
   */
  #nextRevision(timeline: Timeline, runs: readonly LayerRun[]): number {
    const revisions = runs.flatMap((run) => run.layers.map((layer) => layer.revision ?? 0));
    const revision = 1 + Math.max(this.#revisions.get(timeline) ?? 0, ...revisions);
    this.#revisions.set(timeline, revision);
    return revision;
  }

  /**
   * Runs a compaction. Evicted input layers are downloaded first. Any other evicted layer is downloaded when the
   * compaction turns out to need it. No layer is evicted meanwhile.
   */
  async #mergeWhole(timeline: Timeline, job: MergeJob): Promise<LayerDescription[]> {
    const { compactor, fetch } = this.#options;
    const bound = new RepairBound(fetch);
    const merged = new Set(job.runs.flat().map((layer) => layerPath(timeline.directory, layer)));
    for (const { isLocal, path } of timeline.layerMap.all()) {
      if (!isLocal && merged.has(path)) await bound.repair(new LayerAbsentError(path));
    }
    for (;;) {
      try {
        return await compactor.merge(job);
      } catch (error) {
        if (!(error instanceof LayerAbsentError)) throw error;
        await bound.repair(error);
      }
    }
  }
}

function plannedFor(timeline: Timeline): readonly LayerRun[] | undefined {
  return planUpkeep(deltaRuns(timeline.index.layers));
}

function byKey(a: LayerRun['layers'][number], b: LayerRun['layers'][number]): number {
  return compareKeys(a.keyStart, b.keyStart);
}
