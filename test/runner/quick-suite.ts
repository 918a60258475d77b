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

export function quickJobs(files: readonly string[]): Job[] {
  return [
    ...files.filter((file) => tierOf(file) === 'unit').map((file) => ({ file })),
    ...Object.entries(HEADLINES).map(([name, only]) => ({ file: `test/end-to-end/${name}.test.ts`, only })),
  ];
}
