/** Tests a cluster in which the clock of one host is wrong. The tests depend on their order. */
import assert from 'node:assert/strict';
import { after, afterEach, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { History, prepare } from '../../harness/checked-writers.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { stopwatch, until, whileChecked } from './sick-cluster.ts';
import { TestClocks } from './test-clocks.ts';

const START_TIME = 'SELECT pg_postmaster_start_time()::text';

void describe('a cluster detects and survives wrong clocks', slowIf(!hasNamespaces, noMinio), () => {
  let cluster: TestCluster;
  let clocks: TestClocks;
  let main: string;
  let startedAt: string;
  const history = new History();

  const launch = (name: string, seconds: number) => cluster.launch(name, clocks.set(name, seconds));
  const doctor = async (): Promise<string> => JSON.stringify(await cluster.api('GET', '/doctor'));

  /**
   * Waits until the leading control plane has resigned and `successor` has taken over. Checks that the old leader
   * printed `reason`, that all nodes are up, and that Postgres was not restarted.
   */
  async function assertResigns(successor: string, reason: RegExp): Promise<void> {
    const old = cluster.processes.get(cluster.leader)!;
    await until('the leader has exited', () => !old.isRunning);
    assert.match(old.output, reason);
    await cluster.processes.get(successor)!.printed(/^ready$/m);
    cluster.leader = successor;
    await until('all nodes are up', async () => (await cluster.nodes()).every(({ state }) => state === 'up'));
    assert.equal(await cluster.sql(main, START_TIME), startedAt);
  }

  /** Defines a test that runs while clients look for lost commits and stale reads. */
  function checkedTest(name: string, work: () => Promise<void>): void {
    test(name, (context) =>
      whileChecked(cluster, main, history, async (committing) => {
        const elapsed = stopwatch(context);
        await work();
        elapsed('the clock is reported or the leader is replaced, with the restarts of the test');
        await committing();
      }),
    );
  }

  before(async () => {
    clocks = new TestClocks();
    cluster = await TestCluster.start();
    main = await cluster.connectionString();
    await prepare(() => cluster.connect(main));
    startedAt = await cluster.sql(main, START_TIME);
    cluster.addStandby();
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(cluster.logs());
  });
  after(() => cluster.destroy().finally(() => clocks.close()));

  checkedTest('without a standby, a leader with a fast clock keeps leading, and is reported', async () => {
    await cluster.kill('control');
    await (await launch('control', 120)).printed(/^ready$/m);
    assert.match(
      await doctor(),
      /"about":"control","problem":"the leader's clock is 1[12]\d s ahead of the other clocks/,
    );
    assert.equal(await cluster.http('GET', '/health'), '{"status":"ready","problems":["clock"]}');
    assert.match(await cluster.http('GET', '/metrics'), /^strata_node_problem\{process="control",problem="clock"\} 1/m);
  });

  checkedTest('a leader with a fast clock resigns when a standby starts, and never leads again', async () => {
    await launch('control-2', 0);
    await assertResigns('control-2', /clock of this control plane is 1[12]\d s ahead of the other clocks/);
    const standby = await launch('control', 120);
    await standby.printed(/standing by/);
    await sleep(5000);
    assert.doesNotMatch(standby.output, /^ready$/m);
    assert.equal(await cluster.http('GET', '/health'), '{"status":"ready"}');
  });

  checkedTest("replaces a leader whose clock is so far behind that it rejects the nodes' tokens", async () => {
    await cluster.kill('control');
    await cluster.kill('control-2');
    cluster.leader = 'control';
    await (await launch('control', -3600)).printed(/waiting for/);
    const printed = () => cluster.cli(['doctor']).catch((error: unknown) => error as { stdout: string });
    await until('doctor reports the clock', async () =>
      /leader's clock is 3\d+ s behind/.test((await printed()).stdout),
    );
    await launch('control-2', 0);
    await assertResigns('control-2', /is 3\d+ s behind/);
  });

  checkedTest('doctor names a proxy whose clock jumps, and the control plane does not fail over', async () => {
    await (await launch('control', 0)).printed(/standing by/);
    await cluster.stop('proxy-1');
    await (await launch('proxy-1', 0)).printed(/^ready$/m);
    clocks.set('proxy-1', -100);
    await until('doctor reports the clock', async () => /"proxy-1".* is \d+ s behind the other/.test(await doctor()));
    assert(cluster.processes.get('control-2')!.isRunning);
  });
});
