/**
 * Carries Postgres' relation cache files (pg_internal.init) from a clean shutdown to a start without a kept cache. The
 * first client otherwise waits while its backend rebuilds them from twenty catalogs (shim/pages/relcache.c).
 *
 * Any catalog change can make these files wrong, so they are used only at the LSN where that shutdown ended, and only
 * by the same version of Postgres. Two files in the branch's WAL (api/files/decoding-files.ts) hold them:
 *
 *   relation-caches.deflated   a line of JSON, `[[path, length], …]`, and the bytes of those files; deflated
 *                              (RFC 1951). Stored only if Postgres has rebuilt one of them.
 *   relation-caches.stamp      the SHA-256 of `1 <Postgres version> <LSN>\n` and the inflated bytes above, where 1 is
 *                              the format's version and the LSN is decimal. Stored at every shutdown, directly before
 *                              the final checkpoint.
 *
 * If the stamp does not match, for any reason, Postgres rebuilds the files.
 */
import { createHash } from 'node:crypto';
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { constants, deflateRawSync, inflateRawSync } from 'node:zlib';
import type { Basebackup, BasebackupFile } from '../../api/basebackup.ts';
import { RELATION_CACHES_PATH, RELATION_CACHES_STAMP_PATH } from '../../api/files/decoding-files.ts';
import type { Lsn } from '../../postgres/lsn.ts';

const FILE_NAME = 'pg_internal.init';
/** The most databases whose pg_internal.init is saved, at about 160 kB each. The newest files are chosen. */
const DATABASES_MAX = 4;

export interface RelationCaches {
  /** The compressed bundle of relation cache files to store. Empty if none of them changed since Postgres started. */
  readonly changed: readonly BasebackupFile[];
  /**
   * Returns the checksum file that marks the relation caches as valid for a shutdown that ends at `lsn`. Its length
   * does not depend on the LSN.
   */
  readonly stampAt: (lsn: Lsn) => BasebackupFile;
}

/** Reads the relation cache files of a cleanly stopped Postgres. `sinceMs` is when it started, in Unix time. */
export function readRelationCaches(dataDir: string, fullVersion: string, sinceMs: number): RelationCaches {
  const find = (directory: string): { path: string; mtimeMs: number }[] => {
    const path = `${directory}/${FILE_NAME}`;
    const status = statSync(join(dataDir, path), { throwIfNoEntry: false });
    return status === undefined ? [] : [{ path, mtimeMs: status.mtimeMs }];
  };
  const databases = readdirSync(join(dataDir, 'base')).flatMap((name) => find(`base/${name}`));
  const found = [...find('global'), ...databases.sort((a, b) => b.mtimeMs - a.mtimeMs).slice(0, DATABASES_MAX)];
  const paths = found.map(({ path }) => path).sort();
  const files = paths.map((path) => readFileSync(join(dataDir, path)));
  const header = JSON.stringify(paths.map((path, index) => [path, files[index]!.length]));
  const bundle = Buffer.concat([Buffer.from(`${header}\n`), ...files]);
  const deflate = (): Buffer => deflateRawSync(bundle, { level: constants.Z_BEST_SPEED });
  return {
    changed: found.some(({ mtimeMs }) => mtimeMs >= sinceMs) ? [{ path: RELATION_CACHES_PATH, bytes: deflate() }] : [],
    stampAt: (lsn) => ({ path: RELATION_CACHES_STAMP_PATH, bytes: stampOf(bundle, fullVersion, lsn) }),
  };
}

/**
 * Returns the files that a basebackup restores from WAL, with the bundle of relation caches unpacked into
 * pg_internal.init files. The bundle is dropped if its checksum does not match this LSN and Postgres version.
 */
export function withRelationCaches(
  { decodingFiles, lsn }: Pick<Basebackup, 'decodingFiles' | 'lsn'>,
  fullVersion: string,
): BasebackupFile[] {
  const contents = decodingFiles.find(({ path }) => path === RELATION_CACHES_PATH);
  const stamp = decodingFiles.find(({ path }) => path === RELATION_CACHES_STAMP_PATH);
  const files = decodingFiles.filter((file) => file !== contents && file !== stamp);
  if (contents === undefined || stamp === undefined) return files;
  const bundle = inflateRawSync(contents.bytes);
  if (!stampOf(bundle, fullVersion, lsn).equals(stamp.bytes)) return files;
  let at = bundle.indexOf('\n') + 1;
  for (const [path, length] of JSON.parse(bundle.toString('utf8', 0, at)) as [string, number][]) {
    files.push({ path, bytes: bundle.subarray(at, at + length) });
    at += length;
  }
  return files;
}

function stampOf(bundle: Buffer, fullVersion: string, lsn: Lsn): Buffer {
  return createHash('sha256').update(`1 ${fullVersion} ${lsn}\n`).update(bundle).digest();
}
