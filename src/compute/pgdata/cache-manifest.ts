/**
 * The manifest of a kept cache: what its files were at the suspend. A wake uses the cache only if they are the same.
 * The shim verifies the pages of relation files when it reads them, so the manifest has only their sizes.
 *
 * `<instance>/manifest.json` is `{version: 1, files: {PATH: DESCRIPTION}}`, and the cache's mark has its CRC-32. Paths
 * are relative to the instance. The descriptions are:
 *
 *   a directory                                   "directory"
 *   a relation file                               its size
 *   an SLRU file that has not been fetched yet    its size, and "absent"
 *   the page map                                  the CRC-32 of the parts that are in use
 *   the control file, and any other file in data  its size and CRC-32
 *
 * It leaves out the configuration files, which each start writes, and WAL, whose records have checksums.
 */
import { closeSync, lstatSync, openSync, readdirSync, readFileSync, readSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { sharedTurn } from '../../base/concurrency/own-turn.ts';
import { parseRelationPath, type RelationFile } from '../../postgres/relation.ts';
import { checksumDirectoryOf } from './page-checksums.ts';
import { pageMapCrc } from './page-map.ts';

export type CacheCondition =
  | { readonly kind: 'intact' }
  /** The kept cache is from an earlier release, and has no manifest or page checksums. */
  | { readonly kind: 'unverifiable' }
  /** The kept cache's files in `paths` have changed since the suspend, or are missing or new. */
  | { readonly kind: 'corrupt'; readonly paths: readonly string[] };

type Descriptions = Record<string, string>;

export const MANIFEST_FILE = 'manifest.json';
export const PAGE_MAP_FILE = 'pages.map';
export const CONTROL_FILE = 'pg_control';
const VERSION = 1;
const DATA_PREFIX = 'data/';
const LEFT_OUT = /^data\/(pg_wal|[^/]+\.conf)$/;
const STICKY_BIT = 0o1000;
/**
 * The longest time for which checksumming a kept cache runs before it yields to the event loop. Longer stretches would
 * delay the client connections that wait for this process.
 */
const TURN_MS = 5;
const buffer = Buffer.allocUnsafeSlow(256 * 1024);

/** Writes the manifest of a cleanly stopped compute's directory, and returns the manifest's CRC. */
export async function writeManifest(instanceDir: string): Promise<number> {
  const files = await describeInstance(instanceDir);
  const unreadable = Object.keys(files).find((path) => files[path]!.startsWith('unreadable'));
  if (unreadable !== undefined) throw new Error(`${join(instanceDir, unreadable)} is ${files[unreadable]}`);
  const text = JSON.stringify({ version: VERSION, files });
  writeFileSync(join(instanceDir, MANIFEST_FILE), text, { mode: 0o600 });
  return crc32(text);
}

export async function checkManifest(instanceDir: string, manifestCrc: number | undefined): Promise<CacheCondition> {
  if (manifestCrc === undefined) return { kind: 'unverifiable' };
  const expected = readManifest(instanceDir, manifestCrc);
  if (expected === undefined) return { kind: 'corrupt', paths: [MANIFEST_FILE] };
  const found = await describeInstance(instanceDir);
  const paths = Object.keys({ ...expected, ...found }).filter((path) => expected[path] !== found[path]);
  return paths.length === 0 ? { kind: 'intact' } : { kind: 'corrupt', paths };
}

/** Parses a path from the manifest. Returns undefined unless it is a relation file. */
export function relationFileAt(path: string): RelationFile | undefined {
  return path.startsWith(DATA_PREFIX) ? parseRelationPath(path.slice(DATA_PREFIX.length)) : undefined;
}

function readManifest(instanceDir: string, manifestCrc: number): Descriptions | undefined {
  try {
    const bytes = readFileSync(join(instanceDir, MANIFEST_FILE));
    const { version, files } = JSON.parse(bytes.toString()) as { version: number; files: Descriptions };
    return crc32(bytes) === manifestCrc && version === VERSION ? files : undefined;
  } catch {
    return undefined;
  }
}

async function describeInstance(instanceDir: string): Promise<Descriptions> {
  const files: Descriptions = {};
  const paths = [PAGE_MAP_FILE, checksumDirectoryOf(PAGE_MAP_FILE), CONTROL_FILE, 'data'];
  let turnEndMs = performance.now() + TURN_MS;
  for (let path; (path = paths.pop()) !== undefined;) {
    try {
      files[path] = describe(instanceDir, path);
      const names = files[path] === 'directory' && path.startsWith('data') ? readdirSync(`${instanceDir}/${path}`) : [];
      for (const name of names) if (!LEFT_OUT.test(`${path}/${name}`)) paths.push(`${path}/${name}`);
    } catch (error) {
      files[path] = `unreadable: ${(error as Error).message}`;
    }
    if (performance.now() < turnEndMs) continue;
    await sharedTurn('manifests');
    turnEndMs = performance.now() + TURN_MS;
  }
  return files;
}

function describe(instanceDir: string, path: string): string {
  const fullPath = `${instanceDir}/${path}`;
  if (path === PAGE_MAP_FILE) return String(pageMapCrc(fullPath));
  const status = lstatSync(fullPath);
  if (status.isDirectory()) return 'directory';
  if (!status.isFile()) return 'special';
  if (relationFileAt(path) !== undefined) return String(status.size);
  return `${status.size} ${(status.mode & STICKY_BIT) === 0 ? fileCrc(fullPath) : 'absent'}`;
}

function fileCrc(path: string): number {
  const file = openSync(path, 'r');
  try {
    let crc = 0;
    for (let count; (count = readSync(file, buffer)) > 0;) crc = crc32(buffer.subarray(0, count), crc);
    return crc;
  } finally {
    closeSync(file);
  }
}
