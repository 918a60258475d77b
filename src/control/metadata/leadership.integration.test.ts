import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { waitUntil } from '../../../test/harness/platform.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { withDefaults } from '../../pg-tools/source/connection-defaults.ts';
import { CommitCount } from './commit-count.ts';
import { awaitVacancy, sendHeartbeat } from './leadership.ts';
import { PostgresDatabase } from './postgres-database.ts';
import { Settings } from './settings.ts';
import { Metadata } from './metadata.ts';

const server = new VanillaPostgres(17);
const directory = mkdtempSync(join(tmpdir(), 'strata-leadership-'));
const commitCountPath = join(directory, 'commits');
const address = { host: 'fd00::2', port: 55400 };
const locate = (platform = 'ours') => {
  const parameters = withDefaults({ host: server.socketDir, user: 'postgres', dbname: 'postgres' }, {});
  return { parameters, platform, commitCountPath, address };
};
const standBy = (signal: AbortSignal, platform?: string) =>
  awaitVacancy({ ...locate(platform), silenceMs: 1000, onWaiting: () => {}, signal });

function lead() {
  const database = new PostgresDatabase({ parameters: locate().parameters, onLost: () => {} });
  const metadata = new Metadata(database, join(directory, 'state.db'));
  database.updateHolder({ platform: 'ours' });
  return { metadata, settings: new Settings(metadata), [Symbol.dispose]: () => metadata.close() };
}

before(async () => {
  await server.initdb();
  await server.start();
});
after(async () => {
  await server[Symbol.asyncDispose]();
  rmSync(directory, { recursive: true });
});

test('a standby control plane waits while the leader is alive, and a deposed one cannot write', async ({ signal }) => {
  using leader = lead();
  const vacancy = standBy(signal).then(() => 'vacant');
  for (let seenCount = 0; seenCount < 20;) {
    const { standbys, addresses } = sendHeartbeat(leader.metadata, locate());
    if (standbys.length === 1 && isDeepStrictEqual(addresses, [address])) seenCount++;
    assert.equal(await Promise.race([vacancy, sleep(100, 'led')]), 'led');
  }
  await vacancy;
  assert(new CommitCount(commitCountPath).read() > 0);
  assert.throws(() => leader.settings.set('object-store-id', 'late'), /another platform used the database/);
  assert.throws(() => leader.metadata.assertHeld(), /another platform used the database/);
  assert.throws(() => leader.settings.get('object-store-id'), /another platform used the database/);
  using successor = lead();
  assert.equal(successor.settings.get('object-store-id'), undefined);
});

test('a standby control plane never deposes the leader of another Strata installation', async ({ signal }) => {
  using leader = lead();
  await standBy(signal, 'another');
  leader.settings.set('object-store-id', 'kept');
  assert.equal(leader.settings.get('object-store-id'), 'kept');
});

test('the leader ignores a standby control plane whose session is open but no longer polls', async () => {
  using leader = lead();
  const silent = await server.connect();
  const count = () => sendHeartbeat(leader.metadata, locate()).standbys.length;
  await silent.query(`SET application_name = 'strata standby ours'`);
  assert.equal(count(), 1);
  await waitUntil(() => count() === 0, 'the standby no longer counts', 60_000);
  await silent.query('SELECT');
  assert.equal(count(), 1);
  await silent.end();
});

test('the leader notices a metadata database that is read-only or full, and its recovery', async () => {
  using leader = lead();
  const { metadata, settings } = leader;
  const admin = await server.connect();
  const setReadOnly = async (isReadOnly: boolean): Promise<void> => {
    await admin.query(`ALTER SYSTEM SET default_transaction_read_only = ${isReadOnly}`);
    await admin.query('SELECT pg_reload_conf()');
    await waitUntil(() => sendHeartbeat(metadata, locate()).isReadOnly === isReadOnly, 'the setting applies');
  };
  await setReadOnly(true);
  assert.throws(() => settings.set('object-store-id', 'a'), /read-only/);
  await setReadOnly(false);
  await admin.query(`BEGIN READ WRITE;
    CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
    CREATE TRIGGER fail BEFORE UPDATE ON state_holder EXECUTE FUNCTION fail(); COMMIT`);
  assert.throws(() => settings.set('object-store-id', 'b'), /disk_full/);
  assert.equal(metadata.writeProblem, 'rejected a write: disk_full');
  await admin.query('DROP FUNCTION fail CASCADE').finally(() => admin.end());
  settings.set('object-store-id', 'c');
  assert.equal(metadata.writeProblem, undefined);
});
