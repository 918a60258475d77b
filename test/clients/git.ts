/** Checks which files of a directory git would stage. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

/** The files that `git add .` would stage if the directory were in a new repository. */
export function stagedByGit(directory: string): string[] {
  const gitDir = mkdtempSync(join(tmpdir(), 'strata-git-'));
  const env = { PATH: process.env['PATH'], GIT_DIR: gitDir, GIT_WORK_TREE: directory };
  const git = (...args: string[]): string => execFileSync('git', args, { cwd: directory, env, encoding: 'utf8' });
  try {
    git('init', '--quiet');
    return git('ls-files', '--others', '--exclude-standard', '-z').split('\0').slice(0, -1);
  } finally {
    rmSync(gitDir, { recursive: true });
  }
}
