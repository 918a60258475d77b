/**
 * What Strata reports about a follow is true: the predictions of the check, the warning for a child that may not be one
 * moment of the source, and each slot that a follow gives up.
 */
import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, test } from 'node:test';
import type { Follow, FollowCheck } from '../../../src/api/v2/follow/follows.ts';
import { connectStrata } from '../../../src/library/strata.ts';
import { slow } from '../../extent.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { failure, FollowedProject, request } from './followed-platform.ts';
import { onOneMachine, PhysicalFollow, SourceLink, standbyOf, waitForReplay } from './physical-follow.ts';

let platform: TestPlatform;

before(async () => void (platform = await TestPlatform.start()));
after(() => platform?.destroy());

async function follow(url: string, name: string, ...options: string[]) {
  const started = await platform.cliJson<Follow>(['follow', '--yes', '--from', url, '--name', name, ...options]);
  return { project: new FollowedProject(platform, started), slot: started.slot_name };
}

const doctor = async (of = platform) => JSON.stringify((await request(of, 'GET /doctor', {})).findings);

async function set(server: FollowedSource, name: string, value: string): Promise<void> {
  await server.sql(`ALTER SYSTEM SET ${name} = '${value}'`, 'postgres');
  await server.sql('SELECT pg_reload_conf()', 'postgres');
}

test("the check's role can follow, and the branch lacks exactly the objects that the check has named", async () => {
  await using source = await FollowedSource.create();
  await source.sql(
    `DROP ROLE rds_superuser; ALTER ROLE postgres PASSWORD '${SOURCE_PASSWORD}'; CREATE EXTENSION citext;
     CREATE TABLE kept_rows (id serial PRIMARY KEY, body text); ALTER TABLE kept_rows ENABLE ROW LEVEL SECURITY;
     CREATE TYPE kept_range AS RANGE (subtype = float8); CREATE AGGREGATE kept_sum (int) (sfunc = int4pl, stype = int);
     CREATE FUNCTION lost_lower(text) RETURNS text IMMUTABLE STRICT LANGUAGE internal AS 'lower';
     CREATE FUNCTION kept_tight() RETURNS int LEAKPROOF SET app.x = 1 RETURN 1; CREATE FOREIGN DATA WRAPPER lost_wrapper;
     CREATE OPERATOR CLASS lost_ops FOR TYPE int USING hash AS OPERATOR 1 =, FUNCTION 1 hashint4(int);
     CREATE INDEX lost_index ON kept_rows (lost_lower(body)); CREATE VIEW lost_view AS SELECT lost_lower('A');
     CREATE TABLE blocked (body text DEFAULT lost_lower('A')); SELECT lo_from_bytea(0, 'text');
     CREATE PUBLICATION lost_news; CREATE FUNCTION lost_risky() RETURNS int SET zero_damaged_pages = on RETURN 1;
     CREATE FUNCTION kept_lax() RETURNS int SET lo_compat_privileges = on SET timezone = 'UTC' RETURN 1`,
    'postgres',
  );
  const args = ['follow', '--check', '--method', 'logical', '--from', source.url('shop', 'postgres')];
  assert.match(await failure(platform.cli(args)), /obstacle: .*--exclude-table public.blocked\n.*CREATE ROLE/s);
  const exclude = ['--exclude-table', 'blocked'];
  const check = await platform.cliJson<FollowCheck>([...args, ...exclude]);
  await source.sql(`${check.role_sql!.join(' ')} ALTER ROLE strata_reader PASSWORD '${SOURCE_PASSWORD}'`, 'postgres');
  const url = source.url('shop', 'strata_reader');
  const { notes, method } = await platform.cliJson<Follow>([
    'follow',
    '--yes',
    '--from',
    url,
    '--name',
    'told',
    ...exclude,
  ]);
  const named = (value: unknown) => new Set(JSON.stringify(value).match(/(?:lost|kept)_\w+|large objects/g));
  assert.deepEqual([method, named(notes)], ['logical', named(check.methods)], notes.join('\n'));
  assert.equal(named(notes).size, 7);
  await platform.cli(['follow', 'stop', '--yes', 'told']);
});

test(
  'a physical copy outlasts a small slot limit, and its cutover finds what has changed since the check',
  slow(),
  async () => {
    await using source = await FollowedSource.create({ settings: { max_slot_wal_keep_size: '32MB' } });
    const inStore = (sql: string) => source.sql(sql, 'postgres', 'store');
    await source.sql('CREATE DATABASE store');
    await source.sql('CREATE TABLE tags (tag text COLLATE "und-x-icu" PRIMARY KEY)', 'app', 'store');
    using link = await SourceLink.to(source);
    const held = link.hold(8 * 1024 ** 2);
    await using follow = await PhysicalFollow.start(
      onOneMachine(platform),
      link.url.replace(/shop$/, 'store'),
      'whole',
    );
    const resume = await held;
    for (let i = 0; i < 5; i++) {
      const lsn = await inStore(`INSERT INTO tags VALUES ('${i}'); SELECT pg_switch_wal()`);
      const isConfirmed = async () =>
        (await inStore(`SELECT restart_lsn >= '${lsn}' FROM pg_replication_slots`)) === 't';
      await waitUntil(isConfirmed, 'the slot has advanced');
      await inStore('CHECKPOINT');
    }
    resume();
    // Interrupt the run after the base backup, so that the next run has only the local file for the removed WAL.
    const interrupt = `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE backend_type = 'walsender' AND state = 'idle' AND query LIKE 'BASE_BACKUP%'`;
    const isInterrupted = async () => (await inStore(interrupt)) === 't' || (await follow.status()).state !== 'copying';
    await waitUntil(isInterrupted, 'the base backup has ended');
    await follow.catchUp(source);
    assert.deepEqual([(await follow.status()).notes, readdirSync(join(platform.dataDir, 'follow-wal'))], [[], []]);
    await platform.cli(['branches', 'create', 'dev', '--project', 'whole']);
    const uri = (await platform.cli(['connection-string', 'dev', '--project', 'whole'])).stdout.trim();
    assert.equal(await platform.psql('SELECT current_database(), count(*) FROM tags', uri), 'store|5');

    await inStore(`UPDATE pg_collation SET collversion = '1.1' WHERE collname = 'und-x-icu'`);
    const cutover = () => platform.cli(['follow', 'cutover', '--yes', 'whole', '--no-checksums', '--accept-notes']);
    const output = await failure(cutover());
    assert.match(output, /ICU collator 1.1.*first rebuild public.tags_pkey/);
    assert.doesNotMatch(output, /stop the application/);
    await source.sql(`UPDATE pg_database SET datcollate = 'xx_XX' WHERE datname = 'shop'`, 'postgres');
    assert.match(await failure(cutover()), /cannot cut over, because this machine lacks the locale xx_XX/);
    await inStore('DROP DATABASE shop');
    await cutover();
  },
);

test('only the children of the moments with a deviation need to accept it', async () => {
  await using source = await FollowedSource.create();
  await source.sql('CREATE MATERIALIZED VIEW hidden AS SELECT random()', 'postgres');
  const run = async (...args: string[]): Promise<string> => {
    const { stdout, stderr } = await platform.cli(args);
    return stdout + stderr;
  };
  const branches = (...args: string[]) => run('branches', ...args, '--project', 'prod');
  assert.match(
    await run('follow', '--yes', '--from', source.url(), '--name', 'prod'),
    /cannot read these .*public.hidden/,
  );
  const warning = /warning: .* cannot read materialized view hidden/;
  const assertAsks = async (...args: string[]): Promise<void> => {
    const output = await failure(platform.cli(['branches', ...args, '--project', 'prod']));
    assert.match(output, /not one moment of its source.*view hidden.*--accept-mixed-moments/s);
    assert.match(await branches(...args, '--accept-mixed-moments'), warning);
  };
  await assertAsks('create', 'first');
  await assertAsks('reset', 'first', '--yes');
  const access = { url: `http://127.0.0.1:${platform.httpPort}`, key: platform.apiKey, project: 'prod' };
  await using accepting = await connectStrata({ ...access, acceptMixedMoments: true });
  await accepting.template();
  await using strata = await connectStrata(access);
  await assert.rejects(strata.template(), /view hidden.*"acceptMixedMoments: true"/s);
  const then = new Date().toISOString();
  await source.sql('GRANT SELECT ON hidden TO app', 'postgres');
  await waitUntil(async () => !/hidden/.test(await run('follow', 'status', 'prod')), 'the view is copied');
  assert.doesNotMatch(await branches('create', 'exact'), warning);
  await assertAsks('create', 'past', '--at', then);
  await run('follow', 'stop', '--yes', 'prod');
});

test('a masked branch that keeps large objects from another moment needs to accept that once', async () => {
  await using source = await FollowedSource.create();
  await source.sql('SELECT count(lo_create(0)) FROM generate_series(1, 1001)');
  const { project } = await follow(source.url(), 'files');
  const branches = (...args: string[]) => platform.cli(['branches', ...args, '--project', 'files']);
  const file = join(platform.dataDir, 'masks.yaml');
  writeFileSync(file, 'databases: {shop: {large_objects: keep, tables: {}}}');
  const create = ['create', 'safe', '--masked', file];
  assert.match(await failure(branches(...create)), /rules keep large objects.*--accept-mixed-moments/s);
  await branches(...create, '--accept-mixed-moments');
  await branches('refresh', 'safe', '--full');
  await platform.cli(['follow', 'stop', '--yes', project.id]);
});

test(
  "a restored platform reports the original's slot until it is dropped, despite a changed password",
  slow(),
  async () => {
    await using source = await FollowedSource.create();
    const { project, slot } = await follow(source.url(), 'rotated', '--jobs', '3');
    assert.equal((await project.status()).copy_jobs, 3);
    await platform.cli(['follow', 'update', 'rotated', '--jobs', '1']);
    const directory = mkdtempSync(join(tmpdir(), 'strata-follow-backup-'));
    chmodSync(directory, 0o711);
    await platform.cli(['backup', '--no-encrypt', join(directory, 'backup')]);
    const restored = await TestPlatform.start({ dataDir: join(directory, 'backup') });
    try {
      const copied = await restored.cliJson<Follow>(['follow', 'copy', 'rotated']);
      assert.deepEqual([copied.copy_jobs, copied.notes.join().includes(slot)], [1, true]);
      assert((await doctor(restored)).includes(slot));
      assert.equal((await source.replicationObjects()).length, 2);

      await source.sql(`ALTER ROLE app PASSWORD 'new'`);
      const ended = await request(platform, 'DELETE /projects/:project/follow', { project: project.id });
      assert.deepEqual([ended.left_in_source, ended.follow.is_slot_dropped], [[], true]);
      assert.deepEqual(await source.replicationObjects(), [`slot ${copied.slot_name}`]);
      await restored.cli(['follow', 'update', '--from', source.url('shop', 'app', 'new')]);
      await waitUntil(async () => !(await doctor(restored)).includes(slot), 'the slot is seen to be gone');
    } finally {
      await restored.destroy();
      rmSync(directory, { recursive: true, force: true });
    }
  },
);

test(
  'a logical slot survives a failover, and is dropped on the previous primary when that returns',
  slow(),
  async () => {
    await using primary = await FollowedSource.create({ settings: { hot_standby_feedback: 'on' } });
    await primary.sql(`CREATE TABLE t (id serial PRIMARY KEY); SELECT pg_create_physical_replication_slot('standby')`);
    await using standby = await standbyOf(primary);
    const upstream = await standby.sql('SHOW primary_conninfo', 'postgres');
    await set(standby, 'primary_slot_name', 'standby');
    await set(standby, 'primary_conninfo', `${upstream} dbname=postgres`);
    await set(standby, 'sync_replication_slots', 'on');
    const { project, slot } = await follow(primary.url(), 'synced');
    const write = (server: FollowedSource) =>
      server.sql('INSERT INTO t DEFAULT VALUES').then(() => server.sql('SELECT pg_current_wal_lsn()'));
    await set(primary, 'synchronized_standby_slots', 'standby, missing');
    await project.until('the status says why it waits', ({ notes }) => /standby_slots: missing;/.test(notes.join()));
    await set(primary, 'synchronized_standby_slots', 'standby');
    await waitUntil(async () => {
      await primary.sql('SELECT pg_log_standby_snapshot()', 'postgres');
      await project.applied(await write(primary));
      return (await standby.sql('SELECT synced AND NOT temporary FROM pg_replication_slots')) === 't';
    }, 'the standby has the slot');
    const update = () => platform.cli(['follow', 'update', 'synced', '--from', standby.url()]);
    assert.match(await failure(update()), /it is a standby/);
    await primary.postgres.stop();
    await standby.sql('SELECT pg_promote()', 'postgres');
    assert.match((await update()).stdout, /previous server.*pg_drop_replication_slot/s);
    await project.applied(await write(standby));
    await primary.start();
    await waitUntil(async () => !(await doctor()).includes(slot), 'the previous slot is dropped');
    assert.deepEqual(await primary.replicationObjects(), ['slot standby']);
    await project.applied(await write(standby));
    await platform.cli(['follow', 'stop', '--yes', 'synced']);
    assert.deepEqual(await standby.replicationObjects(), []);
  },
);

test('a slot that the address no longer leads to is reported beyond seven days, until it is forgotten', async () => {
  await using primary = await FollowedSource.create();
  await using standby = await standbyOf(primary);
  await waitForReplay(standby, primary);
  await standby.sql('SELECT pg_promote()', 'postgres');
  using link = await SourceLink.to(primary);
  const { project, slot } = await follow(link.url, 'lost', '--method', 'physical', '--unrestricted');
  link.target = standby;
  link.cut();
  const stopped = await project.until('the slot is reported', ({ notes }) => /no longer leads/.test(notes.join()));
  assert.equal(stopped.is_slot_dropped, false);
  assert.match(
    (await platform.cli(['projects', 'delete', '--yes', project.id, '--now'])).stderr,
    /pg_drop_replication_slot/,
  );
  await platform.stop();
  {
    using metadata = new DatabaseSync(join(platform.dataDir, 'state.db'));
    metadata.exec('UPDATE leftover_slots SET created_at = 0');
  }
  await platform.start();
  await waitUntil(async () => (await doctor()).includes('no longer checks'), 'the attempts have ended');
  assert.deepEqual(await primary.replicationObjects(), [`slot ${slot}`]);
  await platform.cli(['follow', 'forget', slot]);
  assert(!(await doctor()).includes(slot));
  assert.match(await failure(platform.cli(['follow', 'forget', slot])), /no slot .* is left/);
});
