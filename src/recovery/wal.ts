/**
 * Fixes where each timeline's WAL ends for a new owner of the object store (docs/internals/recovery/wal.md).
 * Afterwards, the rebuild of lost logs (orchestration/quorum/log-rebuild.ts) can start the safekeepers from the store.
 *
 * Invariant: nothing is deleted, and the only object of the new epoch is written last. An interrupted recovery
 * therefore leaves its epoch empty.
 */
import { forEachLimited } from '../base/concurrency/all-done.ts';
import { StrataError } from '../base/errors.ts';
import { listAll, type ObjectStore } from '../object-store/object-store.ts';
import { findOffloadedEnd } from '../orchestration/quorum/log-rebuild.ts';
import type { Lsn } from '../postgres/lsn.ts';
import { foldBatches } from '../safekeeper/batches/batch-fold.ts';
import { type Batch, BATCH_PREFIX, isOfGroup, parseBatchName } from '../safekeeper/batches/batch-format.ts';
import { StoredBatches } from '../safekeeper/batches/stored-batches.ts';
import {
  INHERITANCE_PREFIX,
  type InheritedWal,
  readInheritance,
  writeInheritance,
} from '../safekeeper/inherited/inheritance.ts';
import { OFFLOADED_PREFIX, parseOffloadedName } from '../safekeeper/offloaded-segment.ts';
import { OffloadedWal } from '../safekeeper/offloaded-wal.ts';

export interface StoredTimeline {
  readonly tenantId: string;
  readonly timelineId: string;
  /** The LSN up to which the layers of the timeline's index are complete. */
  readonly layersLsn: Lsn;
  /** The node IDs of the timeline's safekeepers. Required if there were several groups. */
  readonly safekeepers?: readonly number[] | undefined;
  readonly ancestor?: { readonly timelineId: string; readonly lsn: Lsn } | undefined;
}

export interface RecoveredWal {
  /** The end of the last recovered record. It is at least `layersLsn`. */
  readonly endLsn: Lsn;
  /** The time of the last commit, if it was found in the last segment. */
  readonly lastCommitMs: number | undefined;
  /** An estimate of the time before which all commits were recovered. It also advances while a timeline is idle. */
  readonly completeAtMs: number | undefined;
  /** True if the timeline, or one of its ancestors, branches off beyond the end of its parent. It cannot be read. */
  readonly isDetached: boolean;
  /** Present if the store has lost an object: WAL up to this LSN follows the gap, and cannot be used. */
  readonly lostLsn?: Lsn;
}

type WalEnd = Pick<RecoveredWal, 'endLsn' | 'lastCommitMs' | 'lostLsn'> & Pick<InheritedWal, 'endLsns'>;

const TIMELINES_AT_A_TIME = 16;

/**
 * `store` must have a newly claimed owner epoch. Timelines that are not in `timelines` inherit no WAL. Returns the
 * results by timeline ID. `check` can throw before they become permanent.
 */
export async function recoverWal(
  store: ObjectStore,
  timelines: readonly StoredTimeline[],
  check?: (results: ReadonlyMap<string, RecoveredWal>) => void,
): Promise<Map<string, RecoveredWal>> {
  const epoch = store.ownerEpoch ?? 0;
  const previous = await lastUsedEpoch(store);
  if (previous >= epoch) {
    const found = `${store.description} has WAL of owner ${previous}, but this recovery is owner ${epoch}`;
    throw new StrataError('conflict', `${found}: check whether another recovery is running`);
  }
  const wal = new OffloadedWal(store, previous);
  const layersLsns = new Map(timelines.map(({ timelineId, layersLsn }) => [timelineId, layersLsn]));
  const batches = await foldBatches(wal, new StoredBatches(store, previous), layersLsns);
  const batchedLsns = new Map<string, Lsn>();
  for (const { head } of batches.flatMap(({ pieces }) => pieces))
    batchedLsns.set(head.timelineId, Math.max(head.endLsn, batchedLsns.get(head.timelineId) ?? 0));
  const [written, earlier] = await Promise.all([wal.timelineIds(), readInheritance(store, previous)]);

  const ends = new Map<string, WalEnd>();
  await forEachLimited(timelines, TIMELINES_AT_A_TIME, async (timeline) => {
    const { timelineId } = timeline;
    ends.set(timelineId, await findEnd(wal, timeline, written.has(timelineId), batchedLsns.get(timelineId) ?? 0));
  });

  const byId = new Map(timelines.map((timeline) => [timeline.timelineId, timeline]));
  const isDetached = ({ ancestor }: StoredTimeline): boolean => {
    const parent = ancestor && byId.get(ancestor.timelineId);
    return parent !== undefined && (ancestor!.lsn > ends.get(parent.timelineId)!.endLsn || isDetached(parent));
  };
  const inheritance: Record<string, InheritedWal> = {};
  const recovered = new Map<string, RecoveredWal>();
  for (const timeline of timelines) {
    const { timelineId } = timeline;
    const { endLsns, ...end } = ends.get(timelineId)!;
    const marks = [earlier[timelineId]?.completeAtMs, ...completeTimes(batches, timeline)];
    const times = [end.lastCommitMs, ...(end.lostLsn === undefined ? marks : [])].filter((ms) => ms !== undefined);
    const completeAtMs = times.length === 0 ? undefined : Math.max(...times);
    inheritance[timelineId] = { endLsns, completeAtMs };
    recovered.set(timelineId, { ...end, completeAtMs, isDetached: isDetached(timeline) });
  }
  check?.(recovered);
  await writeInheritance(store, epoch, inheritance);
  return recovered;
}

/** Returns the highest owner epoch that has inherited or uploaded WAL. */
async function lastUsedEpoch(store: ObjectStore): Promise<number> {
  let epoch = 0;
  const scan = async (prefix: string, epochOf: (name: string) => number | undefined): Promise<void> => {
    for await (const { name } of listAll(store, prefix)) epoch = Math.max(epoch, epochOf(name) ?? 0);
  };
  await Promise.all([
    scan(INHERITANCE_PREFIX, (name) => (/\/[0-9a-f]{8}$/.test(name) ? parseInt(name.slice(-8), 16) : undefined)),
    scan(BATCH_PREFIX, (name) => parseBatchName(name)?.epoch),
    scan(OFFLOADED_PREFIX, (name) => parseOffloadedName(name)?.epoch),
  ]);
  return epoch;
}

async function findEnd(
  wal: OffloadedWal,
  timeline: StoredTimeline,
  hasSegments: boolean,
  batchedLsn: Lsn,
): Promise<WalEnd> {
  const { layersLsn } = timeline;
  const objects = hasSegments ? await wal.list(timeline) : [];
  let [contiguousLsn, highestLsn] = [layersLsn, batchedLsn];
  for (const { fromLsn, endLsn } of objects) {
    if (fromLsn <= contiguousLsn) contiguousLsn = Math.max(contiguousLsn, endLsn);
    highestLsn = Math.max(highestLsn, endLsn);
  }
  const lost = highestLsn > contiguousLsn ? { lostLsn: highestLsn } : {};
  const last = objects.length === 0 ? undefined : await wal.find(timeline, contiguousLsn - 1);
  const end = last && (await findOffloadedEnd(wal, last, layersLsn));
  // If the layers are ahead, the log starts anew where they end. The WAL before the gap is of no use then.
  if (end === undefined || end.endLsn < layersLsn)
    return { endLsn: layersLsn, lastCommitMs: undefined, endLsns: {}, ...lost };
  const endLsns: Record<number, Lsn> = { [wal.epoch]: end.endLsn };
  for (const { epoch = 0, endLsn } of objects)
    endLsns[epoch] = Math.max(endLsns[epoch] ?? 0, Math.min(endLsn, end.endLsn));
  return { endLsn: end.endLsn, lastCommitMs: end.lastCommitMs, endLsns, ...lost };
}

function completeTimes(batches: readonly Batch[], { timelineId, safekeepers }: StoredTimeline): number[] {
  return batches
    .filter((batch) => safekeepers === undefined || isOfGroup(batch, safekeepers))
    .map(({ behind, completeAtMs }) => behind[timelineId] ?? completeAtMs);
}
