/** Tests merges into a sharded branch: through a merge request, and with crashes. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { BranchCreated } from '../../../src/api/v2/branches.ts';
import type { MergeRequest, ReviewAnswer } from '../../../src/api/v2/merges.ts';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { COLUMNS, conflictsOf, valueOnAll } from './merge-checks.ts';
import { ShardedAccounts } from './sharded-accounts.ts';

const ANY_KEYS = 'SET strata.scatter = on; SET strata.multi_shard = on';

const shop = new ShardedAccounts();

const onMain = (text: string) => shop.sql(`${ANY_KEYS}; ${text}`);
const onAllShards = async (text: string) => valueOnAll(shop.platform, await shop.shards(), text);
const mergePath = () => `${shop.projectPath}/branches/${shop.branchId}/merge`;

/** Creates a child of main. Returns its ID, and a function that runs SQL on it. */
async function createBranch(name: string, options: object = {}) {
  const body = { branch: { name, ...options }, endpoints: [{ type: 'read_write' }] };
  const { branch } = await shop.api<BranchCreated>('POST', `${shop.projectPath}/branches`, body);
  const url = (await shop.platform.cli(['connection-string', name])).stdout.trim();
  return [branch.id, (text: string) => shop.platform.psql(`${ANY_KEYS}; ${text}`, url)] as const;
}

before(async () => {
  await shop.start();
  // Tenant 6 is on the home shard, and tenant 1 on the other.
  await onMain(`CREATE TABLE orders (tenant_id bigint, id int, total int, PRIMARY KEY (tenant_id, id));
    CREATE FUNCTION twice(int) RETURNS int LANGUAGE sql IMMUTABLE RETURN $1 * 2;
    CREATE INDEX doubled ON orders (twice(total));
    INSERT INTO orders VALUES (1, 1, 20), (1, 2, 30), (6, 1, 20)`);
  await shop.change('s1/split');
});
after(() => shop.destroy());

test(
  'a merge request reports a backfill on another shard, brings declarations, and rebuilds indexes',
  slow(),
  async () => {
    const [devId, onDev] = await createBranch('dev');
    await onDev(`CREATE TABLE countries (code text PRIMARY KEY); CALL strata_shards.declare('reference', 'countries');
    CREATE OR REPLACE FUNCTION twice(int) RETURNS int LANGUAGE sql IMMUTABLE RETURN $1 * 2 + 1;
    ALTER TABLE accounts DROP digest; ALTER TABLE orders ADD gross int; DELETE FROM totals WHERE tenant_id = 6`);
    await onDev('UPDATE orders SET gross = total + 1 WHERE tenant_id = 1');
    const { body } = await shop.platform.api('POST', mergePath(), { merge: { source_branch_id: devId } });
    assert.match(JSON.stringify(body), /cannot merge rows into branch main, .* --schema-only/);

    const requests = `${shop.projectPath}/merge_requests`;
    const created = await shop.api<{ merge_request: MergeRequest }>('POST', requests, {
      merge_request: { title: 'Add countries', source_branch_id: devId, branch_id: shop.branchId },
    });
    const path = `${requests}/${created.merge_request.number}`;
    const review = (merge: object) => shop.api<ReviewAnswer>('POST', `${path}/review`, { merge });
    const first = await review({});
    assert.match(conflictsOf(first), /^column: dropped in the source branch/m);
    assert.match(conflictsOf(first), /^the source filled this new column .* directly on the target/m);

    await onMain('ALTER TABLE orders ADD gross int');
    await onMain('UPDATE orders SET gross = total + 1');
    const second = await review({});
    assert.doesNotMatch(conflictsOf(second), /filled this new column/);
    const resolve = Object.fromEntries(second.conflicts.map(({ id }) => [id, { take: 'theirs' }]));
    const { review_id, notes } = await review({ resolve });
    assert.match(notes.join('\n'), /^the target is sharded, so rows are not merged[^]*\npublic.totals: .* deleted\)/);
    await shop.api('POST', `${path}/approve`, { review_id, confirm_unverified: true });

    await onMain(`INSERT INTO countries VALUES ('NZ')`);
    assert.equal(await onAllShards('SELECT code FROM public.countries'), 'NZ');
    assert.equal(await onAllShards(`SELECT count(*)::int FROM pg_attribute WHERE attname = 'digest'`), 0);
    assert.equal(await onMain('SET enable_seqscan = off; SELECT count(*) FROM orders WHERE twice(total) = 41'), '2');
    assert.equal(await onMain('SELECT count(*) FROM totals'), '24');
  },
);

test('a crash before the home shard commits merges nothing, and a crash after that merges everything', async () => {
  const { platform } = shop;
  const restart = async (): Promise<void> => {
    await platform.start();
    await onMain('SELECT count(*) FROM orders');
  };
  const [sourceId, onSource] = await createBranch('schema', { init_source: 'schema-only' });
  const body = { merge: { source_branch_id: sourceId } };
  const columns = await onAllShards(COLUMNS);
  await onSource('ALTER TABLE orders ADD extra int');
  await shop.change('s2/split');
  // An open transaction on the shard s3 keeps the merge waiting there, while the shard s2 prepares.
  const blocker = await shop.connect();
  await blocker.query('BEGIN; SELECT FROM orders WHERE tenant_id = 1');
  const admin = await platform.connectAdmin((await shop.shards())[1]!.endpoint_id!);
  let answer: unknown;
  const first = platform.api('POST', mergePath(), body).then(
    (response) => (answer = response),
    () => {},
  );
  const isPrepared = async () => (await admin.query('TABLE pg_prepared_xacts')).rowCount === 1;
  await waitUntil(() => answer !== undefined || isPrepared(), 's2 prepares', 120_000);
  assert.equal(JSON.stringify(answer), undefined);
  await admin.end();
  await platform.killEverything();
  await first;
  await restart();
  assert.equal(await onAllShards(COLUMNS), columns);

  await shop.postWithPause(mergePath(), body, 'finish', () => platform.killEverything());
  await restart();
  assert.equal(await onAllShards(COLUMNS), `${columns as string},extra`);
  assert.equal(await onAllShards('SELECT count(*)::int FROM pg_prepared_xacts'), 0);
});
