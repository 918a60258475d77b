/** Tests encrypted object stores and the recovery key. The tests depend on their order. */
import assert from 'node:assert/strict';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import type { PlatformFile } from '../../../src/api/control.ts';
import { unseal } from '../../../src/object-store/encryption/cipher.ts';
import { openKeyring } from '../../../src/object-store/encryption/keyring.ts';
import { openObjectStore } from '../../../src/object-store/open-object-store.ts';
import { noMinio } from '../../clients/programs.ts';
import { runCommand } from '../../harness/cli.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { TestPlatform } from '../../harness/platform.ts';

const COUNT = `SELECT count(*) FROM notes WHERE note LIKE 'confidential%'`;
const directory = mkdtempSync(join(tmpdir(), 'strata-test-encryption-'));
const at = (...names: string[]): string => join(directory, ...names);
let platform: TestPlatform;

after(async () => {
  await platform?.destroy();
  rmSync(directory, { recursive: true, force: true });
});

const printed = async (...args: string[]): Promise<string> => (await platform.cli(args)).stdout.trim();

function objectNames(store = 'store'): string[] {
  const names = readdirSync(at(store), { recursive: true, encoding: 'utf8' });
  return names.filter((name) => !name.startsWith('.') && statSync(at(store, name)).isFile());
}

function assertNoSecrets(backup: string, dataDir: string): void {
  const secrets = ['api-key', 'password-key'].map((name) => readFileSync(join(dataDir, name)).subarray(0, 30));
  for (const name of objectNames(backup)) {
    const bytes = readFileSync(at(backup, name));
    assert(![...secrets, 'confidential'].some((secret) => bytes.includes(secret)), name);
  }
}

function decrypt(backup: string, keyFile: string, dataDir: string): Promise<unknown> {
  return runCommand(['recover', '--backup', at(backup), '--key-file', keyFile, '--data-dir', at(dataDir)], process.env);
}

test('an existing store is encrypted only through a backup', async () => {
  platform = await TestPlatform.start();
  await platform.psql(
    `CREATE TABLE notes AS SELECT 'confidential' || md5(i::text) AS note FROM generate_series(1, 5000) i`,
  );
  assert.doesNotMatch(await printed('doctor'), /recovery key/);
  await assert.rejects(platform.cli(['backup', at('first')]), /recovery-key show[^]*--accept-unsaved-key/);
  await platform.cli(['backup', at('first'), '--accept-unsaved-key']);
  assertNoSecrets('first', platform.dataDir);
  await assert.rejects(TestPlatform.start({ dataDir: at('first') }), /encrypted backup: .*strata recover --backup/);
  await decrypt('first', join(platform.dataDir, 'recovery-key'), 'data');
  await assert.rejects(platform.cli(['backup', at('data'), '--encrypt']), /unencrypted backup: .*--no-encrypt/);
  await platform.stop();
  await assert.rejects(platform.start(['--encrypt']), /is not encrypted: omit --encrypt, or run "strata backup"/);
  await platform.destroy();

  const start = (...args: string[]) => TestPlatform.start({ dataDir: at('data'), args });
  await assert.rejects(start('--encrypt'), /cannot be encrypted in place/);
  await assert.rejects(start('--no-encrypt', '--object-store', at('store')), /neither in the object store/);
  platform = await start('--object-store', at('store'));
  rmSync(at('data', 'object-store'), { recursive: true });
  assert.equal(await platform.psql(COUNT), '5000');
  await platform.psql(`INSERT INTO notes VALUES ('confidential')`);
});

test('the operator is reminded of the recovery key until they confirm a copy', async () => {
  assert.match(platform.output, /strata recovery-key show/);
  assert.match(await printed('doctor'), /note: a recovery needs the recovery key/);
  const confirm = (file: string) => printed('recovery-key', 'confirm', '--key-file', file);
  await assert.rejects(confirm(at('data', 'recovery-key')), /would be lost with the data directory/);
  writeFileSync(at('old.key'), await printed('recovery-key', 'show'));
  writeFileSync(at('new.key'), await printed('recovery-key', 'change'));
  await assert.rejects(confirm(at('old.key')), /wrong recovery key/);
  assert.match(await confirm(at('new.key')), /confirmed\W+yes\nobject store\W+encrypted/);
  assert.doesNotMatch(await printed('doctor'), /recovery key/);
});

test('every object needs the key, and no object or log contains a key', async () => {
  await platform.cli(['backup', '--no-encrypt', at('backup')]);
  const { storeAccess } = JSON.parse(readFileSync(at('data', 'platform.json'), 'utf8')) as PlatformFile;
  const shown = (await printed('status', '-o', 'json')) + (await printed('audit', '-o', 'json'));
  await platform.stop();
  const store = await openObjectStore(at('store'));
  await assert.rejects(openKeyring(store, readFileSync(at('old.key'), 'utf8')), /wrong recovery key/);
  const recoveryKey = readFileSync(at('new.key'), 'utf8');
  const dataKey = (await openKeyring(store, recoveryKey)).dataKey!;
  assert.equal(dataKey, storeAccess?.dataKey);
  const texts: (string | Buffer)[] = [shown, platform.output, platform.logs()];
  for (const name of objectNames()) {
    const bytes = await store.get(name);
    assert(!bytes.includes('confidential'), name);
    texts.push(/^(platform$|keyring\/|owners\/)/.test(name) ? bytes : unseal(dataKey, name, bytes));
  }
  assert(texts.every((text) => !text.includes(recoveryKey) && !text.includes(dataKey)));
});

test('the store stays encrypted without the option, and scrub repairs an altered layer', async () => {
  await platform.start([]);
  // Scrub ignores orphans, so alter a new layer that a backup has. Compaction can still replace it before the scrub.
  const referencedLayers = async (): Promise<string[]> => {
    await platform.cli(['backup', '--no-encrypt', at('again')]);
    return objectNames('again/object-store').filter((name) => name.startsWith('layers/'));
  };
  for (;;) {
    const earlier = await referencedLayers();
    await platform.psql(`INSERT INTO notes VALUES ('more')`);
    const name = (await referencedLayers()).findLast((each) => !earlier.includes(each))!;
    writeFileSync(at('store', name), Buffer.alloc(16), { flag: 'a' });
    const { stdout } = await platform.cli(['scrub']).catch((error: { stdout: string }) => error);
    if (stdout.includes(`${name} was altered`)) break;
    assert(!(await referencedLayers()).includes(name), stdout);
  }
  await platform.cli(['scrub', '--repair']);
  await platform.cli(['scrub']);
});

test('a plain backup of an encrypted store needs no key', async () => {
  await platform.destroy();
  cpSync(at('backup'), at('restored'), { recursive: true });
  platform = await TestPlatform.start({ dataDir: at('restored') });
  assert.equal(await platform.psql(COUNT), '5001');
  await platform.stop();
});

test('a cluster loads a backup into an encrypted bucket', { skip: noMinio }, async (context) => {
  const cluster = await TestCluster.start({
    setUp: async (empty) => {
      const args = ['cluster', 'load', at('backup'), '--object-store', empty.objectStoreUrl()];
      const command = empty.spawn('control', args, { STRATA_STATE: empty.metadataUrl });
      assert.equal(await command.exited, 0, command.output);
    },
  });
  context.after(() => cluster.destroy());
  const uri = await cluster.connectionString();
  assert.equal(await cluster.sql(uri, `INSERT INTO notes VALUES ('confidential'); ${COUNT}`), '5002');
  await assert.rejects(cluster.cli(['backup', at('cluster-backup')]), /--accept-unsaved-key/);
  writeFileSync(at('cluster.key'), (await cluster.cli(['recovery-key', 'show'])).stdout);
  const { stdout } = await cluster.cli(['recovery-key', 'confirm', '--key-file', at('cluster.key')]);
  assert.match(stdout, /object store\W+encrypted/);
  await cluster.cli(['scrub']);
  await cluster.cli(['backup', at('cluster-backup')]);
  assertNoSecrets('cluster-backup', cluster.hosts.get('control').realDataDir);
  await decrypt('cluster-backup', at('cluster.key'), 'from-cluster');
  await platform.destroy();
  platform = await TestPlatform.start({ dataDir: at('from-cluster') });
  assert.equal(await platform.psql(COUNT), '5002');
});
