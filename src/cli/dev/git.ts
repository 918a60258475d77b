/** Asks git about the working tree in which `strata dev` runs. */
import { execFile } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { CliError } from '../../base/cli-error.ts';
import type { CliEnvironment } from '../client/platform.ts';

export interface Worktree {
  readonly root: string;
  /** The working directory's path below `root`, as its parts. */
  readonly subdirectory: readonly string[];
  /** The git directory of this worktree, and the one that all worktrees of the repository share. */
  readonly gitDirectory: string;
  readonly commonDirectory: string;
  /** Runs git in `root`. Resolves to its output, or to undefined for exit status 1, with which git answers "no". */
  readonly git: (...args: string[]) => Promise<string | undefined>;
}

export async function findWorktree({ environment, directory = process.cwd() }: CliEnvironment): Promise<Worktree> {
  const questions = ['--show-toplevel', '--show-prefix', '--absolute-git-dir', '--git-common-dir'];
  const lines = (await runGit(directory, environment, ['rev-parse', ...questions]))!.split('\n');
  const [top, prefix, own, common] = lines as [string, string, string, string];
  const root = resolve(top);
  return {
    root,
    subdirectory: prefix.split('/').filter(Boolean),
    gitDirectory: resolve(own),
    commonDirectory: resolve(root, prefix, common),
    git: (...args) => runGit(root, environment, args),
  };
}

/** Lists the directories from the root of the working tree to the working directory. */
export function directoriesOf({ root, subdirectory }: Worktree): string[] {
  return [root, ...subdirectory.map((_, index) => join(root, ...subdirectory.slice(0, index + 1)))];
}

/** Returns the git branch, also while a rebase or a bisection has detached HEAD from it. */
export async function currentBranch({ git, gitDirectory }: Worktree): Promise<string | undefined> {
  const read = (name: string): string | undefined => {
    const path = join(gitDirectory, name);
    return existsSync(path) ? readFileSync(path, 'utf8').trimEnd() : undefined;
  };
  const ref =
    (await git('symbolic-ref', '--quiet', 'HEAD')) ?? read('rebase-merge/head-name') ?? read('rebase-apply/head-name');
  if (ref?.startsWith('refs/heads/')) return ref.slice('refs/heads/'.length);
  const bisected = read('BISECT_START');
  return bisected === undefined || /^[\da-f]{40,}$/.test(bisected) ? undefined : bisected;
}

/** In a linked worktree, returns the roots of the others, with the main one first. */
export async function otherWorktrees({ git, root, gitDirectory, commonDirectory }: Worktree): Promise<string[]> {
  if (gitDirectory === commonDirectory) return [];
  const roots = (await git('worktree', 'list', '--porcelain'))!.match(/(?<=^worktree ).*/gm) ?? [];
  return roots.map((each) => resolve(each)).filter((each) => each !== root);
}

/** Returns true if a rebase has just detached HEAD. With `--apply`, it runs the hook before it records its branch. */
export async function isRebaseStarting({ git }: Worktree): Promise<boolean> {
  const lastMove = await git('log', '--walk-reflogs', '--max-count=1', '--format=%gs', '--no-show-signature');
  return lastMove?.includes(' (start): checkout ') === true;
}

/** `path` is relative to the root. A tracked file is never ignored. */
export async function isIgnored({ git }: Worktree, path: string): Promise<boolean> {
  return (await git('check-ignore', '--quiet', '--', `./${path}`)) !== undefined;
}

export async function isTracked({ git }: Worktree, path: string): Promise<boolean> {
  return (await git('ls-files', '--', `:(literal)${path}`)) !== '';
}

function runGit(cwd: string, env: NodeJS.ProcessEnv, args: readonly string[]): Promise<string | undefined> {
  return new Promise((done, failed) => {
    // Windows looks for a program in the working directory first, where the repository could have a git.exe.
    if (process.platform === 'win32') process.env['NoDefaultCurrentDirectoryInExePath'] = '1';
    execFile('git', args, { cwd, env, windowsHide: true }, (error, stdout, stderr) => {
      if (error === null) return done(stdout.replace(/\n$/, ''));
      if (error.code === 1) return done(undefined);
      if (error.code === 'ENOENT') return failed(new CliError('git was not found: install it, or check PATH'));
      const reason = stderr.trim().replace(/^fatal: /, '') || error.message;
      const next = args[0] === 'rev-parse' ? '; run "strata dev" in the working tree of a git repository' : '';
      failed(new CliError(`git ${args[0]} failed in ${cwd}: ${reason}${next}`, 1, { cause: error }));
    });
  });
}
