/**
 * Reads the newest index of each timeline, and *pins* it: writes it again under a generation that the previous owner
 * cannot reach. An index of that owner that arrives later is then never the newest one.
 */
import { forEachLimited } from '../base/concurrency/all-done.ts';
import { StrataError } from '../base/errors.ts';
import { isObjectError, type ObjectStore, ObjectStoreError } from '../object-store/object-store.ts';
import { type IndexName, indexObjectName } from '../pageserver/remote/object-names.ts';
import { encodeRemoteIndex, type RemoteIndex } from '../pageserver/remote/remote-index.ts';
import { indexesInStore, listIndexes, newestIndex, readIndex } from '../pageserver/remote/timeline-objects.ts';

export interface StoredIndexes {
  readonly live: readonly RemoteIndex[];
  /** The timelines that have a tombstone. */
  readonly deletedIds: ReadonlySet<string>;
  /** Why an index cannot be decoded, by timeline. */
  readonly corrupt: ReadonlyMap<string, string>;
  readonly generationMax: number;
}

const CONCURRENCY = 32;

export async function readIndexes(store: ObjectStore): Promise<StoredIndexes> {
  const newest = Array.from((await listIndexes(store)).values(), (indexes) => indexes.at(-1)!);
  const live: RemoteIndex[] = [];
  const deletedIds = new Set<string>();
  const corrupt = new Map<string, string>();
  const read = async (name: IndexName): Promise<void> => {
    try {
      if (name.isDeleted) deletedIds.add(name.timelineId);
      else live.push(await readIndex(store, name));
    } catch (error) {
      if (isCorruption(error)) return void corrupt.set(name.timelineId, (error as Error).message);
      if (!isObjectError(error, 'not-found')) throw error;
      // In a drill, the owner still replaces its indexes.
      const next = newestIndex(await indexesInStore(store, name.tenantId, name.timelineId));
      if (next === undefined || indexObjectName(next) === indexObjectName(name)) throw error;
      await read(next);
    }
  };
  await forEachLimited(newest, CONCURRENCY, read);
  return { live, deletedIds, corrupt, generationMax: newest.reduce((max, each) => Math.max(max, each.generation), 0) };
}

export function pinIndexes(store: ObjectStore, indexes: readonly RemoteIndex[], generation: number): Promise<void> {
  return forEachLimited(indexes, CONCURRENCY, (index) => put(store, { ...index, generation, sequence: 1 }));
}

export function putTombstones(store: ObjectStore, indexes: readonly RemoteIndex[], generation: number): Promise<void> {
  return forEachLimited(indexes, CONCURRENCY, ({ timeline }) =>
    put(store, { generation, sequence: 2, timeline: { ...timeline, isDeleted: true, layers: [] }, layers: [] }),
  );
}

/**
 * A pageserver can neither load nor delete a timeline whose index or ancestor is unreadable. Without any index, the
 * timeline is merely missing, and its branch can be deleted.
 */
export async function removeIndexes(store: ObjectStore, timelineIds: readonly string[]): Promise<void> {
  if (timelineIds.length === 0) return;
  const all = await listIndexes(store);
  await forEachLimited(timelineIds, CONCURRENCY, async (id) => {
    // The oldest goes first, so that an interruption cannot make it the newest.
    for (const { name } of all.get(id) ?? []) await store.delete(name);
  });
}

async function put(store: ObjectStore, index: RemoteIndex): Promise<void> {
  const { timeline, generation, sequence } = index;
  await store.put(indexObjectName({ ...timeline, generation, sequence }), encodeRemoteIndex(index));
}

function isCorruption(error: unknown): boolean {
  if (error instanceof ObjectStoreError) return error.kind === 'damaged';
  return error instanceof StrataError && error.code === 'internal';
}
