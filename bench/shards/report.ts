/** Measures the router's memory during a report that moves every row to the home shard. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, type Row } from '../harness/measure.ts';
import { TENANT_COUNT, Tenants } from './tenants.ts';

const ROWS_PER_STATEMENT = 1_000_000;

export async function shardReport({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  const rowCount = quick ? ROWS_PER_STATEMENT : 10 * ROWS_PER_STATEMENT;
  try {
    const tenants = await Tenants.create(platform);
    for (let first = 0; first < rowCount; first += ROWS_PER_STATEMENT) {
      await tenants.run(`INSERT INTO documents SELECT 1 + n % ${TENANT_COUNT}, n
        FROM generate_series(${first}, ${first + ROWS_PER_STATEMENT - 1}) n`);
    }
    await tenants.shard();
    await tenants.change('split', 's1');
    const client = await platform.connect(tenants.url);
    await client.query('SET strata.scatter = on; SELECT count(*) FROM accounts');
    const { pid } = platform.descendants().find(({ command }) => command.endsWith('proxy'))!;
    const peakMib = () => Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))![1]) / 1024;
    const before = peakMib();
    const ms = await elapsedMs(async () => {
      // `stddev` has no partial results, so the home shard needs every value.
      const { rows } = await client.query('SELECT count(*)::int, stddev(body::int) FROM documents');
      assert.equal(rows[0].count, rowCount);
    });
    await client.end();
    const row = (question: string, unit: string, strata: number): Row => ({
      question,
      unit,
      vanilla: undefined,
      strata,
      isRate: false,
    });
    return [
      row(`a report that moves ${rowCount} rows from 2 shards`, 'ms', ms),
      row('peak memory of the proxy before it', 'MiB', before),
      row('peak memory of the proxy after it', 'MiB', peakMib()),
    ];
  } finally {
    await platform.destroy();
  }
}
