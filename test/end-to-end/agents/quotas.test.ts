/** Tests a sandbox key's quota and its outbound connections with real SQL, on one machine or in a cluster. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Quota } from '../../../src/api/v2/team/quotas.ts';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { noSubscriptions, Publisher } from '../../harness/scarcity/publisher.ts';
import { launchBrowser, openPage } from '../platform/console-browser.ts';
import { cli, type Deployment, send, startDeployment } from '../platform/deployment.ts';
import { Agent } from './agent.ts';

const MB = 1024 ** 2;
/** About 1 MB of rows that do not compress. */
const ROWS = 'SELECT gen_random_bytes(1000) FROM generate_series(1, 1000)';
/** Ends after 150 MB, so that a quota that fails does not fill the disk. */
const filling = (table: string, end = 'COMMIT'): string =>
  `DO $$ BEGIN FOR i IN 1..150 LOOP INSERT INTO ${table} ${ROWS}; ${end}; PERFORM pg_sleep(0.2); END LOOP; END $$`;
/** Writes about this much WAL, and extends no file. */
const logging = (sizeMb: number): string => `SELECT count(setval('s', 1)) FROM generate_series(1, ${sizeMb * 10_000})`;

let platform: Deployment;
let project: string;

async function sandbox(name: string, ...options: string[]) {
  const created = await cli(platform, 'api-keys', 'create', name, '--sandbox', 'main', ...options, '-o', 'json');
  const { id, key } = JSON.parse(created) as { id: number; key: string };
  const call = async (method: string, path: string, body?: unknown) => {
    const { status, text } = await send(platform, key, method, path, body);
    assert(status < 300, text);
    return JSON.parse(text);
  };
  const branch = async (type = 'read_write') => {
    const made = await call('POST', `${project}/branches`, { endpoints: [{ type }] });
    return {
      path: `${project}/branches/${made['branch'].id}`,
      uri: made['connection_uris'][0].connection_uri as string,
    };
  };
  const used = async () => ((await call('GET', '/quotas'))['quotas'] as Quota[])[0]!.used;
  return { id, key, call, branch, used };
}

/** Sets a key's storage quota. 0 removes it. */
async function limitStorage(keyId: number, sizeMb: number): Promise<void> {
  const { status } = await platform.api('PATCH', `/api_keys/${keyId}/quota`, { quota: { storage_bytes: sizeMb * MB } });
  assert.equal(status, 200);
}

function untilWritable(uri: string): Promise<void> {
  const isWritable = () =>
    platform.psql('INSERT INTO t VALUES (2)', uri).then(
      () => true,
      () => false,
    );
  return waitUntil(isWritable, 'the branch can write');
}

describe('a sandbox key has limits that SQL cannot lift', () => {
  before(async () => {
    platform = await startDeployment();
    project = `/projects/${JSON.parse(await cli(platform, 'projects', 'list', '-o', 'json'))[0].id}`;
    await platform.psql(`CREATE EXTENSION pgcrypto; CREATE EXTENSION dblink;
      CREATE TABLE t AS SELECT 1 AS n; CREATE TABLE big (b bytea); CREATE UNLOGGED TABLE scratch (b bytea)`);
  });
  after(() => platform?.destroy());

  test('at the storage quota, writes fail, and reads, DROP, reset and deletion work', async () => {
    const { id, key, call, branch, used } = await sandbox('agent', '--max-storage', '10MB');
    const full = {
      code: '53100',
      message: `cannot write because API key ${id} (agent) has reached its storage quota of 10 MB`,
      hint: /strata quotas/,
    };
    const { path, uri } = await branch();
    await assert.rejects(platform.psql(filling('big'), uri), full);
    assert((await used()).storage_bytes >= 10 * MB);
    const afterDrop = ['WITH x AS (INSERT INTO t VALUES (2) RETURNING n) TABLE x', 'SELECT 1 AS n INTO u'].map(
      (sql) => `BEGIN; DROP TABLE IF EXISTS nothing; ${sql}; COMMIT`,
    );
    for (const sql of ['INSERT INTO t VALUES (2)', 'CREATE TABLE u ()', 'SELECT * FROM t FOR UPDATE', ...afterDrop]) {
      await assert.rejects(platform.psql(sql, uri), full, sql);
    }
    const rewrites = [
      'ALTER TABLE t ALTER n TYPE bigint',
      'VACUUM FULL t',
      'REINDEX TABLE t',
      'EXPLAIN ANALYZE DELETE FROM t',
    ];
    for (const sql of [...rewrites, 'BEGIN; ALTER TABLE t ADD z int; DROP TABLE IF EXISTS nothing; COMMIT']) {
      await assert.rejects(platform.psql(sql, uri), full, sql);
    }
    await platform.psql('TRUNCATE scratch', uri);
    assert.match(await platform.psql('EXPLAIN ANALYZE SELECT * FROM t', uri), /Seq Scan/);
    const sort = "SET work_mem = '64kB'; SELECT count(*) > 5000 FROM (SELECT b FROM big ORDER BY b OFFSET 0) AS sorted";
    assert.equal(await platform.psql(sort, uri), 't');
    await platform.psql('DROP TABLE big', uri);
    await platform.psql('INSERT INTO t VALUES (3)');

    // The limit applies to the first statement of another branch, and after a restart of the control plane.
    const second = await branch();
    await assert.rejects(platform.psql('INSERT INTO t VALUES (2)', second.uri), full);
    await platform.restart();
    await assert.rejects(platform.psql('INSERT INTO t VALUES (2)', second.uri), full);

    assert.match(await cli(platform, 'quotas'), new RegExp(`key ${id} \\(agent\\) +[\\d.]+ MB of 10 MB`));
    await using agent = await Agent.overHttp(platform.origin, key);
    const { quotas } = await agent.call<{ quotas: Quota[] }>('describe_project');
    assert.equal(quotas[0]!.limits.storage_bytes, 10 * MB);
    const headers = { authorization: `Bearer ${platform.apiKey}` };
    const metrics = await (await fetch(`${platform.origin}/metrics`, { headers })).text();
    assert.match(
      metrics,
      new RegExp(`^strata_quota_limit\\{.*holder="${id}",resource="storage_bytes"\\} ${10 * MB}$`, 'm'),
    );

    const { parent_id: parentId } = (await call('GET', path))['branch'];
    const { backup } = await call('POST', `${path}/restore`, { source_branch_id: parentId });
    await assert.rejects(platform.psql('INSERT INTO t VALUES (2)', uri), full);
    await call('DELETE', `${project}/branches/${backup.id}`);
    await untilWritable(uri);
    const recovery = await platform.api('POST', `${project}/branches/${backup.id}/recover`);
    assert.equal(recovery.status, 404, 'the deleted backup was purged');
  });

  test(
    'at the storage quota, statements that evade the check of writes stop after an allowance of WAL',
    slow(),
    async () => {
      const { id, call, branch } = await sandbox('allowance');
      const full = { code: '53100', message: /has reached its storage quota/ };
      const { path, uri } = await branch();
      const run = (sql: string) => platform.psql(sql, uri);
      const walBytes = async () => Number(await run("SELECT pg_current_wal_insert_lsn() - '0/0'"));
      await run(`CREATE SEQUENCE s; SELECT lo_from_bytea(1000, 'x'); INSERT INTO big ${ROWS}`);
      const repeat = (sql: string, end: string) =>
        `DO $$ BEGIN FOR i IN 1..70 LOOP ${sql}; PERFORM (${logging(1)}); ${end}; END LOOP; END $$`;
      const overwrite = "DROP TABLE IF EXISTS nothing; SELECT lo_put(1000, 0, 'y')";
      const endless = [
        repeat('TRUNCATE t', 'COMMIT'),
        repeat(overwrite.replace('SELECT', 'PERFORM'), 'ROLLBACK'),
        logging(70),
      ];
      for (const sql of endless) {
        await limitStorage(id, 0);
        await run('INSERT INTO t VALUES (2)');
        await limitStorage(id, 1);
        await waitUntil(() => run('DELETE FROM t').then(() => false, Boolean), 'the quota applies');
        const start = await walBytes();
        await assert.rejects(run(sql), full, sql);
        const writtenMb = ((await walBytes()) - start) / MB;
        assert(writtenMb > 31 && writtenMb < 40, `${sql} wrote ${writtenMb} MB`);
      }
      const spent = ['TRUNCATE t', 'BEGIN READ WRITE; DROP TABLE t; ROLLBACK', "SELECT nextval('s')", 'ANALYZE t'];
      for (const sql of [...spent, overwrite, "SELECT pg_logical_emit_message(false, 'a', 'b')"]) {
        await assert.rejects(run(sql), full, sql);
      }
      await assert.rejects(run('DROP TABLE t'), { hint: /restart its endpoint/ });
      assert.equal(await run('BEGIN; SELECT count(*) FROM big; COMMIT'), '1000');
      const { parent_id: parentId } = (await call('GET', path))['branch'];
      await call('POST', `${path}/restore`, { source_branch_id: parentId });
      await run('DROP TABLE big');
      await call('DELETE', path);
    },
  );

  test('a write that is running when the quota is reached does not spend the allowance', async () => {
    const { id, branch } = await sandbox('running');
    const { uri } = await branch();
    await platform.psql(`INSERT INTO big ${ROWS}; INSERT INTO big ${ROWS}; CREATE SEQUENCE s`, uri);
    const client = await platform.connect(uri);
    await client.query('BEGIN');
    await limitStorage(id, 1);
    await waitUntil(() => platform.psql('DELETE FROM t', uri).then(() => false, Boolean), 'the quota applies');
    const write = client.query(logging(70));
    await assert.rejects(write, { code: '53100' });
    await client.end();
    await platform.psql('DROP TABLE big', uri);
  });

  test('only production copies a database without WAL, which the limits could not count', slow(), async () => {
    const request = { endpoints: [{ type: 'read_write' }] };
    const made = JSON.parse((await send(platform, platform.apiKey, 'POST', `${project}/branches`, request)).text);
    const [path, uri] = [`${project}/branches/${made['branch'].id}`, made['connection_uris'][0].connection_uri];
    const isLogged = async (at?: string) => {
      const start = await platform.psql('SELECT pg_current_wal_insert_lsn()', at);
      await platform.psql("CREATE DATABASE copied STRATEGY 'File_Copy'", at);
      await platform.psql('DROP DATABASE copied', at);
      return Number(await platform.psql(`SELECT pg_current_wal_insert_lsn() - '${start}'`, at)) > MB;
    };
    assert.equal(await isLogged(), false);
    assert.equal(await isLogged(uri), true);
    for (const isProtected of [true, false]) {
      assert.equal((await platform.api('PATCH', path, { branch: { protected: isProtected } })).status, 200);
      await waitUntil(async () => (await isLogged(uri)) !== isProtected, 'the strategy follows the protection');
    }
  });

  test('a subscription stops at the quota, and later catches up exactly', { skip: noSubscriptions }, async () => {
    const { id, branch } = await sandbox('subscriber', '--max-storage', '5MB');
    const { path, uri } = await branch();
    await platform.api('PUT', `${path}/outbound_connections`);
    const run = (sql: string) => platform.psql(sql, uri);
    const count = async () => Number(await run('SELECT count(*) FROM big'));
    await using publisher = await Publisher.start();
    await run(`${publisher.subscription} WITH (disable_on_error)`);
    await publisher.insert(8);
    await waitUntil(async () => (await count()) === 8000, 'the first rows have arrived');
    await waitUntil(() => run('DELETE FROM t WHERE false').then(() => false, Boolean), 'the quota applies');
    const start = await run('SELECT pg_current_wal_insert_lsn()');
    for (const sizeMb of [0.001, 5]) await publisher.insert(sizeMb);
    await sleep(6000); // Postgres restarts the worker after five seconds.
    assert.equal(await count(), 8000);
    assert(Number(await run(`SELECT pg_current_wal_insert_lsn() - '${start}'`)) < MB / 4);
    await cli(platform, 'quotas', 'update', '--key', String(id), '--max-storage', 'none');
    await waitUntil(async () => (await count()) >= 13_001, 'the subscription has caught up');
    assert.equal(await count(), 13_001);

    await limitStorage(id, 5);
    await waitUntil(() => run('DELETE FROM t WHERE false').then(() => false, Boolean), 'the quota applies again');
    for (const sql of ['ALTER SUBSCRIPTION s DISABLE', 'DROP SUBSCRIPTION s']) await run(sql);
  });

  test('every kind of DROP works at the quota', async () => {
    const { id, branch } = await sandbox('dropping');
    const { uri } = await branch();
    const run = (sql: string) => platform.psql(sql, uri);
    await run(`CREATE PUBLICATION p FOR TABLE t; CREATE ROLE r; GRANT SELECT ON t TO r; GRANT r TO CURRENT_USER;
      CREATE SCHEMA s; CREATE FUNCTION f() RETURNS int RETURN 1; CREATE TYPE e AS ENUM (); CREATE INDEX i ON t (n);
      INSERT INTO big ${ROWS}; INSERT INTO big ${ROWS}`);
    await run('CREATE DATABASE d');
    await limitStorage(id, 1);
    await waitUntil(() => run('DELETE FROM t').then(() => false, Boolean), 'the quota applies');
    const objects = ['PUBLICATION p', 'OWNED BY r', 'ROLE r', 'EXTENSION dblink', 'SCHEMA s', 'FUNCTION f', 'TYPE e'];
    for (const object of [...objects, 'INDEX CONCURRENTLY i', 'DATABASE d']) await run(`DROP ${object}`);
  });

  test('unlogged tables count, and a higher quota applies at once', async () => {
    const { id, branch } = await sandbox('unlogged', '--max-storage', '5MB');
    const { uri } = await branch();
    await assert.rejects(platform.psql(filling('scratch', 'NULL'), uri), { code: '53100', message: /quota of 5 MB/ });
    await cli(platform, 'quotas', 'update', '--key', String(id), '--max-storage', '1GB');
    await platform.psql('INSERT INTO t VALUES (2)', uri);
  });

  test('a DROP makes room in the logical size quota', slow(), async () => {
    const { id, branch, used } = await sandbox('logical', '--max-logical-size', '1GB');
    const { uri } = await branch();
    const limitMb = Math.ceil((await used()).logical_size_bytes / MB) + 5;
    await cli(platform, 'quotas', 'update', '--key', String(id), '--max-logical-size', `${limitMb}MB`);
    await assert.rejects(platform.psql(filling('big'), uri), { code: '53100', message: /logical size quota/ });
    await platform.psql('DROP TABLE big', uri);
    await untilWritable(uri);
  });

  test('a connection beyond the active computes fails, until another compute is idle', async () => {
    const { branch, used } = await sandbox('computes', '--max-computes', '1', '--max-cu', '1');
    const [first, second] = [await branch(), await branch()];
    const client = await platform.connect(first.uri);
    await assert.rejects(platform.connect(second.uri), { code: '53400', message: /quota of 1 active compute:/ });
    assert.deepEqual((await client.query('SELECT 1 AS n')).rows, [{ n: 1 }]);
    await client.end();
    await waitUntil(() => platform.psql('SELECT 1', second.uri).then(Boolean, () => false), 'the other branch wakes');
    const { active_computes: count, compute_size_cu: sizeCu } = await used();
    assert.deepEqual([count, sizeCu], [1, 1]);
  });

  test('with --no-outbound, neither a primary nor a replica reaches another server', async () => {
    let connectionCount = 0;
    const server = createServer((socket) => (connectionCount++, socket.destroy())).listen(0, '127.0.0.1');
    await once(server, 'listening');
    try {
      const { port } = server.address() as AddressInfo;
      const link = (host: string) => `SELECT dblink_connect('${host} port=${port} user=u password=p sslmode=disable')`;
      const closed = await sandbox('closed', '--no-outbound');
      for (const { uri } of [await closed.branch(), await closed.branch('read_only')]) {
        for (const host of ['hostaddr=127.0.0.1', 'host=localhost']) {
          await assert.rejects(platform.psql(link(host), uri), { hint: /Outbound connections are disabled/ });
        }
      }
      // A preview runs the branch's functions on a copy of the target.
      const { path, uri: own } = await closed.branch();
      const call = `CREATE FUNCTION call() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
        EXECUTE $sql$ ${link('hostaddr=127.0.0.1').replace('dblink', 'public.dblink')} $sql$; RETURN true;
        EXCEPTION WHEN connection_exception THEN RETURN true; END $$`;
      await platform.psql(`${call}; ALTER TABLE t ADD CHECK (call())`, own);
      const { id, parent_id: parentId } = (await closed.call('GET', path))['branch'];
      const preview = { merge: { source_branch_id: id, preview: true } };
      assert.equal((await platform.api('POST', `${project}/branches/${parentId}/merge`, preview)).status, 200);
      assert.equal((await platform.api('PUT', `${path}/outbound_connections`)).status, 409);
      const { path: openPath, uri } = await (await sandbox('open')).branch();
      await assert.rejects(platform.psql(link('hostaddr=127.0.0.1'), uri), { hint: /allow-outbound/ });
      assert.equal(connectionCount, 0);
      await platform.api('PUT', `${openPath}/outbound_connections`);
      await assert.rejects(platform.psql(link('hostaddr=127.0.0.1'), uri), { hint: undefined });
      assert.equal(connectionCount, 1);
    } finally {
      server.close();
    }
  });

  test('the console shows the quotas', slow(noChromium), async () => {
    await sandbox('shown', '--max-computes', '7');
    const browser = await launchBrowser();
    try {
      const problems: string[] = [];
      const page = await openPage(browser, problems);
      const { path } = (await platform.api('POST', '/console/links', {})).body as { path: string };
      await page.goto(`${platform.origin}${path}`);
      await page.getByRole('link', { name: 'Settings' }).click();
      await page.getByRole('row', { name: /Key shown.*0 of 7/ }).waitFor();
      assert.deepEqual(problems, []);
    } finally {
      await browser.close();
    }
  });
});
