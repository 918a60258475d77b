/**
 * A stopped compute's directory as a cache: when its branch has not moved since, the next start on this machine uses it as it is.
 * A suspend is a clean shutdown, so if the branch's commit LSN is still where the compute left it, a wake is a plain Postgres start with a warm cache.
 *
 * `<cache dir>/cache.json` is written after a clean shutdown and taken away before the next start, so that a start that fails leaves nothing behind to be
 * trusted. Its content: instance (the folder of data directory, page map and token), timelineId, endLsn (end of the shutdown checkpoint's record),
 * fullVersion (of Postgres), bootId (a machine that went down may have lost what was not synced, and the compute syncs nothing),
 * and manifestCrc (cache-manifest.ts).
 */
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { Lsn } from '../../postgres/lsn.ts';

export interface CacheKey {
  readonly timelineId: string;
  readonly endLsn: Lsn;
  readonly fullVersion: string;
}

export interface CacheMark extends CacheKey {
  /** The name of the instance's directory. */
  readonly instance: string;
  readonly keptAtMs: number;
  /** Earlier releases wrote no manifest. */
  readonly manifestCrc?: number;
}

export const CACHE_FILE = 'cache.json';
const INSTANCE_PREFIX = 'instance-';
/** Of an instance that is being removed. */
export const ASIDE_SUFFIX = '.old';

let knownBootId: string | undefined;

function bootId(): string {
  return (knownBootId ??= readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim());
}

/** A kept instance, and the LSN at which it is exactly its branch. */
export interface KeptCache {
  readonly instanceDir: string;
  readonly endLsn: Lsn;
  readonly manifestCrc: number | undefined;
}

/**
 * The kept instance when it fits; `endLsn` undefined: wherever it ends, which the caller then has to prove to be the end of the branch.
 * Whatever the answer, the mark is gone afterwards.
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
  if (!isSame) return undefined;
  return { instanceDir: join(cacheDir, kept.instance), endLsn: kept.endLsn, manifestCrc: kept.manifestCrc };
}

/** Undefined when the mark is missing, unreadable or from before the last reboot. */
export function readCacheMark(cacheDir: string): CacheMark | undefined {
  const file = join(cacheDir, CACHE_FILE);
  try {
    const mark = JSON.parse(readFileSync(file, 'utf8')) as CacheMark & { readonly bootId: string };
    return mark.bootId === bootId() ? { ...mark, keptAtMs: statSync(file).mtimeMs } : undefined;
  } catch {
    return undefined;
  }
}

/** Marks a cleanly stopped instance as a cache. Not durably: after a reboot it is not trusted, and a sync could take long, as this disk is never synced. */
export function keepCache(cacheDir: string, instanceDir: string, key: CacheKey, manifestCrc: number): void {
  const instance = instanceDir.slice(cacheDir.length + 1);
  const mark = { instance, ...key, manifestCrc, bootId: bootId() };
  const file = join(cacheDir, CACHE_FILE);
  writeFileSync(`${file}.new`, `${JSON.stringify(mark)}\n`, { mode: 0o600 });
  renameSync(`${file}.new`, file);
}

/** An empty instance directory. Those of earlier starts are removed, except `sparedDir`. */
export function newInstance(cacheDir: string, sparedDir?: string): string {
  for (const name of readdirSync(cacheDir)) {
    if (name.startsWith(INSTANCE_PREFIX) && join(cacheDir, name) !== sparedDir) discardInstance(join(cacheDir, name));
  }
  const instance = join(cacheDir, `${INSTANCE_PREFIX}${process.pid}-${Date.now()}`);
  mkdirSync(instance, { mode: 0o700 });
  return instance;
}

/** Removes an instance in the background. */
export function discardInstance(instanceDir: string): void {
  void rm(putAside(instanceDir), { recursive: true, force: true, maxRetries: 3 }).catch(() => {});
}

/** No start can take the cache once this is called. Resolves to false if there is none. */
export async function removeKeptCache(cacheDir: string): Promise<boolean> {
  const mark = readCacheMark(cacheDir);
  if (mark === undefined) return false;
  rmSync(join(cacheDir, CACHE_FILE));
  await rm(putAside(join(cacheDir, mark.instance)), { recursive: true, force: true, maxRetries: 3 });
  return true;
}

/** Gives an instance a name that a start neither uses nor renames. */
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
