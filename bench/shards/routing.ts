/**
 * Measures the shard router's overhead, and the throughput gained from more shards. The baseline, in the `vanilla`
 * column, is either the connection pool without sharding or a branch with one shard.
 */
import { execFileSync } from 'node:child_process';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, inTurns, type Row } from '../harness/measure.ts';
import { tps } from '../harness/pgbench.ts';
import { RANDOM_TENANT, READ, scriptFile, TENANT_COUNT, Tenants, WRITE } from './tenants.ts';

const SMALL_CU = 0.25;

export async function shardRouting({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  const [rounds, seconds] = quick ? [3, 1] : [5, 3];
  const compare = async (
    question: string,
    unit: string,
    both: readonly Tenants[],
    measure: (url: string) => Promise<number>,
  ): Promise<Row> => {
    for (const { url } of both) await measure(url);
    const [vanilla, strata] = await inTurns(
      rounds,
      ...both.map(
        ({ url }) =>
          () =>
            measure(url),
      ),
    );
    return { question, unit, vanilla, strata: strata!, isRate: unit !== 'µs' };
  };
  try {
    const rows: Row[] = [];
    const read = ['-f', scriptFile(platform, RANDOM_TENANT + READ)];
    const both = [await Tenants.create(platform), await withShards(await Tenants.create(platform), ['s1'])];
    for (const mode of ['simple', 'extended', 'prepared']) {
      const args = [...read, '-M', mode, '-c', '8'];
      rows.push(
        await compare(`point reads on 2 shards, ${mode}, 8 clients`, 'tps', both, (url) => tps(url, args, seconds)),
      );
    }
    rows.push(
      await compare('one point read, 1 client', 'µs', both, async (url) => 1e6 / (await tps(url, read, seconds))),
    );
    const rowCount = quick ? 200_000 : 1_000_000;
    const input = Array.from({ length: rowCount }, (_, n) => `${1 + (n % TENANT_COUNT)}\t${n}\n`).join('');
    const copy = async (url: string): Promise<number> => {
      const psql = (sql: string, data = '') => execFileSync('psql', ['-Xq', '-c', sql, url], { input: data });
      const ms = await elapsedMs(async () => psql('COPY receipts (tenant_id, account_id) FROM STDIN', input));
      psql('TRUNCATE receipts');
      return (1000 * rowCount) / ms;
    };
    rows.push(await compare(`COPY of ${rowCount} rows into 2 shards`, 'rows/s', both, copy));
    for (const tenants of both) await tenants.delete();

    const small = {
      default_endpoint_settings: { autoscaling_limit_min_cu: SMALL_CU, autoscaling_limit_max_cu: SMALL_CU },
    };
    const one = await withShards(await Tenants.create(platform, small), []);
    const four = await withShards(await Tenants.create(platform, small), ['s1', 's1', 's2']);
    const write = ['-f', scriptFile(platform, RANDOM_TENANT + WRITE), '-c', '32'];
    const question = `write transactions, 4 shards against 1, ${SMALL_CU} CU each, 32 clients`;
    rows.push(await compare(question, 'tps', [one, four], (url) => tps(url, write, 2 * seconds)));
    return rows;
  } finally {
    await platform.destroy();
  }
}

async function withShards(tenants: Tenants, splits: readonly string[]): Promise<Tenants> {
  await tenants.shard();
  for (const shard of splits) await tenants.change('split', shard);
  await tenants.cleanUp();
  await tenants.run('VACUUM');
  return tenants;
}
