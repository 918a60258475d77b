/**
 * Chooses and updates the env file of `strata dev`. It gets a password, so git must ignore it. Its name can come from
 * any commit that is checked out, so it must lie in the working tree.
 */
import { createHash } from 'node:crypto';
import { chmodSync, existsSync, lstatSync, readFileSync, realpathSync, statSync } from 'node:fs';
import { basename, dirname, isAbsolute, join, relative, resolve, sep } from 'node:path';
import { CliError } from '../../base/cli-error.ts';
import { readEnvFile, REPLACED_FILE } from '../../library/environment/env-files.ts';
import { assignments, setVariables } from '../../library/environment/env-text.ts';
import { addLine, exclude, linesOf } from './git-exclude.ts';
import { isIgnored, isTracked, otherWorktrees, type Worktree } from './git.ts';
import { replaceFile } from './replace-file.ts';
import { type DevSettings, SETTINGS_FILE } from './settings.ts';

const OTHER_FILE = `set "env_file" in ${SETTINGS_FILE} to another file, such as ".env.local"`;

type Report = (text: string) => void;

/** Returns the path of the env file, which git then ignores. The file may not exist yet. */
export async function prepareEnvFile(worktree: Worktree, settings: DevSettings, report: Report): Promise<string> {
  const path = realPathOf(resolve(settings.directory, settings.envFile ?? (await defaultName(worktree, settings))));
  const name = nameIn(worktree, path);
  if (/[\r\n]/.test(name)) {
    throw new CliError(`the path ${JSON.stringify(name)} has a line break: ${OTHER_FILE}`);
  }
  if (isAbsolute(name) || name.split('/').some((part) => ['..', '.git'].includes(part.toLowerCase()))) {
    throw new CliError(`the env file ${path} is outside the working tree: ${OTHER_FILE}`);
  }
  // Fail now if the file cannot be updated, before a branch is created for it.
  setVariables(path, readBytes(path), Object.fromEntries(settings.variables.map((each) => [each, ''])));
  const wasIgnored = await isIgnored(worktree, name);
  if (!wasIgnored && (await isTracked(worktree, name))) {
    throw new CliError(`git tracks ${path}, so it must not get a password: ${OTHER_FILE}`);
  }
  // The file stays after a checkout of a commit whose .gitignore does not have it.
  const excluded = exclude(worktree, join(worktree.root, name));
  if (wasIgnored) return path;
  if (!(await isIgnored(worktree, name))) {
    throw new CliError(`a "!" rule in .gitignore lets git add ${path}: remove the rule, or ${OTHER_FILE}`);
  }
  report(`note: git did not ignore ${name}, so it was added to ${excluded}`);
  return path;
}

/**
 * Returns the file with whose content the env file starts: itself or, in a new worktree, that of another worktree. The
 * repository's own hook would not copy that file over one that exists.
 */
export async function templateOf(worktree: Worktree, path: string, variables: readonly string[]): Promise<string> {
  if (existsSync(path)) return path;
  const name = relative(realpathSync.native(worktree.root), path);
  const others = (await otherWorktrees(worktree)).map((root) => join(root, name));
  const isTemplate = (each: string): boolean =>
    lstatSync(each, { throwIfNoEntry: false })?.isFile() === true && variables.some((one) => one in readEnvFile(each));
  return others.find(isTemplate) ?? path;
}

/** Sets the variables. Returns true if the content changed. */
export function updateEnvFile(
  worktree: Worktree,
  path: string,
  values: Readonly<Record<string, string>>,
  report: Report,
  template = path,
): boolean {
  const before = readBytes(path);
  const isCopied = template !== path && !existsSync(path);
  if (isCopied) report(`note: ${basename(path)} starts as a copy of ${template}`);
  const { bytes, replaced } = setVariables(path, isCopied ? readBytes(template) : before, values);
  const foreign = replaced.filter(({ value }) => !isWrittenValue(worktree, value));
  if (foreign.length > 0) {
    const backup = join(worktree.commonDirectory, REPLACED_FILE);
    replaceFile(
      backup,
      [`${readBytes(backup).toString()}# ${path}`, ...foreign.map(({ line }) => line), ''].join('\n'),
    );
    const names = [...new Set(foreign.map(({ line }) => line.split('=')[0]))].join(', ');
    report(`note: the previous value of ${names} in ${basename(path)} is saved in ${backup}`);
  }
  for (const value of Object.values(values)) addLine(recordOf(worktree), digest(value));
  const mode = statSync(path, { throwIfNoEntry: false })?.mode ?? 0o600;
  // The group loses access too, because on macOS it has every user.
  const isShared = (mode & 0o077) !== 0 && process.platform !== 'win32';
  const isChanged = !bytes.equals(before);
  if (isChanged) replaceFile(path, bytes, mode & 0o700);
  else if (isShared) chmodSync(path, mode & 0o700);
  if (isShared) report(`note: other users can no longer read ${basename(path)}, because it has a password`);
  return isChanged;
}

/** Only its record shows that a value came from this command. Another service's string can have the same form. */
export function isWrittenValue(worktree: Worktree, value: string): boolean {
  return linesOf(recordOf(worktree)).includes(digest(value));
}

function recordOf({ commonDirectory }: Worktree): string {
  return join(commonDirectory, 'strata-written');
}

function digest(value: string): string {
  return createHash('sha256').update(value).digest('hex').slice(0, 16);
}

/** Frameworks that read `.env.local` let it override `.env`, and those that commit `.env` expect secrets there. */
async function defaultName(worktree: Worktree, { directory, variables }: DevSettings): Promise<string> {
  const local = await templateOf(worktree, join(realpathSync.native(directory), '.env.local'), variables);
  if (setsAny(local, variables)) return '.env.local';
  return (await isTracked(worktree, nameIn(worktree, join(directory, '.env')))) ? '.env.local' : '.env';
}

function setsAny(path: string, variables: readonly string[]): boolean {
  const assigned = assignments(path, readBytes(path));
  return variables.some((name) => Object.hasOwn(assigned, name));
}

function nameIn({ root }: Worktree, path: string): string {
  return relative(realpathSync.native(root), path).replaceAll(sep, '/');
}

function realPathOf(path: string): string {
  if (existsSync(path)) return realpathSync.native(path);
  if (!existsSync(dirname(path)))
    throw new CliError(`the directory of ${path} does not exist: create it, or ${OTHER_FILE}`);
  if (lstatSync(path, { throwIfNoEntry: false }) === undefined) return join(realPathOf(dirname(path)), basename(path));
  throw new CliError(`${path} is a link to a file that does not exist: remove the link, or ${OTHER_FILE}`);
}

/** A missing file counts as empty. */
function readBytes(path: string): Buffer {
  const status = statSync(path, { throwIfNoEntry: false });
  if (status === undefined) return Buffer.alloc(0);
  // A Python environment is often a directory with the name .env, and a password manager can put a pipe there.
  if (!status.isFile()) throw new CliError(`${path} is not a regular file: ${OTHER_FILE}`);
  return readFileSync(path);
}
