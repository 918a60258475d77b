/**
 * Checks that every place that names the release agrees with package.json. CONTRIBUTING.md says how to raise the
 * version.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { packageVersion } from '../src/base/process/package-version.ts';

const read = (path: string): string => readFileSync(new URL(`../${path}`, import.meta.url), 'utf8');
const releases = read('CHANGELOG.md').match(/(?<=^## ).*/gm)!;

test("the changelog lists releases newest first, starting with the package's version", () => {
  assert.equal(releases[0], packageVersion());
  for (const release of releases) assert.match(release, /^\d+\.\d+\.\d+$/);
  const descending = [...new Set(releases)].sort((a, b) => b.localeCompare(a, 'en', { numeric: true }));
  assert.deepEqual(releases, descending);
});

test("the lock file, the chart and the Kubernetes guide have the package's version", () => {
  assert.equal(JSON.parse(read('package-lock.json')).version, packageVersion());
  assert.equal(/^version: (.*)$/m.exec(read('deploy/chart/Chart.yaml'))?.[1], packageVersion());
  const tags = read('docs/operations/kubernetes.md').match(/(?<=\$IMAGE:)\S+/g);
  assert.deepEqual([...new Set(tags)], [packageVersion()]);
});

test('the table of data formats has an entry for each minor release', () => {
  const writers = read('docs/reference/format-versions.md').match(/^\| \d[^|]*(?=\| [0-9a-f]{7,8} \|)/gm)!;
  const listed = writers.join(' ').match(/\d+\.\d+\.0/g)!;
  assert.deepEqual(listed.sort(), releases.filter((release) => release.endsWith('.0')).sort());
});
