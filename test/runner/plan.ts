/** Turns the runner's arguments into the test files to run. */
import * as programs from '../clients/programs.ts';
import { testsAll } from '../extent.ts';
import { type Affected, affectedBy } from './affected.ts';
import { OTHER_MAJORS, ROWS } from './areas.ts';
import { changedPaths, readTestedCommit, runsTheSame, type TestedCommit } from './changes.ts';
import { isQuick, SAMPLE_OF } from './quick-suite.ts';
import { allFiles, filterFiles } from './tiers.ts';

/** A test file that runs in one process. */
export interface Job {
  readonly file: string;
  /**
   * The Postgres major version that the test file runs on. If absent, the environment variables or the default decide.
   */
  readonly major?: number;
  /** If present, only the tests whose name contains this text run. */
  readonly only?: string | undefined;
}

export interface Plan {
  readonly jobs: readonly Job[];
  /** A description of which tests were selected, and why. */
  readonly description: string;
}

export interface Request {
  readonly areas: readonly string[];
  readonly tier?: readonly string[];
  readonly all?: boolean;
  readonly changed?: boolean;
  readonly since?: string;
  readonly 'save-commit'?: boolean;
}

export function planRun(request: Request): Plan {
  const { areas, tier: tiers = [], since } = request;
  const filter = [...tiers, ...areas].join(', ');
  const isFiltered = filter !== '';
  const files = filterFiles(allFiles(), tiers, areas);
  if (request['save-commit']) {
    const missing = Object.entries(programs).find(([name, reason]) => name.startsWith('no') && reason !== false);
    if (missing !== undefined) throw new Error(`--save-commit needs the programs of .ci/install, but ${missing[1]}`);
  }
  if (request['save-commit'] && !request.changed) {
    // Include the runs on other Postgres major versions that the changes require, or they would stay pending.
    const { onEveryMajor } = affectedSince(readTestedCommit(), files);
    return { jobs: jobsOf(files, onEveryMajor), description: isFiltered ? filter : 'all tests' };
  }
  if (!request.all && (request.changed || since !== undefined)) {
    if (since !== undefined && changedPaths(since) === undefined) throw new Error(`git has no commit "${since}"`);
    const affected = affectedSince(
      since === undefined ? readTestedCommit() : { commit: since, pendingFiles: [] },
      files,
    );
    const description = affected.description + (isFiltered ? `, limited to ${filter}` : '');
    return { jobs: jobsOf(affected.files, affected.onEveryMajor), description };
  }
  if (isFiltered) return { jobs: jobsOf(files), description: filter };
  if (request.all || testsAll) return { jobs: jobsOf(files), description: 'all tests' };
  const jobs = files.filter(isQuick).map((file) => ({ file, only: SAMPLE_OF.get(file) }));
  return { jobs, description: 'the quick suite ("npm run test:all" runs all tests)' };
}

/**
 * Returns the test files that CI must still run for the working tree after the `passed` jobs, apart from the quick
 * suite, which it always runs.
 */
export function pendingAfter(passed: ReadonlySet<string>): string[] {
  const { files, onEveryMajor } = affectedSince(readTestedCommit(), allFiles());
  const open = jobsOf(files, onEveryMajor).filter((job) => !passed.has(nameOf(job)));
  return [...new Set(open.filter(({ file, major }) => major !== undefined || !isQuick(file)).map(({ file }) => file))];
}

export function nameOf({ file, major }: Job): string {
  return major === undefined ? file : `${file} on Postgres ${major}`;
}

function affectedSince(
  { commit, pendingFiles }: TestedCommit,
  files: readonly string[],
): Affected & { readonly description: string } {
  const paths = changedPaths(commit)?.filter((path) => !runsTheSame(commit, path));
  if (paths === undefined) {
    const { onEveryMajor } = affectedBy(
      ROWS.flatMap((row) => row.paths),
      files,
    );
    return { files, onEveryMajor, unlisted: [], description: `all tests, because git cannot compare with ${commit}` };
  }
  const affected = affectedBy([...paths, ...pendingFiles], files);
  const count = `${paths.length} changed ${paths.length === 1 ? 'file' : 'files'}`;
  const description =
    affected.unlisted.length > 0
      ? `all tests, because ${affected.unlisted[0]} has changed and has no row in test/runner/areas.ts`
      : `the quick suite, and the tests for ${count} since ${commit.replace(/^([0-9a-f]{8})[0-9a-f]{32}$/, '$1')}`;
  return { ...affected, description };
}

function jobsOf(files: readonly string[], onEveryMajor: readonly string[] = []): Job[] {
  return [
    ...files.map((file) => ({ file })),
    ...OTHER_MAJORS.flatMap((major) => onEveryMajor.map((file) => ({ file, major }))),
  ];
}
