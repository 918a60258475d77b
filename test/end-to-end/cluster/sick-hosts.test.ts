/** Tests a cluster whose nodes send heartbeats but cannot do their work, and one that is merely overloaded. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, rmSync, writeFileSync } from 'node:fs';
import { loadavg } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { childrenOf, readProcessTitle } from '../../../src/base/busy-process.ts';
import { REAL_HEARTBEATS } from '../../harness/cluster.ts';
import { isAlive } from '../../harness/platform.ts';
import { SAFEKEEPERS } from './faults.ts';
import { noHosts, SickCluster, stopwatch, until } from './sick-cluster.ts';
import { TestClocks } from './test-clocks.ts';

/** This many busy processes raise the load average to 50 within about this many seconds. */
const OVERLOAD = { processCount: 140, seconds: 30 };

void describe('a cluster recovers when a host is up but cannot do its work', { skip: noHosts }, () => {
  let sick: SickCluster;
  let clocks: TestClocks;
  const addressesOf = (names: readonly string[]): string[] => names.map((name) => sick.cluster.hosts.get(name).address);

  before(async () => {
    clocks = new TestClocks();
    sick = await SickCluster.start({}, clocks.set('control', 0));
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(sick.cluster.logs());
  });
  after(() => sick.cluster.destroy().finally(() => clocks.close()));

  const CUTS = [
    ['agent', 'the safekeepers', () => addressesOf(SAFEKEEPERS), /does not connect it with safekeeper/],
    ['pageserver', 'the object store', () => [sick.cluster.hosts.outside], /cannot read from the object store/],
    ['agent', 'the proxy', () => addressesOf(['proxy-1']), /does not connect it with proxy-1/],
    ['pageserver', 'the agents', () => addressesOf(['agent-1', 'agent-2']), /does not connect it with agent/],
  ] as const;
  for (const [role, peers, addresses, problem] of CUTS) {
    test(`moves the work of the ${role} that reaches control but not ${peers}`, async (context) => {
      const name = (await sick[role]())!;
      await sick.survive(context, {
        begin: () => sick.block(name, addresses()),
        isOver: async () => ![name, undefined].includes(await sick[role]()),
        whileSick: async () => {
          await sick.reported(name, problem);
          await sick.cluster.cli(['branches', 'create', `${role} without ${peers}`.replaceAll(' ', '-')]);
        },
      });
      await sick.healthy();
    });
  }

  test('moves the work of a pageserver whose port for pages is blocked', async (context) => {
    const name = (await sick.pageserver())!;
    await sick.survive(context, {
      begin: () => sick.drop(name, 'tcp sport 55421'),
      isOver: async () => ![name, undefined].includes(await sick.pageserver()),
      whileSick: () => sick.reported(name, /does not connect it with agent/),
    });
    await sick.healthy();
  });

  test("a proxy is not ready if it cannot reach the agents' port for client connections", async (context) => {
    const { cluster } = sick;
    await cluster.start('proxy-2', { STRATA_HEALTH_PORT: '55490' });
    const isReady = async () => (await fetch(`http://${cluster.hosts.get('proxy-2').address}:55490/readyz`)).ok;
    await until('the proxy is ready', isReady);
    await sick.survive(context, {
      begin: () => sick.drop('proxy-2', 'tcp dport 55440'),
      isOver: async () => !(await isReady()),
      whileSick: () => sick.reported('proxy-2', /does not connect it with agent.*other proxies take/),
    });
    await until('the proxy is ready again', isReady);
    await cluster.stop('proxy-2');
    await until('the proxy is down', async () => (await cluster.nodes()).some(({ state }) => state === 'down'));
    await cluster.cli(['cluster', 'remove', 'proxy-2']);
    await sick.healthy();
  });

  test('doctor names an agent whose large packets do not reach the safekeepers', async (context) => {
    const name = (await sick.agent())!;
    await sick.whileChecked(async (committing) => {
      const elapsed = stopwatch(context);
      const end = sick.drop(name, 'tcp dport 55410 meta length > 200');
      await sick.reported(name, /commits of endpoint .* wait/).finally(end);
      elapsed('doctor names the agent');
      await committing();
    });
    await sick.healthy();
  });

  for (const part of ['walsender', 'postmaster']) {
    test(`restarts a Postgres whose ${part} hangs`, async (context) => {
      const [postmaster] = sick.cluster.postmasters(sick.endpointId);
      const sender = childrenOf(postmaster!).find((pid) => readProcessTitle(pid).includes('walsender'))!;
      await sick.survive(context, {
        begin: () => (process.kill(part === 'walsender' ? sender : postmaster!, 'SIGSTOP'), () => {}),
        isOver: async () => !isAlive(postmaster!),
      });
      assert.match(JSON.stringify(await sick.cluster.api('GET', '/doctor')), new RegExp(`Postgres hung: its ${part}`));
    });
  }

  test('an endpoint that failed to start on one agent next wakes on another', async (context) => {
    const { cluster, endpointId, main } = sick;
    const name = (await sick.agent())!;
    await cluster.cli(['endpoints', 'suspend', endpointId]);
    const cacheDir = join(cluster.hosts.get(name).realDataDir, 'computes', endpointId);
    rmSync(cacheDir, { recursive: true });
    writeFileSync(cacheDir, '');
    const elapsed = stopwatch(context);
    await assert.rejects(cluster.sql(main, 'SELECT 1'));
    assert.equal(await cluster.sql(main, 'SELECT 1'), '1');
    elapsed('the endpoint is awake');
    assert.notEqual(await sick.agent(), name);
    rmSync(cacheDir, { force: true });
  });

  test('a load average of 50 causes no failover, evacuation or compute restart', async (context) => {
    const { cluster } = sick;
    cluster.addStandby();
    await (await cluster.launch('control-2', REAL_HEARTBEATS)).printed(/standing by/);
    const readLog = () => readFileSync(join(cluster.hosts.get('control').realDataDir, 'logs/platform.log'), 'utf8');
    const { length } = readLog();
    const session = await cluster.connect(sick.main);
    await sick.whileChecked(async () => {
      // Each busy loop starts when its standard input closes, so that all start together. `timeout` ends the loops if
      // this process cannot.
      const loop = ['120', 'sh', '-c', 'read line; while :; do :; done'];
      const burners = Array.from({ length: OVERLOAD.processCount }, () =>
        spawn('timeout', loop, { stdio: ['pipe', 'ignore', 'ignore'] }),
      );
      const exits = burners.map((burner) => once(burner, 'exit'));
      for (const { stdin } of burners) stdin.destroy();
      try {
        const endMs = performance.now() + OVERLOAD.seconds * 1000;
        while (performance.now() < endMs || loadavg()[0]! < 50) {
          assert.equal(burners[0]!.exitCode, null, 'the load average did not reach 50');
          await session.query('SELECT count(*) FROM bank');
          await sleep(200);
        }
        context.diagnostic(`load average ${loadavg()[0]}`);
      } finally {
        for (const burner of burners) burner.kill();
        await Promise.all(exits);
      }
    });
    await session.query('UPDATE bank SET amount = amount');
    await session.end();
    assert.doesNotMatch(readLog().slice(length), /node is (down|sick)|compute exited|attached a project/);
    assert.doesNotMatch(cluster.processes.get('control-2')!.output, /^ready$/m);
  });

  test('a standby control plane that hangs is reported as missing', async (context) => {
    const lacksStandby = async () => (await sick.risks()).includes('no standby');
    await until('the standby counts', async () => !(await lacksStandby()));
    await sick.survive(context, {
      begin: () => (sick.cluster.signal('control-2', 'SIGSTOP'), () => sick.cluster.signal('control-2', 'SIGCONT')),
      isOver: lacksStandby,
    });
    await until('the standby counts again', async () => !(await lacksStandby()));
  });

  test('replaces a leader whose clock jumps two days ahead, before it hands out unusable tokens', async (context) => {
    const { cluster, main } = sick;
    const old = cluster.processes.get('control')!;
    await sick.survive(context, {
      begin: () => (clocks.set('control', 2 * 24 * 3600), () => {}),
      isOver: async () => !old.isRunning && /^ready$/m.test(cluster.processes.get('control-2')!.output),
    });
    assert.match(old.output, /clock of this control plane is 172\d+ s ahead of the other clocks/);
    cluster.leader = 'control-2';
    await cluster.sql(main, 'UPDATE bank SET amount = amount');
    await cluster.cli(['branches', 'create', 'later']);
    assert.equal(await cluster.sql(await cluster.connectionString('later'), 'SELECT count(*) FROM bank'), '10');
  });

  test("removing an unreachable agent from the cluster stops its primary's commits", async (context) => {
    const { cluster } = sick;
    const name = (await sick.agent())!;
    const session = await cluster.connect(sick.main);
    const elapsed = stopwatch(context);
    sick.block(name, addressesOf([cluster.leader]));
    await until('the agent is down', async () => (await sick.agent()) === undefined);
    elapsed('the agent is down');
    await session.query('UPDATE bank SET amount = amount');
    await cluster.cli(['cluster', 'remove', name]);
    const committed = session.query('UPDATE bank SET amount = amount').then(
      () => true,
      () => false,
    );
    assert.equal(await Promise.race([committed, sleep(3000, false)]), false);
    await cluster.kill(name);
    assert.equal(await cluster.sql(sick.main, 'SELECT count(*) FROM bank'), '10');
  });
});
