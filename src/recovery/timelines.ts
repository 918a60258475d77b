/** Takes over the timelines in the object store: pins their indexes, and fixes where their WAL ends. */
import { pauseForTest } from '../base/process/test-pause.ts';
import type { Metadata } from '../control/metadata/metadata.ts';
import { db } from '../control/metadata/query.ts';
import { Settings } from '../control/metadata/settings.ts';
import { branchesWithLayouts, lastLayout, retainedShards } from '../control/metadata/shard-layouts.ts';
import type { ObjectStore } from '../object-store/object-store.ts';
import { writeFirstGeneration } from '../object-store/ownership.ts';
import type { RemoteIndex } from '../pageserver/remote/remote-index.ts';
import { formatLsn } from '../postgres/lsn.ts';
import { OffloadedWal } from '../safekeeper/offloaded-wal.ts';
import type { BranchTimelines } from './complete-times.ts';
import { rejectDamage } from './damage.ts';
import { pinIndexes, putTombstones, readIndexes, removeIndexes } from './indexes.ts';
import { excludePartialCommits } from './partial-commits.ts';
import { allBranches, describe, type ReconcileContext, type RecoveredTimeline } from './reconcile/context.ts';
import { rebuildTemplateIndex } from './template-index.ts';
import { abandonCorruptWal, previousWal, type RecoveredWal, recoverWal } from './wal.ts';
import { checkWal, type WalDamage } from './wal-check.ts';

/** More pageserver generations than an owner can issue after its last upload of the metadata. */
const GENERATIONS_PER_EPOCH = 100_000;

/** Returns the damage of the indexes and the WAL. It only reads the store. */
export async function checkTimelines(store: ObjectStore, metadata: Metadata): Promise<string[]> {
  const [{ stored, damage, nameOf }, wal] = await Promise.all([survey(store, metadata), previousWal(store)]);
  const { corrupt, gaps } = await checkWal(wal, stored);
  return [...damage, ...describeWal(corrupt, gaps, nameOf)];
}

/** `store` must have the new owner's epoch, and `metadata` still the previous one. */
export async function recoverTimelines(
  store: ObjectStore,
  metadata: Metadata,
  metadataAtMs: number,
  acceptsDamage: boolean,
  warn: ReconcileContext['warn'],
): Promise<Pick<ReconcileContext, 'timelines' | 'deletedIds'> & { readonly damage: readonly string[] }> {
  const settings = new Settings(metadata);
  const { late, indexes, stored, deletedIds, lostIds, generationMax, damage, nameOf } = await survey(
    store,
    metadata,
    warn,
  );
  if (!acceptsDamage) rejectDamage(damage, 'after-claim');
  await removeIndexes(store, lostIds);
  if (lostIds.length > 0) warn('after the start, remove the unreadable branches with "strata branches delete --now"');
  const generation = takeGeneration(settings, store.ownerEpoch!, generationMax);
  await writeFirstGeneration(store, store.ownerEpoch!, generation);
  await pinIndexes(store, indexes, generation);
  await pauseForTest('recovery-pinned');

  const abandoned = acceptsDamage ? await abandonCorruptWal(store, stored) : undefined;
  const check = (found: ReadonlyMap<string, RecoveredWal>): void => {
    damage.push(...describeWal(abandoned?.corrupt ?? [], found, nameOf));
    if (!acceptsDamage) rejectDamage(damage, 'after-claim');
  };
  const shards = shardsByTimeline(metadata);
  const timed = stored.map((timeline) => ({ ...timeline, metadataAtMs, shards: shards.get(timeline.timelineId) }));
  const ends = await recoverWal(store, timed, check, abandoned);
  await pauseForTest('recovery-wal');
  const timelines = new Map<string, RecoveredTimeline>();
  for (const { timeline } of indexes) {
    const { endLsn, completeAtMs, lastCommitMs, lostLsn, isDetached } = ends.get(timeline.timelineId)!;
    if (!isDetached) timelines.set(timeline.timelineId, { ...timeline, endLsn, completeAtMs, lastCommitMs, lostLsn });
  }

  // These timelines start at an LSN that their ancestor will use again, so they would show wrong pages.
  const unreadable = [...late, ...indexes].filter(({ timeline }) => !timelines.has(timeline.timelineId));
  await putTombstones(store, unreadable, generation);
  const wal = new OffloadedWal(store);
  for (const { timeline } of unreadable) await wal.removeBefore(timeline, Infinity);
  await excludePartialCommits(wal, metadata, timelines);
  return { timelines, deletedIds, damage };
}

/** Reads the indexes, and finds the timelines that are lost with an index of their own or of an ancestor. */
async function survey(store: ObjectStore, metadata: Metadata, warn?: ReconcileContext['warn']) {
  const settings = new Settings(metadata);
  const owners = new Map(allBranches(metadata).map((row) => [row.timeline_id, row]));
  const nameOf = (id: string) => (owners.has(id) ? describe(metadata, owners.get(id)!) : `timeline ${id}`);
  const { live, deletedIds, corrupt, generationMax } = await readIndexes(store);
  // An index from before the last recovery, which that recovery did not pin, is a late put of a replaced owner.
  const pinnedGeneration = Number(settings.get('recovered-generation') ?? 0);
  const isLate = ({ generation, timeline }: RemoteIndex) =>
    generation < pinnedGeneration && timeline.ancestor !== undefined && !owners.has(timeline.timelineId);
  const indexes = live.filter((index) => !isLate(index));

  const foundIds = new Set([...live.map(({ timeline }) => timeline.timelineId), ...deletedIds]);
  const children = Map.groupBy(indexes, ({ timeline }) => timeline.ancestor?.timelineId);
  // The start removes temporary branches.
  const neededIds = settings.timelineIds.filter((id) => owners.get(id)!.kind !== 'temporary');
  const lost = new Map<string, string>();
  for (const id of new Set([...corrupt.keys(), ...neededIds, ...children.keys()])) {
    if (id === undefined || foundIds.has(id)) continue;
    const problem = corrupt.has(id) ? `cannot be read: ${corrupt.get(id)}` : 'has no index in the object store';
    const rebuilt = await rebuildTemplateIndex(store, id, live);
    if (rebuilt === undefined) {
      lost.set(id, problem);
    } else {
      indexes.push(rebuilt);
      warn?.(`${nameOf(id)} ${problem}; the index was rebuilt, and no data is lost`);
    }
  }
  // The loop also visits the entries that it adds.
  for (const id of lost.keys()) {
    for (const { timeline } of children.get(id) ?? [])
      lost.set(timeline.timelineId, `needs the pages of ${nameOf(id)}`);
  }
  const readable = indexes.filter(({ timeline }) => !lost.has(timeline.timelineId));
  const stored = readable.map(({ timeline }) => ({
    ...timeline,
    layersLsn: timeline.diskConsistentLsn,
    safekeepers: safekeepersOf(metadata, timeline.tenantId),
  }));
  const damage = Array.from(lost, ([id, problem]) => `${nameOf(id)} ${problem}`);
  const [late, lostIds] = [live.filter(isLate), [...lost.keys()]];
  return { late, indexes: readable, stored, deletedIds, lostIds, generationMax, damage, nameOf };
}

function describeWal(
  corrupt: WalDamage['corrupt'],
  ends: ReadonlyMap<string, Pick<RecoveredWal, 'endLsn' | 'lostLsn'>>,
  nameOf: (timelineId: string) => string,
): string[] {
  const objects = corrupt.map(({ name, timelineId: id }) => {
    if (id === undefined) return `${name} is corrupt, so any branch may lack its last commits`;
    const isHarmless = ends.get(id)?.lostLsn === undefined;
    return `${name} has corrupt WAL of ${nameOf(id)}${isHarmless ? ', but other objects have those commits' : ''}`;
  });
  const gaps = [...ends].flatMap(([id, { endLsn, lostLsn }]) =>
    lostLsn === undefined
      ? []
      : `${nameOf(id)} had WAL up to ${formatLsn(lostLsn)}, but the store has a gap at ${formatLsn(endLsn)}`,
  );
  return [...objects, ...gaps];
}

/** Each epoch gets its own generation, because an attempt that seems to have died may still write. */
function takeGeneration(settings: Settings, ownerEpoch: number, generationMax: number): number {
  const epochCount = ownerEpoch - Number(settings.get('owner-epoch') ?? 0);
  const reachable = Number(settings.get('pageserver-generation') ?? 0) + epochCount * GENERATIONS_PER_EPOCH;
  const generation = settings.nextGeneration(Math.max(reachable, generationMax));
  settings.set('recovered-generation', String(generation));
  return generation;
}

function shardsByTimeline(metadata: Metadata): Map<string, BranchTimelines> {
  const entries = branchesWithLayouts(metadata).flatMap((home) => {
    const timelineIds = [home, ...retainedShards(metadata, home)].map((row) => row.timeline_id);
    const { sinceUs, commitUs } = lastLayout(metadata, home.timeline_id)!;
    const shards = { timelineIds, layoutAtMs: commitUs === undefined ? Math.ceil(sinceUs / 1000) : undefined };
    return timelineIds.map((id) => [id, shards] as const);
  });
  return new Map(entries);
}

/** Returns the members of the project's safekeeper group, in a cluster. */
function safekeepersOf(metadata: Metadata, tenantId: string): readonly number[] | undefined {
  const attachment = metadata.get(db.selectFrom('attachments').selectAll().where('tenant_id', '=', tenantId));
  return attachment && new Settings(metadata, attachment.safekeeper_group).safekeepers?.members;
}
