/**
 * How fast are durable commits? pgbench -N with one safekeeper, and with three, against one vanilla Postgres with fsync on: the compute itself, over its Unix
 * socket, against vanilla over its own, and with the connection string that the platform prints against vanilla over TCP, both with TLS. Beside the rate, which
 * depends on what else the machine does, the processor time of all processes for each commit.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { inTurns, processorSeconds, type Row } from './measure.ts';
import { load, tps } from './pgbench.ts';
import type { Contenders } from './contenders.ts';
import { BenchedPlatform } from './strata.ts';

/** Each round is cut into so many, as what else the machine does changes within minutes. */
const TURNS = 3;
/** What a backend has used is its parent's once it has ended, and the last batch of WAL is in pages by then. */
const SETTLE_MS = 700;

export async function durableCommits({ vanilla, strata, scale, ...size }: Contenders): Promise<Row[]> {
  const rounds = size.rounds * TURNS;
  const seconds = Math.floor(size.seconds / TURNS);
  const rows: Row[] = [];
  for (const clients of [1, 8, 32]) {
    const args = pgbenchArgs(clients);
    const [socket, direct, tcp, tls] = await inTurnsMeasured(rounds, seconds, [
      { pid: vanilla.pid, run: () => tps(vanilla.directConnectionString(), args, seconds) },
      { pid: strata.pid, run: () => tps(strata.directConnectionString(), args, seconds) },
      { pid: vanilla.pid, run: () => tps(vanilla.connectionString, args, seconds) },
      { pid: strata.pid, run: () => tps(strata.connectionString, args, seconds) },
    ]);
    const question = `durable pgbench -N, ${clients} client${clients === 1 ? '' : 's'}`;
    rows.push(
      row(`${question}, compute itself`, socket!, direct!),
      row(`${question}, as printed, with TLS`, tcp!, tls!),
    );
  }
  const quorum = await BenchedPlatform.start(['--safekeepers', '3']);
  try {
    await load(quorum.connectionString, scale);
    await quorum.caughtUp();
    const args = pgbenchArgs(8);
    const [theirs, direct] = await inTurnsMeasured(rounds, seconds, [
      { pid: vanilla.pid, run: () => tps(vanilla.directConnectionString(), args, seconds) },
      { pid: quorum.pid, run: () => tps(quorum.directConnectionString(), args, seconds) },
    ]);
    rows.push(row('durable pgbench -N, 8 clients, three safekeepers, compute itself', theirs!, direct!));
  } finally {
    await quorum.destroy();
  }
  return rows;
}

interface Measured {
  readonly rate: number;
  /** Microseconds of the processor for each transaction in all rounds together, pgbench's own not counted. */
  readonly processorUs: number;
}

interface Contender {
  /** The process below which everything runs that works for it. */
  readonly pid: number;
  readonly run: () => Promise<number>;
}

async function inTurnsMeasured(rounds: number, seconds: number, contenders: readonly Contender[]): Promise<Measured[]> {
  const sums = contenders.map(() => ({ processor: 0, transactions: 0 }));
  const rates = await inTurns(
    rounds,
    ...contenders.map(({ pid, run }, index) => async () => {
      const before = processorSeconds(pid);
      const rate = await run();
      await sleep(SETTLE_MS);
      sums[index]!.processor += processorSeconds(pid) - before;
      sums[index]!.transactions += rate * seconds;
      return rate;
    }),
  );
  return rates.map((rate, index) => {
    const { processor, transactions } = sums[index]!;
    return { rate, processorUs: (processor / transactions) * 1e6 };
  });
}

function row(question: string, vanilla: Measured, strata: Measured): Row {
  const note = `${strata.processorUs.toFixed(0)} µs of processor for each, vanilla ${vanilla.processorUs.toFixed(0)} µs`;
  return { question, unit: 'tps', vanilla: vanilla.rate, strata: strata.rate, isRate: true, note };
}

function pgbenchArgs(clients: number): string[] {
  return ['-N', '-M', 'prepared', '-c', String(clients), '-j', '2'];
}
