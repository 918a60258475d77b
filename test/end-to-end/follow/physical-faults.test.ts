/** Interrupts a physically followed branch on both sides and between them, and fails its source over. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { existsSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Dice } from '../../../src/merge/testing/random-schemas.test-data.ts';
import { rounds, scaled, slow } from '../../extent.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import {
  onOneMachine,
  PhysicalFollow,
  type Platform,
  SourceLink,
  standbyOf,
  waitForReplay,
} from './physical-follow.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 30));
const MB = 1024 ** 2;
const XLP_FIRST_IS_OVERWRITE_CONTRECORD = 0x0008;
const CREATE = 'CREATE TABLE events (id bigserial PRIMARY KEY, body text)';
const INSERT = `INSERT INTO events (body) SELECT repeat(md5(random()::text), 20) FROM generate_series(1, 20)`;

let platform: TestPlatform;
let api: Platform;

before(async () => {
  platform = await TestPlatform.start();
  api = onOneMachine(platform);
});
afterEach((context) => {
  if ('passed' in context && context.passed === false) console.error(`seed ${SEED}\n${platform.logs()}`);
});
after(() => platform.destroy());

const promote = (standby: FollowedSource) => standby.sql('SELECT pg_promote()', 'postgres');
const restartPlatform = () => platform.killEverything().then(() => platform.start());

test(
  'killing a process during or after the first copy loses no row, and leaves no files behind',
  scaled(),
  async () => {
    await using source = await FollowedSource.create();
    using link = await SourceLink.to(source);
    await source.sql(CREATE);
    let held = link.hold(8 * MB);
    await using follow = await PhysicalFollow.start(api, link.url, 'killed');
    const interruptions: (() => unknown)[] = [
      () => link.cut(),
      () => platform.killService('pageserver'),
      restartPlatform,
      () => source.sql('CREATE DATABASE copied STRATEGY FILE_COPY'),
    ];
    for (const interrupt of interruptions) {
      const resume = await held;
      await follow.until('a part is stored', ({ copy }) => (copy?.done_bytes ?? 0) >= 2 * MB);
      // Pause the next attempt at the base backup, which each interruption must cause.
      held = link.hold(8 * MB);
      await interrupt();
      resume();
    }
    (await held)();
    await follow.catchUp(source);
    const incoming = join(platform.dataDir, 'pageserver', 'incoming');
    assert.deepEqual(existsSync(incoming) ? readdirSync(incoming) : [], []);

    const faults: (() => unknown)[] = [
      () => link.cut(),
      () => source.postgres.stop('immediate').then(() => source.start()),
      () => platform.killService('safekeeper 1'),
      () => platform.killService('pageserver'),
      () => source.postgres.stop().then(() => source.start()),
      restartPlatform,
    ];
    const dice = new Dice(SEED);
    for (let round = 0; round < rounds(faults.length, 100); round++) {
      const writer = await source.connect();
      const stop = new AbortController();
      const writing = (async () => {
        while (!stop.signal.aborted) await writer.query(INSERT).then(() => sleep(dice.roll(20)));
      })().catch(() => {});
      await sleep(dice.roll(200));
      await faults[round % faults.length]!();
      stop.abort();
      await writing;
      await writer.end();
      await follow.catchUp(source);
    }
    await follow.assertEqual(source, ['shop', 'copied']);
  },
);

test('following continues after a crash of the source has left an incomplete WAL record', slow(), async () => {
  await using source = await FollowedSource.create();
  await source.sql(CREATE);
  await using follow = await PhysicalFollow.start(api, source.url(), 'torn');
  await follow.catchUp(source);
  // Write a record that ends in the next segment, and remove that segment while Strata cannot have read it.
  await platform.stop();
  await source.sql(`SELECT pg_logical_emit_message(true, 'test', repeat('x', 17 * 1024 * 1024))`);
  const segment = await source.sql('SELECT pg_walfile_name(pg_current_wal_flush_lsn())');
  await source.postgres.stop('immediate');
  rmSync(join(source.postgres.dataDir, 'pg_wal', segment));
  await source.start();
  await source.sql(INSERT);
  await platform.start();
  await follow.assertEqual(source);
  const info = readFileSync(join(source.postgres.dataDir, 'pg_wal', segment)).readUInt16LE(2);
  assert.equal(info & XLP_FIRST_IS_OVERWRITE_CONTRECORD, XLP_FIRST_IS_OVERWRITE_CONTRECORD);
});

test("Strata disconnects for as long as the source's synchronous_standby_names matches it", slow(), async () => {
  await using source = await FollowedSource.create();
  await using follow = await PhysicalFollow.start(api, source.url(), 'synchronous');
  await follow.catchUp(source);
  const setStandbys = async (names: string): Promise<void> => {
    await source.sql(`ALTER SYSTEM SET synchronous_standby_names = '${names}'`, 'postgres');
    await source.sql('SELECT pg_reload_conf()', 'postgres');
  };
  await setStandbys('*');
  await follow.until('the status names the setting', ({ error }) =>
    /synchronous_standby_names is \*/.test(error ?? ''),
  );
  const hasEnded = async () => (await source.sql('SELECT active FROM pg_replication_slots')) === 'f';
  await waitUntil(hasEnded, 'the stream has ended');
  await setStandbys('');
  await source.sql(CREATE);
  await follow.catchUp(source);
});

test(
  'a standby can be the source, can be promoted, and can fail over to a server without the slot',
  slow(),
  async () => {
    await using first = await FollowedSource.create({ settings: { wal_keep_size: '256MB' } });
    await first.sql(`${CREATE}; ${INSERT}`);
    await using second = await standbyOf(first);
    await first.postgres.stop();
    await promote(second);
    await second.sql(INSERT);
    await using third = await standbyOf(second);
    using link = await SourceLink.to(third);
    await using follow = await PhysicalFollow.start(api, link.url, 'moving');
    await second.sql(INSERT);
    await follow.assertEqual(second);

    await second.postgres.stop();
    const cutover = api.api('POST', `${follow.path}/follow/cutover`, { timeout_seconds: 20 });
    await assert.rejects(cutover, /a standby that is not connected to its primary/);
    await promote(third);
    await third.sql(INSERT);
    await follow.catchUp(third);

    await using fourth = await standbyOf(third);
    await third.sql(INSERT);
    await waitForReplay(fourth, third);
    await follow.catchUp(third);
    await third.postgres.stop();
    await promote(fourth);
    await fourth.sql(INSERT);
    const setStandbys = async (names: string): Promise<void> => {
      await fourth.sql(`ALTER SYSTEM SET synchronous_standby_names = '${names}'`, 'postgres');
      await fourth.sql('SELECT pg_reload_conf()', 'postgres');
    };
    await setStandbys('*');
    link.target = fourth;
    await follow.until('it refuses to be synchronous', ({ error = '' }) => error.includes('could wait for Strata'));
    await setStandbys('');
    await follow.assertEqual(fourth);
    assert.match((await follow.status()).notes.join(), /previous server may keep WAL.*pg_drop_replication_slot/);
    assert.match(await fourth.sql('SELECT pg_walfile_name(pg_current_wal_lsn())'), /^00000004/);
    assert.deepEqual(await fourth.replicationObjects(), [`slot ${(await follow.status()).slot_name}`]);
  },
);

test('if the promoted standby lacks WAL that the branch has, following stops and says where', async () => {
  await using primary = await FollowedSource.create({ settings: { wal_keep_size: '256MB' } });
  await primary.sql(CREATE);
  await using standby = await standbyOf(primary);
  using link = await SourceLink.to(primary);
  await using follow = await PhysicalFollow.start(api, link.url, 'parted');
  await follow.catchUp(primary);
  await waitForReplay(standby, primary);
  await promote(standby);
  await primary.sql(INSERT);
  await follow.catchUp(primary);
  for (let i = 0; i < 5; i++) await standby.sql(INSERT);
  link.target = standby;
  link.cut();
  const stopped = await follow.until('following has stopped', ({ state }) => state === 'stopped');
  const where = await standby.sql(`SELECT split_part(pg_read_file('pg_wal/00000002.history'), E'\\t', 2)`, 'postgres');
  assert.equal(stopped.stop_reason, 'diverged');
  assert.match(stopped.error!, new RegExp(`part at ${where}, where the source's timeline 2 began`));
  await using child = await follow.child();
  assert.equal(await child.value('SELECT count(*) FROM events'), '20');
});

test('an invalidated slot is reported as lost, and follow stop makes the branch writable', slow(), async () => {
  await using source = await FollowedSource.create({ settings: { max_slot_wal_keep_size: '32MB' } });
  await source.sql(`${CREATE}; ${INSERT}`);
  await using follow = await PhysicalFollow.start(api, source.url(), 'lost');
  await follow.catchUp(source);
  await platform.stop();
  for (let i = 0; i < 4; i++) await source.sql(`${INSERT}; SELECT pg_switch_wal()`, 'postgres');
  await source.sql('CHECKPOINT', 'postgres');
  await platform.start();
  const stopped = await follow.until('following has stopped', ({ state }) => state === 'stopped');
  assert.equal(stopped.stop_reason, 'slot-lost');
  await api.api('DELETE', `${follow.path}/follow`);
  assert.deepEqual(await source.replicationObjects(), []);
  assert.equal(
    await platform.psql(`${INSERT}; SELECT count(*) FROM events`, await follow.ownerUri(follow.branchId)),
    '40',
  );
  const uri = await follow.ownerUri(follow.branchId);
  const asApp = uri.replace(/\/\/[^@]+@/, `//app:${encodeURIComponent(SOURCE_PASSWORD)}@`);
  await assert.rejects(api.connect(asApp), /password authentication failed/);
});
