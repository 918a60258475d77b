/**
 * Measures the highest total write rate that a sharded project's single pageserver can ingest. On a few cores, the
 * computes cannot write that fast. The benchmark therefore pauses the pageserver while they write, and then lets it
 * ingest the WAL of all shards at once.
 */
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, median, type Row } from '../harness/measure.ts';
import { tpsOf } from '../harness/pgbench.ts';
import { RANDOM_TENANT, scriptFile, Tenants } from './tenants.ts';

const CLIENT_COUNT = 4;
const ROWS_PER_INSERT = 1000;
const INSERT = `INSERT INTO receipts (tenant_id, account_id) SELECT :t, generate_series(1, ${ROWS_PER_INSERT});\n`;

export async function shardIngest({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  try {
    const tenants = await Tenants.create(platform);
    await tenants.run('ALTER TABLE receipts SET (autovacuum_enabled = off)');
    await tenants.shard();
    for (const shard of ['s1', 's1', 's2']) await tenants.change('split', shard);
    await tenants.cleanUp();
    const rowCount = quick ? 100_000 : 1_000_000;
    const args = ['-f', scriptFile(platform, RANDOM_TENANT + INSERT), '-c', String(CLIENT_COUNT)];
    const write = (rows: number) => tpsOf(tenants.url, args, rows / ROWS_PER_INSERT / CLIENT_COUNT);
    await write(100_000); // Warm up, so that the computes have the pages that they need.
    const { pid } = platform.descendants().find(({ command }) => command.endsWith('pageserver'))!;
    const rounds: { bytes: number; writeMs: number; ingestMs: number }[] = [];
    while (rounds.length < 3) {
      await tenants.untilIngested();
      const before = await tenants.walBytes();
      process.kill(pid, 'SIGSTOP');
      const writeMs = await elapsedMs(() => write(rowCount)).finally(() => process.kill(pid, 'SIGCONT'));
      const ingestMs = await elapsedMs(() => tenants.untilIngested());
      rounds.push({ bytes: (await tenants.walBytes()) - before, writeMs, ingestMs });
    }
    const row = (question: string, unit: string, of: (round: (typeof rounds)[number]) => number): Row => ({
      ...{ question, unit, vanilla: undefined, strata: median(rounds.map(of)), isRate: true },
      note: rounds.map((round) => of(round).toFixed(0)).join(', '),
    });
    return [
      row('WAL that 4 shards write', 'MB/s', ({ bytes, writeMs }) => bytes / writeMs / 1000),
      row('WAL that their pageserver ingests', 'MB/s', ({ bytes, ingestMs }) => bytes / ingestMs / 1000),
      row('  as inserted rows', 'rows/s', ({ ingestMs }) => (1000 * rowCount) / ingestMs),
    ];
  } finally {
    await platform.destroy();
  }
}
