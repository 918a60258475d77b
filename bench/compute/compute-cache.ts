/**
 * Measures random reads and writes when the compute cache holds a quarter of the data. The baseline is a cache that
 * holds all of it.
 */
import type { Row } from '../harness/measure.ts';
import { load, tps } from '../harness/pgbench.ts';
import { BenchedPlatform } from '../harness/strata.ts';

const MB_PER_SCALE = 15;
const CLIENTS = ['-M', 'prepared', '-c', '8', '-j', '2'];
const LOADS = { 'pgbench -S': ['-S'], 'pgbench -N': ['-N'] } as const;

export async function computeCache({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const scale = quick ? 20 : 80;
  const seconds = quick ? 5 : 30;
  const rows: Row[] = [];
  for (const share of [1, 1 / 4]) {
    const size = Math.max(64, Math.round(MB_PER_SCALE * scale * share));
    const platform = await BenchedPlatform.start(share === 1 ? [] : ['--compute-cache-size', `${size}MB`]);
    try {
      await load(platform.connectionString, scale);
      await platform.caughtUp();
      await platform.suspend();
      // Start each run with an empty compute cache. In the run with a cache size limit, the suspend has already
      // discarded the cache for exceeding that limit. In the run without a limit, delete the cache here.
      if (share === 1) platform.forgetCache();
      await platform.value(platform.connectionString, 'SELECT count(abalance) FROM pgbench_accounts');
      for (const [name, args] of Object.entries(LOADS)) {
        await tps(platform.connectionString, [...args, ...CLIENTS], seconds);
        const value = await tps(platform.connectionString, [...args, ...CLIENTS], seconds);
        const question = `${name}, ${share === 1 ? 'all pages' : 'a quarter of the pages'} on the compute's disk`;
        rows.push({ question, unit: 'tps', vanilla: undefined, strata: value, isRate: true });
      }
    } finally {
      await platform.destroy();
    }
  }
  return rows;
}
