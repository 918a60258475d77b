/** Runs the SQL examples of docs/guides/sharding.md on two shards, with each type of shard key. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { literal } from '../../../src/postgres/sql-text.ts';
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

let platform: TestPlatform;
before(async () => (platform = await TestPlatform.start()));
after(() => platform.destroy());

for (const [type, definition] of Object.entries(TENANT_IDS)) {
  test(`the examples of the sharding guide work with a shard key of type ${type}`, async () => {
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
  });
}
