/**
 * Finds the directories that a Postgres server uses, without pg_config, which a build may lack.
 *
 * The server program contains the paths that it was configured with. If it has been moved, it looks for its modules and
 * its shared files at the same position relative to itself (make_relative_path in Postgres' src/port/path.c). Only the
 * system's time zone directory is never relative. Each directory is recognized by a file that it must contain.
 */
import { existsSync, readFileSync, realpathSync, statSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';

export interface BuildDirectories {
  /** The directory of the server program, without links. */
  readonly binDir: string;
  /** The loadable modules. */
  readonly libDir: string | undefined;
  /** Contains `extension`, and the files of initdb. */
  readonly shareDir: string | undefined;
  /** Undefined if the build has its own time zones, in `shareDir`. */
  readonly timeZoneDir: string | undefined;
}

/** Matches the start of an absolute path that ends a C string. The linker may store it as the end of a longer one. */
const PATH = /(?<![\w./])\/(?=([ -~\x80-\xff]{3,1023})\0)/g;
const STICKY = 0o1000;

export function buildDirectories(givenBinDir: string): BuildDirectories {
  const program = realPathOf(join(givenBinDir, 'postgres'));
  const binDir = dirname(program);
  const text = existsSync(program) ? readFileSync(program, 'latin1') : '';
  const configured = Array.from(text.matchAll(PATH), ([, rest]) => Buffer.from(`/${rest}`, 'latin1').toString());
  const moved = configured
    .filter((path) => basename(path) === basename(binDir))
    .flatMap((configuredBinDir) => configured.flatMap((path) => relocated(path, configuredBinDir, binDir) ?? []));
  // The program also names /tmp, in which any user can create a file.
  const find = (paths: readonly string[], member: string) =>
    paths.find((path) => existsSync(join(path, member)) && (statSync(path).mode & STICKY) === 0);
  return {
    binDir,
    libDir: find([...moved, ...configured], 'plpgsql.so'),
    shareDir: find([...moved, ...configured], 'postgres.bki'),
    timeZoneDir: find(configured, 'UTC'),
  };
}

/** Returns `path` if it does not resolve. */
export function realPathOf(path: string): string {
  try {
    return realpathSync.native(path);
  } catch {
    return path;
  }
}

export function contains(directory: string, path: string): boolean {
  return path === directory || path.startsWith(directory.endsWith('/') ? directory : `${directory}/`);
}

/** Returns the deepest directory that contains all of these absolute paths. */
export function commonParent(first: string, ...others: string[]): string {
  return others.every((path) => contains(first, path)) ? first : commonParent(dirname(first), ...others);
}

function relocated(path: string, configuredBinDir: string, binDir: string): string | undefined {
  const prefixLength = commonParent(configuredBinDir, path).replace(/\/$/, '').length;
  const tail = configuredBinDir.slice(prefixLength);
  if (tail === '' || !binDir.endsWith(tail)) return undefined;
  return join(binDir.slice(0, -tail.length) || '/', path.slice(prefixLength));
}
