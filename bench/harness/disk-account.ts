/** Divides the disk space of a platform among the parts that use it. */
import { lstatSync } from 'node:fs';
import { join } from 'node:path';
import { listIfExists } from '../../src/compute/pgdata/cache.ts';

/** A file belongs to the first part whose pattern matches its path below the data directory. */
const PATTERNS = {
  bases: /^computes\/bases\//,
  "computes' WAL": /^computes\/.*\/pg_wal\//,
  "computes' other files": /^computes\//,
  "safekeepers' WAL": /^safekeeper-/,
  'offloaded WAL': /^object-store\/wal\//,
  layers: /^(pageserver|object-store)\//,
  'metadata and logs': /^/,
};
const STAT_BLOCK_BYTES = 512;

export type DiskPart = keyof typeof PATTERNS;
export type DiskAccount = Readonly<Record<DiskPart, number>>;
export const DISK_PARTS = Object.keys(PATTERNS) as readonly DiskPart[];

/** Returns the allocated bytes of each part. A file with several hard links counts once. */
export function diskAccountOf(roots: readonly string[]): DiskAccount {
  const account = Object.fromEntries(DISK_PARTS.map((part) => [part, 0])) as Record<DiskPart, number>;
  const seen = new Set<string>();
  const visit = (root: string, path: string): void => {
    const status = lstatSync(join(root, path), { throwIfNoEntry: false });
    if (status === undefined || seen.has(`${status.dev} ${status.ino}`)) return;
    seen.add(`${status.dev} ${status.ino}`);
    account[DISK_PARTS.find((part) => PATTERNS[part].test(path))!] += status.blocks * STAT_BLOCK_BYTES;
    if (status.isDirectory()) for (const name of listIfExists(join(root, path))) visit(root, join(path, name));
  };
  for (const root of roots) visit(root, '');
  return account;
}
