/** Upgrades releases that were installed with the chart and the image of Strata 0.4.0. */
import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, beforeEach, test } from 'node:test';
import { cluster, eventually, IS_IPV6, ROOT, run } from './commands.ts';
import { buildEarlierImage, RELEASE_0_4 } from './image.ts';
import { CHART, createStorage, printLogsOfFailures, Release, sql, VALUES } from './release.ts';

const SMALL = '--set=control.replicas=1,proxy.replicas=1,pageserver.replicas=1,compute.spares=1';
const OLD_IMAGE = `--set-string=image.tag=${RELEASE_0_4}`;

const release = new Release('upgrade');
const directory = mkdtempSync(join(tmpdir(), 'strata-upgrade-'));
const oldChart = join(directory, 'deploy/chart');

before(async () => {
  await cluster('load', (await buildEarlierImage(RELEASE_0_4)).archive);
  await run('sh', ['-c', 'git -C "$0" archive "$1" deploy/chart | tar -x -C "$2"', ROOT, RELEASE_0_4, directory]);
  const pods = join(oldChart, 'templates/_pods.tpl');
  if (IS_IPV6) writeFileSync(pods, readFileSync(pods, 'utf8').replace('"0.0.0.0"', '"::"'));
});
beforeEach(() => cluster('namespace', release.namespace));
printLogsOfFailures(release);
after(async () => {
  rmSync(directory, { recursive: true });
  await cluster('namespace', release.namespace);
});

async function assertUpgradeKeepsKeys(
  install: (...args: string[]) => Promise<unknown>,
  upgrade: (...args: string[]) => Promise<unknown>,
): Promise<void> {
  const args = [...(await createStorage(release)).helmArgs, SMALL];
  release.chart = oldChart;
  await install(...args, OLD_IMAGE);
  await release.signIn();
  await release.settle();
  const { uri } = await release.createProject('upgrade');
  await sql(uri, 'CREATE TABLE items AS SELECT 1 AS id');
  const { 'state-commits': _, ...keys } = (await release.secret('strata-keys'))!;

  release.chart = CHART;
  // The API is not probed, because a leader of release 0.4.0 does not hand it over.
  await release.whileServing(['sql'], async () => {
    await upgrade(...args);
    await eventually(
      'all pods run the new image',
      async () => (await release.pods()).every(({ spec }) => spec.containers[0]!.image === 'localhost/strata:test'),
      240_000,
    );
    await release.settle();
  });
  assert.equal(await sql(uri, 'INSERT INTO items VALUES (2); SELECT sum(id) FROM items'), '3');
  keys['recovery-key'] ??= (await release.secret('strata-cluster-keys'))!['recovery-key']!;
  assert.deepEqual(await release.secret('strata-cluster-keys'), keys);
  assert.deepEqual(await release.secret('strata-keys'), keys);
}

test('helm upgrade from 0.4.0 keeps the keys and the data', async () => {
  await assertUpgradeKeepsKeys(
    (...args) => release.install(...args),
    (...args) => release.helm('upgrade', 'strata', CHART, '--values', VALUES, ...args),
  );
});

test('a pruning apply over 0.4.0 keeps the keys, even if no control plane pod is running', async () => {
  await assertUpgradeKeepsKeys(
    (...args) => release.apply(...args),
    async (...args) => {
      await release.kubectl('scale', 'deployment', 'strata-control', '--replicas', '0');
      await eventually('no control pod is left', async () => (await release.pods('control')).length === 0);
      await release.apply(...args);
    },
  );
});
