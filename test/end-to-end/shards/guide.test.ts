/** Runs `strata shards check`, and the SQL examples of docs/guides/sharding.md on two shards. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { literal } from '../../../src/postgres/sql-text.ts';
import type { ShardCheck } from '../../../src/sharding/check.ts';
import { slowIf } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

const GUIDE = readFileSync(new URL('../../../docs/guides/sharding.md', import.meta.url), 'utf8');
const [SCHEMA, FIXES, ...EXAMPLES] = Array.from(GUIDE.matchAll(/^```sql\n(.*?)^```/gms), ([, text]) => text!);
const INIT = /^bin\/strata (shards init .*)$/m.exec(GUIDE)![1]!.split(' ');
/** The definition of `tenants.id` for each type of key. The guide has the first. */
const TENANT_IDS = {
  bigint: 'bigserial',
  uuid: 'uuid DEFAULT gen_random_uuid()',
  text: 'text DEFAULT md5(random()::text)',
};
/** With 41 tenants, the next one gets the ID that the guide shows. */
const ROWS = `
  INSERT INTO plans (name) VALUES ('free');
  INSERT INTO tenants (plan_id) SELECT 1 FROM generate_series(1, 41);
  INSERT INTO orders (tenant_id, total) SELECT id, 1 FROM tenants`;

const CHECK = ['shards', 'check', '--key', 'tenant_id', '--sharded', 'tenants=id', '--reference', 'plans'];

let platform: TestPlatform;
before(async () => (platform = await TestPlatform.start()));
after(() => platform.destroy());

async function run(...statements: string[]): Promise<void> {
  const client = await platform.connect((await platform.cli(['connection-string'])).stdout.trim());
  for (const statement of statements) await client.query(statement);
  await client.end();
}

test('shards check reports the share of routable statements, and why others are not', async () => {
  await run(`
    CREATE TABLE plans (id int PRIMARY KEY); CREATE TABLE tenants (id bigint PRIMARY KEY, plan int
      REFERENCES plans INITIALLY DEFERRED);
    INSERT INTO plans VALUES (1);
    CREATE TABLE orders (tenant_id bigint NOT NULL REFERENCES tenants, id bigint PRIMARY KEY)`);
  await assert.rejects(platform.cli(CHECK), /does not record statements: run .* --preload pg_stat_statements/);
  await assert.rejects(platform.cli([...CHECK, '--sharded', 'orders']), /invalid --sharded "orders": use TABLE=COLUMN/);
  assert.match(
    (await platform.cli([...CHECK, '--statement', 'TABLE plans'])).stdout,
    /\(100%\)\n\n1 call: TABLE plans\n {2}Runs on: any shard/,
  );

  const [project] = await platform.cliJson<{ id: string }[]>(['projects', 'list']);
  await platform.cli(['projects', 'update', project!.id, '--preload', 'pg_stat_statements']);
  await run(
    ...[1, 2, 3].flatMap((id) => [
      'BEGIN',
      `INSERT INTO tenants VALUES (${id}, 1)`,
      `SELECT * FROM orders JOIN tenants t ON t.id = tenant_id WHERE t.id = ${id}`,
      'SAVEPOINT s1',
      'RELEASE SAVEPOINT s1',
      'COMMIT',
    ]),
    'SELECT * FROM orders WHERE id = 1',
    'SELECT * FROM orders WHERE id = 2',
  );
  const { stdout } = await platform.cli(CHECK);
  assert.match(
    stdout,
    /^Tables: 2 sharded, 1 reference\n\n1 problem in the schema:\n {2}public\.orders: index orders_pkey/,
  );
  assert.match(
    stdout,
    /Routable with the default settings: 6 of 8 calls \(75%\)\nRoutable with strata.scatter.* on: [78] of 8/,
  );
  assert.match(
    stdout,
    /2 calls: SELECT \* FROM orders WHERE id = \$1\n {2}ST-S001: table public\.orders is not restricted/,
  );

  // The queries that the first `shards check` ran must not be counted by the second.
  const check = await platform.cliJson<ShardCheck>(CHECK);
  assert.deepEqual([check.routable_calls, check.calls], [6, 8]);
});

for (const [type, definition] of Object.entries(TENANT_IDS)) {
  test(
    `the examples of the sharding guide work with a shard key of type ${type}`,
    slowIf(type !== 'bigint'),
    async () => {
      const withKey = SCHEMA!.replace('id bigserial', `id ${definition}`);
      const schema = withKey.replaceAll('tenant_id bigint', `tenant_id ${type}`);
      await platform.psql(`DROP SCHEMA public CASCADE; CREATE SCHEMA public; ALTER DATABASE stratadb RESET ALL`);
      await platform.psql(`${schema}; ${ROWS}`);
      await assert.rejects(platform.cli(INIT), /files_pkey .* add tenant_id to it[^]*orders: column id .* to bigint/);
      await platform.psql(FIXES!);
      await platform.cli(INIT);
      await platform.cli(['shards', 'split']);
      const url = (await platform.cli(['connection-string'])).stdout.trim();
      let tenant = '42';
      for (const example of EXAMPLES) {
        const client = await platform.connect(url);
        for (const line of example.trim().split('\n')) {
          const adapted = line.replaceAll('::bigint', `::${type}`).replaceAll('42', literal(tenant));
          const result = await client.query(type === 'bigint' ? line : adapted);
          if (line.includes('RETURNING id')) tenant = result.rows[0].id;
        }
        await client.end();
      }
      const totals = `SELECT count(*), sum(cents), count(*) FILTER (WHERE tenant_id = ${literal(tenant)}) FROM orders`;
      assert.equal(await platform.psql(totals, url), '43|24100|2');
      await platform.cli(['shards', 'undo']);
      await platform.cli(['shards', 'remove']);
    },
  );
}
