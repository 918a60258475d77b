/**
 * Fixes where each timeline's WAL ends for a new owner of the object store (docs/internals/recovery/wal.md).
 * Afterwards, the rebuild of lost logs (orchestration/quorum/log-rebuild.ts) can start the safekeepers from the store.
 *
 * Invariant: nothing intact is deleted, and the only object of the new epoch is written last. An interrupted recovery
 * therefore leaves its epoch empty.
 */
import { forEachLimited } from '../base/concurrency/all-done.ts';
import { StrataError } from '../base/errors.ts';
import { listAll, type ObjectStore } from '../object-store/object-store.ts';
import { findOffloadedEnd } from '../orchestration/quorum/log-rebuild.ts';
import type { Lsn } from '../postgres/lsn.ts';
import { foldBatches } from '../safekeeper/batches/batch-fold.ts';
import { BATCH_PREFIX, isOfGroup, parseBatchName } from '../safekeeper/batches/batch-format.ts';
import { StoredBatches } from '../safekeeper/batches/stored-batches.ts';
import {
  INHERITANCE_PREFIX,
  type InheritedWal,
  readInheritance,
  writeInheritance,
} from '../safekeeper/inherited/inheritance.ts';
import { OFFLOADED_PREFIX, parseOffloadedName } from '../safekeeper/offloaded-segment.ts';
import { OffloadedWal } from '../safekeeper/offloaded-wal.ts';
import { type BranchTimelines, completeTimes } from './complete-times.ts';
import {
  type CheckedTimeline,
  checkWal,
  contiguousEnd,
  highestEnd,
  ignoreCorruption,
  IntactBatches,
  type WalDamage,
} from './wal-check.ts';

export interface StoredTimeline extends CheckedTimeline {
  /** The node IDs of the timeline's safekeepers. Required if there were several groups. */
  readonly safekeepers?: readonly number[] | undefined;
  /** Present if the timeline is a shard. All shards of a branch are complete up to one moment. */
  readonly shards?: BranchTimelines | undefined;
  /** The time of the last upload of the metadata, which has waited for the WAL. */
  readonly metadataAtMs?: number;
  readonly ancestor?: { readonly timelineId: string; readonly lsn: Lsn } | undefined;
}

export interface RecoveredWal {
  /** The end of the last recovered record. It is at least `layersLsn`. */
  readonly endLsn: Lsn;
  /** The time of the last commit, if it was found in the last segment. */
  readonly lastCommitMs: number | undefined;
  /** An estimate of the commit timestamp before which all commits were recovered. It also advances without commits. */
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
 * results by timeline ID. `check` can throw before they become permanent. A corrupt object is an error, unless the
 * result of `abandonCorruptWal` is given.
 */
export async function recoverWal(
  store: ObjectStore,
  timelines: readonly StoredTimeline[],
  check?: (results: ReadonlyMap<string, RecoveredWal>) => void,
  abandoned?: WalDamage,
): Promise<Map<string, RecoveredWal>> {
  const epoch = store.ownerEpoch ?? 0;
  const wal = await previousWal(store);
  const previous = wal.epoch;
  const layersLsns = new Map(timelines.map(({ timelineId, layersLsn }) => [timelineId, layersLsn]));
  const stored = new (abandoned === undefined ? StoredBatches : IntactBatches)(store, previous);
  // The first pass fills the places of corrupt segments, so that the second reaches the WAL after them.
  if (abandoned?.corrupt.length) await foldBatches(wal, stored, layersLsns);
  const batches = await foldBatches(wal, stored, layersLsns);
  // A batch vouches for the WAL in those before it.
  const unreadable = stored instanceof IntactBatches ? stored.corruptHeads : [];
  const vouching = batches.filter(({ name }) => unreadable.every((other) => name < other));
  const batchedLsns = new Map<string, Lsn>();
  for (const { head } of batches.flatMap(({ pieces }) => pieces))
    batchedLsns.set(head.timelineId, Math.max(head.endLsn, batchedLsns.get(head.timelineId) ?? 0));
  const [written, earlier] = await Promise.all([wal.timelineIds(), readInheritance(store, previous)]);

  const ends = new Map<string, WalEnd>();
  await forEachLimited(timelines, TIMELINES_AT_A_TIME, async (timeline) => {
    const { timelineId } = timeline;
    const knownLsn = Math.max(batchedLsns.get(timelineId) ?? 0, abandoned?.gaps.get(timelineId)?.lostLsn ?? 0);
    ends.set(timelineId, await findEnd(wal, timeline, written.has(timelineId), knownLsn));
  });

  const byId = new Map(timelines.map((timeline) => [timeline.timelineId, timeline]));
  const isDetached = ({ ancestor }: StoredTimeline): boolean => {
    const parent = ancestor && byId.get(ancestor.timelineId);
    return parent !== undefined && (ancestor!.lsn > ends.get(parent.timelineId)!.endLsn || isDetached(parent));
  };
  const inheritance: Record<string, InheritedWal> = {};
  const recovered = new Map<string, RecoveredWal>();
  for (const timeline of timelines) {
    const { timelineId, safekeepers, shards = { timelineIds: [timelineId] } } = timeline;
    const { endLsns, ...end } = ends.get(timelineId)!;
    const ofGroup = vouching.filter((batch) => safekeepers === undefined || isOfGroup(batch, safekeepers));
    const batchTimes = completeTimes(ofGroup, shards, (id) => ends.get(id)?.lastCommitMs);
    const marks = [earlier[timelineId]?.completeAtMs, ...batchTimes];
    // Safekeepers write no batch until the first commit after continuous upload is turned on.
    if (unreadable.length === 0 && !marks.some((ms) => ms !== undefined)) marks.push(timeline.metadataAtMs);
    const times = [end.lastCommitMs, ...(end.lostLsn === undefined ? marks : [])].filter((ms) => ms !== undefined);
    const completeAtMs = times.length === 0 ? undefined : Math.max(...times);
    inheritance[timelineId] = { endLsns, completeAtMs };
    recovered.set(timelineId, { ...end, completeAtMs, isDetached: isDetached(timeline) });
  }
  check?.(recovered);
  await writeInheritance(store, epoch, inheritance);
  return recovered;
}

/** Removes the corrupt objects that would hide intact WAL from the new owner, and returns all damage. */
export async function abandonCorruptWal(store: ObjectStore, timelines: readonly CheckedTimeline[]): Promise<WalDamage> {
  const wal = await previousWal(store);
  let damage = await checkWal(wal, timelines);
  if (damage.corrupt[0]?.name.startsWith(INHERITANCE_PREFIX)) {
    await writeInheritance(store, wal.epoch, {});
    const { corrupt, gaps } = await checkWal(wal, timelines);
    damage = { corrupt: [...damage.corrupt, ...corrupt], gaps };
  }
  for (const { name } of damage.corrupt) if (name.startsWith(OFFLOADED_PREFIX)) await store.delete(name);
  return damage;
}

/** Opens the WAL as its last owner sees it. Before the claim, `store` has no epoch. */
export async function previousWal(store: ObjectStore): Promise<OffloadedWal> {
  const previous = await lastUsedEpoch(store);
  if (previous < (store.ownerEpoch ?? Infinity)) return new OffloadedWal(store, previous);
  const found = `${store.description} has WAL of owner ${previous}, but this recovery is owner ${store.ownerEpoch}`;
  throw new StrataError('conflict', `${found}: check whether another recovery is running`);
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
  knownLsn: Lsn,
): Promise<WalEnd> {
  const { layersLsn } = timeline;
  const objects = hasSegments ? await wal.list(timeline) : [];
  const [contiguousLsn, highestLsn] = [contiguousEnd(objects, layersLsn), Math.max(knownLsn, highestEnd(objects))];
  const lost = highestLsn > contiguousLsn ? { lostLsn: highestLsn } : {};
  const reading = objects.length === 0 ? undefined : wal.find(timeline, contiguousLsn - 1);
  // A branch can do without WAL that its layers have.
  const last = await (contiguousLsn === layersLsn ? reading?.catch(ignoreCorruption) : reading);
  const end = last && (await findOffloadedEnd(wal, last, layersLsn));
  // If the layers are ahead, the log starts anew where they end. The WAL before the gap is of no use then.
  if (end === undefined || end.endLsn < layersLsn)
    return { endLsn: layersLsn, lastCommitMs: undefined, endLsns: {}, ...lost };
  const endLsns: Record<number, Lsn> = { [wal.epoch]: end.endLsn };
  for (const { epoch = 0, endLsn } of objects)
    endLsns[epoch] = Math.max(endLsns[epoch] ?? 0, Math.min(endLsn, end.endLsn));
  return { endLsn: end.endLsn, lastCommitMs: end.lastCommitMs, endLsns, ...lost };
}
