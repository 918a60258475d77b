/** Tests a cluster with a standby control plane whose metadata database is 5 ms away, and sometimes very slow. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { generator, History, prepare, startWriters } from '../../harness/checked-writers.ts';
import { REAL_HEARTBEATS, TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { DelayingRelay } from '../../harness/hosts/delaying-relay.ts';
import { startBothReaders, stopwatch, until } from './sick-cluster.ts';

const START_TIME = 'SELECT pg_postmaster_start_time()::text';

void describe('a cluster keeps working with a slow metadata database', slowIf(!hasNamespaces, noMinio), () => {
  const relay = new DelayingRelay();
  const history = new History();
  let cluster: TestCluster;
  let main: string;
  let other: string;
  const idOf = (connectionString: string): string => /ep-[a-z0-9-]+/.exec(connectionString)![0];
  const suspend = (connectionString: string) => cluster.cli(['endpoints', 'suspend', idOf(connectionString)]);
  const logOf = (name: string) => readFileSync(join(cluster.hosts.get(name).realDataDir, 'logs/platform.log'), 'utf8');

  before(async () => {
    relay.latencyMs = 5;
    // An upload of the metadata would add round trips to those that the test counts.
    cluster = await TestCluster.start({ agents: 2, setUp: relay.setUp, env: { STRATA_UPLOAD_INTERVAL: '5m' } });
    main = await cluster.connectionString();
    await prepare(() => cluster.connect(main));
    await cluster.cli(['branches', 'create', 'other']);
    other = await cluster.connectionString('other');
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(cluster.logs());
  });
  after(() => cluster.destroy().finally(() => relay.close()));

  test('a wake takes two metadata round trips, or three if it moves to another agent', async () => {
    const countWake = async (changesAgent: boolean): Promise<number> => {
      await cluster.sql(other, 'SELECT 1');
      const agent = (await cluster.agentOf(idOf(other)))!;
      await suspend(other);
      if (changesAgent) await cluster.stop(agent);
      const earlier = relay.roundTripCount;
      await cluster.sql(other, 'SELECT 1');
      const count = relay.roundTripCount - earlier;
      if (changesAgent) await cluster.start(agent);
      return count;
    };
    await suspend(main);
    // Take the smaller of two counts, because a periodic job can add a round trip of its own.
    assert.equal(Math.min(await countWake(false), await countWake(false)), 2);
    assert.equal(Math.min(await countWake(true), await countWake(true)), 3);
  });

  test('doctor and /health report a metadata database that is read-only', async (context) => {
    const setReadOnly = async (isReadOnly: boolean): Promise<void> => {
      await cluster.sql(cluster.metadataUrl, `ALTER SYSTEM SET default_transaction_read_only = ${isReadOnly}`);
      await cluster.sql(cluster.metadataUrl, 'SELECT pg_reload_conf()');
    };
    const isReported = async () => (await cluster.http('GET', '/health')).includes('"metadata"');
    await suspend(other);
    const elapsed = stopwatch(context);
    await setReadOnly(true);
    try {
      await until('/health reports the database', isReported);
      elapsed('/health reports the database');
      await assert.rejects(cluster.sql(other, 'SELECT 1'));
      const { stdout } = await cluster.cli(['doctor']).catch((error: unknown) => error as { stdout: string });
      assert.match(stdout, /control: .*metadata database, which is read-only/);
    } finally {
      await setReadOnly(false);
    }
    await until('the endpoint wakes', () => cluster.sql(other, 'SELECT 1').then(Boolean, () => false));
    await until('/health no longer reports the database', async () => !(await isReported()));
  });

  /** Wakes an endpoint while `slowDown` delays the metadata database, and checks that no failover happens. */
  async function survives(slowDown: (wake: () => Promise<void>) => Promise<unknown>): Promise<void> {
    await suspend(other);
    const startedAt = await cluster.sql(main, START_TIME);
    const logged = logOf('control').length;
    const session = await cluster.connect(main);
    const writers = startWriters(() => cluster.connect(main), history, generator(1));
    const readers = startBothReaders(cluster, main, history);
    try {
      await slowDown(async () => assert.equal(await cluster.sql(other, 'SELECT 1'), '1'));
      await sleep(6000); // A node is declared down after five missed heartbeats.
    } finally {
      readers.stop();
      await writers.stop();
    }
    assert(Object.values(readers.counts).every((count) => count > 0));
    assert.doesNotMatch(logOf('control').slice(logged), /node is down|compute exited/);
    assert.doesNotMatch(cluster.processes.get('control-2')!.output, /^ready$/m);
    assert.deepEqual(new Set((await cluster.nodes()).map(({ state }) => state)), new Set(['up']));
    assert.equal(await cluster.sql(main, START_TIME), startedAt);
    await history.check(session, history.snapshot(), 'after the slow query').finally(() => session.end());
  }

  void describe('a metadata database that stalls causes no failover', () => {
    before(async () => {
      await cluster.kill('control');
      await cluster.start('control', REAL_HEARTBEATS);
      cluster.addStandby();
      await (await cluster.launch('control-2', REAL_HEARTBEATS)).printed(/standing by/);
    });

    test('a wake survives a 10 s lock on all metadata tables', () =>
      survives(async (wake) => {
        const locker = await cluster.connect(cluster.metadataUrl);
        const { rows } = await locker.query(`SELECT tablename FROM pg_tables WHERE schemaname = 'public'`);
        await locker.query(`BEGIN; LOCK ${rows.map((row: { tablename: string }) => row.tablename).join()}`);
        await Promise.all([wake(), sleep(10_000).then(() => locker.end())]);
      }));

    test('a wake survives a metadata response that is delayed by 10 s', () =>
      survives((wake) => Promise.all([relay.stallNextCommit(10_000), wake()])));

    test('a wake survives metadata commits that take 10 s each', () =>
      survives(async (wake) => {
        await cluster.sql(
          cluster.metadataUrl,
          `CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(10); RETURN NULL; END';
           CREATE TRIGGER slow AFTER INSERT OR UPDATE ON operations EXECUTE FUNCTION slow()`,
        );
        await wake();
        await cluster.sql(cluster.metadataUrl, 'DROP FUNCTION slow CASCADE');
      }));
  });
});
