/**
 * Tests two-phase commits on three shards by killing processes between the phases. The tests pause a backend with
 * SIGSTOP, which makes the router wait at that point.
 */
import assert from 'node:assert/strict';
import { after, afterEach, before, test } from 'node:test';
import type { Client } from 'pg';
import { bucketOf } from '../../../src/sharding/buckets.ts';
import { DECISION_LOCK } from '../../../src/sharding/database/global-transactions.ts';
import { copyIn } from '../../clients/copy-in.ts';
import { slow, slowIf } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { TENANTS } from './accounts.ts';
import { ThreeShards } from './paused-commit.ts';
import { ShardedAccounts } from './sharded-accounts.ts';

const shop = new ShardedAccounts();
/** For each shard: its endpoint, and one shard key value (`tenant`) that it owns. */
let shards: { readonly endpointId: string; readonly tenant: number }[];
let servers: ThreeShards;
let round = 100;

interface Work {
  write(client: Client): Promise<unknown>;
  /**
   * Returns a query that checks whether `write` took effect on one shard: the shard that owns the shard key value
   * `tenant`. The query returns 1 if so, and otherwise 0.
   */
  count(tenant: number): string;
}

const WORKS: Record<string, Work> = {
  DDL: {
    write: (client) => client.query(`CREATE TABLE made_${round} (tenant_id bigint NOT NULL)`),
    count: (tenant) => `SELECT count(to_regtype('made_${round}')) FROM accounts WHERE tenant_id = ${tenant}`,
  },
  'a reference write': {
    write: (client) => client.query(`INSERT INTO plans VALUES (${round})`),
    count: (tenant) => `SELECT count(*) FROM accounts, plans WHERE tenant_id = ${tenant} AND id = ${round}`,
  },
  'a write without a key': {
    write: (client) =>
      client.query(`SET strata.scatter = on; SET strata.multi_shard = on;
        INSERT INTO journal VALUES ${TENANTS.map((tenant) => `(${tenant}, -${round})`).join()};
        UPDATE journal SET amount = ${round} WHERE amount = -${round}`),
    count: (tenant) => `SELECT count(*) FROM journal WHERE tenant_id = ${tenant} AND amount = ${round}`,
  },
  COPY: {
    write: (client) =>
      copyIn(
        client,
        'journal',
        TENANTS.map((tenant) => `${tenant}\t${round}\n`),
      ),
    count: (tenant) => `SELECT count(*) FROM journal WHERE tenant_id = ${tenant} AND amount = ${round}`,
  },
};

const branchPath = (rest: string): string => `${shop.projectPath}/branches/${shop.branchId}/${rest}`;

before(async () => {
  await shop.start();
  await shop.api('POST', branchPath('roles'), { role: { name: 'former' } });
  await shop.api('POST', branchPath('databases'), { database: { name: 'former', owner_name: 'former' } });
  for (const name of ['s1', 's2']) await shop.change(`${name}/split`);
  shards = (await shop.shards()).map(({ endpoint_id: id, first_bucket: first, last_bucket: last }) => ({
    endpointId: id!,
    tenant: TENANTS.find((tenant) => bucketOf(String(tenant)) >= first && bucketOf(String(tenant)) <= last)!,
  }));
  servers = new ThreeShards(
    shop.platform,
    shards.map(({ endpointId }) => endpointId),
  );
});
afterEach((context) => {
  if ('passed' in context && context.passed === false) console.error(shop.platform.logs());
});
after(() => shop.destroy());

const ALWAYS_RUN = new Set([
  'DDL proxy true',
  'COPY home shard false',
  'a reference write other shard true',
  'a write without a key proxy true',
  'a write without a key other shard false',
]);

for (const [name, work] of Object.entries(WORKS)) {
  for (const victim of ['proxy', 'home shard', 'other shard', 'platform']) {
    for (const isDecided of [false, true]) {
      const options = slowIf(!ALWAYS_RUN.has(`${name} ${victim} ${isDecided}`));
      const moment = `${isDecided ? 'after' : 'before'} the decision`;
      test(`${name} is on all shards or none if the ${victim} is killed ${moment}`, options, async (context) => {
        round++;
        const client = await shop.connect();
        await client.query('BEGIN');
        await work.write(client);
        await client.query('SET LOCAL synchronous_commit = off');
        const isAcknowledged = await servers.holdCommit(client, isDecided, async () => {
          if (victim === 'proxy') shop.platform.killService('proxy');
          else if (victim === 'platform') await shop.platform.killEverything();
          else await shop.killCompute((path) => path.includes(shards[victim === 'home shard' ? 0 : 1]!.endpointId));
        });
        await client.end();
        if (victim === 'platform') await shop.platform.start();
        const startedMs = performance.now();
        const read = () => Promise.all(shards.map(({ tenant }) => shop.sql(work.count(tenant))));
        await shop.eventually(read);
        await servers.untilNonePrepared();
        context.diagnostic(`nothing was prepared after ${Math.round(performance.now() - startedMs)} ms`);
        const counts = await shop.eventually(read);
        const expected = isDecided || isAcknowledged ? '1' : counts[0];
        assert.deepEqual(counts, [expected, expected, expected]);
      });
    }
  }
}

test('a consistent read that waits for a slow two-phase commit does not block other commits', async () => {
  const [reader, writer] = [await shop.connect(), await shop.connect()];
  await reader.query('SET strata.scatter = on');
  await reader.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SAVEPOINT a');
  // This lock stands for a commit that is between its first phase and its decision.
  const slow = await shop.platform.connectAdmin(shards[0]!.endpointId);
  await slow.query(`SELECT pg_advisory_lock_shared(${DECISION_LOCK})`);
  const reading = reader.query(`SELECT count(*)::int FROM journal WHERE amount = ${++round}`);
  const waiting = `SELECT FROM pg_locks WHERE (classid, objid) = (${DECISION_LOCK}) AND mode = 'ExclusiveLock'`;
  await waitUntil(async () => (await slow.query(waiting)).rowCount === 1, 'the read waits for the slow commit');
  await WORKS['a write without a key']!.write(writer);
  await slow.end();
  assert.deepEqual((await reading).rows, [{ count: TENANTS.length }]);
  await reader.query('ROLLBACK TO a');
  const { rows } = await reader.query(
    "SELECT current_setting('transaction_isolation') AS level, current_setting('transaction_read_only') AS read_only",
  );
  assert.deepEqual(rows, [{ level: 'repeatable read', read_only: 'on' }]);
  await Promise.all([reader.end(), writer.end()]);
});

const roleCounts = (name: string) =>
  Promise.all(shards.map((_, index) => servers.ask(index, `SELECT count(*) FROM pg_roles WHERE rolname = '${name}'`)));

test('if one shard fails to create a Postgres role, no shard creates it', async () => {
  const admin = await shop.platform.connectAdmin(shards[2]!.endpointId);
  await admin.query('CREATE ROLE taken').finally(() => admin.end());
  const { body } = await shop.platform.api('POST', branchPath('roles'), { role: { name: 'taken' } });
  assert.match(JSON.stringify(body), /no shard was changed, because shard s3 failed/);
  assert.deepEqual([await roleCounts('taken'), await servers.preparedCount(1)], [[0, 0, 1], 0]);
});

test('a Postgres role that owned a database during a split is dropped on all shards or none', async () => {
  const setOwner = (name: string) =>
    shop.api('PATCH', branchPath('databases/stratadb'), { database: { owner_name: name } });
  await setOwner('former');
  assert.equal(await servers.ask(2, "SELECT count(*) FROM pg_database WHERE datdba = 'former'::regrole"), 2);
  await setOwner('stratadb_owner');
  assert.equal((await shop.platform.api('DELETE', branchPath('roles/former'))).status, 409);
  assert.deepEqual(await roleCounts('former'), [1, 1, 1]);
  await shop.api('DELETE', branchPath('databases/former'));
  await shop.api('DELETE', branchPath('roles/former'));
  assert.deepEqual(await roleCounts('former'), [0, 0, 0]);
});

for (const [steps, count] of [
  ['prepareChange prepareChange', 0],
  ['commitChange', 1],
] as const) {
  test(`a new Postgres role is on all shards or none after a crash at "${steps}"`, slow(), async () => {
    const role = { name: `role_${count}` };
    await shop.postWithPause(branchPath('roles'), { role }, steps, () => shop.platform.killEverything());
    await shop.platform.start();
    await shop.eventually(() => shop.sql('SET strata.scatter = on; SELECT count(*) FROM accounts'));
    assert.deepEqual(await roleCounts(role.name), [count, count, count]);
  });
}

test('the home shard prunes two-phase commit decisions, except those that a shard still needs', async () => {
  const [home, other] = await Promise.all([0, 2].map((index) => shop.platform.connectAdmin(shards[index]!.endpointId)));
  const count = async (client: Client, from: string) =>
    Number((await client.query(`SELECT count(*) FROM ${from}`)).rows[0].count);
  // Simulate a router that died during a two-phase commit, after the home shard stored the commit decision. The other
  // shard is left with a prepared transaction.
  //
  // The platform periodically deletes old decisions. On its next pass, the prepared transaction is still too recent to
  // count as abandoned. That pass must keep the transaction's decision, so that a later pass can commit it.
  await home!.query(`BEGIN; INSERT INTO strata_shards.commits SELECT 'strata shards ' || generate_series(1, 100)`);
  await other!.query(
    `BEGIN; INSERT INTO public.journal VALUES (${shards[2]!.tenant}, -1); PREPARE TRANSACTION 'strata shards 7'`,
  );
  await home!.query('COMMIT');
  await waitUntil(async () => (await count(home!, 'strata_shards.commits')) <= 1, 'the decisions are deleted');
  await servers.untilNonePrepared();
  assert.equal(await count(other!, 'public.journal WHERE amount = -1'), 1);
  await Promise.all([home!.end(), other!.end()]);
});
