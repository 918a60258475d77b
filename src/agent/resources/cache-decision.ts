/**
 * Decides, without any I/O, how to keep the compute caches of a host within their disk budget:
 *
 * 1. Caches that are not in use are removed, least recently used first.
 * 2. Caches in use must evict pages. Those that have been idle for a minute shrink first. Then the largest ones shrink
 *    to a common limit.
 */

export interface CacheState {
  readonly bytes: number;
  /**
   * The bytes of the compute's cache that can be evicted while the compute runs. The rest of the cache is WAL, unlogged
   * tables and small files.
   */
  readonly pageBytes: number;
  /**
   * The part of the cache's size (`bytes`) that is only an estimate, and may be too high. It is ignored when deciding
   * which caches to remove. An overestimate must not cause a removal, because that slows the next wake.
   */
  readonly unconfirmedBytes?: number;
  readonly usedAtMs: number;
  readonly isBase?: true;
  /**
   * A `pinned` cache is neither removed nor shrunk. A cache is pinned while its compute is starting or stopping, and
   * after a crash that may have left commits in it that no safekeeper has.
   */
  readonly state: 'in use' | 'unused' | 'pinned';
}

export interface DiskState {
  readonly budgetBytes: number;
  readonly totalBytes: number;
  readonly freeBytes: number;
  /** Writes are rejected if the disk has less free space than this. */
  readonly requiredBytes: number;
  readonly isFull: boolean;
}

export interface CacheDecision<Cache> {
  readonly removed: readonly Cache[];
  /**
   * The size limit in bytes of each cache that is in use. The limit applies only to the cache's evictable pages
   * (`pageBytes`).
   */
  readonly limits: ReadonlyMap<Cache, number>;
}

/** The smallest cache limit. In a smaller cache, sessions would evict pages that other sessions are using. */
export const LIMIT_BYTES_MIN = 64 * 1024 ** 2;
/**
 * The caches of running computes may fill only this fraction of the disk budget. The margin keeps a full cache from
 * being removed as soon as its endpoint suspends.
 */
const IN_USE_SHARE = 0.9;
/**
 * The fraction of the file system to keep free. Unused compute caches are removed to achieve that, even if the caches
 * are within their disk budget.
 */
const FREE_SHARE = 0.05;
/** Caches leave this multiple of the required space free, so that they stop no branch's writes (stop-decision.ts). */
const FREE_FACTOR = 3;
const IDLE_MS = 60_000;

/** `otherBytes` is the size of further caches, which are neither removed nor limited. */
export function decideCaches<Cache extends CacheState>(
  caches: readonly Cache[],
  disk: DiskState,
  nowMs: number,
  otherBytes = 0,
): CacheDecision<Cache> {
  const oldestFirst = caches.toSorted((a, b) => a.usedAtMs - b.usedAtMs);
  const { unused = [], 'in use': inUse = [] } = Object.groupBy(oldestFirst, ({ state }) => state);
  const totalBytes = sum(caches, 'bytes') + otherBytes;
  const reachableBytes = totalBytes + disk.freeBytes - FREE_FACTOR * disk.requiredBytes;
  const fixedBytes = sum(inUse, 'bytes') - sum(inUse, 'pageBytes');
  const roomBytes = Math.min(disk.budgetBytes * IN_USE_SHARE, reachableBytes) - fixedBytes;
  const removed = chooseRemovals(unused, totalBytes - sum(caches, 'unconfirmedBytes'), disk);
  return { removed, limits: chooseLimits(inUse, roomBytes, nowMs) };
}

/** Whether all caches can stay. The decision then needs only the total size of the unused ones, as `otherBytes`. */
export function hasRoomFor(caches: readonly CacheState[], otherBytes: number, disk: DiskState): boolean {
  return !disk.isFull && shortageOf(disk) <= 0 && sum(caches, 'bytes') + otherBytes <= disk.budgetBytes;
}

function shortageOf(disk: DiskState): number {
  return Math.max(disk.totalBytes * FREE_SHARE, FREE_FACTOR * disk.requiredBytes) - disk.freeBytes;
}

function chooseRemovals<Cache extends CacheState>(unused: Cache[], totalBytes: number, disk: DiskState): Cache[] {
  // If the disk counts as full although it has enough free bytes, it lacks something else, such as inodes. Byte counts
  // then cannot tell how many caches to remove, so remove all unused ones.
  if (disk.isFull && disk.freeBytes >= disk.requiredBytes) return unused;
  const excessBytes = totalBytes - disk.budgetBytes;
  const shortageBytes = shortageOf(disk);
  // Try to keep the most recently used compute cache and the most recently used base (shared page cache). Remove these
  // two only if the caches exceed their budget or the disk is completely full. A disk that other files have nearly
  // filled is not reason enough.
  const newest = [unused.findLast(({ isBase }) => !isBase), unused.findLast(({ isBase }) => isBase)];
  let freedBytes = 0;
  return unused.filter((cache) => {
    const isSpared = newest.includes(cache) && !disk.isFull;
    if (freedBytes >= excessBytes && (freedBytes >= shortageBytes || isSpared)) return false;
    freedBytes += cache.bytes;
    return true;
  });
}

function chooseLimits<Cache extends CacheState>(inUse: Cache[], roomBytes: number, nowMs: number): Map<Cache, number> {
  const limits = new Map<Cache, number>();
  let excessBytes = sum(inUse, 'pageBytes') - roomBytes;
  for (const cache of inUse) {
    if (excessBytes <= 0 || nowMs - cache.usedAtMs < IDLE_MS) break;
    const keptBytes = Math.min(cache.pageBytes, Math.max(cache.pageBytes - excessBytes, LIMIT_BYTES_MIN));
    limits.set(cache, Math.max(keptBytes, LIMIT_BYTES_MIN));
    excessBytes -= cache.pageBytes - keptBytes;
    roomBytes -= keptBytes;
  }
  // Small caches keep their size, and the larger caches share the rest of the disk budget equally.
  const others = inUse.filter((cache) => !limits.has(cache)).sort((a, b) => a.pageBytes - b.pageBytes);
  let levelBytes = 0;
  for (const [index, { pageBytes }] of others.entries()) {
    levelBytes = roomBytes / (others.length - index);
    if (pageBytes >= levelBytes) break;
    roomBytes -= pageBytes;
  }
  for (const cache of others) limits.set(cache, Math.max(Math.floor(levelBytes), LIMIT_BYTES_MIN));
  return limits;
}

function sum(caches: readonly CacheState[], field: 'bytes' | 'pageBytes' | 'unconfirmedBytes'): number {
  return caches.reduce((total, cache) => total + (cache[field] ?? 0), 0);
}
