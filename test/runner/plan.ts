/** Turns the runner's arguments into the test files to run. */
import { readFileSync } from 'node:fs';
import { DEFAULT_PG_VERSION } from '../../src/compute/process/installation.ts';
import { PG_VERSIONS } from '../../src/postgres/version.ts';
import { quickJobs, remainingJobs } from './quick-suite.ts';
import { allFiles, filterFiles } from './tiers.ts';

/** A test file that runs in one process. */
export interface Job {
  readonly file: string;
  /** The Postgres major version. If absent, the environment variables or the default decide. */
  readonly major?: number;
  /** If present, only the tests whose name contains this text run. */
  readonly only?: string | undefined;
  /** If present, the tests whose name contains this text are omitted. */
  readonly except?: string | undefined;
  /** If true, only the slow tests of the file run (extent.ts). */
  readonly isSlow?: boolean;
  /** The unit test files that `file` loads, if it is a batch (batch.ts). */
  readonly members?: readonly string[];
}

export interface Request {
  readonly areas: readonly string[];
  readonly tier?: readonly string[];
  readonly all?: boolean;
  readonly rest?: boolean;
  readonly slow?: boolean;
}

/** Matches the files that depend on Postgres' internals. The slow run repeats them on each other major version. */
const ON_EVERY_MAJOR = new RegExp(
  `^test/end-to-end/(${[
    'pool/pool',
    'compute/(owner|replica|read-replicas|endpoint-settings|publications|forwarded-writes|memory-settings)',
    'compute/compute-(cache|nodes|size)',
    'branches/(past-endpoints|branch-trees|history|rehearse-locks|borrowed-pages)',
    'connect/wake',
    'shards/locks',
    'storage/cancelled-reads',
  ].join('|')})`,
);

export function planRun({ areas, tier: tiers = [], all, rest, slow }: Request): Job[] {
  const files = filterFiles(allFiles(), tiers, areas);
  if (slow) {
    const majors = PG_VERSIONS.filter((major) => major !== DEFAULT_PG_VERSION);
    const jobs = [
      ...files.filter(hasSlowTests).map((file) => ({ file, isSlow: true })),
      ...files.filter((file) => ON_EVERY_MAJOR.test(file)).flatMap((file) => majors.map((major) => ({ file, major }))),
    ];
    if (jobs.length === 0) throw new Error('the selected files have no slow tests');
    return jobs;
  }
  if (!all && !rest && tiers.length === 0 && areas.length === 0) return quickJobs(files);
  // Loading a file costs about a second, even if all its tests are then skipped.
  const needed = areas.length > 0 ? files : files.filter((file) => !hasOnlySlowTests(readFileSync(file, 'utf8')));
  return rest ? remainingJobs(needed) : needed.map((file) => ({ file }));
}

export function nameOf({ file, major }: Job): string {
  return major === undefined ? file : `${file} on Postgres ${major}`;
}

/** False in any doubt: each top-level statement must be a declaration, a hook, or a test or suite with `slow()`. */
export function hasOnlySlowTests(source: string): boolean {
  const harmless = /^(import|const|let|type|interface|class|function|async function|export) |^(before|after)(Each)?\(/;
  const others = source.split(/^(?=\w)/m).filter((text) => /^\w/.test(text) && !harmless.test(text));
  return others.length > 0 && others.every((text) => /^(void )?(test|describe)\(((?!=>)[^])*,\s+slow\(/.test(text));
}

function hasSlowTests(file: string): boolean {
  return /^import \{.*\b(slow|slowIf|scaled)\b.*extent\.ts';$/m.test(readFileSync(file, 'utf8'));
}
