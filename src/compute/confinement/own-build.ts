/**
 * The files that an operator's own Postgres build uses, which can be anywhere on the host: its directories, the targets
 * of the links in them, and the libraries that its programs and modules load.
 *
 * A directory that serves other purposes too, such as a home directory or one that contains the platform's files, is
 * never allowed because a library or the target of a link is in it. Only that file is.
 */
import { execFile } from 'node:child_process';
import { type Dirent, existsSync, readdirSync, readlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, isAbsolute, join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { buildDirectories, contains, realPathOf } from './build-directories.ts';
import type { ProcessOwner } from './launch.ts';

export interface OwnBuild {
  /** The parent of the server program's directory. */
  readonly root: string;
  readonly programs: readonly string[];
  readonly directories: readonly string[];
  readonly libraries: readonly string[];
}

/** The programs that Strata, initdb and pg_upgrade run. */
const PROGRAMS = [
  ...['postgres', 'initdb', 'pg_ctl', 'pg_upgrade', 'pg_controldata', 'pg_resetwal'],
  ...['pg_dump', 'pg_dumpall', 'pg_restore', 'psql', 'vacuumdb'],
];
const GENERAL_DIRECTORIES = ['/etc', '/home', '/mnt', '/opt', '/proc', '/root', '/run', '/srv', '/tmp', '/var/lib'];
const LDD_TIMEOUT_MS = 60_000;

/** Whether the build of this name (api/settings/pg-builds.ts) may use files outside its own directory. */
export function isOwnBuild(name: string): boolean {
  return isAbsolute(name) || name === 'distribution';
}

export async function inspectOwnBuild(givenBinDir: string, user: ProcessOwner | undefined): Promise<OwnBuild> {
  const { binDir, libDir, shareDir, timeZoneDir } = buildDirectories(givenBinDir);
  const programs = PROGRAMS.map((name) => join(givenBinDir, name)).filter(existsSync);
  const modules = libDir === undefined ? [] : entriesOf(libDir).map(({ name }) => join(libDir, name));
  const loaders = [...programs.map(realPathOf), ...modules.filter((path) => path.endsWith('.so'))];
  // Postgres gets this search path too (process/installation.ts), and not that of this process.
  const env = { PATH: process.env['PATH'], LD_LIBRARY_PATH: join(dirname(givenBinDir), 'lib') };
  const options = { env, timeout: LDD_TIMEOUT_MS, maxBuffer: Infinity, uid: user?.uid, gid: user?.gid };
  // ldd fails if one file is not a library, but still lists the others.
  const { stdout = '' } = await promisify(execFile)('ldd', loaders, options).catch(
    (error: unknown) => error as { stdout?: string },
  );
  // A line has a path without a name if the library is named by its path, as the dynamic linker is.
  const loaded = Array.from(stdout.matchAll(/^\t(.+) \(0x/gm), ([, line]) => line!.split(' => ')).flat();
  return {
    root: dirname(binDir),
    programs,
    directories: [libDir, shareDir, timeZoneDir].filter((path) => path !== undefined),
    libraries: [...new Set(loaded)].filter((path) => path.startsWith('/')),
  };
}

/** Returns the paths that the build needs. `hidden` are the platform's files, to which no link leads Postgres. */
export function ownBuildPaths(
  { root, programs, directories, libraries }: OwnBuild,
  hidden: readonly string[],
): string[] {
  const realHidden = hidden.map(realPathOf);
  const general = [...GENERAL_DIRECTORIES, tmpdir(), process.env['HOME'] ?? '/'].map(realPathOf).concat(realHidden);
  const isGeneral = (path: string): boolean => {
    const real = realPathOf(path);
    return dirname(real) === '/home' || general.some((each) => contains(real, each));
  };
  // The build itself can be below a hidden directory, as its copy for the Postgres user is.
  const isInBuild = (real: string, above: string): boolean => contains(above, dirname(root)) && contains(root, real);
  const isHidden = (path: string): boolean => {
    const real = realPathOf(path);
    return realHidden.some((each) => contains(each, real) && !isInBuild(real, each));
  };

  const found: string[] = [];
  const visited = new Set<string>();
  /** Adds what the links below `directory` lead to outside `top`. Both paths have no links. */
  const followLinks = (directory: string, top: string): void => {
    if (visited.has(directory) || realHidden.includes(directory)) return;
    visited.add(directory);
    const entries = entriesOf(directory);
    for (const entry of entries) if (entry.isDirectory()) followLinks(join(directory, entry.name), top);
    const links = entries
      .flatMap((entry) => (entry.isSymbolicLink() ? join(directory, entry.name) : []))
      .filter((link) => existsSync(link) && !contains(top, realPathOf(link)) && !isHidden(link) && !isGeneral(link));
    const targetOf = (link: string): string => resolve(directory, readlinkSync(link));
    for (const [parent, group] of Map.groupBy(links, (link) => dirname(targetOf(link)))) {
      // Each path costs time at every start, and a package manager can link thousands of files one by one.
      const isWhole = new Set(group.map(targetOf)).size === entriesOf(parent).length;
      (isWhole && !isGeneral(parent) && !isGeneral(directory) ? [parent] : group).forEach(add);
    }
  };
  const add = (path: string): void => {
    const real = realPathOf(path);
    found.push(path);
    followLinks(real, real);
  };
  directories.forEach(add);

  // A library may load other files from its directory, as those of Perl, Python and OpenSSL do.
  const besideLibraries = libraries.flatMap((path) => [path, realPathOf(path)].map(dirname));
  const libraryDirs = [...new Set(besideLibraries)].filter((path) => !isGeneral(path) && !isHidden(path));
  return [...new Set([...found, ...programs, ...libraryDirs, ...libraries])];
}

function entriesOf(directory: string): Dirent[] {
  try {
    return readdirSync(directory, { withFileTypes: true });
  } catch {
    return [];
  }
}
