/**
 * Puts the line that calls the script of `strata dev` (hook.ts) into the files that git runs after a checkout. Hook
 * managers write those files again at each installation, so the line also goes where they look for personal additions.
 * No tracked file is changed. Each line does nothing without the script.
 */
import { existsSync, lstatSync, mkdirSync, readFileSync, realpathSync, rmSync, statSync } from 'node:fs';
import { homedir } from 'node:os';
import { dirname, isAbsolute, join, relative, resolve, sep } from 'node:path';
import { exclude, include } from './git-exclude.ts';
import { isTracked, type Worktree } from './git.ts';
import { GUARD_HOOKS, GUARD_START, guardScript } from './hook-guard.ts';
import { replaceFile } from './replace-file.ts';

export const SCRIPT = 'strata-post-checkout';
/** While the script runs the rest of a hook, this variable has the hook's first two arguments. */
export const RUNNING = 'STRATA_HOOK';
export const AROUND = '--around';
const FIND = `s="$(git rev-parse --git-common-dir)/${SCRIPT}"`;
/** The line for any place that gets the hook's arguments. It is the same on every machine, so it can be committed. */
export const CALL = `(${FIND}; [ ! -f "$s" ] || sh "$s" "$@") # strata dev`;
/** The line for the file that git runs. With it, the script runs the rest of that file. */
const WRAP =
  `${FIND}; [ "\${${RUNNING}-}" = "\${1-}\${2-}" ] || ` +
  `[ ! -f "$s" ] || exec sh "$s" ${AROUND} "$0" "$@" # strata dev`;
const NEW_HOOK = '#!/bin/sh\n';
const IGNORED_HOOK = `${NEW_HOOK}# Git ignores this file. To commit it, use "git add --force".\n`;
const SHELL_START = /^#!.*\b(?:ba|da|k|z)?sh\b.*(\r?\n)/;
/** These managers also remove the hooks that their configuration lacks, so no guard survives them. */
const CLEARING_MANAGER = /simple[-_]git[-_]hooks|overcommit/i;
const MANAGER_SETTINGS = ['*package.json', '*simple-git-hooks*', '.overcommit.yml', '.git-hooks'];

export interface Attached {
  /** The files that now have the line. */
  readonly paths: readonly string[];
  /** The reasons for which a checkout may still not run the script. */
  readonly obstacles: readonly string[];
}

/** Adds the line wherever this worktree lacks it. */
export async function attachHook(worktree: Worktree, environment: NodeJS.ProcessEnv): Promise<Attached> {
  const path = await hookPath(worktree);
  const paths: string[] = [];
  const obstacles: string[] = [];
  const ofHusky = huskyHook(worktree, path);
  const obstacle = await addLine(worktree, path, WRAP);
  if (obstacle === undefined) paths.push(path);
  else if (!isFromHusky(path)) obstacles.push(`${path} was not changed, because ${obstacle}`);
  if (ofHusky !== undefined && ofHusky !== path) {
    const reason = await addLine(worktree, ofHusky, CALL);
    const runner = textOf(join(dirname(ofHusky), '_', 'h'));
    if (reason === undefined) paths.push(ofHusky);
    else if (runner === '' || runner.includes('init.sh')) paths.push(addToHuskyStartup(environment));
    else obstacles.push(`${ofHusky} was not changed, because ${reason}`);
  }
  const lefthook = await import('./lefthook.ts');
  const local = await lefthook.attach(worktree, { hook: textOf(path), wrap: WRAP, script: SCRIPT });
  if (local?.obstacle !== undefined) obstacles.push(`lefthook will replace the hook, and ${local.obstacle}`);
  else if (local !== undefined) paths.push(local.path);
  if (isFromHusky(path)) return { paths, obstacles };
  await addGuards(worktree, dirname(path), [SCRIPT, lefthook.RC_FILE]);
  const manager = CLEARING_MANAGER.exec(textOf(path) + textOf(join(dirname(path), 'pre-commit')))?.[0];
  if (manager && (await worktree.git('grep', '--quiet', SCRIPT, '--', ...MANAGER_SETTINGS)) === undefined) {
    const name = manager.toLowerCase().replaceAll('_', '-');
    obstacles.push(`${name} removes the hook at each installation, unless its committed configuration has the line`);
  }
  return { paths, obstacles };
}

/** Leaves the repository's own hooks of these names unchanged. */
async function addGuards(worktree: Worktree, directory: string, names: readonly string[]): Promise<void> {
  const isShared = isInTree(worktree, directory);
  const script = guardScript({ names, find: FIND, line: isShared ? undefined : WRAP });
  for (const path of GUARD_HOOKS.map((name) => join(directory, name))) {
    const text = textOf(path);
    const isFree = lstatSync(path, { throwIfNoEntry: false }) === undefined || text.startsWith(GUARD_START);
    if (text === script || !isFree || (await obstacleOf(worktree, path)) !== undefined) continue;
    if (isShared) exclude(worktree, path);
    mkdirSync(directory, { recursive: true });
    writeHook(path, script);
  }
}

/** Husky's startup file keeps its line, because other repositories can need it. */
export async function detachHook(worktree: Worktree): Promise<void> {
  const hook = await hookPath(worktree);
  for (const path of GUARD_HOOKS.map((name) => join(dirname(hook), name))) {
    if (!textOf(path).startsWith(GUARD_START) || (await obstacleOf(worktree, path)) !== undefined) continue;
    rmSync(path);
    if (isInTree(worktree, path)) include(worktree, path);
  }
  for (const path of new Set([hook, huskyHook(worktree, hook) ?? hook])) {
    const text = textOf(path);
    const rest = withoutLine(text);
    if (rest === text || (await obstacleOf(worktree, path)) !== undefined) continue;
    if (rest === NEW_HOOK || rest === IGNORED_HOOK) rmSync(path);
    else writeHook(path, rest);
    if (isInTree(worktree, path)) include(worktree, path);
  }
  await (await import('./lefthook.ts')).detach(worktree);
}

/** Returns the reason if the file neither has a line nor can get one. */
async function addLine(worktree: Worktree, path: string, line: string): Promise<string | undefined> {
  const isNew = lstatSync(path, { throwIfNoEntry: false }) === undefined;
  const text = isNew ? (isInTree(worktree, path) ? IGNORED_HOOK : NEW_HOOK) : textOf(path);
  // Husky runs the file that it does not generate with sh.
  const isRunByGit = line === WRAP;
  if (isRunByGit && !isNew && !isExecutable(path)) return 'it is not executable';
  if (text.includes(line)) return undefined;
  const obstacle = await obstacleOf(worktree, path);
  if (obstacle !== undefined) return text.includes(SCRIPT) ? undefined : obstacle;
  const [start = '', newline = '\n'] = SHELL_START.exec(text) ?? [];
  if (isRunByGit && start === '') return text.includes(SCRIPT) ? undefined : 'it is not a shell script';
  if (isNew && isInTree(worktree, path)) exclude(worktree, path);
  mkdirSync(dirname(path), { recursive: true });
  // The line comes first, because the rest may exit early, or use the database.
  writeHook(path, `${start}${line}${newline}${withoutLine(text.slice(start.length))}`);
  return undefined;
}

async function obstacleOf(worktree: Worktree, path: string): Promise<string | undefined> {
  const { root, commonDirectory } = worktree;
  const isOwn = dirname(path) === join(commonDirectory, 'hooks');
  if (!isOwn && !isInTree(worktree, path)) return 'core.hooksPath names a directory outside the working tree';
  // A commit can put a link anywhere in the working tree.
  const base = isOwn ? commonDirectory : root;
  let present = path;
  while (lstatSync(present, { throwIfNoEntry: false }) === undefined) present = dirname(present);
  const real = existsSync(present) && realpathSync.native(present);
  if (real !== join(realpathSync.native(base), relative(base, present))) return 'it is a link to a shared hook';
  return !isOwn && (await isTracked(worktree, relative(root, path).replaceAll(sep, '/'))) ? 'git tracks it' : undefined;
}

function isInTree({ root }: Worktree, path: string): boolean {
  const name = relative(root, path);
  return !isAbsolute(name) && !name.split(sep).some((part) => ['..', '.git'].includes(part));
}

/** Husky generates the hooks in DIRECTORY/_, and each runs the file of its name in DIRECTORY. */
function huskyHook({ root }: Worktree, hook: string): string | undefined {
  if (isFromHusky(hook)) return join(dirname(hook), '..', 'post-checkout');
  // Husky sets core.hooksPath only when the packages are installed.
  return existsSync(join(root, '.husky')) ? join(root, '.husky', 'post-checkout') : undefined;
}

function isFromHusky(hook: string): boolean {
  return hook.endsWith(join(sep, '_', 'post-checkout'));
}

/** Husky reads this file of the user before each hook of every repository. */
function addToHuskyStartup(environment: NodeJS.ProcessEnv): string {
  const home = environment['HOME'] || homedir();
  const path = join(environment['XDG_CONFIG_HOME'] || join(home, '.config'), 'husky', 'init.sh');
  const text = textOf(path);
  if (text.includes(SCRIPT)) return path;
  mkdirSync(dirname(path), { recursive: true });
  const line = `[ "\${0##*/}" != post-checkout ] || ${CALL}`;
  // The file is often a link into a repository of personal settings.
  writeHook(existsSync(path) ? realpathSync.native(path) : path, `${text.replace(/[^\n]$/, '$&\n')}${line}\n`);
  return path;
}

function withoutLine(text: string): string {
  return text
    .split(/(?<=\n)/)
    .filter((line) => ![CALL, WRAP].includes(line.trimEnd()))
    .join('');
}

function isExecutable(path: string): boolean {
  return process.platform === 'win32' || ((statSync(path, { throwIfNoEntry: false })?.mode ?? 0) & 0o100) !== 0;
}

/** Latin-1 keeps every byte. */
function textOf(path: string): string {
  return statSync(path, { throwIfNoEntry: false })?.isFile() ? readFileSync(path, 'latin1') : '';
}

function writeHook(path: string, text: string): void {
  const mode = statSync(path, { throwIfNoEntry: false })?.mode ?? 0o755;
  replaceFile(path, Buffer.from(text, 'latin1'), mode & 0o777);
}

async function hookPath({ root, git }: Worktree): Promise<string> {
  return resolve(root, (await git('rev-parse', '--git-path', 'hooks'))!, 'post-checkout');
}
