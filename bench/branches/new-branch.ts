/**
 * Measures a new branch's speed and disk usage. The baseline of every ratio is its warm parent.
 *
 * A *first* branch finds no shared pages on the host. Beside its warm parent, it borrows the parent's pages. Without a
 * lender, every page comes from the pageserver. A *later* branch starts at a later LSN, after a sibling has fetched the
 * same data. STRATA_BENCH_GB is the size of the pgbench data (0.75 by default).
 */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { BLOCK_SIZE } from '../../src/postgres/page-size.ts';
import { elapsedMs, median, percentile, type Row } from '../harness/measure.ts';
import { load, tps } from '../harness/pgbench.ts';
import { type BenchedBranch, BenchedPlatform } from '../harness/strata.ts';

const MB_PER_SCALE = 15;
const ROWS_PER_SCALE = 100_000;
const SCAN = 'SELECT count(abalance) FROM pgbench_accounts';
const UNVACUUMED_SCAN = 'SELECT count(abalance) FROM unvacuumed';
const INDEX_SCAN = 'SET enable_seqscan = off; SELECT count(aid) FROM pgbench_accounts';
const READS = ['-S', '-c', '8', '-j', '2'];
/** Reads at a rate that leaves the CPUs to the commits that are measured beside them. */
const SLOW_READS = ['-S', '--rate', '500'];
/** Pause between timed page reads or commits, so that they take little CPU from the work that runs beside them. */
const SAMPLE_PAUSE_MS = 1;
/** The figures of a first branch are medians of this many rounds, each on a new branch. */
const ROUNDS = 3;

export async function newBranch({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const gigabytes = Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.15 : 0.75));
  assert(gigabytes > 0, 'STRATA_BENCH_GB must be a positive number of gigabytes');
  const scale = Math.ceil((gigabytes * 1000) / MB_PER_SCALE);
  const platform = await BenchedPlatform.start();
  try {
    const parent = withoutTls(platform.connectionString);
    await platform.value(
      parent,
      'CREATE TABLE unvacuumed (aid int, abalance int, filler char(84)) WITH (autovacuum_enabled = off)',
    );
    await platform.value(
      parent,
      `INSERT INTO unvacuumed SELECT i, 0, '' FROM generate_series(1, ${(scale * ROWS_PER_SCALE) / 10}) i`,
    );
    await load(parent, scale);
    await platform.caughtUp();
    return await new Comparison(platform, scale, quick ? 2 : 8).run();
  } finally {
    await platform.destroy();
  }
}

class Comparison {
  readonly #platform: BenchedPlatform;
  readonly #parent: string;
  readonly #scale: number;
  readonly #seconds: number;
  #branchCount = 0;

  constructor(platform: BenchedPlatform, scale: number, seconds: number) {
    this.#platform = platform;
    this.#parent = withoutTls(platform.connectionString);
    this.#scale = scale;
    this.#seconds = seconds;
  }

  async run(): Promise<Row[]> {
    const platform = this.#platform;
    const sizeOf = async (call: string): Promise<number> =>
      Number(await platform.value(this.#parent, `SELECT ${call}`));
    const tableBytes = await sizeOf("pg_relation_size('pgbench_accounts')");
    const dataBytes = await sizeOf("pg_total_relation_size('pgbench_accounts')");
    const unvacuumedBytes = await sizeOf("pg_relation_size('unvacuumed')");

    const warm: { scansMs: number[]; tps: number[] } = { scansMs: [], tps: [] };
    const lentScans: Counted<number>[] = [];
    const lentReads: Counted<number>[] = [];
    // The parent's first scan is not warm yet.
    await this.#scanMs(this.#parent);
    for (let round = 0; round < ROUNDS; round++) {
      warm.scansMs.push(await this.#scanMs(this.#parent));
      lentScans.push(await this.#inFirstBranch(0, ({ uri }) => this.#scanMs(uri)));
      warm.tps.push(await tps(this.#parent, READS, this.#seconds));
      lentReads.push(await this.#inFirstBranch(0, ({ uri }) => tps(uri, READS, this.#seconds)));
    }
    const scan = (question: string, { value: ms, note }: Counted<number>): Row => {
      const [vanilla, strata] = [tableBytes / 1000 / median(warm.scansMs), tableBytes / 1000 / ms];
      return { question, unit: 'MB/s', vanilla, strata, isRate: true, note };
    };
    const reads = (which: string, { value: strata, note }: Counted<number>): Row => {
      const question = `${which}: first ${this.#seconds} s of pgbench -S`;
      return {
        question,
        unit: 'tps',
        vanilla: median(warm.tps),
        strata,
        isRate: true,
        note: `${megabytes(dataBytes)} of data; ${note}`,
      };
    };

    await platform.value(this.#parent, 'CREATE TABLE commits (n int)');
    const aloneMs = await this.#commitsMs(() => sleep(this.#seconds * 1000));
    const lendingMs = await this.#commitsMs(() =>
      this.#inFirstBranch(0, ({ uri }) => tps(uri, SLOW_READS, this.#seconds)),
    );

    // Delete the parent's cache, so that it has no pages to lend.
    await platform.suspend();
    platform.forgetCache();
    const firstScans: Counted<number>[] = [];
    const firstReads: Counted<number>[] = [];
    for (let round = 0; round < ROUNDS; round++) {
      firstScans.push(await this.#inFirstBranch(tableBytes, ({ uri }) => this.#scanMs(uri)));
      firstReads.push(await this.#inFirstBranch(0, ({ uri }) => tps(uri, READS, this.#seconds)));
    }
    const singles = await this.#inFirstBranch(tableBytes, (branch) => this.#singleReadsMs(branch, unvacuumedBytes));

    const sibling = await this.#branch();
    await platform.timedQueries(sibling.uri, [SCAN, UNVACUUMED_SCAN, INDEX_SCAN]);
    await platform.value(this.#parent, 'UPDATE pgbench_branches SET bbalance = 1');
    const laterReads = await this.#counted(async () => tps((await this.#branch()).uri, READS, this.#seconds));

    const emptyBytes = await platform.diskBytes();
    const later = await this.#branch();
    const laterScan = await this.#counted(() => this.#scanMs(later.uri));
    await platform.value(later.uri, 'CHECKPOINT');
    const vacuumedBytes = await platform.diskBytes();
    await platform.timedQueries(later.uri, [UNVACUUMED_SCAN, 'CHECKPOINT']);
    const allBytes = await platform.diskBytes();

    return [
      reads('first branch beside its parent', medianOf(lentReads)),
      scan('first branch beside its parent: first scan', medianOf(lentScans)),
      {
        question: "a parent's commits while its first branch starts and borrows pages, p50",
        unit: 'ms',
        vanilla: median(aloneMs),
        strata: median(lendingMs),
        isRate: false,
        note: `${tail(lendingMs)}; without a branch, ${tail(aloneMs)}`,
      },
      reads('first branch without a lender', medianOf(firstReads)),
      scan('first branch without a lender: first scan', medianOf(firstScans)),
      scan('the same, in the first round, with a cold pageserver', firstScans[0]!),
      reads('later branch', laterReads),
      scan('later branch: first scan', laterScan),
      disk('disk for a later branch that scans a vacuumed table', vacuumedBytes - emptyBytes, tableBytes),
      disk('more disk when it scans a table that is not vacuumed', allBytes - vacuumedBytes, unvacuumedBytes),
      {
        question: "single page reads beside another branch's first scan, p99",
        unit: 'ms',
        vanilla: undefined,
        strata: percentile(singles.value, 0.99),
        isRate: false,
        note:
          `p50 ${median(singles.value).toFixed(2)} ms, maximum ${percentile(singles.value, 1).toFixed(1)} ms, ` +
          `${singles.value.length} reads`,
      },
    ];
  }

  /**
   * Runs `measure` on a new branch that finds no cached pages on the host, and asserts that it fetched at least
   * `fetchedBytesMin` from the pageserver. Then deletes the branch and the shared page caches.
   */
  async #inFirstBranch<T>(
    fetchedBytesMin: number,
    measure: (branch: BenchedBranch) => Promise<T>,
  ): Promise<Counted<T>> {
    const branch = await this.#branch();
    const result = await this.#counted(() => measure(branch));
    assert(result.fetchedBytes >= fetchedBytesMin, `a first branch found shared pages: ${result.note}`);
    await this.#platform.removeBranch(branch);
    return result;
  }

  async #counted<T>(measure: () => Promise<T>): Promise<Counted<T>> {
    const before = await this.#platform.pagesServed();
    const value = await measure();
    const fetchedBytes = ((await this.#platform.pagesServed()) - before) * BLOCK_SIZE;
    return { value, fetchedBytes, note: `${megabytes(fetchedBytes)} from the pageserver` };
  }

  /** Creates a new branch and starts its compute. */
  async #branch(): Promise<BenchedBranch> {
    const branch = await this.#platform.createBranchWithEndpoint(`new-${++this.#branchCount}`);
    const uri = withoutTls(branch.uri);
    await this.#platform.firstRow(uri);
    return { ...branch, uri };
  }

  async #scanMs(uri: string): Promise<number> {
    const client = await this.#platform.connect(uri);
    try {
      return await elapsedMs(async () => {
        const { rows } = await client.query<{ count: string }>(SCAN);
        assert.equal(Number(rows[0]?.count), this.#scale * ROWS_PER_SCALE, 'the scan finds every row');
      });
    } finally {
      await client.end();
    }
  }

  /** Commits one row at a time on the parent while `work` runs, and returns the latency of each commit. */
  async #commitsMs(work: () => Promise<unknown>): Promise<number[]> {
    const client = await this.#platform.connect(this.#parent);
    const state = { isWorking: true };
    const commit = async (): Promise<number[]> => {
      const timesMs: number[] = [];
      for (; state.isWorking; await sleep(SAMPLE_PAUSE_MS))
        timesMs.push(await elapsedMs(() => client.query('INSERT INTO commits VALUES (1)')));
      return timesMs;
    };
    const working = work().finally(() => (state.isWorking = false));
    return (await Promise.all([commit(), working]).finally(() => client.end()))[0];
  }

  /**
   * Measures the latency of random single-page reads from the pageserver, while the branch `scanning` scans a table for
   * the first time. The reads use the timeline of the parent branch.
   */
  async #singleReadsMs(scanning: BenchedBranch, tableBytes: number): Promise<number[]> {
    const oidOf = async (sql: string): Promise<number> => Number(await this.#platform.value(this.#parent, sql));
    const db = await oidOf('SELECT oid FROM pg_database WHERE datname = current_database()');
    const rel = await oidOf("SELECT pg_relation_filenode('unvacuumed')");
    const pages = await this.#platform.connectToPages();
    const readMs = (): Promise<number> => {
      const blk = Math.floor((Math.random() * tableBytes) / BLOCK_SIZE);
      return elapsedMs(() => pages.getPages({ spc: 1663, db, rel, fork: 0, blk, count: 1, lsn: scanning.startLsn }));
    };
    try {
      // Warm up V8's JIT for single page reads, in the client and the server.
      for (let i = 0; i < 500; i++) await readMs();
      const state = { isScanning: true };
      const sample = async (): Promise<number[]> => {
        const timesMs: number[] = [];
        for (; state.isScanning; await sleep(SAMPLE_PAUSE_MS)) timesMs.push(await readMs());
        return timesMs;
      };
      const scan = this.#scanMs(scanning.uri).finally(() => (state.isScanning = false));
      return (await Promise.all([sample(), scan]))[0];
    } finally {
      pages.close();
    }
  }
}

interface Counted<T> {
  readonly value: T;
  readonly fetchedBytes: number;
  readonly note: string;
}

function medianOf(rounds: readonly Counted<number>[]): Counted<number> {
  return rounds.toSorted((one, other) => one.value - other.value)[rounds.length >> 1]!;
}

function disk(question: string, grownBytes: number, tableBytes: number): Row {
  const note = `${megabytes(grownBytes)} for ${megabytes(tableBytes)}`;
  return { question, unit: '%', vanilla: undefined, strata: (100 * grownBytes) / tableBytes, isRate: false, note };
}

function tail(timesMs: readonly number[]): string {
  return `p99 ${percentile(timesMs, 0.99).toFixed(1)} ms, maximum ${percentile(timesMs, 1).toFixed(1)} ms`;
}

function megabytes(bytes: number): string {
  return `${(bytes / 1e6).toFixed(bytes < 1e7 ? 1 : 0)} MB`;
}

/**
 * Returns the connection string with TLS disabled. TLS would add the same cost to both measurements, which would make
 * their ratio look closer to 1.
 */
function withoutTls(connectionString: string): string {
  const url = new URL(connectionString);
  url.searchParams.set('sslmode', 'disable');
  url.searchParams.delete('channel_binding');
  return url.href;
}
