/**
 * Finds the files that have changed since the last commit at which all tests passed, so that CI can select the tests to
 * run. That commit's hash is stored in the repository, because CI's clone has no base branch to compare with. The
 * commit need not be an ancestor of HEAD, because only the file contents are compared.
 */
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';

export const TESTED_COMMIT_FILE = '.ci/tested-commit';

export function readTestedCommit(): string {
  const commit = readFileSync(TESTED_COMMIT_FILE, 'utf8').trim();
  // Require a full commit hash. A name such as HEAD would move with each commit, and hide that commit's changes.
  if (/^[0-9a-f]{40,64}$/.test(commit)) return commit;
  throw new Error(`${TESTED_COMMIT_FILE} contains "${commit}": it must contain the full hash of a commit`);
}

export function saveTestedCommit(commit: string): void {
  writeFileSync(TESTED_COMMIT_FILE, `${commit}\n`);
}

/**
 * The paths that differ between a commit and the working tree, untracked files included. A moved file counts under
 * both names. Undefined if git cannot compare them, as in a shallow clone or a source archive.
 */
export function changedPaths(commit: string, cwd = '.'): string[] | undefined {
  try {
    const tree = git(cwd, 'rev-parse', '--verify', '--end-of-options', `${commit}^{tree}`).trim();
    const tracked = git(cwd, 'diff', '--name-only', '--no-renames', '--relative', '-z', tree, '--');
    const untracked = git(cwd, 'ls-files', '--others', '--exclude-standard', '-z');
    return [...new Set((tracked + untracked).split('\0'))].filter((path) => path !== '').sort();
  } catch {
    return undefined;
  }
}

/** Returns the commit that the working tree equals. Throws if the tree has uncommitted changes. */
export function cleanCommit(): string {
  const [first] = changedPaths('HEAD') ?? [];
  if (first !== undefined) throw new Error(`cannot save a tested commit while ${first} has uncommitted changes`);
  return git('.', 'rev-parse', 'HEAD').trim();
}

function git(cwd: string, ...args: string[]): string {
  return execFileSync('git', args, { cwd, encoding: 'utf8', stdio: 'pipe', maxBuffer: Infinity });
}
