/**
 * The manifest of a kept cache: what its files were at the suspend. A wake uses the cache only if they are the same.
 * The shim verifies the pages of relation files when it reads them, so the manifest has only their sizes. Those of
 * logged relations in `base/` are in a file of their own, and the shim checks them at first use (relation-sizes.ts).
 *
 * `<instance>/manifest.json` is `{version: 1, files: {PATH: DESCRIPTION}, listedAtMs: {PATH: CTIME}, sizesCrc}`, and
 * the cache's mark has its CRC-32. Paths are relative to the instance. The descriptions are:
 *
 *   a directory                                   "directory"
 *   a relation file                               its size
 *   an SLRU file that has not been fetched yet    its size, and "absent"
 *   the page map                                  the CRC-32 of the parts that are in use
 *   the control file, and any other file in data  its size and CRC-32
 *
 * It leaves out the configuration files, which each start writes, and WAL, whose records have checksums.
 *
 * `listedAtMs` has the change time of each database directory. While that is the same, no file has been added or
 * removed, and a wake does not list the directory. Otherwise, it compares all of the directory's files.
 */
import { closeSync, lstatSync, openSync, readdirSync, readFileSync, readSync, writeFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { crc32 } from 'node:zlib';
import { sharedTurn } from '../../base/concurrency/own-turn.ts';
import {
  DEFAULT_TABLESPACE,
  FORK_INIT,
  parseRelationPath,
  type RelationFile,
  relationFileName,
} from '../../postgres/relation.ts';
import { checksumDirectoryOf } from './page-checksums.ts';
import { type FileOwner, pageMapCrc, sealPageMap, unloggedRelationsOf } from './page-map.ts';
import { type SizedFile, SIZES_FILE, UncheckedFiles, writeRelationSizes } from './relation-sizes.ts';

export type CacheCondition =
  | { readonly kind: 'intact' }
  /** The kept cache's files in `paths` have changed since the suspend, or are missing or new. */
  | { readonly kind: 'corrupt'; readonly paths: readonly string[] };

type Descriptions = Record<string, string>;

interface Manifest {
  readonly version: number;
  readonly files: Descriptions;
  readonly listedAtMs: Readonly<Record<string, number>>;
  readonly sizesCrc: number;
}

export const MANIFEST_FILE = 'manifest.json';
export const PAGE_MAP_FILE = 'pages.map';
export const CONTROL_FILE = 'pg_control';
const VERSION = 1;
const DATA_PREFIX = 'data/';
const LEFT_OUT = /^data\/(pg_wal|[^/]+\.conf)$/;
const DATABASE_DIRECTORY = /^data\/base\/\d+$/;
const STICKY_BIT = 0o1000;
/**
 * The longest time for which checksumming a kept cache runs before it yields to the event loop. Longer stretches would
 * delay the client connections that wait for this process.
 */
const TURN_MS = 5;
const buffer = Buffer.allocUnsafeSlow(256 * 1024);

/** Writes the manifest of a cleanly stopped compute's directory, and returns the manifest's CRC. */
export async function writeManifest(instanceDir: string, owner: FileOwner | undefined): Promise<number> {
  const pageMap = join(instanceDir, PAGE_MAP_FILE);
  sealPageMap(pageMap);
  const unlogged = unloggedRelationsOf(pageMap);
  const unchecked = new UncheckedFiles(instanceDir);
  const used: SizedFile[] = [];
  const listedAtMs: Record<string, number> = {};
  const listDatabase = (directory: string): string[] => {
    listedAtMs[directory] = lstatSync(`${instanceDir}/${directory}`).ctimeMs;
    const paths: string[] = [];
    for (const name of readdirSync(`${instanceDir}/${directory}`)) {
      const file = relationFileAt(`${directory}/${name}`);
      if (file?.fork === FORK_INIT) unlogged.add(`${file.db}/${file.rel}`);
      if (file === undefined || !unchecked.has(file)) paths.push(`${directory}/${name}`);
    }
    return paths;
  };
  const takeLogged = (path: string): boolean => {
    const file = relationFileAt(path);
    if (file?.spc !== DEFAULT_TABLESPACE || unlogged.has(`${file.db}/${file.rel}`)) return false;
    const { spc, db, rel, fork, segment } = file;
    used.push({ spc, db, rel, fork, segment, sizeBytes: lstatSync(`${instanceDir}/${path}`).size });
    return true;
  };
  const files = await describeInstance(instanceDir, listDatabase, takeLogged);
  const unreadable = Object.keys(files).find((path) => files[path]!.startsWith('unreadable'));
  if (unreadable !== undefined) throw new Error(`${join(instanceDir, unreadable)} is ${files[unreadable]}`);
  const sizesCrc = writeRelationSizes(instanceDir, unchecked, used, owner);
  const text = JSON.stringify({ version: VERSION, files, listedAtMs, sizesCrc } satisfies Manifest);
  writeFileSync(join(instanceDir, MANIFEST_FILE), text, { mode: 0o600 });
  return crc32(text);
}

export async function checkManifest(instanceDir: string, manifestCrc: number): Promise<CacheCondition> {
  const manifest = readManifest(instanceDir, manifestCrc);
  if (manifest === undefined) return { kind: 'corrupt', paths: [MANIFEST_FILE] };
  const { files: expected, listedAtMs, sizesCrc } = manifest;
  const areSizesIntact = hasSizes(instanceDir, sizesCrc);
  const listed = Map.groupBy(Object.keys(expected), (path) => dirname(path));
  let sized: UncheckedFiles | undefined;
  const found = await describeInstance(instanceDir, (directory) => {
    // Without the sizes, the cache is rebuilt, and only the files in the manifest can still be used.
    if (!areSizesIntact || lstatSync(`${instanceDir}/${directory}`).ctimeMs === listedAtMs[directory])
      return listed.get(directory) ?? [];
    const db = Number(basename(directory));
    (sized ??= new UncheckedFiles(instanceDir)).forEach((file) => {
      if (file.db === db) expected[`${directory}/${relationFileName(file)}`] = String(file.sizeBytes);
    });
    return list(instanceDir, directory);
  });
  const paths = Object.keys({ ...expected, ...found }).filter((path) => expected[path] !== found[path]);
  if (!areSizesIntact) paths.push(SIZES_FILE);
  return paths.length === 0 ? { kind: 'intact' } : { kind: 'corrupt', paths };
}

/** Parses a path from the manifest. Returns undefined unless it is a relation file. */
export function relationFileAt(path: string): RelationFile | undefined {
  return path.startsWith(DATA_PREFIX) ? parseRelationPath(path.slice(DATA_PREFIX.length)) : undefined;
}

function readManifest(instanceDir: string, manifestCrc: number): Manifest | undefined {
  try {
    const bytes = readFileSync(join(instanceDir, MANIFEST_FILE));
    const manifest = JSON.parse(bytes.toString()) as Manifest;
    return crc32(bytes) === manifestCrc && manifest.version === VERSION ? manifest : undefined;
  } catch {
    return undefined;
  }
}

function hasSizes(instanceDir: string, sizesCrc: number): boolean {
  try {
    return fileCrc(join(instanceDir, SIZES_FILE)) === sizesCrc;
  } catch {
    return false;
  }
}

/**
 * `listDatabase` returns the paths to describe in a database directory. A path is left out if `take` returns true for
 * it.
 */
async function describeInstance(
  instanceDir: string,
  listDatabase: (directory: string) => readonly string[],
  take: (path: string) => boolean = () => false,
): Promise<Descriptions> {
  const files: Descriptions = {};
  const paths = [PAGE_MAP_FILE, checksumDirectoryOf(PAGE_MAP_FILE), CONTROL_FILE, 'data'];
  let turnEndMs = performance.now() + TURN_MS;
  for (let path; (path = paths.pop()) !== undefined;) {
    try {
      if (!take(path)) files[path] = describe(instanceDir, path);
      if (files[path] === 'directory' && path.startsWith('data')) {
        for (const child of DATABASE_DIRECTORY.test(path) ? listDatabase(path) : list(instanceDir, path))
          if (!LEFT_OUT.test(child)) paths.push(child);
      }
    } catch (error) {
      files[path] = `unreadable: ${(error as Error).message}`;
    }
    if (performance.now() < turnEndMs) continue;
    await sharedTurn('manifests');
    turnEndMs = performance.now() + TURN_MS;
  }
  return files;
}

function list(instanceDir: string, directory: string): string[] {
  return readdirSync(`${instanceDir}/${directory}`).map((name) => `${directory}/${name}`);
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
