/**
 * The files that computes leave on this host: instances in `computes/ENDPOINT`, sockets and logs. One pass compares
 * them with their owners and removes what no start can use, whatever left it there.
 *
 * A start may begin at any `await`. So an instance is checked and renamed without one, and only then removed.
 */
import { lstatSync, readdirSync, renameSync, rmSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { ComputeFiles, FileOwner } from '../api/agent.ts';
import type { DiskMonitor } from '../base/disk/disk-monitor.ts';
import type { Logger } from '../base/log.ts';
import type { Bases } from '../compute/pgdata/bases.ts';
import { CACHE_FILE, readCacheMark } from '../compute/pgdata/cache.ts';
import type { OwnWal } from '../compute/wal/own-wal.ts';
import type { ComputeDirectories } from './computes.ts';

export interface LocalComputeFilesOptions {
  readonly directory: ComputeDirectories;
  readonly ownWal: OwnWal;
  readonly bases: Bases;
  readonly disk: DiskMonitor;
  /** Whether the endpoint's compute is starting, running or stopping. */
  readonly isInUse: (endpointId: string) => boolean;
  readonly log: Logger;
}

const ENDPOINT_FILE = /^(ep-[a-z0-9-]+)(\.log(\.old)?)?$/;
const STAT_BLOCK_BYTES = 512;

export class LocalComputeFiles implements ComputeFiles {
  readonly #options: LocalComputeFilesOptions;
  /** By endpoint. The cache of a stopped compute does not change, so it is measured once. */
  readonly #sizes = new Map<string, { readonly keptAtMs: number; readonly bytes: number }>();

  constructor(options: LocalComputeFilesOptions) {
    this.#options = options;
  }

  async cacheBytes(endpointId: string): Promise<number> {
    const cacheDir = join(this.#options.directory.computesDir, endpointId);
    const keptAtMs = readCacheMark(cacheDir)?.keptAtMs;
    const known = this.#sizes.get(endpointId);
    if (known !== undefined && known.keptAtMs === keptAtMs) return known.bytes;
    const bytes = await allocatedBytes(cacheDir);
    if (keptAtMs !== undefined) this.#sizes.set(endpointId, { keptAtMs, bytes });
    return bytes;
  }

  discardWal(timelineId: string): Promise<void> {
    this.#options.bases.retireWhere(({ point }) => point.timelineId === timelineId);
    return this.#options.ownWal.abandon(timelineId);
  }

  async retainBases(projectIds: readonly string[]): Promise<void> {
    const { bases, disk } = this.#options;
    const retained = new Set(projectIds);
    bases.retireWhere(({ projectId }) => !retained.has(projectId));
    if (disk.level !== 'ok') for (const { id } of bases.list()) await bases.remove(id);
  }

  async removeUnused(ownerOf: (endpointId: string) => FileOwner): Promise<boolean> {
    const { directory, disk, isInUse, log } = this.#options;
    const names = [directory.computesDir, directory.runDir, directory.logsDir].flatMap(list);
    const endpointIds = new Set(names.flatMap((name) => ENDPOINT_FILE.exec(name)?.[1] ?? []));
    for (const endpointId of this.#sizes.keys()) if (!endpointIds.has(endpointId)) this.#sizes.delete(endpointId);
    let isComplete = true;
    for (const endpointId of this.#oldestFirst(endpointIds, disk.level !== 'ok')) {
      await yieldToOthers();
      if (isInUse(endpointId)) {
        isComplete &&= ownerOf(endpointId).kind === 'live';
        continue;
      }
      await this.#removeUnusedOf(endpointId, ownerOf).catch((error: unknown) =>
        log.warn({ endpoint: endpointId, err: error }, 'could not remove unused compute files'),
      );
    }
    return isComplete;
  }

  /** On a full disk, valid caches are removed too, beginning with the least recently used. */
  #oldestFirst(endpointIds: ReadonlySet<string>, isFull: boolean): Iterable<string> {
    if (!isFull) return endpointIds;
    const { computesDir } = this.#options.directory;
    return [...endpointIds]
      .map((id) => ({ id, keptAtMs: readCacheMark(join(computesDir, id))?.keptAtMs ?? 0 }))
      .toSorted((a, b) => a.keptAtMs - b.keptAtMs)
      .map(({ id }) => id);
  }

  async #removeUnusedOf(endpointId: string, ownerOf: (endpointId: string) => FileOwner): Promise<void> {
    const { directory, ownWal, disk, isInUse, log } = this.#options;
    const cacheDir = join(directory.computesDir, endpointId);
    const owner = ownerOf(endpointId);
    const names = list(cacheDir);
    if (owner.kind === 'live' && names.length === 0) return;
    if (ownWal.isAheadIn(cacheDir)) {
      // An instance holds commits that no safekeeper has. A later pass removes it, when they have arrived.
      if (disk.level !== 'ok') await ownWal.removePagesIn(cacheDir);
      if (disk.level === 'exhausted' || isInUse(endpointId)) return;
      ownWal.bringFrom(cacheDir).catch((error: unknown) => {
        log.warn({ endpoint: endpointId, err: error }, "the compute's final WAL has not reached the safekeepers yet");
      });
      return;
    }
    const mark = readCacheMark(cacheDir);
    const isKept = owner.kind === 'live' && mark?.timelineId === owner.timelineId && disk.level === 'ok';
    if (!isKept) rmSync(join(cacheDir, CACHE_FILE), { force: true });
    const unused = names.filter((name) => name.startsWith('instance-') && !(isKept && name === mark?.instance));
    for (const path of unused.map((name) => putAside(join(cacheDir, name)))) {
      await rm(path, { recursive: true, force: true, maxRetries: 3 });
    }
    const { kind } = ownerOf(endpointId);
    if (kind === 'live' || isInUse(endpointId) || ownWal.isAheadIn(cacheDir)) return;
    const logFile = join(directory.logsDir, `${endpointId}.log`);
    const logs = kind === 'none' ? [logFile, `${logFile}.old`] : [];
    for (const path of [cacheDir, join(directory.runDir, endpointId), ...logs]) {
      rmSync(path, { recursive: true, force: true });
    }
  }
}

/** A start neither uses nor renames an instance with this suffix (compute/pgdata/cache.ts). */
function putAside(instanceDir: string): string {
  if (instanceDir.endsWith('.old')) return instanceDir;
  renameSync(instanceDir, `${instanceDir}.old`);
  return `${instanceDir}.old`;
}

/** Relation files are sparse, so their lengths say nothing. Files may disappear meanwhile. */
async function allocatedBytes(directory: string): Promise<number> {
  let bytes = 0;
  for (const [index, name] of list(directory).entries()) {
    if (index % 256 === 255) await yieldToOthers();
    const path = join(directory, name);
    const status = lstatSync(path, { throwIfNoEntry: false });
    bytes += (status?.blocks ?? 0) * STAT_BLOCK_BYTES;
    if (status?.isDirectory() === true) bytes += await allocatedBytes(path);
  }
  await yieldToOthers();
  return bytes;
}

function list(directory: string): string[] {
  try {
    return readdirSync(directory);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return [];
    throw error;
  }
}
