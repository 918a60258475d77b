/**
 * Removes the kept caches of releases up to 0.19.0, whose marks have no version. Those releases stored no unlogged
 * relations, so such a cache has their only copy, which is held for the next primary (wal/held-unlogged.ts). They never
 * flushed a cache either, so one from before a reboot is not trusted.
 *
 * The mark is removed only once the relations are held. Each earlier step can be repeated after a crash.
 */
import { existsSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { CONTROL_FILE_PATH } from '../../postgres/control-file.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { relationSegmentPath } from '../../postgres/relation.ts';
import { toPgVersion } from '../../postgres/version.ts';
import { CACHE_FILE, discardInstance, listIfExists } from '../pgdata/cache.ts';
import { cacheEpoch } from '../pgdata/cache-epoch.ts';
import { checkManifest, CONTROL_FILE, MANIFEST_FILE, PAGE_MAP_FILE, relationFileAt } from '../pgdata/cache-manifest.ts';
import { controlFileOf } from '../pgdata/data-directory.ts';
import { LocalRelations } from '../pgdata/local-relations.ts';
import { createChecksumDirectory, writeChecksums } from '../pgdata/page-checksums.ts';
import { SIZES_FILE } from '../pgdata/relation-sizes.ts';
import type { HeldUnlogged, StoppedCompute } from '../wal/held-unlogged.ts';
import { readUnloggedPages } from '../wal/shutdown-state.ts';
import type { UnixUser } from '../process/installation.ts';

interface EarlierMark {
  readonly version?: number;
  readonly instance: string;
  readonly timelineId: string;
  readonly endLsn: Lsn;
  readonly fullVersion: string;
  readonly bootId: string;
  /** Absent if the cache has no manifest and no page checksums. */
  readonly manifestCrc?: number;
}

interface Host {
  readonly computesDir: string;
  readonly held: HeldUnlogged;
  readonly user: UnixUser | undefined;
  readonly log: Logger;
}

/** Must finish before a compute starts or a cache is removed. */
export async function migrateKeptCaches(host: Host): Promise<void> {
  for (const endpointId of listIfExists(host.computesDir)) {
    const markFile = join(host.computesDir, endpointId, CACHE_FILE);
    try {
      const mark = existsSync(markFile) ? (JSON.parse(readFileSync(markFile, 'utf8')) as EarlierMark) : undefined;
      if (mark === undefined || mark.version !== undefined) continue;
      const instanceDir = join(host.computesDir, endpointId, mark.instance);
      const exists = existsSync(instanceDir);
      try {
        if (exists && mark.bootId === cacheEpoch() && (await new LocalRelations(instanceDir).hasUnlogged()))
          await holdUnlogged(host, { timelineId: mark.timelineId, endpointId, instanceDir }, mark);
      } catch (error) {
        if (!isOfHost(error)) rmSync(markFile);
        throw error;
      }
      rmSync(markFile);
      if (exists) discardInstance(instanceDir);
    } catch (error) {
      if (isOfHost(error)) {
        const problem = `could not keep the unlogged tables in ${join(host.computesDir, endpointId)}`;
        const advice = 'fix that and start again, or remove the directory to abandon their rows';
        throw new StrataError('unavailable', `${problem} (${error.message}): ${advice}`, { cause: error });
      }
      host.log.warn({ endpoint: endpointId, err: error }, 'could not read the compute cache of an earlier release');
    }
  }
}

/** Returns true for a failure such as a full disk, which says nothing about the cache. A missing file is corruption. */
function isOfHost(error: unknown): error is Error {
  const { syscall, code } = error as NodeJS.ErrnoException;
  return syscall !== undefined && code !== 'ENOENT';
}

async function holdUnlogged({ held, user }: Host, compute: StoppedCompute, mark: EarlierMark): Promise<void> {
  const { instanceDir } = compute;
  const { endLsn, manifestCrc } = mark;
  const pgVersion = toPgVersion(Number.parseInt(mark.fullVersion));
  const condition = manifestCrc === undefined ? undefined : await checkManifest(instanceDir, manifestCrc);
  // Without this list, all files are visited. A corrupt one therefore does no harm.
  rmSync(join(instanceDir, SIZES_FILE), { force: true });
  const innerControlFile = join(instanceDir, 'data', CONTROL_FILE_PATH);
  if (!existsSync(controlFileOf(instanceDir))) renameSync(innerControlFile, controlFileOf(instanceDir));
  const pages = (await readUnloggedPages(instanceDir, false))!;
  const isNeeded = (path: string): boolean => {
    const file = relationFileAt(path);
    return file ? pages.has(file) : [MANIFEST_FILE, CONTROL_FILE].includes(path) || path.startsWith(PAGE_MAP_FILE);
  };
  const corrupt = condition?.kind === 'corrupt' ? condition.paths.find(isNeeded) : undefined;
  if (corrupt !== undefined) throw new Error(`${join(instanceDir, corrupt)} is corrupt, so unlogged tables are empty`);
  const unstored = pages.unstored();
  if (manifestCrc === undefined) {
    const pageMap = join(instanceDir, PAGE_MAP_FILE);
    createChecksumDirectory(pageMap, user);
    for (const file of unstored.files)
      await writeChecksums(pageMap, file, join(instanceDir, 'data', relationSegmentPath(file, pgVersion)), user);
  }
  await held.hold(compute, { ...unstored, pgVersion, term: 0, sentLsn: endLsn, endLsn }, true);
}
