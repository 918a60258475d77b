/**
 * Tests one cluster with two agents. The tests depend on their order. `npm run test:hosts` runs them in network
 * namespaces.
 */
import assert from 'node:assert/strict';
import { globSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { NodeRole } from '../../../src/api/cluster-options.ts';
import type { BranchCreated } from '../../../src/api/v2/branches.ts';
import type { EndpointResponse } from '../../../src/api/v2/endpoints.ts';
import type { SafekeeperList } from '../../../src/api/v2/safekeepers.ts';
import { readCacheUse, readLending } from '../../../src/compute/pgdata/page-map.ts';
import { noMinio } from '../../clients/programs.ts';
import { isSlowRun, scaled, slowIf } from '../../extent.ts';
import { generator, History, prepare, startWriters } from '../../harness/checked-writers.ts';
import { REAL_HEARTBEATS, TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { waitUntil } from '../../harness/platform.ts';

const START_TIME = 'SELECT pg_postmaster_start_time()::text';
const PATIENCE_MS = 240_000;
const isShort = !isSlowRun && !hasNamespaces;
/** Faults last seconds, during which writers at full speed would only waste CPU time. */
const PAUSE_MS = isShort ? 100 : 0;
const noNamespaces = !hasNamespaces && 'only in "npm run test:hosts"';

void describe('a cluster on several hosts serves branches and survives failures', { skip: noMinio }, () => {
  let cluster: TestCluster;
  let main: string;
  let mainId: string;
  let replica: string;
  let project: string;
  const history = new History();
  const idOf = (connectionString: string): string => /ep-[a-z0-9-]+/.exec(connectionString)![0];
  const until = (what: string, condition: () => boolean | Promise<boolean>) =>
    waitUntil(async () => (await condition()) || sleep(100, false), what, PATIENCE_MS);
  const stateOf = async (name: string) => (await cluster.nodes()).find((node) => node.name === name)?.state;
  const shows = (uri: string, sql: string, rows: string) =>
    until(`${sql} shows ${rows}`, async () => (await cluster.sql(uri, sql).catch(() => undefined)) === rows);

  /**
   * Injects a fault while clients write, and checks that no acknowledged commit is lost. `committing` resolves once
   * more commits have been acknowledged.
   */
  async function underLoad(fault: (committing: () => Promise<void>) => Promise<void>): Promise<void> {
    const writers = startWriters(() => cluster.connect(main), history, generator(history.acknowledged), PAUSE_MS);
    const committing = (): Promise<void> => {
      const count = history.acknowledged;
      return until('commits are acknowledged', () => history.acknowledged >= count + 12);
    };
    try {
      await committing();
      await fault(committing);
      await committing();
    } finally {
      await writers.stop();
    }
    await despiteFailovers(async () => {
      const client = await cluster.connect(main);
      await history.check(client, history.snapshot(), 'after the fault').finally(() => client.end());
    });
  }

  /**
   * Retries `work`, because on an overloaded machine the control plane may declare a healthy agent down and end its
   * sessions.
   */
  async function despiteFailovers<T>(work: () => Promise<T>): Promise<T> {
    for (const deadline = Date.now() + PATIENCE_MS; ; await sleep(200)) {
      try {
        return await work();
      } catch (error) {
        if (error instanceof assert.AssertionError || Date.now() > deadline) throw error;
      }
    }
  }

  const primaryAgent = () =>
    despiteFailovers(async () => (await cluster.agentOf(mainId)) ?? Promise.reject(new Error()));

  before(async () => {
    cluster = await TestCluster.start({ agents: 2 });
    main = await cluster.connectionString();
    mainId = idOf(main);
    project = `/projects/${(await cluster.api<{ projects: { id: string }[] }>('GET', '/projects')).projects[0]!.id}`;
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(cluster.logs());
  });
  after(() => cluster.destroy());

  test("a cluster serves queries, and a new branch has its parent's data", scaled(), async () => {
    await cluster.sql(main, `CREATE TABLE items (id int PRIMARY KEY, "$" text); INSERT INTO items VALUES (1, 'one')`);
    await prepare(() => cluster.connect(main));
    await cluster.cli(['branches', 'create', 'dev']);
    const dev = await cluster.connectionString('dev');
    assert.equal(await cluster.sql(dev, `INSERT INTO items VALUES (2, 'two'); SELECT count(*) FROM items`), '2');
    assert.equal(await cluster.sql(main, 'SELECT count(*) FROM items'), '1');
    assert.equal(await cluster.agentOf(idOf(dev)), await primaryAgent(), "a new branch starts on its parent's agent");
    assert.match((await cluster.cli(['status'])).stdout, /^confinement +(none|landlock|namespaces|full) on agent-\d/m);
    const { confinement } = await cluster.api<{ confinement: { reason?: string } }>('GET', '/compute_resources');
    assert.doesNotMatch(confinement.reason ?? '', /release without confinement/);
  });

  test("a new branch borrows pages from its parent's compute in a cluster", slowIf(!hasNamespaces), async () => {
    // Fill more than 1,024 pages, so that the branch does not share its parent's base (shared page cache).
    await cluster.sql(main, 'CREATE TABLE lent WITH (fillfactor = 10) AS SELECT generate_series(1, 30000) AS n');
    await cluster.sql(main, 'CHECKPOINT');
    await cluster.cli(['branches', 'create', 'borrower']);
    const borrower = await cluster.connectionString('borrower');
    await cluster.sql(borrower, 'SELECT 1');
    const { realDataDir } = cluster.hosts.get(await primaryAgent());
    const pageMap = globSync(join(realDataDir, 'computes', idOf(borrower), 'instance-*', 'pages.map'))[0]!;
    await waitUntil(() => readLending(pageMap).isBorrowing === 1, 'the branch has a lender', PATIENCE_MS);
    await cluster.sql(main, 'DELETE FROM lent WHERE n > 20000');
    await cluster.sql(main, 'CHECKPOINT');
    assert.equal(await cluster.sql(borrower, 'SELECT count(*) FROM lent'), '30000');
    assert(readCacheUse(pageMap)!.borrowed > 0);
    await cluster.cli(['branches', 'delete', '--yes', 'borrower']);
    await cluster.sql(main, 'DROP TABLE lent');
  });

  test(
    'a restricted branch and its child reject the passwords of each other in a cluster',
    slowIf(!hasNamespaces),
    async () => {
      const create = (branch: object) =>
        cluster.api<BranchCreated>('POST', `${project}/branches`, {
          branch,
          endpoints: [{ type: 'read_write' }],
        });
      const parent = await create({ restricted: true });
      const child = await create({ parent_id: parent.branch.id });
      const urls = [parent, child].map((each) => new URL(each.connection_uris![0]!.connection_uri));
      for (const [index, url] of urls.entries()) {
        assert.equal(await cluster.sql(url.href, 'SELECT 1'), '1');
        for (const href of [url.href, url.href.replace(idOf(url.href), `${idOf(url.href)}-pooler`)]) {
          const wrong = href.replace(url.password, urls[1 - index]!.password);
          await assert.rejects(cluster.sql(wrong, 'SELECT 1'), /password authentication failed/);
        }
      }
      for (const { branch } of [child, parent]) {
        const path = `${project}/branches/${branch.id}`;
        await cluster.api('PATCH', path, { branch: { restricted: false, protected: false } });
        await cluster.api('DELETE', `${path}?hard_delete=true`);
      }
    },
  );

  test('a cluster lists its nodes and serves their logs', async () => {
    const { stdout } = await cluster.cli(['cluster', 'status']);
    for (const name of cluster.processes.keys()) {
      if (name !== 'control')
        assert.match(stdout, new RegExp(`^${name} +${cluster.hosts.get(name).address}:\\d+ `, 'm'));
    }
    assert.match((await cluster.cli(['logs', 'main'])).stdout, /ready to accept connections/);
    assert.match((await cluster.cli(['status'])).stdout, /^nodes +(\d+) of \1 up$/m);
    await assert.rejects(cluster.cli(['safekeepers', 'add']), /three member safekeepers: to add a spare/);
  });

  test("branch_diff_rows returns a branch's changed rows in a cluster", slowIf(!hasNamespaces), async () => {
    const dev = await cluster.connectionString('dev');
    assert.equal(
      await cluster.sql(dev, `SELECT after::text FROM neon_local_pg.branch_diff_rows('dev', 'public.items')`),
      '{"$": "two", "id": "2"}',
    );
  });

  test('a replica runs on a different agent than its primary', scaled(), async () => {
    const path = `${project}/endpoints`;
    const { endpoint: primary } = await cluster.api<EndpointResponse>('GET', `${path}/${mainId}`);
    const body = { endpoint: { branch_id: primary.branch_id, type: 'read_only' } };
    const { endpoint } = await cluster.api<EndpointResponse>('POST', path, body);
    replica = await cluster.connectionString(endpoint.id);
    await cluster.sql(main, `INSERT INTO items VALUES (3, 'three')`);
    await shows(replica, 'SELECT max(id) FROM items', '3');
    const agents = [await cluster.agentOf(mainId), await cluster.agentOf(endpoint.id)];
    assert.deepEqual(new Set(agents), new Set(['agent-1', 'agent-2']));
  });

  test('local and remote agents pass the agent contract tests', slowIf(!hasNamespaces), async (context) => {
    await (await import('./agent-contract.ts')).testAgentContract(context, cluster);
  });

  test('schema-only branches and branch resets work in a cluster', slowIf(!hasNamespaces), async () => {
    await cluster.api('POST', `${project}/branches`, {
      branch: { name: 'empty', init_source: 'schema-only' },
      endpoints: [{ type: 'read_write' }],
    });
    await shows(await cluster.connectionString('empty'), 'SELECT count(*) FROM items', '0');
    await cluster.cli(['branches', 'reset', 'dev']);
    assert.equal(await cluster.sql(await cluster.connectionString('dev'), 'SELECT max(id) FROM items'), '3');
  });

  test(
    'a merge works across two agents after one of them has been restarted cleanly',
    slowIf(!hasNamespaces),
    async () => {
      const name = await primaryAgent();
      await underLoad(async () => assert.equal(await cluster.stop(name), 0));
      await cluster.start(name);
      await until('the agent is back', async () => (await stateOf(name)) === 'up');
      await cluster.cli(['branches', 'create', 'target']);
      const target = await cluster.connectionString('target');
      await cluster.sql(target, 'SELECT 1');
      const dev = await cluster.connectionString('dev');
      await cluster.sql(dev, `INSERT INTO items VALUES (0, 'zero')`);
      // `target` has started beside its parent, which has left the restarted agent. `dev` has returned to that agent.
      assert.notEqual(await cluster.agentOf(idOf(target)), name);
      assert.equal(await cluster.agentOf(idOf(dev)), name);
      await cluster.cli(['branches', 'merge', 'dev', '--into', 'target']);
      assert.equal(await cluster.sql(target, 'SELECT "$" FROM items WHERE id = 0'), 'zero');
      // Bring `dev` up to date by merging `target` into it. The fast-forward below is possible only if `dev` has all of
      // `target`'s changes.
      await cluster.cli(['branches', 'merge', 'target', '--into', 'dev']);
      await cluster.sql(await cluster.connectionString('dev'), 'DELETE FROM items WHERE id = 0');
      await cluster.cli(['branches', 'merge', 'dev', '--into', 'target', '--fast-forward']);
      assert.equal(await cluster.sql(target, 'SELECT count(*) FROM items WHERE id = 0'), '0');
      assert.match((await cluster.cli(['logs'])).stdout, /moving a compute/);
    },
  );

  test('a misconfigured node is rejected with the cause', slowIf(!hasNamespaces), async () => {
    const fails = async (host: string, args: readonly string[], env: NodeJS.ProcessEnv, message: RegExp) => {
      const started = cluster.spawn(host, args, env);
      assert.equal(await started.exited, 1, started.output);
      assert.match(started.output, message);
    };
    const token = async (role: NodeRole) => ({ STRATA_JOIN_TOKEN: await cluster.joinToken(role) });
    await fails('spare-1', ['run', 'agent'], {}, /has not joined a cluster/);
    await fails('control', ['start'], {}, /belongs to a role of a cluster/);
    await fails('control', ['run', 'proxy'], await token('proxy'), /belongs to the role control, not proxy/);
    const init = (url: string) => ['cluster', 'init', '--object-store', url];
    await fails('control', init(cluster.objectStoreUrl()), { STRATA_STATE: cluster.metadataUrl }, /already holds/);
    await cluster.sql(cluster.metadataUrl, 'CREATE DATABASE other');
    const other = { STRATA_STATE: cluster.metadataUrl.replace(/postgres$/, 'other') };
    await fails('spare-3', init(cluster.objectStoreUrl('missing')), other, /check the name of the bucket/);
    await fails('spare-3', init(cluster.objectStoreUrl()), other, /belongs to another platform/);
    assert.equal((await cluster.nodes()).length, cluster.processes.size - 1);
  });

  test('no commit is lost when the pageserver is killed', slowIf(!hasNamespaces), () =>
    underLoad(async () => {
      await cluster.kill('pageserver-1');
      await cluster.start('pageserver-1');
    }),
  );

  test('a pageserver whose disk is lost is replaced', slowIf(!hasNamespaces), async () => {
    await underLoad(async () => {
      await cluster.kill('pageserver-1');
      rmSync(cluster.hosts.get('pageserver-1').realDataDir, { recursive: true });
      await cluster.start('pageserver-1', { STRATA_JOIN_TOKEN: await cluster.joinToken('pageserver') });
    });
    await cluster.cli(['branches', 'create', 'cold']);
    const client = await cluster.connect(await cluster.connectionString('cold'));
    await history.check(client, history.snapshot(), 'on a new branch').finally(() => client.end());
  });

  test('computes keep serving while the control plane is down, and it resumes managing them', scaled(), async () => {
    const startedAt = await cluster.sql(main, START_TIME);
    await underLoad(async (committing) => {
      await cluster.kill('control');
      await committing();
      // No compute has read `pg_description`, so its pages come from the pageserver.
      assert.equal(await cluster.sql(main, 'SELECT count(*) > 1000 FROM pg_description'), 'true');
      if (!isShort) {
        await cluster.kill('safekeeper-1');
        await cluster.start('safekeeper-1');
        await cluster.kill('safekeeper-2');
        // With safekeeper-2 down, these commits need safekeeper-1, which restarted while the control plane was down.
        await committing();
        await cluster.start('safekeeper-2');
      }
      await cluster.start('control', REAL_HEARTBEATS);
    });
    await primaryAgent();
    const log = readFileSync(join(cluster.hosts.get('control').realDataDir, 'logs/platform.log'), 'utf8');
    // Check that Postgres was not restarted, unless an agent missed its heartbeats. That happens on an overloaded
    // machine, and the endpoint may then have moved to the other agent.
    if (!/"node":"agent-\d","reason":"it has missed/.test(log)) {
      assert.equal(await despiteFailovers(() => cluster.sql(main, START_TIME)), startedAt);
    }
  });

  /**
   * Calls `lose` to make a compute agent fail while its primary has an open transaction. Checks that this transaction
   * can never commit once a new primary has started.
   */
  async function loseAgent(lose: (name: string) => unknown, restore: (name: string) => unknown): Promise<void> {
    const { old, stale } = await despiteFailovers(async () => {
      const client = await cluster.connect(main);
      await client.query(`BEGIN; INSERT INTO items VALUES (4, 'stale')`);
      return { old: await primaryAgent(), stale: client };
    });
    await underLoad(async (committing) => {
      await lose(old);
      await until('the agent is down', async () => (await stateOf(old)) === 'down');
      await committing();
      assert.notEqual(await cluster.agentOf(mainId), old);
      await restore(old);
      await until('the agent is back', async () => (await stateOf(old)) === 'up');
    });
    await assert.rejects(stale.query('COMMIT'));
    await until('one primary is left', () => cluster.postmasterCount(mainId) === 1);
    for (const uri of [main, replica]) await shows(uri, 'SELECT max(id) FROM items', '3');
  }

  test('an endpoint moves off a hung agent, and its old primary stops when that resumes', () =>
    loseAgent(
      (name) => cluster.signal(name, 'SIGSTOP'),
      (name) => cluster.signal(name, 'SIGCONT'),
    ));

  test('an endpoint wakes on another agent when its agent is killed', slowIf(!hasNamespaces), () =>
    loseAgent(
      (name) => cluster.kill(name),
      (name) => cluster.start(name),
    ),
  );

  test("an endpoint wakes on another agent when its agent's host is partitioned", { skip: noNamespaces }, () =>
    loseAgent(
      (name) => cluster.hosts.get(name).setCut(true),
      (name) => cluster.hosts.get(name).setCut(false),
    ),
  );

  test(
    "a replica drops its primary's locks when the primary's agent is killed",
    slowIf(!hasNamespaces),
    async (context) => {
      await cluster.cli(['endpoints', 'suspend', idOf(replica)]);
      const locker = await cluster.connect(main);
      // After a failure, the lock would block the following tests.
      context.after(() => locker.end());
      await locker.query('BEGIN; LOCK TABLE items');
      // This commit also sends the lock's WAL record to the replica.
      await cluster.sql(main, 'UPDATE register SET value = value');
      const locks = `SELECT count(*) FROM pg_locks WHERE mode = 'AccessExclusiveLock'`;
      const name = await primaryAgent();
      // Placement avoids an agent that has just failed, even if the replica then runs beside its primary.
      await until('the replica wakes on another agent', async () => {
        await shows(replica, locks, '1');
        if ((await cluster.agentOf(idOf(replica))) !== name) return true;
        await cluster.cli(['endpoints', 'suspend', idOf(replica)]);
        return false;
      });
      await cluster.kill(name);
      await shows(replica, locks, '0');
      await cluster.start(name);
    },
  );

  for (const name of ['control', 'safekeeper-1', 'pageserver-1']) {
    test(`computes keep running while the cluster node ${name} is unreachable`, { skip: noNamespaces }, () =>
      underLoad(async (committing) => {
        const startedAt = await cluster.sql(main, START_TIME);
        cluster.hosts.get(name).setCut(true);
        await sleep(15_000); // Wait long enough for every connection to the partitioned host to be dropped.
        await committing();
        cluster.hosts.get(name).setCut(false);
        await until('all nodes are up', async () => (await cluster.nodes()).every(({ state }) => state === 'up'));
        assert.equal(await cluster.sql(main, START_TIME), startedAt);
      }),
    );
  }

  const safekeepers = () => cluster.api<SafekeeperList>('GET', '/safekeepers');
  const membersAre = (ids: string) =>
    until(
      `the safekeepers are ${ids}`,
      async () => (await safekeepers()).safekeepers.map(({ id }) => id).join() === ids,
    );
  const diskOf = (host: string): string => cluster.hosts.get(host).realDataDir;

  async function startWithEmptyDisk(host: string): Promise<void> {
    renameSync(diskOf(host), `${diskOf(host)}.lost`);
    await cluster.start(host, { STRATA_JOIN_TOKEN: await cluster.joinToken('safekeeper') });
  }

  async function startWithLostDisk(host: string): Promise<void> {
    await cluster.kill(host);
    renameSync(diskOf(host), `${diskOf(host)}.new`);
    renameSync(`${diskOf(host)}.lost`, diskOf(host));
    await cluster.start(host);
  }

  test(
    'a safekeeper that has lost its disk rejoins the quorum under a new node ID',
    slowIf(!hasNamespaces),
    async () => {
      const dev = await cluster.connectionString('dev');
      await despiteFailovers(() => cluster.sql(dev, 'CREATE TABLE IF NOT EXISTS asleep AS SELECT 7'));
      await cluster.cli(['endpoints', 'suspend', idOf(dev)]);
      await underLoad(async (committing) => {
        await cluster.kill('safekeeper-3');
        await startWithEmptyDisk('safekeeper-3');
        await membersAre('1,2,4');
        await cluster.kill('safekeeper-1'); // with safekeeper 1 down, a commit needs the newly added safekeeper
        await committing();
        await shows(dev, 'TABLE asleep', '7');
        await cluster.start('safekeeper-1');
      });
      assert.equal(await stateOf('safekeeper-3'), undefined);
    },
  );

  test('a replaced safekeeper does not count toward a quorum if it comes back', slowIf(!hasNamespaces), () =>
    underLoad(async () => {
      await startWithLostDisk('safekeeper-3');
      await cluster.processes.get('safekeeper-3')!.printed(/no longer knows this safekeeper/);
      await cluster.kill('safekeeper-1');
      await sleep(1000);
      const { acknowledged } = history;
      await sleep(3000);
      assert.equal(history.acknowledged, acknowledged);
      await cluster.kill('safekeeper-3');
      rmSync(diskOf('safekeeper-3'), { recursive: true });
      renameSync(`${diskOf('safekeeper-3')}.new`, diskOf('safekeeper-3'));
      await Promise.all([cluster.start('safekeeper-1'), cluster.start('safekeeper-3')]);
    }),
  );

  test('safekeepers are not replaced automatically if two lose their disks', slowIf(!hasNamespaces), () =>
    underLoad(async () => {
      const hosts = ['safekeeper-1', 'safekeeper-2'];
      const { version } = await safekeepers();
      for (const host of hosts) await cluster.kill(host);
      for (const host of hosts) await startWithEmptyDisk(host);
      await sleep(3000);
      assert.equal((await safekeepers()).version, version);
      assert.match((await cluster.cli(['cluster', 'status'])).stdout, /^safekeeper-6 .* up \(spare\)/m);
      await assert.rejects(cluster.cli(['safekeepers', 'replace', '1']), /while safekeeper 2 is down/);
      await Promise.all(hosts.map(startWithLostDisk));
      await assert.rejects(cluster.cli(['safekeepers', 'remove', '1']), /is a member, not a spare/);
      await cluster.cli(['safekeepers', 'remove', '5', '6']);
      await until('all nodes are up', async () => (await cluster.nodes()).every(({ state }) => state === 'up'));
      await membersAre('1,2,4');
    }),
  );

  test('a safekeeper replacement is finished after the control plane is killed', slowIf(!hasNamespaces), () =>
    underLoad(async () => {
      await assert.rejects(cluster.cli(['safekeepers', 'replace', '1']), /no spare can replace safekeeper 1/);
      await cluster.start('safekeeper-7');
      await until('the spare is up', async () => (await stateOf('safekeeper-7')) === 'up');
      await cluster.api('POST', '/safekeepers/change', { change: { kind: 'replace', ids: [1] } });
      await cluster.kill('control');
      await cluster.start('control', { ...REAL_HEARTBEATS, STRATA_REPLACE_SAFEKEEPER_AFTER: '10' });
      await membersAre('2,4,7');
      await cluster.kill('safekeeper-1');
    }),
  );

  test(
    'an unresponsive safekeeper is replaced by a spare that then serves all WAL',
    slowIf(!hasNamespaces),
    async () => {
      await cluster.start('safekeeper-8');
      await underLoad(async () => {
        if (hasNamespaces) cluster.hosts.get('safekeeper-2').setCut(true);
        else cluster.signal('safekeeper-2', 'SIGSTOP');
        await membersAre('4,7,8');
        await cluster.kill('safekeeper-2');
      });
      await cluster.sql(main, `INSERT INTO items VALUES (5, 'five')`);
      await shows(replica, 'SELECT max(id) FROM items', '5');
      await cluster.cli(['branches', 'create', 'replaced']);
      const client = await cluster.connect(await cluster.connectionString('replaced'));
      await history.check(client, history.snapshot(), 'on a new branch').finally(() => client.end());
    },
  );
});
