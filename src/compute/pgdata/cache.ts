/**
 * The kept cache: a stopped compute's directory, which the next start on this machine reuses if the branch has not
 * moved. A suspend is a clean shutdown. If the branch's commit LSN is still where the compute left it, a wake is
 * therefore a plain Postgres start with a warm cache.
 *
 * The mark, `<cache dir>/cache.json`, is written after a clean shutdown. It is removed before the next start, so that a
 * failed start leaves nothing that would be trusted. Its fields are:
 * - version: 2; migrations/kept-caches.ts reads the marks without one
 * - instance: the directory with the data directory, page map and token
 * - timelineId
 * - endLsn: the end of the shutdown checkpoint record
 * - fullVersion: the Postgres version
 * - bootId: the cache epoch (cache-epoch.ts)
 * - manifestCrc: see cache-manifest.ts
 * - dataSize: the size of the branch's data (compute/data-size.ts)
 * - hasUnlogged: whether there are unlogged relations; storage has all their pages
 * - sizeBytes: the disk space of the cache directory; added once it has been measured
 */
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { DataSize } from '../../api/pageserver.ts';
import { type Lsn, parseWalFileName } from '../../postgres/lsn.ts';
import { cacheEpoch } from './cache-epoch.ts';

/** The most space that a kept cache spends on WAL segments that Postgres has recycled for later use. */
const SPARE_WAL_BYTES = 1024 ** 3;

export interface CacheKey {
  readonly timelineId: string;
  readonly endLsn: Lsn;
  readonly fullVersion: string;
}

export interface CacheMark extends CacheKey {
  /** The name of the directory that holds the compute's data directory and page map. */
  readonly instance: string;
  readonly keptAtMs: number;
  readonly manifestCrc: number;
  readonly hasUnlogged?: boolean;
  readonly sizeBytes?: number;
  readonly dataSize?: DataSize | undefined;
}

export const CACHE_FILE = 'cache.json';
const VERSION = 2;
const INSTANCE_PREFIX = 'instance-';
/** The suffix that is added to the name of a compute's directory before it is deleted. */
export const ASIDE_SUFFIX = '.old';

/** The directory of a kept cache, and the LSN at which it exactly matches its branch. */
export interface KeptCache extends CacheMark {
  readonly instanceDir: string;
}

/**
 * Returns the kept cache if it matches `key`. If `key.endLsn` is undefined, any LSN matches, and the caller must verify
 * that it is the end of the branch. Always removes cache.json, the file that marks the cache as reusable.
 */
export function takeCache(
  cacheDir: string,
  key: Omit<CacheKey, 'endLsn'> & { readonly endLsn: Lsn | undefined },
): KeptCache | undefined {
  const kept = readCacheMark(cacheDir);
  rmSync(join(cacheDir, CACHE_FILE), { force: true });
  const isSame =
    kept !== undefined &&
    kept.timelineId === key.timelineId &&
    (key.endLsn === undefined || kept.endLsn === key.endLsn) &&
    kept.fullVersion === key.fullVersion &&
    existsSync(join(cacheDir, kept.instance));
  return isSame ? { ...kept, instanceDir: join(cacheDir, kept.instance) } : undefined;
}

/**
 * Reads cache.json, which marks a kept cache as reusable. Returns undefined if it is missing, unreadable or from
 * another cache epoch.
 */
export function readCacheMark(cacheDir: string): CacheMark | undefined {
  const file = join(cacheDir, CACHE_FILE);
  try {
    const mark = JSON.parse(readFileSync(file, 'utf8')) as CacheMark & { version: number; bootId: string };
    const isUsable = mark.version === VERSION && mark.bootId === cacheEpoch();
    return isUsable ? { ...mark, keptAtMs: statSync(file).mtimeMs } : undefined;
  } catch {
    return undefined;
  }
}

/** Deletes recycled WAL segments. Bulk work can leave as many as `max_wal_size`, which is several times the data. */
export async function removeSpareWal(instanceDir: string, endLsn: Lsn): Promise<void> {
  const directory = join(instanceDir, 'data', 'pg_wal');
  const isSpare = (name: string): boolean => (parseWalFileName(name)?.startLsn ?? 0) > endLsn + SPARE_WAL_BYTES;
  for (const name of readdirSync(directory).filter(isSpare)) await rm(join(directory, name));
}

/**
 * Marks a cleanly stopped compute's directory as the kept cache. The marker file is not fsynced: it is invalid after a
 * power failure anyway, and an fsync could be slow because nothing else on this disk is synced.
 */
export function keepCache(
  cacheDir: string,
  instanceDir: string,
  key: CacheKey & Pick<CacheMark, 'dataSize' | 'hasUnlogged'>,
  manifestCrc: number,
): void {
  const instance = instanceDir.slice(cacheDir.length + 1);
  const mark = { version: VERSION, instance, ...key, manifestCrc, bootId: cacheEpoch() };
  const file = join(cacheDir, CACHE_FILE);
  writeFileSync(`${file}.new`, `${JSON.stringify(mark)}\n`, { mode: 0o600 });
  renameSync(`${file}.new`, file);
}

/**
 * Adds the size to the mark of the cache that was kept at `keptAtMs`, so that the next process need not visit its
 * files. Does nothing if a compute has taken that cache since.
 */
export function noteCacheSize(cacheDir: string, keptAtMs: number, sizeBytes: number): void {
  const mark = readCacheMark(cacheDir);
  if (mark?.keptAtMs !== keptAtMs || mark.sizeBytes === sizeBytes) return;
  const file = join(cacheDir, CACHE_FILE);
  try {
    writeFileSync(`${file}.new`, `${JSON.stringify({ ...mark, keptAtMs: undefined, sizeBytes })}\n`, { mode: 0o600 });
    utimesSync(`${file}.new`, keptAtMs / 1000, keptAtMs / 1000);
    renameSync(`${file}.new`, file);
  } catch {
    // The disk may be full. The next process then measures the cache itself.
    rmSync(`${file}.new`, { force: true });
  }
}

/** Creates an empty directory for a new compute. Removes the directories of the endpoint's earlier computes. */
export function newInstance(cacheDir: string): string {
  for (const name of readdirSync(cacheDir)) {
    if (name.startsWith(INSTANCE_PREFIX)) discardInstance(join(cacheDir, name));
  }
  const instance = join(cacheDir, `${INSTANCE_PREFIX}${process.pid}-${Date.now()}`);
  mkdirSync(instance, { mode: 0o700 });
  return instance;
}

/** Removes a stopped compute's directory in the background. */
export function discardInstance(instanceDir: string): void {
  void rm(putAside(instanceDir), { recursive: true, force: true, maxRetries: 3 }).catch(() => {});
}

/**
 * Deletes the kept cache. From the moment of the call, no starting compute can reuse it. Resolves to false if there is
 * no kept cache.
 */
export async function removeKeptCache(cacheDir: string): Promise<boolean> {
  const mark = readCacheMark(cacheDir);
  if (mark === undefined) return false;
  rmSync(join(cacheDir, CACHE_FILE));
  await rm(putAside(join(cacheDir, mark.instance)), { recursive: true, force: true, maxRetries: 3 });
  return true;
}

/**
 * Renames a compute's directory in preparation for deleting it, and returns the new path. The rename keeps a starting
 * compute from reusing the directory while it is being deleted.
 */
export function putAside(instanceDir: string): string {
  if (instanceDir.endsWith(ASIDE_SUFFIX)) return instanceDir;
  renameSync(instanceDir, instanceDir + ASIDE_SUFFIX);
  return instanceDir + ASIDE_SUFFIX;
}

export function listIfExists(directory: string): string[] {
  try {
    return readdirSync(directory);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return [];
    throw error;
  }
}
