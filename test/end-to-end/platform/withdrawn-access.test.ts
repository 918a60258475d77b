/** Tests that a withdrawal ends the passwords and the open sessions in a real Postgres, on every way in. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout } from 'node:timers/promises';
import type { Client } from 'pg';
import { uriAtLsn } from '../../../src/api/client/changed-tables.ts';
import { withTls } from '../../../src/api/client/driver-forms.ts';
import { cli, type Deployment, send, startDeployment } from './deployment.ts';

const REJECTED = /password authentication failed/;

let platform: Deployment;
let at: string;
const clients: Client[] = [];

before(async () => {
  platform = await startDeployment();
  const [{ id }] = JSON.parse(await cli(platform, 'projects', 'list', '-o', 'json')) as [{ id: string }];
  at = `/projects/${id}`;
  await platform.psql('CREATE TABLE t (tenant int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 8)');
});
after(async () => {
  await Promise.all(clients.map((client) => client.end()));
  await platform?.destroy();
});

const uriOf = async (...args: string[]) => (await cli(platform, 'connection-string', ...args)).trim();

/** Creates a key that has seen the password of the branch, and returns its ID. */
async function holderOf(name: string): Promise<string> {
  const { id, key } = JSON.parse(await cli(platform, 'api-keys', 'create', 'k', '-o', 'json'));
  const { branches } = (await platform.api('GET', `${at}/branches`)).body as { branches: Record<string, string>[] };
  const branch = branches.find((each) => each['name'] === name)!['id'];
  const { status } = await send(platform, key, 'GET', `${at}/branches/${branch}/roles/stratadb_owner/reveal_password`);
  assert.equal(status, 200);
  return String(id);
}

async function open(uri: string): Promise<Client> {
  const client = (await platform.connect(uri)).on('error', () => {});
  clients.push(client);
  await client.query('SELECT FROM t WHERE tenant = 1');
  return client;
}

test('a revocation ends direct, pooled, replica and point-in-time sessions, and a restore revives no role', async () => {
  const id = await holderOf('main');
  const direct = await uriOf('main');
  await platform.psql(`CREATE ROLE gone LOGIN PASSWORD 'a long enough password' IN ROLE pg_read_all_data`);
  const [gone, hidden] = ['gone', 'hidden'].map(
    (username) => Object.assign(new URL(direct), { username, password: 'a long enough password' }).href,
  );
  const lsn = await platform.psql('SELECT pg_current_wal_lsn()');
  const replica = JSON.parse(await cli(platform, 'endpoints', 'create', 'main', '--read-only', '-o', 'json'));
  const uris = [direct, await uriOf('main', '--pooled'), await uriOf('main', '--at', lsn), replica.connection_uri];
  const sessions = await Promise.all(uris.map(open));
  await platform.psql(`CREATE ROLE hidden LOGIN PASSWORD 'a long enough password' IN ROLE pg_read_all_data`);

  await assert.rejects(cli(platform, 'api-keys', 'revoke', id, '--yes'), /repeat the command with --rotate-passwords/);
  for (const session of sessions) await session.query('TABLE t');
  await cli(platform, 'api-keys', 'revoke', id, '--yes', '--rotate-passwords');
  const renewed = await uriOf('main');
  await open(await uriOf('main', '--pooled'));
  for (const session of sessions) await assert.rejects(session.query('TABLE t'));
  for (const uri of [...uris, gone!, hidden!]) await assert.rejects(open(uri), REJECTED);

  await platform.psql('DROP ROLE gone', renewed);
  await cli(platform, 'branches', 'restore', 'main', '--at', lsn, '--yes');
  for (const uri of [direct, gone!]) await assert.rejects(open(uri), REJECTED);
  assert.equal(await platform.psql(`SELECT count(*) FROM pg_roles WHERE rolname = 'gone'`, renewed), '1');
});

/** Returns connection strings of `main` that a key with an expiration time is shown. */
async function personalUris(...queries: string[]): Promise<{ id: string; uris: string[] }> {
  const created = await cli(platform, 'api-keys', 'create', 'k', '--expires-in', '1d', '-o', 'json');
  const { id, key } = JSON.parse(created);
  const path = `${at}/connection_uri?database_name=stratadb&role_name=stratadb_owner`;
  const answers = await Promise.all(queries.map((query) => send(platform, key, 'GET', `${path}&${query}`)));
  return { id: String(id), uris: answers.map(({ text }) => (JSON.parse(text) as { uri: string }).uri) };
}

function overHttp(uri: string, query: string): Promise<Response> {
  const request = {
    method: 'POST',
    headers: { 'neon-connection-string': uri },
    body: JSON.stringify({ query, params: [] }),
  };
  return fetch(`http://${platform.proxy.host}:${platform.proxy.port}/sql`, request);
}

test("personal logins and their sessions end with the key, and the application's session continues", async () => {
  const own = await uriOf('main');
  const application = await open(own);
  const { id: endpoint } = JSON.parse(await cli(platform, 'endpoints', 'create', 'main', '--read-only', '-o', 'json'));
  const { id, uris } = await personalUris(
    'pooled=false',
    'pooled=true',
    `host=${platform.proxy.host}`,
    `endpoint_id=${endpoint}`,
  );
  const [direct] = uris as [string];
  const lsn = await platform.psql('SELECT pg_current_wal_lsn()', own);
  // Postgres terminates TLS on an endpoint's own address, and the proxy on the shared one.
  const all = [...uris, withTls(direct, 'require'), uriAtLsn(direct, lsn)];
  for (const uri of [...all, withTls(await uriOf(endpoint), 'require')])
    assert.equal(await platform.psql('SELECT current_user', uri), 'stratadb_owner');
  assert.equal((await overHttp(direct, 'TABLE t')).status, 200);
  for (const uri of uris) {
    assert.notEqual(new URL(uri).password, new URL(own).password);
    for (const part of [{ username: 'stratadb_owner' }, { password: 'wrong' }])
      await assert.rejects(platform.psql('SELECT', String(Object.assign(new URL(uri), part))), REJECTED);
  }

  const sleep = 'SELECT pg_sleep(600)';
  const sessions = await Promise.all([uris[0]!, uris[1]!].map(open));
  const ends = [...sessions.map((session) => assert.rejects(session.query(sleep))), overHttp(direct, sleep)];
  const sleepers = async () =>
    (await application.query('SELECT FROM pg_stat_activity WHERE query = $1 AND state = $2', [sleep, 'active']))
      .rowCount;
  while ((await sleepers()) !== ends.length) await setTimeout(50);
  await cli(platform, 'api-keys', 'revoke', id, '--yes');
  await Promise.all(ends);
  while ((await sleepers()) !== 0) await setTimeout(50);
  for (const session of sessions) await assert.rejects(session.query('TABLE t'));
  for (const uri of all) await assert.rejects(platform.psql('SELECT', uri), REJECTED);
  assert.notEqual((await overHttp(direct, 'TABLE t')).status, 200);
  assert.equal(await uriOf('main'), own);
});

test('an open session of a sharded branch reaches no shard after a revocation', async () => {
  await cli(platform, 'shards', 'init', '--key', 'tenant');
  await cli(platform, 'shards', 'split');
  const id = await holderOf('main');
  const uri = await uriOf('main');
  const [personal] = (await personalUris('pooled=true')).uris;
  assert.equal(await platform.psql('SELECT tenant FROM t WHERE tenant = 8', personal), '8');
  const sessions = await Promise.all(Array.from({ length: 8 }, () => open(uri)));
  const read = (session: Client, index: number) => session.query(`SELECT * FROM t WHERE tenant = ${index + 1}`);
  await Promise.all(sessions.map(read));
  await cli(platform, 'api-keys', 'revoke', id, '--yes', '--rotate-passwords');
  const renewed = await open(await uriOf('main'));
  for (const index of sessions.keys()) await read(renewed, index);
  for (const [index, session] of sessions.entries()) await assert.rejects(read(session, index), `tenant ${index + 1}`);
});
