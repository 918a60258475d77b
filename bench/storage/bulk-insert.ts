/**
 * Measures bulk inserts: one client runs transactions of 20,000 small rows. Each row is a WAL record that passes
 * through the safekeepers, the pageserver and the object store.
 *
 * Compaction and uploads after each round are included in the CPU time, but not in the rate.
 */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Contenders } from '../harness/contenders.ts';
import { inTurns, processTreeCpuSeconds, type Row } from '../harness/measure.ts';
import { tps } from '../harness/pgbench.ts';

const ROWS = 20_000;
const NEW_ROWS = `SELECT 1, 1, n, 1, now(), repeat('x', 22) FROM generate_series(1, ${ROWS}) n`;
const INSERT = `INSERT INTO pgbench_history ${NEW_ROWS};\n`;

export async function bulkInsert({ vanilla, strata, rounds, seconds }: Contenders): Promise<Row[]> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-bulk-'));
  const script = join(directory, 'insert.sql');
  writeFileSync(script, INSERT);
  const args = ['-f', script, '-c', '1', '-j', '1'];
  try {
    await strata.caughtUp();
    const usedSeconds = processTreeCpuSeconds(strata.pid);
    let rows = 0;
    const [theirs, ours] = await inTurns(
      rounds,
      async () => ROWS * (await tps(vanilla.directConnectionString(), args, seconds)),
      async () => {
        const rate = ROWS * (await tps(strata.directConnectionString(), args, seconds));
        rows += rate * seconds;
        await strata.caughtUp();
        return rate;
      },
    );
    const cpuUs = ((processTreeCpuSeconds(strata.pid) - usedSeconds) * 1e6) / rows;
    const question = `rows inserted, ${ROWS.toLocaleString('en-US')} a transaction, 1 client, compute itself`;
    const note = `${cpuUs.toFixed(1)} µs of processor for each, merging and uploading too`;
    return [{ question, unit: 'rows/s', vanilla: theirs!, strata: ours!, isRate: true, note }];
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
