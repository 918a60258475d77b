/**
 * Runs a trial as a platform team would: rendered without access to the cluster, applied with pruning, under a quota,
 * and with a user ID that the image does not know. The tests depend on their order.
 */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { cluster, eventually, run } from './commands.ts';
import { printLogsOfFailures, Release, sql } from './release.ts';

const KEYS = 'strata-cluster-keys';
const KEYS_COPY = 'strata-keys';
const LIMITED = { resources: { limits: { cpu: 2, memory: '2Gi' } } };
const SETTINGS = {
  trial: { enabled: true, metadata: LIMITED, objectStore: LIMITED },
  ...{ control: { replicas: 1, ...LIMITED }, proxy: { replicas: 1, ...LIMITED } },
  ...{ pageserver: { replicas: 1, ...LIMITED }, safekeeper: LIMITED, compute: { spares: 1 } },
  podSecurityContext: { runAsUser: 1_000_680_000, runAsGroup: 0, fsGroup: 1_000_680_000 },
  commonLabels: { team: 'data' },
  extraEnv: [{ name: 'STRATA_LOG_LEVEL', value: 'info' }],
  backup: { enabled: true, existingClaim: 'backups', schedule: '0 0 29 2 *', keep: 2, encrypt: false },
};
const CLAIM = {
  ...{ apiVersion: 'v1', kind: 'PersistentVolumeClaim', metadata: { name: 'backups' } },
  spec: { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '1Gi' } } },
};

const release = new Release('gitops');
const directory = mkdtempSync(join(tmpdir(), 'strata-gitops-'));
const values = join(directory, 'values.json');
let uri: string;
let keys: Record<string, string>;

const sync = (...args: string[]) => release.apply('--values', values, ...args);
const kubectlWith = (input: string, ...args: string[]) =>
  run('kubectl', ['--namespace', release.namespace, ...args, '--filename', '-'], { input });
const save = (secret: string) => release.kubectl('get', 'secret', secret, '--output', 'yaml');

async function stopControl(): Promise<void> {
  await release.kubectl('scale', 'deployment', 'strata-control', '--replicas', '0');
  await eventually('no control pod is left', async () => (await release.pods('control')).length === 0);
}

async function assertHasKeysAndData(): Promise<void> {
  await eventually('both Secrets have the keys', async () => {
    for (const secret of [KEYS, KEYS_COPY]) assert.deepEqual(await release.secret(secret), keys);
    return true;
  });
  await release.settle();
  assert.equal(await sql(uri, 'SELECT id FROM items'), '1');
}

async function waitUntilSucceeded(pod: string): Promise<void> {
  const phase = await eventually(`${pod} has ended`, async () => {
    return /Succeeded|Failed/.exec(await release.kubectl('get', 'pod', pod, '-o', 'jsonpath={.status.phase}'))?.[0];
  });
  assert.equal(phase, 'Succeeded', await release.kubectl('logs', pod));
}

before(async () => {
  writeFileSync(values, JSON.stringify(SETTINGS));
  await cluster('namespace', release.namespace);
  await release.kubectl('create', 'quota', 'limits', '--hard=limits.cpu=100,limits.memory=400Gi');
  await kubectlWith(JSON.stringify(CLAIM), 'create');
});
printLogsOfFailures(release);
after(async () => {
  rmSync(directory, { recursive: true });
  await cluster('namespace', release.namespace);
});

test('the rendered chart gives a working database, and applying it again changes nothing', async () => {
  await sync();
  await release.signIn();
  await release.settle();
  ({ uri } = await release.createProject('gitops'));
  await sql(uri, 'CREATE TABLE items AS SELECT 1 AS id');
  keys = (await release.secret(KEYS))!;
  const state = async () => [
    await release.kubectl('get', 'deployments,statefulsets', '-o', 'jsonpath={.items[*].spec}'),
    await release.kubectl('get', 'secrets', '-o', 'jsonpath={.items[*].data}'),
  ];
  const first = await state();
  assert.doesNotMatch(await sync(), /pruned|created/);
  assert.deepEqual(await state(), first);
  await kubectlWith(
    await release.render('--values', values, '--skip-tests'),
    'apply',
    '--server-side',
    '--force-conflicts',
    '--dry-run=server',
  );
  await assertHasKeysAndData();
  assert.match(await release.cli('doctor'), /^(confinement level .*\n)?copies [^]*\nno problems found/);
});

test('the pod of helm test can run under a resource quota', async () => {
  await kubectlWith(await release.render('--values', values, '--show-only', 'templates/tests/query.yaml'), 'create');
  await waitUntilSucceeded('strata-test');
});

test('scheduled backups alternate between two directories', async () => {
  for (const [index, expected] of ['1', '2', '1'].entries()) {
    await release.kubectl('create', 'job', `backup-${index}`, '--from', 'cronjob/strata-backup');
    const pod = await eventually('the job has a pod', () =>
      release.kubectl('get', 'pods', '-l', `job-name=backup-${index}`, '-o', 'jsonpath={.items[0].metadata.name}'),
    );
    await waitUntilSucceeded(pod);
    assert.match(await release.kubectl('logs', pod), new RegExp(`^backup +/backups/${expected}\nbranches +[1-9]`, 'm'));
  }
});

test("saved Secrets with the cluster's keys can be applied again after further commits", async () => {
  const saved = [await save(KEYS), await save(KEYS_COPY)];
  const count = () => release.kubectl('get', 'configmap', 'strata-commit-count', '-o', 'jsonpath={.data.commits}');
  const earlier = await count();
  await release.suspend(await release.createProject('later'));
  await eventually('control has stored another commit count', async () => (await count()) !== earlier);
  for (const secret of saved) await kubectlWith(secret, 'apply');
  await sync();
  await assertHasKeysAndData();
});

test('the control plane restores deleted keys and certificates, and logs that it did', async () => {
  await release.kubectl('delete', `secret/${KEYS}`, `secret/${KEYS_COPY}`, 'configmap/strata-trust');
  await assertHasKeysAndData();
  await release.signIn();
  const log = await release.kubectl('logs', (await release.leader()).metadata.name);
  assert.match(log, new RegExp(`^(?=.*${KEYS}).*restored a deleted Secret`, 'm'));
});

test('the control plane waits for lost key Secrets instead of recreating them, and accepts a restore', async () => {
  const saved = await save(KEYS);
  await stopControl();
  await release.kubectl('delete', 'secret', KEYS, KEYS_COPY);
  await sync();
  await eventually('control asks for the keys', async () => {
    return /holds a cluster, but strata-cluster-keys has no keys/.test(
      await release.kubectl('logs', 'deploy/strata-control'),
    );
  });
  assert.deepEqual([await release.secret(KEYS), await release.secret(KEYS_COPY)], [undefined, undefined]);
  await kubectlWith(saved, 'apply');
  await sync();
  assert.deepEqual(await release.secret(KEYS), keys);
  await assertHasKeysAndData();
});

test("the cluster's keys survive if applying the chart empties their second Secret with no control plane", async () => {
  const saved = await save(KEYS_COPY);
  await stopControl();
  await release.kubectl('delete', 'secret', KEYS_COPY);
  await kubectlWith(saved, 'apply');
  await sync();
  await assertHasKeysAndData();
});

test('applying the chart with fewer safekeeper groups is rejected, and deletes none', async () => {
  await sync('--set', 'safekeeper.groups=2');
  await assert.rejects(sync(), /strata-safekeeper-group-2-cannot-be-removed" is invalid/);
  assert.match(await release.kubectl('get', 'statefulsets', '--output', 'name'), /strata-safekeeper-2/);
});
