/**
 * Measures wakes and API requests while many branches run heavy queries. All branches connect at once. Their first
 * queries mostly wait for the pageserver, and later ones for a CPU, so the two phases are reported separately.
 * STRATA_BENCH_BRANCHES sets the number of busy branches.
 */
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { elapsedMs, median, percentile, type Row } from '../harness/measure.ts';
import { BenchedPlatform } from '../harness/strata.ts';

const BRANCH_COUNT = Number(process.env['STRATA_BENCH_BRANCHES'] ?? 60);
const REQUEST_PAUSE_MS = 50;
/** The table is large enough for Postgres to scan it with parallel workers. */
const SETUP = `
  CREATE TABLE lines AS SELECT n AS id, n % 1000 AS item, md5(n::text) AS note FROM generate_series(1, 400000) n;
  CREATE TABLE totals (total bigint)`;
const WORK = [`SELECT item, count(*), max(md5(note)) FROM lines GROUP BY item`, 'INSERT INTO totals VALUES (1)'];

export async function busyBranches({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const strata = await BenchedPlatform.start(['--compute-memory', `${BRANCH_COUNT + 4}GB`]);
  try {
    await strata.timedQueries(strata.connectionString, [SETUP, 'VACUUM ANALYZE']);
    const uris: string[] = [];
    for (let n = 0; n < BRANCH_COUNT; n++) uris.push(await strata.createEndpoint(`busy-${n}`));
    return await measure(strata, uris, quick ? 20 : 60);
  } finally {
    await strata.destroy();
  }
}

async function measure(strata: BenchedPlatform, uris: readonly string[], seconds: number): Promise<Row[]> {
  const clients = await Promise.all(
    uris.map(async (uri) => {
      const startMs = performance.now();
      return { client: await strata.connect(uri), connectMs: performance.now() - startMs };
    }),
  );
  const connects = clients.map(({ connectMs }) => connectMs);
  const firstRound = Promise.withResolvers<void>();
  let warmCount = 0;
  let queryCount = 0;
  let isOver = false;
  const keepBusy = async ({ client }: { readonly client: Client }): Promise<void> => {
    for (let round = 0; !isOver; round++) {
      for (const sql of WORK) await client.query(sql);
      queryCount++;
      if (round === 0 && ++warmCount === clients.length) firstRound.resolve();
    }
  };
  const measurePhases = async (): Promise<Row[]> => {
    const cold = await probe(strata, `${uris.length} cold busy branches`, firstRound.promise);
    const [startMs, startCount] = [performance.now(), queryCount];
    const warm = await probe(strata, `${uris.length} warm busy branches`, sleep(seconds * 1000));
    const rate = ((queryCount - startCount) * 60_000) / (performance.now() - startMs);
    const question = 'heavy queries of the warm busy branches';
    return [...cold, ...warm, { question, unit: 'per minute', vanilla: undefined, strata: rate, isRate: true }];
  };
  // The last queries are not awaited. They fail when the platform is destroyed.
  const failure = Promise.all(clients.map(keepBusy)).then(() => []);
  const rows = await Promise.race([measurePhases(), failure]).finally(() => (isOver = true));
  return [latency(`connecting to ${uris.length} new branches at once`, connects), ...rows];
}

/** Wakes new branches one after the other, and sends API requests meanwhile, until `end` resolves. */
async function probe(strata: BenchedPlatform, neighbours: string, end: Promise<void>): Promise<Row[]> {
  const [creations, wakes, requests]: [number[], number[], number[]] = [[], [], []];
  let isOver = false;
  void end.then(() => (isOver = true));
  const wakeNewBranches = async (): Promise<void> => {
    while (!isOver) {
      const startMs = performance.now();
      const branch = await strata.createBranchWithEndpoint(`woken-${randomUUID()}`);
      creations.push(performance.now() - startMs);
      wakes.push(await elapsedMs(() => strata.firstRow(branch.uri)));
      await strata.deleteBranch(branch);
    }
  };
  const sendRequests = async (): Promise<void> => {
    for (; !isOver; await sleep(REQUEST_PAUSE_MS)) requests.push(await elapsedMs(() => strata.listBranches()));
  };
  await Promise.all([wakeNewBranches(), sendRequests()]);
  return [
    latency(`first row of a new branch beside ${neighbours}`, wakes),
    latency(`creating a branch beside ${neighbours}`, creations),
    latency(`listing the branches beside ${neighbours}`, requests),
  ];
}

function latency(question: string, times: readonly number[]): Row {
  return {
    ...{ question: `${question}, p99`, unit: 'ms', vanilla: undefined, isRate: false },
    strata: percentile(times, 0.99),
    note: `p50 ${median(times).toFixed(0)} ms, of ${times.length}`,
  };
}
