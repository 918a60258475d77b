/**
 * How fast are durable commits? pgbench -N with one safekeeper, and with three, against one vanilla Postgres with fsync on: the compute itself, over its Unix
 * socket, against vanilla over its own, and with the connection string that the platform prints against vanilla over TCP, both with TLS. Beside the rate, which
 * depends on what else the machine does, the processor time of all processes for each commit.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { inTurns, processorSeconds, type Row } from '../harness/measure.ts';
import { load, tps } from '../harness/pgbench.ts';
import type { Contenders } from '../harness/contenders.ts';
import { BenchedPlatform } from '../harness/strata.ts';
import type { Vanilla } from '../harness/vanilla.ts';

/** For each round: two turns that follow each other differ by a tenth on a virtual machine, whoever has them. */
const TURNS = 5;
const TURN_SECONDS = 3;
/** What a backend has used is its parent's once it has ended, and the last batch of WAL is in pages by then. */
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
  /** The process below which everything runs that works for it. */
  readonly pid: number;
  readonly connectionString: string;
}

function direct(server: Vanilla | BenchedPlatform): Contender {
  return { pid: server.pid, connectionString: server.directConnectionString() };
}

/** Processor time is that of all rounds together, pgbench's own not counted. */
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
      const before = processorSeconds(pid);
      const rate = await tps(connectionString, args, TURN_SECONDS);
      await sleep(SETTLE_MS);
      sums[index]!.seconds += processorSeconds(pid) - before;
      sums[index]!.transactions += rate * TURN_SECONDS;
      return rate;
    }),
  );
  const [theirs, ours] = sums.map(({ seconds, transactions }) => ((seconds / transactions) * 1e6).toFixed(0));
  const note = `${ours} µs of processor for each, vanilla ${theirs} µs`;
  return { question, unit: 'tps', vanilla: vanilla!, strata: strata!, isRate: true, note };
}
