/** Tests a sharded branch on a cluster with three agents and two proxies. */
import assert from 'node:assert/strict';
import { after, afterEach, before, describe, test } from 'node:test';
import type { BranchCreated } from '../../../src/api/v2/branches.ts';
import type { RowDifference } from '../../../src/api/v2/diffs.ts';
import type { ShardList } from '../../../src/api/v2/shards.ts';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { Ledger, LEDGER_DECLARATION, LEDGER_SCHEMA, TENANTS } from '../shards/accounts.ts';
import { mark } from '../shards/twin-projects.ts';

void describe("a sharded branch works across a cluster's hosts and proxies", slow(noMinio), () => {
  let cluster: TestCluster;
  let path: string;
  let urls: string[];
  let connectionCount = 0;
  const ledger = new Ledger(() => cluster.connect(urls[connectionCount++ % urls.length]!));
  const change = (action: string) => cluster.api<ShardList>('POST', `${path}/${action}`, { timeout_ms: 120_000 });

  before(async () => {
    cluster = await TestCluster.start({ agents: 3, proxies: 2 });
    const { projects } = await cluster.api<{ projects: { id: string }[] }>('GET', '/projects');
    const { branches } = await cluster.api<{ branches: { id: string }[] }>(
      'GET',
      `/projects/${projects[0]!.id}/branches`,
    );
    path = `/projects/${projects[0]!.id}/branches/${branches[0]!.id}/shards`;
    await cluster.sql(await cluster.connectionString(), LEDGER_SCHEMA);
    await cluster.api('POST', path, LEDGER_DECLARATION);
    const url = await cluster.connectionString();
    urls = ['proxy-1', 'proxy-2'].map((name) => url.replace(new URL(url).hostname, cluster.hosts.get(name).address));
  });
  afterEach(async (context) => {
    await ledger.stop();
    if ('passed' in context && context.passed === false) console.error(cluster.logs());
  });
  after(() => cluster.destroy());

  test('clients of both proxies see no errors while shards are split and splits are undone', async () => {
    ledger.start();
    for (const action of ['s1/split', 's2/split', 's3/undo', 's1/split']) {
      await ledger.progress(20);
      await change(action);
    }
    await ledger.progress(20);
    await ledger.stop();
    assert.deepEqual(ledger.errors, []);
    await ledger.verify();
    const { shards } = await cluster.api<ShardList>('GET', path);
    const agents = await Promise.all(shards.map((shard) => cluster.agentOf(shard.endpoint_id!)));
    assert.deepEqual(new Set(agents), new Set(['agent-1', 'agent-2', 'agent-3']));
  });

  test('a proxy that misses a shard split, or its undo, still reads from the right shards', async () => {
    const idle = await cluster.connect(urls[1]!);
    for (const [index, action] of ['s2/split', 's5/undo'].entries()) {
      await change(action);
      for (const tenant of TENANTS)
        await cluster.sql(
          urls[0]!,
          `UPDATE accounts SET plan = ${index === 0 ? 'NULL' : 1} WHERE tenant_id = ${tenant}`,
        );
      for (const tenant of TENANTS) {
        const { rows } = await idle.query('SELECT plan FROM accounts WHERE tenant_id = $1', [tenant]);
        assert.deepEqual(rows, [{ plan: index === 0 ? null : 1 }]);
      }
    }
    await idle.end();
  });

  test('after DDL through one proxy, the other proxy routes statements by the new schema', async () => {
    await cluster.sql(urls[0]!, 'CREATE TABLE notes (tenant_id bigint NOT NULL, owner bigint NOT NULL)');
    const other = await cluster.connect(urls[1]!);
    const insert = async (tenant: number): Promise<unknown> =>
      other
        .query({ name: 'insert', text: 'INSERT INTO notes VALUES ($1, $2)', values: [tenant, 0] })
        .catch((error: { code?: string }) => (error.code === '40001' ? insert(tenant) : Promise.reject(error)));
    for (const tenant of TENANTS) await insert(tenant);
    await cluster.sql(urls[0]!, 'DROP TABLE notes; CREATE TABLE notes (owner bigint, tenant_id bigint NOT NULL)');
    for (const tenant of TENANTS) await insert(tenant);
    await other.end();
    assert.equal(await cluster.sql(urls[0]!, 'SELECT count(*) FROM notes WHERE tenant_id = 0'), String(TENANTS.length));
  });

  test('a role created through the API works on the shards of all hosts', async () => {
    const { role } = await cluster.api<{ role: { password: string } }>('POST', path.replace(/shards$/, 'roles'), {
      role: { name: 'ann' },
    });
    await cluster.sql(urls[0]!, 'GRANT SELECT ON accounts TO ann');
    const url = Object.assign(new URL(urls[1]!), { username: 'ann', password: role.password }).href;
    for (const tenant of TENANTS)
      assert.equal(await cluster.sql(url, `SELECT count(*) FROM accounts WHERE tenant_id = ${tenant}`), '1');
  });

  test('a time travel connection, a row diff and a merge of the schema cover the shards of all hosts', async () => {
    const branchPath = path.replace(/\/shards$/, '');
    const { branch, roles } = await cluster.api<BranchCreated>('POST', branchPath.replace(/\/[^/]+$/, ''), {
      branch: { init_source: 'schema-only' },
      endpoints: [{ type: 'read_write' }],
    });
    const endpointOptions = (options: string): string =>
      Object.assign(new URL(urls[0]!), { search: `options=${encodeURIComponent(options)}` }).href;
    const time = await mark();
    const everywhere = 'SET strata.scatter = on; SET strata.multi_shard = on';
    await cluster.sql(urls[0]!, `${everywhere}; DELETE FROM notes`);
    const past = endpointOptions(
      `${new URL(urls[0]!).searchParams.get('options') ?? ''} neon_timestamp:${time}`.trim(),
    );
    assert.equal(await cluster.sql(past, `${everywhere}; SELECT count(*) FROM notes`), String(TENANTS.length));
    const { databases } = await cluster.api<RowDifference>('GET', `${branchPath}/compare_rows?base_timestamp=${time}`);
    const deleted = databases[0]!.tables.map(({ name, deleted_rows: count }) => [name, count]);
    assert.deepEqual(deleted, [['notes', TENANTS.length]]);
    const { password } = roles.find(({ name }) => name === 'stratadb_owner')!;
    const ofBranch = Object.assign(new URL(endpointOptions(`endpoint=${branch.id}`)), { password }).href;
    await cluster.sql(ofBranch, 'ALTER TABLE accounts ADD stars int DEFAULT 1');
    await cluster.api('POST', `${branchPath}/merge`, { merge: { source_branch_id: branch.id } });
    assert.equal(await cluster.sql(urls[1]!, `${everywhere}; SELECT sum(stars) FROM accounts`), String(TENANTS.length));
  });

  test('routing and two-phase commits continue while the control plane is down', async () => {
    ledger.start();
    await ledger.progress(20);
    for (const url of urls) await cluster.sql(url, 'SET strata.scatter = on; SELECT count(*) FROM accounts');
    await cluster.kill('control');
    await ledger.progress(50);
    await cluster.sql(urls[0]!, "INSERT INTO plans VALUES (2, 'pro'); ALTER TABLE journal ADD note text");
    await ledger.progress(50);
    await ledger.stop();
    assert.deepEqual(ledger.errors, []);
    await ledger.verify();
    await cluster.start('control');
    await ledger.verify();
  });
});
