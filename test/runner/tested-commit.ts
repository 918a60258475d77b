/**
 * Reads and writes the record of what has been tested. Its lines are:
 *
 *   HASH            the tested commit
 *   FILE            a *pending* test file, which has failed or not run on that code; CI runs it
 *   skipped JOB     a test file that has skipped all of its tests on that code, and would do so in CI
 *   tier NAME: …    the last result of a tier of the release check, with its commit and seed
 *   sha256 DIGEST   the checksum of the lines above
 *
 * Every other test file has passed since the last change that selects it, or is in the quick suite, which CI always
 * runs. The checksum detects a manual edit or a textual merge. It is not a signature.
 */
import { hash } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';

export const TESTED_COMMIT_FILE = '.ci/tested-commit';

export interface TestedCommit {
  readonly commit: string;
  readonly pendingFiles: readonly string[];
  readonly skippedJobs: readonly string[];
  readonly tiers: readonly string[];
}

export function readTestedCommit(path = TESTED_COMMIT_FILE): TestedCommit {
  const lines = readFileSync(path, 'utf8').trim().split('\n');
  if (lines.pop() !== checksumOf(lines)) {
    throw new Error(`${path} was not written by the test runner: restore it from git, and use --save-commit`);
  }
  const [commit = '', ...rest] = lines;
  const after = (prefix: string) => rest.flatMap((line) => (line.startsWith(prefix) ? line.slice(prefix.length) : []));
  const pendingFiles = rest.filter((line) => !/^(skipped|tier) /.test(line));
  return { commit, pendingFiles, skippedJobs: after('skipped '), tiers: after('tier ') };
}

/** Writes the record, and returns a message that says so. */
export function saveTestedCommit(record: TestedCommit, path = TESTED_COMMIT_FILE): string {
  const { commit, pendingFiles, skippedJobs, tiers } = record;
  const lines = [
    commit,
    ...pendingFiles,
    ...skippedJobs.map((job) => `skipped ${job}`),
    ...tiers.map((tier) => `tier ${tier}`),
  ];
  writeFileSync(path, `${[...lines, checksumOf(lines)].join('\n')}\n`);
  return `Wrote ${commit}, ${pendingFiles.length} pending and ${skippedJobs.length} skipped test files to ${path}`;
}

function checksumOf(lines: readonly string[]): string {
  return `sha256 ${hash('sha256', lines.join('\n'))}`;
}
