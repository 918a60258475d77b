/** Follows a source by both methods in a cluster, while an agent and the leading control plane fail. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { waitUntil } from '../../harness/platform.ts';

const skip = noMinio || (hasNamespaces && 'the source listens only on loopback');
const ROWS = 'SELECT count(*), sum(id) FROM orders';

test(
  'following survives the loss of the leader and of an agent, and ends in a cutover',
  slow(skip),
  async (context) => {
    const cluster = await TestCluster.start({ agents: 2 });
    context.after(() => cluster.destroy());
    await using source = await FollowedSource.create();
    await source.sql('CREATE TABLE orders (id serial PRIMARY KEY)');
    const first = await cluster.connectionString();
    cluster.addStandby();
    // Start a standby with a short heartbeat timeout. The first leader would take minutes to notice a silent agent, so
    // the test fails the agent only after this standby has taken over.
    const standby = await cluster.launch('control-2', { STRATA_TEST_MISSED_HEARTBEATS: '12' });
    const follows: Follow[] = [];
    for (const method of ['logical', 'physical']) {
      const body = { follow: { name: method, method, connection_string: source.url() } };
      follows.push((await cluster.api<{ follow: Follow }>('POST', '/follows', body)).follow);
    }
    const catchUp = async (): Promise<void> => {
      const lsn = await source.sql('SELECT pg_current_wal_lsn()');
      const isCurrent = async (): Promise<boolean> => {
        const now = (await cluster.api<{ follows: Follow[] }>('GET', '/follows')).follows;
        const tests = now.map(
          (each) => `'${(each.state === 'following' && each.applied_lsn) || '0/0'}' >= pg_lsn '${lsn}'`,
        );
        return (await source.sql(`SELECT ${tests.join(' AND ')}`)) === 't';
      };
      await waitUntil(isCurrent, 'both branches have caught up', 60_000).catch(async (error: Error) =>
        assert.fail(`${error.message}: ${await cluster.http('GET', '/api/v2/follows')}`),
      );
    };

    const writer = await source.connect();
    const stopWrites = new AbortController();
    const writes = (async () => {
      for (; !stopWrites.signal.aborted; await sleep(50)) await writer.query('INSERT INTO orders DEFAULT VALUES');
    })();
    try {
      await catchUp();
      await standby.printed(/standing by/);
      await cluster.kill(cluster.leader);
      await standby.printed(/^ready$/m);
      cluster.leader = 'control-2';
      await catchUp();
      const isFollower = (id: string): boolean => !first.includes(id);
      await cluster.kill((await cluster.nodes()).find((node) => node.endpoint_ids?.some(isFollower))!.name);
      await catchUp();
    } finally {
      stopWrites.abort();
      await writes;
    }

    for (const { project_id: project } of follows) {
      await cluster.api('POST', `/projects/${project}/follow/cutover`, { timeout_seconds: 30, watch_seconds: 0 });
      const query = 'database_name=shop&role_name=stratadb_owner';
      const { uri } = await cluster.api<{ uri: string }>('GET', `/projects/${project}/connection_uri?${query}`);
      assert.equal(await cluster.sql(uri, ROWS), await source.sql(ROWS));
      await cluster.sql(uri, 'INSERT INTO orders DEFAULT VALUES');
    }
    assert.deepEqual(await source.replicationObjects(), []);
  },
);
