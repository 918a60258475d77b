/**
 * Tests restoring a backup into a new Helm release, which has new storage and a TLS certificate that the user supplies.
 * Then recovers that release from its bucket.
 */
import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { setDefaultCACertificates } from 'node:tls';
import { openClientAuthority } from '../../src/orchestration/host/client-authority.ts';
import { executable } from '../harness/cli.ts';
import { waitUntil } from '../harness/platform.ts';
import { AMCHECK } from './checked-load.ts';
import { cluster, run } from './commands.ts';
import { createStorage, sql, useProductionRelease } from './release.ts';

const KEY_FILES = [
  'node.json',
  'secrets.json',
  'password-key',
  'state.json',
  'api-key',
  'recovery-key',
  'tls/key.pem',
  'tls/cert.pem',
];

const release = useProductionRelease();
const directory = mkdtempSync(join(tmpdir(), 'strata-restore-'));
after(async () => {
  rmSync(directory, { recursive: true });
  await cluster('namespace', release.namespace);
});

/** Creates the Secret `certificate`. Resolves to the root certificate. */
async function createCertificate(): Promise<string> {
  const authority = await openClientAuthority(join(directory, 'operator'));
  const { cert, key } = await authority.issue(['db.test', '*.db.test', 'strata-api.strata.svc']);
  const ca = readFileSync(join(directory, 'operator/cert.pem'), 'utf8');
  const files = Object.entries({ 'tls.crt': cert, 'tls.key': key, 'ca.crt': ca }).map(([name, content]) => {
    writeFileSync(join(directory, name), content, { mode: 0o600 });
    return `--from-file=${join(directory, name)}`;
  });
  await release.kubectl('create', 'secret', 'generic', 'certificate', '--type=kubernetes.io/tls', ...files);
  return ca;
}

async function storeKeys(control: string): Promise<void> {
  const keys = KEY_FILES.map((file) => `--from-file=${file.replace('/', '.')}=${join(control, file)}`);
  await release.kubectl('create', 'secret', 'generic', 'strata-cluster-keys', ...keys);
}

let restored: { readonly uri: string; readonly objectStore: string };

test('a release starts from a backup, and serves the certificate of tls.existingSecret', async () => {
  const [backup, control] = [join(directory, 'backup'), join(directory, 'control')];
  const { uri } = await release.createProject('backup');
  await sql(uri, 'CREATE TABLE items (id int PRIMARY KEY); INSERT INTO items SELECT generate_series(1, 10000)');
  const projectIds = (await release.projectIds()).sort();
  await release.cli('backup', backup, '--no-encrypt');

  await cluster('namespace', release.namespace);
  const { environment, helmArgs } = await createStorage(release);
  await run(executable, ['cluster', 'load', backup, '--data-dir', control], {
    env: { ...process.env, ...environment },
  });
  await storeKeys(control);
  setDefaultCACertificates([await createCertificate()]);
  await release.install(...helmArgs, '--set=tls.existingSecret=certificate');
  await release.settle();

  assert.deepEqual((await release.projectIds()).sort(), projectIds);
  assert.equal(await sql(uri, 'INSERT INTO items VALUES (0); SELECT count(*) FROM items'), '10001');
  assert.equal(await sql(uri, AMCHECK), '0');
  await release.helm('test', 'strata', '--logs');
  restored = { uri, objectStore: environment['STRATA_OBJECT_STORE']! };
});

test('a release is recovered from its bucket alone, and writes backups to a second bucket', async () => {
  const { uri, objectStore } = restored;
  const control = join(directory, 'recovered');
  const projectIds = (await release.projectIds()).sort();
  await sleep(10_000); // Twice the upload interval.
  await cluster('namespace', release.namespace);
  const { environment, helmArgs } = await createStorage(release);
  const [env, backups] = [{ ...process.env, ...environment }, environment['STRATA_OBJECT_STORE']!];
  const source = ['--object-store', objectStore, '--key-file', join(directory, 'control/recovery-key')];
  await run(executable, ['cluster', 'recover', '--accept-takeover', ...source, '--data-dir', control], { env });
  await storeKeys(control);
  await createCertificate();
  const urls = [`--set-literal=objectStore.url=${objectStore}`, `--set-literal=backup.url=${backups}`];
  await release.install(...helmArgs, ...urls, '--set=tls.existingSecret=certificate');
  await release.settle();

  assert.deepEqual((await release.projectIds()).sort(), projectIds);
  assert.equal(await sql(uri, 'INSERT INTO items VALUES (-1); SELECT count(*) FROM items'), '10002');
  assert.equal(await sql(uri, AMCHECK), '0');
  const list = () => run(executable, ['recover', '--backup', backups, '--list', '-o', 'json'], { env });
  await waitUntil(async () => (await list().catch(() => '')).includes('started_at'), 'a backup exists', 60_000);
});
