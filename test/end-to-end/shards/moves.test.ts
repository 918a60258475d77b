/**
 * Tests shard splits and their undos under load, with concurrent DDL and killed processes. No acknowledged write may be
 * lost or duplicated.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { bucketOf } from '../../../src/sharding/buckets.ts';
import { noPgbench } from '../../clients/programs.ts';
import { rounds, scaled, slow, slowIf } from '../../extent.ts';
import { deposit, TENANTS } from './accounts.ts';
import { ShardedAccounts } from './sharded-accounts.ts';

const shop = new ShardedAccounts();
const { ledger } = shop;
const UPPER_TENANT = TENANTS.find((tenant) => bucketOf(String(tenant)) >= 2048)!;

before(() => shop.start());
afterEach(async (context) => {
  await ledger.stop();
  if ('passed' in context && context.passed === false) console.error(shop.platform.logs());
});
after(() => shop.destroy());

/** Splits or undoes splits until there are `count` shards. Returns the name of the last shard. */
async function haveShards(count: number): Promise<string> {
  for (;;) {
    const names = await shop.names();
    if (names.length === count) return names.at(-1)!;
    await shop.eventually(() => shop.change(`${names.at(-1)}/${names.length < count ? 'split' : 'undo'}`));
  }
}

/** Runs pgbench until `isDone`, and returns the number of transactions. Rejects after any error. */
async function runPgbench(isDone: () => boolean): Promise<number> {
  const script = join(shop.platform.dataDir, 'deposit.sql');
  const statements = deposit(':tenant', ':amount', 'pgbench').map((statement) => `${statement};`);
  const variables = [`\\set tenant random(1, ${TENANTS.length})`, '\\set amount random(1, 4)'];
  writeFileSync(script, [...variables, ...statements].join('\n'));
  let count = 0;
  for (let run = 0; !isDone(); run++, count += 40) {
    const mode = ['simple', 'extended', 'prepared'][run % 3]!;
    const args = ['-n', '-c', '2', '-t', '20', '-M', mode, '-f', script, shop.url];
    assert.match((await promisify(execFile)('pgbench', args)).stdout, /processed: 40\/40/);
  }
  return count;
}

test('clients see no error during shard splits, cleanups and undos', scaled(noPgbench), async (context) => {
  let isDone = false;
  const changeAll = async (): Promise<void> => {
    for (let round = 0; round < rounds(1, 5); round++) {
      for (const action of ['s1/split', 's1/split', 'cleanup', 'last/undo', 'last/undo']) {
        await ledger.progress();
        await shop.change(action.replace('last', (await shop.names()).at(-1)!));
      }
    }
  };
  ledger.start();
  const [count] = await Promise.all([runPgbench(() => isDone), changeAll().finally(() => (isDone = true))]);
  await ledger.stop();
  assert.deepEqual(ledger.errors, []);
  const tokens = await ledger.verify();
  assert.equal(tokens.length, count + ledger.acknowledgedCount);
  context.diagnostic(`${count} transactions of pgbench, and ${ledger.acknowledgedCount} of the other clients`);
});

test('undoing a shard split fails on concurrent DDL or reference table deletes, not other writes', async () => {
  const undo = `${await haveShards(2)}/undo`;
  ledger.start();
  for (const sql of [
    `CREATE TABLE notes (tenant_id bigint NOT NULL); INSERT INTO notes VALUES (${UPPER_TENANT})`,
    "DELETE FROM plans WHERE name = 'none'",
  ]) {
    const { status, body } = await shop.changeWithPause(undo, 'beginMove', () => shop.sql(sql));
    assert.equal(status, 409);
    assert.match(JSON.stringify(body), /has changed while the rows were moved/);
  }
  const { status } = await shop.changeWithPause(undo, 'writeMoved', async () => {
    await shop.sql("INSERT INTO plans VALUES (2, 'pro'); UPDATE plans SET name = 'plus' WHERE id = 2");
    await shop.sql(`UPDATE accounts SET plan = 2 WHERE tenant_id = ${UPPER_TENANT}`);
    await ledger.progress(30);
  });
  assert.equal(status, 200);
  await ledger.stop();
  assert.deepEqual(ledger.errors, []);
  await ledger.verify();
  const joined =
    'SELECT name FROM notes JOIN accounts USING (tenant_id) JOIN plans ON id = plan ' +
    `WHERE tenant_id = ${UPPER_TENANT}`;
  assert.equal(await shop.sql(joined), 'plus');
});

test("undoing a shard split is aborted if it blocks a client's DDL", slow(), async () => {
  const undo = `${await haveShards(2)}/undo`;
  const client = await shop.connect();
  let altered: Promise<unknown> | undefined;
  const { status } = await shop.changeWithPause(undo, 'beginMove', async () => {
    await client.query("BEGIN; SET LOCAL lock_timeout = '1h'; LOCK accounts IN SHARE MODE");
    altered = client.query('ALTER TABLE accounts ADD note text; COMMIT');
  });
  assert.equal(status, 423);
  await altered;
  await client.end();
  await ledger.verify();
});

test('undoing a shard split keeps the last version of a row that a trigger updated again', slow(), async () => {
  const undo = `${await haveShards(2)}/undo`;
  await shop.sql(`
    CREATE TABLE drafts (tenant_id bigint NOT NULL, id int, version int, PRIMARY KEY (tenant_id, id));
    CREATE FUNCTION revise() RETURNS trigger LANGUAGE plpgsql AS
      'BEGIN UPDATE drafts SET version = 3 WHERE tenant_id = NEW.tenant_id AND id = NEW.id; RETURN NULL; END';
    CALL strata_shards.declare('function', 'revise');
    CREATE TRIGGER revise AFTER UPDATE ON drafts FOR EACH ROW WHEN (NEW.version = 2) EXECUTE FUNCTION revise();
    INSERT INTO drafts VALUES (${UPPER_TENANT}, 0, 1)`);
  await assert.rejects(shop.sql('ALTER TABLE drafts ENABLE ALWAYS TRIGGER revise'), /ST-S015/);
  // Undoing a split copies row changes back in batches of 2,000. The UPDATE below changes one row twice: once itself,
  // and once through the trigger. Insert enough rows first that those two changes fall into different batches.
  const { status } = await shop.changeWithPause(undo, 'beginMove', () =>
    shop.sql(`INSERT INTO drafts SELECT ${UPPER_TENANT}, n, 1 FROM generate_series(1, 1998) n;
      UPDATE drafts SET version = 2 WHERE tenant_id = ${UPPER_TENANT} AND id = 0`),
  );
  if (status !== 200) await shop.change(undo);
  assert.equal(await shop.sql(`SELECT version FROM drafts WHERE tenant_id = ${UPPER_TENANT} AND id = 0`), '3');
});

test("a REPEATABLE READ transaction gets 40001 on rows that a split's undo has since moved", async () => {
  const undo = `${await haveShards(2)}/undo`;
  await shop.change('cleanup');
  const client = await shop.connect();
  const read = `SELECT FROM accounts WHERE tenant_id = ${UPPER_TENANT}`;
  await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM plans');
  await shop.change(undo);
  await assert.rejects(client.query(read), { code: '40001' });
  await client.query('ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM plans');
  assert.equal((await client.query(read)).rowCount, 1);
  await client.end();
});

test('a running read completes even if its shard is removed by undoing a split', slow(), async () => {
  const undo = `${await haveShards(2)}/undo`;
  const client = await shop.connect();
  const { stream } = client.connection;
  const read = client.query(
    `SELECT repeat('x', 100000) FROM accounts, generate_series(1, 500) WHERE tenant_id = ${UPPER_TENANT}`,
  );
  await once(stream, 'data');
  stream.pause();
  const { status } = await shop.changeWithPause(undo, 'hasStatements hasStatements', async () => stream.resume());
  assert.deepEqual([status, (await read).rowCount], [200, 500]);
  await client.end();
});

test('a write waits if its shard is already removed, but the home shard still has the old layout', async () => {
  const undo = `${await haveShards(2)}/undo`;
  // Startup options of its own make the pool open a new connection to the shard for this client.
  const url = new URL(shop.url);
  url.searchParams.set('options', `${url.searchParams.get('options') ?? ''} -c work_mem=5MB`);
  const client = await shop.platform.connect(url.href);
  const write = () => client.query(`UPDATE accounts SET balance = balance WHERE tenant_id = ${UPPER_TENANT}`);
  let written: ReturnType<typeof write> | undefined;
  const { status } = await shop.changeWithPause(undo, 'drainReads assign', () =>
    Promise.race([(written = write()), sleep(1000)]),
  );
  assert.deepEqual([status, (await written!).rowCount], [200, 1]);
  await client.end();
});

/**
 * The steps at which the test pauses a shard layout change to inject a fault. One list is for a split, and one for
 * undoing a split. At the last step of each list, the new layout has already been stored.
 */
const STEPS = {
  split: ['drainWrites', 'adopt', 'drainReads', 'drainReads assign'],
  undo: [
    'expectMove',
    'beginMove',
    'writeMoved',
    'drainWrites',
    'drainReads readMoved',
    'drainReads writeMoved',
    'drainReads assign',
  ],
};
const ALWAYS_RUN = new Set(['split drainReads source', 'undo drainReads writeMoved source']);

for (const kind of ['split', 'undo'] as const) {
  for (const step of STEPS[kind]) {
    for (const victim of ['source', 'target', 'proxy', 'platform']) {
      // Skip this case, because the target shard is not running yet at this step of a split.
      if (kind === 'split' && step === 'drainWrites' && victim === 'target') continue;
      const options = slowIf(!ALWAYS_RUN.has(`${kind} ${step} ${victim}`));
      test(`no write is lost if the ${victim} is killed at step "${step}" of a shard ${kind}`, options, async () => {
        const last = await haveShards(kind === 'split' ? 1 : 2);
        const shards = await shop.shards();
        const [homeId, sourceId] = [shards[0]!.endpoint_id!, shards.at(-1)!.endpoint_id!];
        ledger.start();
        await ledger.progress(5);
        const { status } = await shop.changeWithPause(`${last}/${kind}`, step, async () => {
          if (victim === 'proxy') shop.platform.killService('proxy');
          else if (victim === 'platform') await shop.platform.killEverything();
          else if (victim === 'source') await shop.killCompute((path) => path.includes(sourceId));
          else await shop.killCompute((path) => path.includes(homeId) === (kind === 'undo'));
          // Keep the split or undo paused until the clients have committed again. Their writes wake the killed compute,
          // which tests writes to it in the middle of the layout change.
          if (victim === 'source' && !step.endsWith('assign')) await ledger.progress();
        });
        if (victim === 'platform') await shop.platform.start();
        await ledger.progress();
        await ledger.stop();
        await shop.eventually(() => shop.change('cleanup'));
        await ledger.verify();
        const ranges = (await shop.shards()).map((shard) => `${shard.first_bucket}-${shard.last_bucket}`);
        const isChanged = status === 200 || step.endsWith('assign');
        assert.deepEqual(ranges, isChanged === (kind === 'split') ? ['0-2047', '2048-4095'] : ['0-4095']);
      });
    }
  }
}
