/**
 * Measures durable commits with `pgbench -N`, with one and with three safekeepers, against plain Postgres with fsync
 * on. Both are measured over their Unix sockets, and over TCP with TLS. CPU time per commit is also reported, because
 * the rate depends on other load on the machine.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { inTurns, processTreeCpuSeconds, type Row } from '../harness/measure.ts';
import { load, tps } from '../harness/pgbench.ts';
import type { Contenders } from '../harness/contenders.ts';
import { BenchedPlatform } from '../harness/strata.ts';
import type { Vanilla } from '../harness/vanilla.ts';

/**
 * How many times each round alternates between Strata and plain Postgres. Alternating averages out noise: on a virtual
 * machine, consecutive runs of the same system differ by 10%.
 */
const TURNS = 5;
const TURN_SECONDS = 3;
/** Pause before reading CPU times, so that exited backends are counted in their parent and the last WAL is ingested. */
const SETTLE_MS = 700;

export async function durableCommits({ vanilla, strata, env, scale, ...size }: Contenders): Promise<Row[]> {
  const rounds = size.rounds * TURNS;
  const rows: Row[] = [];
  for (const clients of [1, 8, 32]) {
    const question = `durable pgbench -N, ${clients} client${clients === 1 ? '' : 's'}`;
    rows.push(
      await compare(`${question}, compute itself`, rounds, clients, [direct(vanilla), direct(strata)]),
      await compare(`${question}, as printed, with TLS`, rounds, clients, [vanilla, strata]),
    );
  }
  const flushesASecond = 1e6 / Number(env['STRATA_SYNC_DELAY_US'] ?? 0);
  if (rows[0]!.strata > flushesASecond) throw new Error('one client commits faster than the slow disk can flush');
  const quorum = await BenchedPlatform.start(['--safekeepers', '3'], env);
  try {
    await load(quorum.connectionString, scale);
    await quorum.caughtUp();
    const question = 'durable pgbench -N, 8 clients, three safekeepers, compute itself';
    rows.push(await compare(question, rounds, 8, [direct(vanilla), direct(quorum)]));
  } finally {
    await quorum.destroy();
  }
  return rows;
}

interface Contender {
  /** ID of the root process of the system under test. */
  readonly pid: number;
  readonly connectionString: string;
}

function direct(server: Vanilla | BenchedPlatform): Contender {
  return { pid: server.pid, connectionString: server.directConnectionString() };
}

/**
 * Compares the commit rates of plain Postgres and Strata under pgbench. The reported CPU time is summed over all
 * rounds, and excludes pgbench's own.
 */
async function compare(
  question: string,
  rounds: number,
  clients: number,
  contenders: readonly [vanilla: Contender, strata: Contender],
): Promise<Row> {
  const args = ['-N', '-M', 'prepared', '-c', String(clients), '-j', '2'];
  const sums = contenders.map(() => ({ seconds: 0, transactions: 0 }));
  const [vanilla, strata] = await inTurns(
    rounds,
    ...contenders.map(({ pid, connectionString }, index) => async () => {
      const before = processTreeCpuSeconds(pid);
      const rate = await tps(connectionString, args, TURN_SECONDS);
      await sleep(SETTLE_MS);
      sums[index]!.seconds += processTreeCpuSeconds(pid) - before;
      sums[index]!.transactions += rate * TURN_SECONDS;
      return rate;
    }),
  );
  const [theirs, ours] = sums.map(({ seconds, transactions }) => ((seconds / transactions) * 1e6).toFixed(0));
  const note = `${ours} µs of processor for each, vanilla ${theirs} µs`;
  return { question, unit: 'tps', vanilla: vanilla!, strata: strata!, isRate: true, note };
}
