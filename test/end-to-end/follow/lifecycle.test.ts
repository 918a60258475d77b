/** The life of a followed branch, which is the same for both methods. The tests depend on their order. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import type { FollowMethod } from '../../../src/api/follow/follower.ts';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { CertificateAuthority, makeRoot } from '../../../src/base/trust/certificate-authority.ts';
import { slowIf } from '../../extent.ts';
import { runCommand } from '../../harness/cli.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { failure, FollowedProject, request } from './followed-platform.ts';

const NEW_PASSWORD = 'another source s3cret';
const ITEMS = `SELECT string_agg(item, ',' ORDER BY id) FROM orders`;

for (const method of ['logical', 'physical'] as const) {
  void describe(`a branch that follows by the ${method} method`, slowIf(method === 'physical'), () =>
    testLifecycle(method),
  );
}

function testLifecycle(method: FollowMethod): void {
  let platform: TestPlatform;
  let source: FollowedSource;
  let prod: FollowedProject;
  let first: { id: string; uri: string };
  let oldMoment: string;

  before(async () => {
    [platform, source] = await Promise.all([TestPlatform.start(), FollowedSource.create()]);
    await source.sql(`CREATE TABLE orders (id serial PRIMARY KEY, item text); INSERT INTO orders (item) VALUES ('a')`);
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(platform.logs().slice(-3000));
  });
  after(async () => {
    await platform?.destroy();
    await source?.[Symbol.asyncDispose]();
  });

  const insert = (item: string) =>
    source.sql(`INSERT INTO orders (item) VALUES ('${item}')`).then(() => source.sql('SELECT pg_current_wal_lsn()'));
  const metric = async (name: string): Promise<number> => {
    const headers = { authorization: `Bearer ${platform.apiKey}` };
    const text = await (await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers })).text();
    return Number(new RegExp(`^${name}(?:\\{.*\\})? (.*)$`, 'm').exec(text)?.[1]);
  };
  const start = async (name: string, url: string): Promise<FollowedProject> => {
    const body = { follow: { name, method, connection_string: url, restricted: false } };
    return new FollowedProject(platform, (await request(platform, 'POST /follows', { body })).follow);
  };

  void test('a followed branch is restricted, and its children are writable', async () => {
    const args = ['follow', '--yes', '--from', source.url(), '--name', 'prod', '--method', method];
    prod = new FollowedProject(platform, await platform.cliJson<Follow>(args));
    const { branch } = await request(platform, 'GET /projects/:project/branches/:branch', prod.params);
    assert.deepEqual([branch.name, branch.restricted, branch.follow_method], ['prod', true, method]);
    await prod.applied(await insert('b'));
    first = await prod.child('first');
    await platform.psql(`INSERT INTO orders (item) VALUES ('own')`, first.uri);
    assert.equal(await platform.psql(ITEMS, first.uri), 'a,b,own');
    assert.match(await failure(platform.cli(args)), /project prod already follows a source/);
  });

  void test('a followed branch can be branched at a past time, but not before its first copy ended', async () => {
    oldMoment = new Date().toISOString();
    await prod.applied(await insert('c'));
    const past = await prod.child('past', { parent_timestamp: oldMoment });
    assert.equal(await platform.psql(ITEMS, past.uri), 'a,b');
    const { created_at: createdAt, copied_at: copiedAt } = await prod.status();
    await assert.rejects(prod.child('early', { parent_timestamp: createdAt }), /400 .*before|410 /);
    const atCopy = await prod.child('at-copy', { parent_timestamp: copiedAt! });
    assert.equal(await platform.psql(ITEMS, atCopy.uri), 'a');
  });

  void test('the followed branch can be compared, merged from, copied without rows and read at a past time', async () => {
    const cli = async (...args: string[]) => (await platform.cli([...args, '--project', prod.id])).stdout;
    assert.match(await cli('branches', 'diff', 'prod', 'past', '--rows'), /orders/);
    await cli('branches', 'merge', 'prod', '--into', 'past');
    assert.equal(await platform.psql(ITEMS, await prod.connectionString('past')), 'a,b,c');
    await cli('branches', 'create', 'empty', '--schema-only');
    assert.equal(await platform.psql('SELECT count(*) FROM orders', await prod.connectionString('empty')), '0');
    const past = new URL(await prod.connectionString('prod'));
    past.searchParams.set('options', `${past.searchParams.get('options') ?? ''} neon_timestamp:${oldMoment}`.trim());
    assert.equal(await platform.psql(ITEMS, past.href), 'a,b');
  });

  void test('nothing but the source writes the followed branch', async () => {
    const uri = await prod.connectionString('prod');
    if (method === 'physical') {
      await assert.rejects(platform.psql(ITEMS, uri), /no Postgres can run on it: create a child/);
    } else {
      await waitUntil(async () => (await platform.psql(ITEMS, uri)) === 'a,b,c', 'the replica has all rows');
      await assert.rejects(platform.psql('DELETE FROM orders', uri), /read-only transaction/);
      await assert.rejects(platform.psql('BEGIN READ WRITE; DELETE FROM orders', uri), /during recovery/);
    }
    const branch = `/projects/${prod.id}/branches/${prod.branchId}`;
    for (const [path, body] of [
      [`${branch}/merge`, { merge: { source_branch_id: first.id } }],
      [`${branch}/restore`, { source_branch_id: first.id }],
      [`${branch}/shards`, { key: 'id' }],
      [`${branch}/upgrade`, { pg_version: 18 }],
      [`${branch}/roles`, { role: { name: 'other' } }],
      [`${branch}/databases`, { database: { name: 'other', owner_name: 'stratadb_owner' } }],
      [`/projects/${prod.id}/endpoints`, { endpoint: { branch_id: prod.branchId, type: 'read_write' } }],
    ] as const) {
      const { body: answer } = await platform.api('POST', path, body);
      assert.match((answer as Error).message, /branch prod, because only its source writes/, path);
    }
    const schema = await platform.api('GET', `${branch}/schema?db_name=shop`);
    assert.match(JSON.stringify(schema.body), /CREATE TABLE public.orders/);
  });

  void test('status, doctor and the metrics show a slot that retains WAL, and a new password repairs it', async () => {
    await prod.until('the slot is read', (follow) => follow.retained_wal_bytes !== undefined);
    await source.sql(`ALTER ROLE app PASSWORD '${NEW_PASSWORD}'`);
    await source.sql('SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots');
    await prod.until('the password fails', (follow) => /password authentication failed/.test(follow.error ?? ''));
    await source.sql('CREATE TABLE filler AS SELECT generate_series(1, 50000) AS n; DROP TABLE filler');
    const lsn = await insert('d');
    await prod.until('WAL is retained', (follow) => follow.retained_wal_bytes! > 2e6);
    assert.equal(await metric('strata_follow_failing'), 1);
    assert((await metric('strata_follow_retained_wal_bytes')) > 2e6);
    assert.match((await platform.cli(['status'])).stdout, /prod: following.*the source keeps .* MB of WAL; retrying/);
    assert.match(await failure(platform.cli(['doctor'])), /cannot follow since .* keeps .* MB of WAL/s);

    const update = (url: string) =>
      request(platform, 'PATCH /projects/:project/follow', {
        project: prod.id,
        body: { follow: { connection_string: url } },
      });
    await assert.rejects(update(source.url()), /400 cannot change the source.*password authentication failed/);
    await assert.rejects(update(source.url('postgres', 'app', NEW_PASSWORD)), /follows the database shop/);

    // The platform must not need the certificate's file or the environment of the command afterwards.
    const authority = await CertificateAuthority.of(await makeRoot('source'));
    const { cert, key } = await authority.issue(['127.0.0.1']);
    const files = { 'server.crt': cert, 'server.key': key, 'root.crt': authority.cert };
    for (const [name, text] of Object.entries(files)) source.postgres.write(name, text);
    for (const sql of ['ALTER SYSTEM SET ssl = on', 'SELECT pg_reload_conf()']) await source.sql(sql, 'postgres');
    const root = join(source.postgres.dataDir, 'root.crt');
    const from = `postgresql://app@127.0.0.1:${source.port}/shop?sslmode=verify-full&sslrootcert=${root}`;
    const environment = { ...process.env, STRATA_DATA_DIR: platform.dataDir, PGPASSWORD: NEW_PASSWORD };
    await runCommand(['follow', 'update', '--from', from], environment);
    rmSync(root);
    await prod.applied(lsn);
    await prod.until('it has recovered', (follow) => follow.error === undefined && follow.lag_seconds === 0);
  });

  void test('following resumes after a crash of the platform', async () => {
    await platform.killEverything();
    const lsn = await insert('e');
    await platform.start();
    await prod.applied(lsn);
    assert.equal(await platform.psql(ITEMS, (await prod.child('after-crash')).uri), 'a,b,c,d,e');
  });

  void test('a lost slot stops following, and leaves nothing in the source', async () => {
    await platform.stop();
    await waitUntil(async () => (await source.sql('SELECT active FROM pg_replication_slots')) === 'f', 'it is idle');
    await source.sql('SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots');
    await insert('f');
    await platform.start();
    assert.equal((await prod.until('it stops', ({ state }) => state === 'stopped')).stop_reason, 'slot-lost');
    assert.equal(await metric('strata_follow_stopped'), 1);
    assert.match((await platform.cli(['follow', 'status'])).stdout, /stopped.*strata follow copy/);
    await waitUntil(async () => (await source.replicationObjects()).length === 0, 'the source is released');
  });

  void test('a child never connects to the source when it is started, restored or deleted', async () => {
    const sessions = `SELECT sum(sessions) FROM pg_stat_database`;
    const observer = await source.connect('postgres');
    const count = async () => (await observer.query<{ sum: string }>(sessions)).rows[0]!.sum;
    const others = `SELECT FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()`;
    await waitUntil(async () => (await observer.query(others)).rowCount === 0, 'the follower has left');
    await observer.query('SELECT pg_stat_force_next_flush()');
    const before = await count();
    const child = await prod.child('quiet');
    const params = { project: prod.id, branch: child.id };
    const body = { source_branch_id: prod.branchId };
    await request(platform, 'POST /projects/:project/branches/:branch/restore', { ...params, body });
    assert.equal(await platform.psql(`${ITEMS}; SELECT count(*) FROM pg_subscription`, child.uri), 'a,b,c,d,e\n0');
    await request(platform, 'DELETE /projects/:project/branches/:branch', { ...params, query: { hard_delete: true } });
    assert.equal((await observer.query(others)).rowCount, 0);
    assert.equal(await count(), before);
    await observer.end();
  });

  void test('copying the source again keeps the child branches and the earlier history', async () => {
    await platform.cli(['follow', 'copy', 'prod']);
    await prod.applied(await insert('g'));
    assert.equal(await platform.psql(ITEMS, (await prod.child('after-copy')).uri), 'a,b,c,d,e,f,g');
    assert.equal(await platform.psql(ITEMS, first.uri), 'a,b,own');
    assert.equal(await platform.psql(ITEMS, (await prod.child('old', { parent_timestamp: oldMoment })).uri), 'a,b');
    const { branches } = await request(platform, 'GET /projects/:project/branches', { project: prod.id });
    assert.equal(branches.find(({ name }) => name.startsWith('prod_old_'))?.restricted, true);
    assert.deepEqual((await request(platform, 'GET /doctor', {})).findings, []);
  });

  void test("the source's password is in no file and no response", async () => {
    const paths = ['/follows', `/projects/${prod.id}/operations`, '/audit_log', '/doctor'];
    const responses = await Promise.all(paths.map((path) => platform.api('GET', path)));
    assert.deepEqual(new Set(responses.map(({ status }) => status)), new Set([200]));
    const secrets = [SOURCE_PASSWORD, NEW_PASSWORD].flatMap((each) => [each, encodeURIComponent(each)]);
    for (const secret of secrets) assert(!(JSON.stringify(responses) + platform.output).includes(secret));
    // The physical method copies the source's WAL, which has the verifier but not the password.
    const patterns = secrets.flatMap((secret) => ['-e', secret]);
    const found = spawnSync('grep', ['-rlF', '-D', 'skip', ...patterns, platform.dataDir], { encoding: 'utf8' });
    assert.equal(found.stdout, '');
  });

  void test('only an admin can make Strata connect to a source address', async () => {
    const { key } = await platform.cliJson<{ key: string }>(['api-keys', 'create', 'ci', '--project', prod.id]);
    const call = (verb: string, path: string) =>
      fetch(`http://127.0.0.1:${platform.httpPort}/api/v2${path}`, {
        method: verb,
        headers: { authorization: `Bearer ${key}`, 'content-type': 'application/json' },
        ...(verb !== 'GET' && { body: JSON.stringify({ follow: { connection_string: source.url() } }) }),
      });
    assert.equal((await call('POST', '/follows/check')).status, 403);
    assert.equal((await call('PATCH', `/projects/${prod.id}/follow`)).status, 403);
    const { follow } = (await (await call('GET', `/projects/${prod.id}/follow`)).json()) as { follow: Follow };
    assert.deepEqual([follow.state, follow.source], ['following', undefined]);
  });

  void test("a platform that starts from a backup does not use the original's slot", async () => {
    const directory = mkdtempSync(join(tmpdir(), 'strata-follow-backup-'));
    const dataDir = join(directory, 'backup');
    chmodSync(directory, 0o711);
    await platform.cli(['backup', '--no-encrypt', dataDir]);
    const restored = await TestPlatform.start({ dataDir });
    try {
      const copy = new FollowedProject(restored, await prod.status());
      assert.equal((await copy.status()).stop_reason, 'restored');
      await request(restored, 'DELETE /projects/:project/follow', { project: prod.id });
      assert.equal(await restored.psql(ITEMS, await copy.connectionString('prod')), 'a,b,c,d,e,f,g');
    } finally {
      await restored.destroy();
      rmSync(directory, { recursive: true, force: true });
    }
    assert.equal(await source.sql('SELECT active FROM pg_replication_slots'), 't');
  });

  void test('follow stop leaves nothing in the source, and the same connection string takes writes', async () => {
    const uri = await prod.connectionString('prod');
    const result = await request(platform, 'DELETE /projects/:project/follow', { project: prod.id });
    assert.deepEqual([result.follow.state, result.left_in_source], ['ended', []]);
    assert.deepEqual(await source.replicationObjects(), []);
    assert.equal(await platform.psql(`INSERT INTO orders (item) VALUES ('mine'); ${ITEMS}`, uri), 'a,b,c,d,e,f,g,mine');
  });

  void test('follow stop during the first copy deletes the project', async () => {
    // The copy cannot finish meanwhile: a logical slot waits for the transaction, and a base backup for a checkpoint.
    const writer = await source.connect();
    await writer.query(`BEGIN; INSERT INTO orders (item) VALUES ('open')`);
    const checkpointer = Number(
      await source.sql(`SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'`),
    );
    process.kill(checkpointer, 'SIGSTOP');
    try {
      const trial = await start('trial', source.url('shop', 'app', NEW_PASSWORD));
      await waitUntil(async () => (await source.replicationObjects()).join().includes('slot'), 'the slot exists');
      await assert.rejects(trial.child('early'), /no complete copy of its source yet/);
      const result = await request(platform, 'DELETE /projects/:project/follow', { project: trial.id });
      assert.equal(result.is_project_deleted, true);
      await assert.rejects(trial.status(), /404/);
    } finally {
      process.kill(checkpointer, 'SIGCONT');
      await writer.end();
    }
    await waitUntil(async () => (await source.replicationObjects()).length === 0, 'the source is released');
  });

  void test('deleting the project prints what is left in an unreachable source, and drops it later', async () => {
    const gone = await start('gone', source.url('shop', 'app', NEW_PASSWORD));
    await gone.until('it follows', ({ state }) => state === 'following');
    await request(platform, 'DELETE /projects/:project', { project: gone.id });
    assert.deepEqual(await source.replicationObjects(), []);
    await request(platform, 'POST /projects/:project/recover', { project: gone.id });
    assert.equal((await gone.status()).stop_reason, 'deleted');
    await request(platform, 'POST /projects/:project/follow/copy', { project: gone.id });
    const { slot_name: slot } = await gone.until('it follows again', ({ state }) => state === 'following');
    await source.postgres.stop();
    const { stderr } = await platform.cli(['projects', 'delete', '--yes', gone.id, '--now']);
    assert.match(stderr, new RegExp(`could not clean up in app@127.*pg_drop_replication_slot.*${slot}`, 's'));
    assert.match(await failure(platform.cli(['doctor'])), new RegExp(slot));
    await source.start();
    await waitUntil(async () => (await source.replicationObjects()).length === 0, 'the source is released');
    await source.sql(`SELECT pg_create_physical_replication_slot('${slot}')`);
    for (const sql of stderr.match(/^ {2}.*;$/gm)!) await source.sql(sql);
    assert.deepEqual(await source.replicationObjects(), []);
  });
}
