/**
 * The quick suite, which `npm test` runs: the unit tests, and end-to-end tests of the main features on one machine.
 * They need only what the README requires. A file in which no test runs fails the suite.
 */
import type { Job } from './plan.ts';
import { tierOf } from './tiers.ts';

/** For each file, a part of the name of the test to run. An empty text selects all its tests. */
const HEADLINES: Readonly<Record<string, string>> = {
  'platform/tour': '',
  'branches/branches': 'branches at an LSN and a time before a DELETE',
  'branches/recipes': 'following the guide restores one dropped table',
  'branches/rehearse': 'the migrations of Knex are reported',
  'masks/workflow': 'suggested rules contain no values',
  'follow/guides': 'the guide to following works as written',
  'connect/wake': 'a wake reuses the kept cache after a clean suspend',
  'connect/serverless': 'HTTP results have the same values',
  'compute/publications': 'a subscriber catches up across catalog changes',
  'compute/read-replicas': 'replicas are added under load',
  'shards/router': 'the rows of each shard key are on one of three shards',
  'storage/survival': 'every acknowledged commit survives SIGKILL',
  'pool/pool-service': 'lists each pinned client',
  'data/dumps': 'a dump in any format is restored completely',
  'library/shared-platform': 'a test database on a shared platform',
};

/** The files whose other tests do not depend on their headline test. The remaining headline tests run twice in CI. */
const INDEPENDENT = [
  ...['platform/tour', 'branches/recipes', 'branches/rehearse', 'follow/guides', 'compute/read-replicas'],
  ...['storage/survival', 'data/dumps'],
];

export function quickJobs(files: readonly string[]): Job[] {
  return [
    ...files.filter((file) => tierOf(file) === 'unit').map((file) => ({ file })),
    ...Object.entries(HEADLINES).map(([name, only]) => ({ file: pathOf(name), only })),
  ];
}

/** Returns the jobs that complete the default suite after the quick suite. */
export function remainingJobs(files: readonly string[]): Job[] {
  const done = new Map(INDEPENDENT.map((name) => [pathOf(name), HEADLINES[name]]));
  return files
    .filter((file) => tierOf(file) !== 'unit' && done.get(file) !== '')
    .map((file) => ({ file, except: done.get(file) }));
}

function pathOf(name: string): string {
  return `test/end-to-end/${name}.test.ts`;
}
