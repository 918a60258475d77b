/**
 * Measures reads of cached pages with `pgbench -S` and prepared statements. It compares Strata with plain Postgres over
 * their Unix sockets, and over TCP with TLS using the printed connection string.
 */
import type { Contenders } from '../harness/contenders.ts';
import { inTurns, type Row } from '../harness/measure.ts';
import { tps } from '../harness/pgbench.ts';

export async function warmReads({ vanilla, strata, rounds, seconds }: Contenders): Promise<Row[]> {
  const rows: Row[] = [];
  for (const clients of [1, 8]) {
    const args = ['-S', '-M', 'prepared', '-c', String(clients), '-j', '2'];
    const [socket, tcp, direct, printed] = await inTurns(
      rounds,
      () => tps(vanilla.directConnectionString(), args, seconds),
      () => tps(vanilla.connectionString, args, seconds),
      () => tps(strata.directConnectionString(), args, seconds),
      () => tps(strata.connectionString, args, seconds),
    );
    const question = `warm pgbench -S, ${clients} client${clients === 1 ? '' : 's'}`;
    const row = (way: string, theirs: number, value: number): Row => ({
      question: `${question}, ${way}`,
      unit: 'tps',
      vanilla: theirs,
      strata: value,
      isRate: true,
    });
    rows.push(row('compute itself', socket!, direct!), row('as printed, with TLS', tcp!, printed!));
  }
  return rows;
}
