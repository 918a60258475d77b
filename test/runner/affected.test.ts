import assert from 'node:assert/strict';
import { globSync } from 'node:fs';
import { test } from 'node:test';
import { affectedBy, tableViolations } from './affected.ts';
import { ROWS } from './areas.ts';
import { isQuick, quickSuiteViolations } from './quick-suite.ts';
import { RELEASE_TIERS } from './release-tiers.ts';
import { allFiles } from './tiers.ts';

const files = allFiles();
const endToEnd = (name: string) => `test/end-to-end/${name}.test.ts`;
const addedBy = (...paths: string[]) => affectedBy(paths, files).files.filter((file) => !isQuick(file));

test('a change to the docs selects only the quick test suite', () => {
  const expected = { files: files.filter(isQuick), onEveryMajor: [], unlisted: [] };
  assert.deepEqual(affectedBy(['docs/concepts.md', 'CHANGELOG.md'], files), expected);
  assert.deepEqual(affectedBy([], files), expected);
});

test('a changed path that belongs to no known area selects every test file', () => {
  for (const path of ['src/base/errors.ts', 'src/new/file.ts', 'package-lock.json', 'test/harness/platform.ts']) {
    const { files: selected, unlisted } = affectedBy(['docs/concepts.md', path], files);
    assert.deepEqual([selected, unlisted], [files, [path]]);
  }
});

test('a change to several source areas selects the tests of each', () => {
  const [ofConsole, ofStorage] = [addedBy('src/console/main.tsx'), addedBy('src/pageserver/main.ts')];
  assert(ofConsole.length > 0 && ofConsole.every((file) => /\/(console|rules\/)/.test(file)), ofConsole.join());
  assert(ofStorage.includes(endToEnd('storage/scrub')) && !ofStorage.includes(endToEnd('pool/pool-wake')));
  const ofBoth = addedBy('src/console/main.tsx', 'src/pageserver/main.ts');
  assert.deepEqual(ofBoth, [...new Set([...ofConsole, ...ofStorage])].sort());
});

test('an exclusive row replaces the rows of the enclosing directory only for its own paths', () => {
  const ofHistory = addedBy('src/control/commits/bisect.ts');
  assert(ofHistory.includes(endToEnd('merge/revert')) && !ofHistory.includes(endToEnd('pool/pool-wake')));
  assert(addedBy('src/control/commits/bisect.ts', 'src/control/control.ts').includes(endToEnd('pool/pool-wake')));
});

test('a change to the cluster or to consensus selects the failover test', () => {
  for (const area of ['cluster', 'consensus', 'proposer', 'safekeeper']) {
    assert(addedBy(`src/${area}/file.ts`).includes(endToEnd('cluster/standby')), area);
  }
});

test('every test file belongs to a tier of the release check', () => {
  const covered = new Set(RELEASE_TIERS.flatMap((tier) => tier.jobs()).map(({ file }) => file));
  assert.deepEqual(covered, new Set([...files, ...globSync('test/{applications,kubernetes,vm}/*.test.ts')]));
});

test('a changed test file is selected to run, and a deleted one selects no tests', () => {
  assert.deepEqual(addedBy(endToEnd('storage/scrub')), [endToEnd('storage/scrub')]);
  assert.deepEqual(addedBy(endToEnd('storage/deleted')), []);
});

test('a changed module selects the tests that import it, also through other test code', () => {
  const importersOf = (path: string) => affectedBy([path], files, [{ paths: [path], tests: [] }]).files;
  assert(importersOf('test/harness/run-cache.ts').includes(endToEnd('storage/scrub')));
  assert(importersOf('src/merge/commit-point.ts').includes(endToEnd('merge/merge-concurrent')));
  assert(!importersOf('src/merge/commit-point.ts').includes(endToEnd('storage/scrub')));
});

test('a shim change selects the privilege and pool tests on every Postgres major version', () => {
  for (const others of [[], ['package.json']]) {
    const { onEveryMajor } = affectedBy(['src/compute/shim/shim.h', ...others], files);
    for (const name of ['compute/owner', 'pool/pool', 'pool/pool-sessions'])
      assert(onEveryMajor.includes(endToEnd(name)));
  }
  assert.deepEqual(affectedBy(['src/compute/compute.ts'], files).onEveryMajor, []);
});

test('the test selection check reports tests that no change selects, and stale paths', () => {
  assert.deepEqual(tableViolations(files), []);
  assert.match(tableViolations([...files, endToEnd('new/area')]).join('\n'), /^\S+new\/area.test.ts: no row .*$/);
  assert.deepEqual(tableViolations(files, [...ROWS, { paths: ['src/moved/'], tests: ['test/gone/'] }]), [
    'test/runner/areas.ts: no file matches src/moved/',
    'test/runner/areas.ts: no file matches test/gone/',
  ]);
});

test('the check of the npm test file list reports a missing file and too long a run time', () => {
  const tour = endToEnd('platform/tour');
  assert.match(quickSuiteViolations(files.filter((file) => file !== tour)).join(), /no file matches \S+tour.test.ts/);
  const durations = new Map([
    [tour, 50],
    [endToEnd('storage/scrub'), 50],
  ]);
  assert.match(quickSuiteViolations(files, durations).join(), /the files take 50 s, at most \d+ s allowed/);
});
