/** Takes over the timelines in the object store: pins their indexes, and fixes where their WAL ends. */
import { StrataError } from '../base/errors.ts';
import { pauseForTest } from '../base/process/test-pause.ts';
import type { Metadata } from '../control/metadata/metadata.ts';
import { db } from '../control/metadata/query.ts';
import { Settings } from '../control/metadata/settings.ts';
import type { ObjectStore } from '../object-store/object-store.ts';
import type { RemoteIndex } from '../pageserver/remote/remote-index.ts';
import { formatLsn } from '../postgres/lsn.ts';
import { OffloadedWal } from '../safekeeper/offloaded-wal.ts';
import { pinIndexes, putTombstones, readIndexes } from './indexes.ts';
import { excludePartialCommits } from './partial-commits.ts';
import { allBranches, describe, type ReconcileContext, type RecoveredTimeline } from './reconcile/context.ts';
import { recoverWal } from './wal.ts';

/** More pageserver generations than an owner can issue after its last upload of the metadata. */
const GENERATIONS_PER_EPOCH = 100_000;

/** `store` must have the new owner's epoch, and `metadata` still the previous one. */
export async function recoverTimelines(
  store: ObjectStore,
  metadata: Metadata,
  acceptsDamage: boolean,
): Promise<Pick<ReconcileContext, 'timelines' | 'deletedIds'> & { readonly damage: readonly string[] }> {
  const settings = new Settings(metadata);
  const owners = new Map(allBranches(metadata).map((row) => [row.timeline_id, row]));
  const nameOf = (id: string) => (owners.has(id) ? describe(metadata, owners.get(id)!) : `timeline ${id}`);
  const { live, deletedIds, corrupt, generationMax } = await readIndexes(store);
  const foundIds = new Set([...live.map(({ timeline }) => timeline.timelineId), ...deletedIds, ...corrupt.keys()]);
  const neededIds = new Set([
    ...settings.timelineIds,
    ...live.flatMap(({ timeline }) => timeline.ancestor?.timelineId ?? []),
  ]);
  const damage = [
    ...Array.from(corrupt, ([id, reason]) => `${nameOf(id)} cannot be read: ${reason}`),
    ...[...neededIds].filter((id) => !foundIds.has(id)).map((id) => `${nameOf(id)} has no index in the object store`),
  ];

  // An index from before the last recovery, which that recovery did not pin, is a late put of a replaced owner.
  const pinnedGeneration = Number(settings.get('recovered-generation') ?? 0);
  const isLate = ({ generation, timeline }: RemoteIndex) =>
    generation < pinnedGeneration && timeline.ancestor !== undefined && !owners.has(timeline.timelineId);
  const indexes = live.filter((index) => !isLate(index));
  const generation = takeGeneration(settings, store.ownerEpoch!, generationMax);
  await pinIndexes(store, indexes, generation);
  await pauseForTest('recovery-pinned');

  const pinned = indexes.map(({ timeline }) => ({
    ...timeline,
    layersLsn: timeline.diskConsistentLsn,
    safekeepers: safekeepersOf(metadata, timeline.tenantId),
  }));
  const ends = await recoverWal(store, pinned, (found) => {
    for (const [id, { endLsn, lostLsn }] of found) {
      if (lostLsn === undefined) continue;
      damage.push(`${nameOf(id)} had WAL up to ${formatLsn(lostLsn)}, but the store has a gap at ${formatLsn(endLsn)}`);
    }
    if (damage.length === 0 || acceptsDamage) return;
    const next = 'restore the objects and try again, or abandon that data permanently with --accept-loss';
    throw new StrataError('conflict', `${damage.join('; ')}: ${next}`);
  });
  await pauseForTest('recovery-wal');
  const timelines = new Map<string, RecoveredTimeline>();
  for (const { timeline } of indexes) {
    const { endLsn, completeAtMs, lastCommitMs, isDetached } = ends.get(timeline.timelineId)!;
    if (!isDetached) timelines.set(timeline.timelineId, { ...timeline, endLsn, completeAtMs, lastCommitMs });
  }

  // These timelines start at an LSN that their ancestor will use again, so they would show wrong pages.
  const unreadable = live.filter(({ timeline }) => !timelines.has(timeline.timelineId));
  await putTombstones(store, unreadable, generation);
  const wal = new OffloadedWal(store);
  for (const { timeline } of unreadable) await wal.removeBefore(timeline, Infinity);
  await excludePartialCommits(wal, metadata, timelines);
  return { timelines, deletedIds, damage };
}

/** Each epoch gets its own generation, because an attempt that seems to have died may still write. */
function takeGeneration(settings: Settings, ownerEpoch: number, generationMax: number): number {
  const epochCount = ownerEpoch - Number(settings.get('owner-epoch') ?? 0);
  const reachable = Number(settings.get('pageserver-generation') ?? 0) + epochCount * GENERATIONS_PER_EPOCH;
  const generation = settings.nextGeneration(Math.max(reachable, generationMax));
  settings.set('recovered-generation', String(generation));
  return generation;
}

/** Returns the members of the project's safekeeper group, in a cluster. */
function safekeepersOf(metadata: Metadata, tenantId: string): readonly number[] | undefined {
  const attachment = metadata.get(db.selectFrom('attachments').selectAll().where('tenant_id', '=', tenantId));
  return attachment && new Settings(metadata, attachment.safekeeper_group).safekeepers?.members;
}
