/** Reads the env files from which tools fill in the variables that their environment lacks. */
import { type Dirent, existsSync, readdirSync, readFileSync, statSync } from 'node:fs';
import { basename, dirname, join, resolve } from 'node:path';
import { assignments } from './env-text.ts';

export const TEST_FILES = ['test', 'testing', 'e2e', 'integration'].flatMap((mode) => [
  `.env.${mode}`,
  `.env.${mode}.local`,
]);
/** In git's common directory. For each change by `strata dev`, it has a line `# PATH` and the replaced assignments. */
export const REPLACED_FILE = 'strata-replaced.env';

const ENV_FILE = /^\.env(?!.*\.(example|sample|template|dist)$)(\..*)?$/;
/** The packages of a workspace are in directories such as api and apps/api. */
const PACKAGE_DEPTH = 2;

/** Returns by path the variables of each env file from `directory` up to its repository's root, and of its packages. */
export function readEnvFiles(directory: string): Map<string, Record<string, string>> {
  const paths: string[] = [];
  for (let folder = resolve(directory); ; folder = dirname(folder)) {
    paths.push(...filesIn(folder), join(folder, 'prisma', '.env'));
    const isRoot = existsSync(join(folder, '.git'));
    if (isRoot) paths.unshift(...packagesBelow(resolve(directory)).flatMap(filesIn));
    if (isRoot || folder === dirname(folder)) break;
  }
  return new Map(paths.map((path) => [path, readEnvFile(path)]));
}

/** A file that is missing or not readable text assigns nothing. */
export function readEnvFile(path: string): Record<string, string> {
  try {
    // Reading a pipe would block.
    return statSync(path, { throwIfNoEntry: false })?.isFile() ? assignments(path, readFileSync(path)) : {};
  } catch {
    return {};
  }
}

/**
 * Returns the variables that `strata dev` has replaced in the repository of `directory`. They may be the only record of
 * the application's original database. Those of files for tests name other databases, and are left out.
 */
export function readReplaced(directory: string): Record<string, string>[] {
  let root = resolve(directory);
  while (!existsSync(join(root, '.git')) && root !== dirname(root)) root = dirname(root);
  // In a linked worktree, .git is a file that names the git directory.
  const own = resolve(root, /^gitdir: (.*)/.exec(textOf(join(root, '.git')))?.[1] ?? '.git');
  const path = resolve(own, textOf(join(own, 'commondir')).trim(), REPLACED_FILE);
  return textOf(path)
    .split(/^# /m)
    .filter((change) => !TEST_FILES.includes(basename(change.split('\n')[0]!)))
    .map((change) => assignments(path, Buffer.from(`# ${change}`)));
}

function textOf(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}

function filesIn(folder: string): string[] {
  return entriesOf(folder).flatMap(({ name }) => (ENV_FILE.test(name) ? join(folder, name) : []));
}

/** Returns the possible packages of a workspace below `folder`, except those that `isApart` selects. */
export function packagesBelow(folder: string, isApart?: (path: string) => boolean, depth = PACKAGE_DEPTH): string[] {
  if (depth === 0) return [];
  return entriesOf(folder)
    .filter((entry) => entry.isDirectory() && !/^(\.|node_modules$|vendor$)/.test(entry.name))
    .map(({ name }) => join(folder, name))
    .filter((child) => !existsSync(join(child, '.git')) && !isApart?.(child))
    .flatMap((child) => [...packagesBelow(child, isApart, depth - 1), child]);
}

function entriesOf(folder: string): Dirent[] {
  try {
    return readdirSync(folder, { withFileTypes: true });
  } catch {
    return [];
  }
}
