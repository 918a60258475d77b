/** Tests that autovacuum processes a masked branch, although its writer runs only for each refresh. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const ROW_COUNT = 20_000;

let platform: TestPlatform;
let safe: string;

void describe('a masked branch with many refreshes', slow(), () => {
  before(async () => {
    platform = await TestPlatform.start();
    // Only the saved count of dead rows may make a vacuum due, not an analysis or the inserts of the first copy.
    await platform.psql(`CREATE TABLE people (id int PRIMARY KEY, email text, visits int)
      WITH (autovacuum_analyze_threshold = 1000000, autovacuum_vacuum_insert_threshold = -1);
    INSERT INTO people SELECT n, n || '@shop.test', 0 FROM generate_series(1, ${ROW_COUNT}) AS n`);
    const rules = join(platform.dataDir, 'masks.yaml');
    writeFileSync(rules, 'databases: {stratadb: {tables: {people: {id: keep, email: email, visits: keep}}}}');
    await platform.cli(['branches', 'create', 'safe', '--masked', rules]);
    safe = (await platform.cli(['connection-string', 'safe'])).stdout.trim();
  });
  after(() => platform?.destroy());

  async function writersOfSafe(): Promise<number> {
    const headers = { authorization: `Bearer ${platform.apiKey}` };
    const text = await (await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers })).text();
    return text.match(/^strata_endpoint_info.*branch_name="safe"/gm)?.length ?? 0;
  }

  test('refreshes reuse the space of replaced rows, even if no single one makes a vacuum due', async () => {
    const pageCount = `SELECT pg_relation_size('people') / 8192`;
    const copied = Number(await platform.psql(pageCount, safe));
    await platform.cli(['endpoints', 'suspend', 'safe']);
    // Each refresh replaces an eighth of the rows. Autovacuum waits for a fifth.
    for (let round = 0; round < 8; round++) {
      await platform.psql(`UPDATE people SET visits = visits + 1 WHERE id % 8 = ${round}`);
      await platform.cli(['branches', 'refresh', 'safe']);
      await waitUntil(async () => (await writersOfSafe()) === 0, 'the writer has stopped');
    }
    assert.equal(await platform.psql('SELECT count(*) FROM people WHERE visits = 1', safe), String(ROW_COUNT));
    const refreshed = Number(await platform.psql(pageCount, safe));
    assert(refreshed < copied * 1.5, `the table grew from ${copied} to ${refreshed} pages`);
  });
});
