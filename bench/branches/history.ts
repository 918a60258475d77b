/** Measures `strata history` on a million commits, nearly all in one table, with one mistake among them. */
import assert from 'node:assert/strict';
import type { Branch } from '../../src/api/v2/branches.ts';
import { branchParams } from '../../src/api/v2/client-helpers.ts';
import { historyOf } from '../../test/end-to-end/branches/history-api.ts';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, median, type Row } from '../harness/measure.ts';

const ROWS = 100_000;
const VERSIONS = 10;
const MISTAKEN_ROWS = 5_000;

export async function history({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const commitCount = quick ? 50_000 : 1_000_000;
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  try {
    await write(platform, commitCount);
    const [main] = await platform.cliJson<[Branch]>(['branches', 'list']);
    const branch = historyOf(platform, branchParams(main));
    await branch.list({ limit: 1 }); // Waits for ingest.
    const questions: Record<string, () => Promise<void>> = {
      'the newest 50 commits; target 500': async () => assert.equal((await branch.list()).length, 50),
      'the largest commits for one table; target 5,000': async () => {
        const commits = await branch.list({ table: 'orders', order: 'largest' });
        assert.deepEqual([commits[0]!.rows, commits[1]!.rows], [ROWS + 1, MISTAKEN_ROWS]);
      },
      'ten versions of one row; target 3,000': async () =>
        assert.equal((await branch.row('orders', '0')).versions.length, VERSIONS),
      'a key that never existed': async () => assert.equal((await branch.row('orders', '-1')).versions.length, 0),
      'a bisect; target 10,000': async () => {
        const { commit } = await branch.bisect(`SELECT note = 'wrong' FROM orders WHERE id = 1`);
        assert.equal(commit.rows, MISTAKEN_ROWS);
      },
    };
    const rows: Row[] = [];
    for (const [question, ask] of Object.entries(questions)) {
      const times: number[] = [];
      for (let round = 0; round < (quick ? 1 : 3); round++) times.push(await elapsedMs(ask));
      const note = `${commitCount} commits; the first round took ${times[0]!.toFixed(0)}`;
      rows.push({
        question: `history: ${question}`,
        unit: 'ms',
        vanilla: undefined,
        strata: median(times),
        isRate: false,
        note,
      });
    }
    return rows;
  } finally {
    await platform.destroy();
  }
}

/** Each commit updates a random row. Row 0 has its versions at even distances, and the mistake is after one third. */
async function write(platform: TestPlatform, commitCount: number): Promise<void> {
  await platform.psql(`CREATE TABLE orders (id int PRIMARY KEY, total int, note text);
    INSERT INTO orders SELECT id, 0, 'fine' FROM generate_series(0, ${ROWS}) AS id`);
  const client = await platform.connect();
  await client.query('SET synchronous_commit = off');
  await client.query(`DO $$ DECLARE chosen int; BEGIN
    FOR i IN 1 .. ${commitCount} LOOP
      chosen := CASE WHEN i % ${commitCount / VERSIONS} = 1 THEN 0 ELSE 1 + floor(random() * ${ROWS}) END;
      IF i = ${Math.round(commitCount / 3)} THEN
        UPDATE orders SET note = 'wrong' WHERE id BETWEEN 1 AND ${MISTAKEN_ROWS};
      ELSE UPDATE orders SET total = i WHERE id = chosen;
      END IF;
      COMMIT;
    END LOOP; END $$`);
  await client.end();
  await platform.psql('UPDATE orders SET total = 0 WHERE id = 2');
}
