/** Tests `strata recover` as an operator uses it. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { newRecoveryKey } from '../../../src/object-store/encryption/keyring.ts';
import { executable, runCommand } from '../../harness/cli.ts';
import type { TestPlatform } from '../../harness/platform.ts';
import { assertScrubIsClean, LostMachines } from './lost-machines.ts';

const machines = new LostMachines();
let platform: TestPlatform;

const recover = (...args: string[]) => runCommand(machines.command(...args), process.env);
const urlOf = async (...args: string[]) => (await platform.cli(['connection-string', ...args])).stdout.trim();
const rowsOf = async (...args: string[]) =>
  platform.psql('SELECT array_agg(n ORDER BY n) FROM t', await urlOf(...args));

before(async () => {
  platform = await machines.startFirst();
  await platform.psql('CREATE TABLE t AS SELECT 1 AS n');
});
after(() => machines[Symbol.asyncDispose]());

test('a recovery that is rejected leaves the store to its platform', async () => {
  const otherKey = join(machines.directory, 'other-key');
  writeFileSync(otherKey, newRecoveryKey());
  await assert.rejects(recover('--yes'), /is in use [^]* --accept-takeover/);
  await assert.rejects(recover('--accept-takeover', '--key-file', otherKey), /wrong recovery key/);
  await assert.rejects(recover('--accept-takeover', '--data-dir', platform.dataDir), /has the data of a platform/);
  await assert.rejects(recover('--object-store', join(machines.directory, 'nothing')), /check --object-store/);
  for (const name of readdirSync(join(machines.store, 'owners'))) assert.match(name, /^00000000\.heartbeat/);
});

test('commands read a key with comments from a file or from standard input', () => {
  const input = Buffer.from(`\uFEFF# production\r\n${readFileSync(machines.keyFile, 'utf8').trim()}\r\n`, 'utf16le');
  const run = (...args: string[]) => spawnSync(executable, [...args, '--key-file', '-'], { input }).output.join('');
  assert.match(run('recovery-key', 'confirm', '--data-dir', platform.dataDir), /confirmed\W+yes/);
  assert.match(run(...machines.command()), /is in use/);
  writeFileSync(machines.keyFile, input); // The following tests recover with this file.
});

test('branches, history, passwords, keys and the certificate come back', async () => {
  const lsn = await platform.psql('SELECT pg_current_wal_flush_lsn()');
  await platform.cli(['branches', 'create', 'child']);
  await platform.psql('INSERT INTO t VALUES (2)');
  await platform.psql('INSERT INTO t VALUES (3)', await urlOf('child'));
  const secrets = async () => [
    (await urlOf('child')).replace(`:${platform.pgPort}/`, '/'),
    platform.apiKey,
    readFileSync(join(platform.dataDir, 'tls/cert.pem'), 'utf8'),
  ];
  const original = await secrets();
  await machines.remove(platform);

  await assert.rejects(machines.start('--object-store', machines.store), /belongs to another platform.*strata recover/);
  await machines.killRecoveryAt('reconciled');
  await assert.rejects(machines.start(), /unfinished recovery/);
  const { stdout } = await recover();
  assert.match(stdout, /^first +main +\d{4}-.+Z +0\/\w+\nfirst +child +\d{4}-/m);
  assert.doesNotMatch(stdout, /warning/);
  platform = await machines.start();
  assert.doesNotMatch(platform.output, /lost the WAL/);
  assert.deepEqual(await secrets(), original);
  await platform.cli(['branches', 'create', 'past', '--at', lsn]);
  assert.deepEqual([await rowsOf('main'), await rowsOf('child'), await rowsOf('past')], ['{1,2}', '{1,3}', '{1}']);
  await assertScrubIsClean(platform);
});

test('a branch and a project of which the metadata does not know are kept', async () => {
  await platform.stop();
  const revert = machines.snapshot('owners', 'metadata');
  await platform.start();
  await platform.cli(['branches', 'create', 'late']);
  await platform.psql('TRUNCATE t; INSERT INTO t VALUES (4)', await urlOf('late'));
  await platform.cli(['projects', 'create', '--name', 'late']);
  await platform.psql('CREATE TABLE t AS SELECT 5 AS n', await urlOf('--project', 'late'));
  await machines.remove(platform);
  revert();

  const { branches, warnings } = await machines.recover();
  assert.equal(warnings.filter((text) => text.includes('is newer than the metadata')).length, 2);
  platform = await machines.start();
  const kept = branches.filter(({ name }) => name.startsWith('recovered-'));
  for (const each of kept) await platform.cli(['endpoints', 'create', each.name, '--project', each.project_name]);
  const rows = await Promise.all(kept.map((each) => rowsOf(each.name, '--project', each.project_name)));
  assert.deepEqual(rows.sort(), ['{4}', '{5}']);
});

test('a missing index stops the recovery until the loss is accepted', async () => {
  await machines.remove(platform);
  const indexes = join(machines.store, 'indexes');
  rmSync(join(indexes, readdirSync(indexes).sort().at(-1)!), { recursive: true });
  await assert.rejects(recover(), /has no index in the object store.* --accept-loss/);
  assert.match((await machines.recover('--accept-loss')).damage.join(), /has no index/);
});
