/**
 * Measures what postponed flushes and compaction cost: reads, history and recoveries that directly follow heavy writes.
 * Each round updates a fifth of a table. Branches borrow no pages, so their reads go to the pageserver.
 */
import assert from 'node:assert/strict';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import pRetry from 'p-retry';
import type { Branch } from '../../src/api/v2/branches.ts';
import { branchParams } from '../../src/api/v2/client-helpers.ts';
import { historyOf } from '../../test/end-to-end/branches/history-api.ts';
import { NO_BORROWING, TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, median, type Row } from '../harness/measure.ts';
import { BenchedPlatform } from '../harness/strata.ts';

const PARTS = 5;
const RECOVERIES = 3;
const LOOKUPS = 1_000;
/** Time for ingest and uploads, which is too short for a deferred compaction to start. */
const SETTLE_MS = 2_500;
const RETRIES = { retries: 1_000, minTimeout: 20, factor: 1 };

export async function afterWrites({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const rowCount = quick ? 100_000 : 700_000;
  using store = mkdtempDisposableSync(join(tmpdir(), 'strata-store-'));
  const args = ['--suspend-timeout', '-1', '--object-store', store.path, '--upload-interval', '1s'];
  const platform = await TestPlatform.start({ args, env: NO_BORROWING });
  const strata = await BenchedPlatform.of(platform);
  const times = new Map<string, number[]>();
  const time = async (question: string, work: () => Promise<unknown>): Promise<void> =>
    void times.set(question, [...(times.get(question) ?? []), await elapsedMs(work)]);
  let [updateCount, branchCount] = [0, 0];
  const update = async (): Promise<void> => {
    await platform.psql(`UPDATE event SET hits = hits + 1 WHERE n % ${PARTS} = ${updateCount++ % PARTS}`);
    await sleep(SETTLE_MS);
  };
  const onBranch = async (question: string, sql: string): Promise<void> => {
    const branch = await strata.createBranchWithEndpoint(`reader-${branchCount++}`);
    await strata.firstRow(branch.uri);
    await time(question, () => strata.value(branch.uri, sql));
    await strata.removeBranch(branch);
  };
  try {
    await platform.psql(`CREATE TABLE event AS SELECT md5(n::text)::uuid AS id, n, 0 AS hits,
        repeat(md5('a' || n), 6) AS body FROM generate_series(1, ${rowCount}) n;
      ALTER TABLE event ADD PRIMARY KEY (id)`);
    const [main] = await platform.cliJson<[Branch]>(['branches', 'list']);
    const key = await platform.psql(`SELECT md5('1')::uuid`);
    const lookups = `SELECT sum((SELECT hits FROM event WHERE id = md5((g * 97)::text)::uuid))
      FROM generate_series(1, ${LOOKUPS}) g`;
    for (let round = 0; round < (quick ? 1 : PARTS); round++) {
      await update();
      await onBranch(`${LOOKUPS} cold lookups`, lookups);
      await time('the versions of one row', () => historyOf(platform, branchParams(main)).row('event', key));
      await onBranch('cold scan', 'SELECT sum(hits) FROM event');
      await update();
      platform.killService('pageserver');
      await time("kill -9 of the pageserver to a new branch's first row", async () =>
        strata.firstRow(await pRetry(() => strata.createEndpoint(`first-${round}`), RETRIES)),
      );
    }
    await strata.caughtUp();
    const storedMb = strata.diskAccount().layers / 1e6;
    for (let round = 0; round < (quick ? 1 : RECOVERIES); round++) {
      await update();
      const recover = await strata.loseMachine();
      await time('"strata recover" to the first row', async () => {
        await recover(store.path, {});
        assert.equal(await platform.psql(`SELECT n FROM event WHERE id = '${key}'`), '1');
      });
    }
    const row = (question: string, unit: string, values: readonly number[]): Row => ({
      question: `after writes: ${question}`,
      unit,
      vanilla: undefined,
      strata: median(values),
      isRate: false,
      note: values.map(Math.round).join(', '),
    });
    return [...Array.from(times, ([name, all]) => row(name, 'ms', all)), row('layers', 'MB', [storedMb])];
  } finally {
    await strata.destroy();
  }
}
