/**
 * Measures bulk work and random writes on a table with uuid keys, against plain Postgres that is sized for the machine.
 * It also reports the CPU time and the bytes written by each process. These totals end only after a checkpoint, and
 * after Strata's ingest, uploads and compaction have finished, so that postponed work is counted.
 *
 * The total of bytes is that of the disk, so nothing else may write to it. Postgres gets what the other processes leave
 * of that total. The kernel's own count for Postgres is too high, because a small write counts as a whole folio.
 *
 * Both sides run the same number of transactions. Strata has its default settings, and is never restarted.
 *
 * STRATA_BENCH_GB is the size of the table with its indexes. STRATA_BENCH_TRANSACTIONS is the number of random writes.
 */
import { execFileSync } from 'node:child_process';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Client } from 'pg';
import type { Settings } from '../../src/compute/process/settings.ts';
import { withoutVerification } from '../../test/harness/platform.ts';
import { hasLimitedDisk, onLimitedDisk } from '../harness/limited-disk.ts';
import { elapsedMs, percentile, processTreeCpuSeconds, processTreeWrittenBytes, type Row } from '../harness/measure.ts';
import { tpsOf } from '../harness/pgbench.ts';
import { BenchedPlatform } from '../harness/strata.ts';
import { withSizedVanilla } from '../harness/vanilla.ts';

/** The size of a row with its index entries, after the backfill. */
const ROW_BYTES = 425;
const ACCOUNTS = 50_000;
const CLIENT_COUNT = 8;
/** A checkpoint every 30 seconds writes as large a share of 2 GB as the default of 5 minutes does of 20 GB. */
const WITH_CHECKPOINTS = { checkpoint_timeout: '30s', wal_compression: 'on' };

interface Size {
  readonly rowCount: number;
  readonly transactionsPerClient: number;
}

/** One system under test. */
interface Side {
  readonly url: string;
  /** The process from which all others descend. */
  readonly pid: number;
  /** Returns a figure for each kind of process other than Postgres. */
  readonly besidesPostgres: (ofTree: (pid: number) => number) => ReadonlyMap<string, number>;
  /** Resolves to the milliseconds until a new branch returns its first row. */
  readonly branch?: () => Promise<number>;
  /** Resolves to the milliseconds until all background work has finished. */
  readonly catchUp?: () => Promise<number>;
}

/** The results of one side, by question. */
type Figures = Map<string, { readonly value: number; readonly unit: string }>;

export function heavyWrites({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  return compare(quick, {});
}

/** The same work on a disk with the limits of a cloud volume, where the checkpoints of plain Postgres matter. */
export async function cloudDisk({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  if (!hasLimitedDisk) throw new Error('the benchmark cloud-disk needs root and the blkio controller of cgroup v1');
  const rows = await onLimitedDisk(() => compare(quick, WITH_CHECKPOINTS));
  return rows.map((row) => ({ ...row, question: `cloud disk: ${row.question}` }));
}

async function compare(quick: boolean, baseline: Settings): Promise<Row[]> {
  const gb = Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.4 : 2));
  const transactions = Number(process.env['STRATA_BENCH_TRANSACTIONS'] ?? (quick ? 60_000 : 400_000));
  const rowCount = Math.round((gb * 1e9) / ROW_BYTES);
  const size = { rowCount, transactionsPerClient: Math.ceil(transactions / CLIENT_COUNT) };
  const theirs = await withSizedVanilla(
    ({ connectionString: url, pid }) => measure({ url, pid, besidesPostgres: () => new Map() }, size),
    baseline,
  );
  const platform = await BenchedPlatform.start();
  const ours = await measure(sideOf(platform), size).finally(() => platform.destroy());
  return Array.from(ours, ([question, { value, unit }]) => ({
    question,
    unit,
    vanilla: theirs.get(question)?.value,
    strata: value,
    isRate: unit.endsWith('/s'),
  }));
}

function sideOf(platform: BenchedPlatform): Side {
  const url = platform.connectionString;
  return {
    url,
    pid: platform.pid,
    besidesPostgres: (ofTree) => {
      const sum = (pids: readonly number[]): number => pids.reduce((total, pid) => total + ofTree(pid), 0);
      const named = (name: RegExp): number[] =>
        platform.processes().flatMap(({ pid, command }) => (name.test(command) ? [pid] : []));
      const all = ofTree(platform.pid);
      const postgres = sum(platform.postmasters());
      const safekeeper = sum(named(/safekeeper \d+$/));
      const pageserver = sum(named(/pageserver$/));
      return new Map([
        ['supervisor and proxy', all - postgres - safekeeper - pageserver],
        ['safekeeper', safekeeper],
        ['pageserver', pageserver],
      ]);
    },
    branch: () =>
      elapsedMs(async () => platform.value(await platform.createEndpoint('after-bulk-work'), 'TABLE event LIMIT 1')),
    catchUp: () => platform.caughtUp(),
  };
}

async function measure(side: Side, size: Size): Promise<Figures> {
  const figures: Figures = new Map();
  const note = (question: string, unit: string, value: number): void => void figures.set(question, { value, unit });
  const client = await connect(side);
  try {
    const walBytes = async (): Promise<number> =>
      Number((await client.query<{ n: string }>(`SELECT pg_current_wal_lsn() - '0/0' AS n`)).rows[0]!.n);
    const walBefore = await walBytes();
    const cpuBefore = cpuSecondsOf(side);
    const writtenBefore = writtenBytesOf(side);

    for (const [step, sql] of bulkSteps(size.rowCount)) note(step, 'ms', await elapsedMs(() => client.query(sql)));
    const buffers = `SELECT pg_size_bytes(current_setting('shared_buffers')) / 1e6 AS n`;
    note('shared buffers', 'MB', Number((await client.query<{ n: string }>(buffers)).rows[0]!.n));
    if (side.branch !== undefined) note('first row of a branch, directly afterwards', 'ms', await side.branch());
    const cpuBeforeWrites = processTreeCpuSeconds(side.pid);
    const { rate, p99Ms } = await randomWrites(side.url, size);
    const writesCpuUs = (processTreeCpuSeconds(side.pid) - cpuBeforeWrites) * 1e6;
    note('random updates and inserts, 8 clients', 'tx/s', rate);
    note('random updates and inserts, p99', 'ms', p99Ms);
    note('CPU time per transaction, meanwhile', 'µs', writesCpuUs / (size.transactionsPerClient * CLIENT_COUNT));
    await client.query('CHECKPOINT');
    if (side.catchUp !== undefined) note('backlog after the writes', 'ms', await side.catchUp());

    const walMb = ((await walBytes()) - walBefore) / 1e6;
    note('WAL', 'MB', walMb);
    for (const [name, bytes] of writtenBytesOf(side))
      note(`written to disk, ${name}`, 'MB', (bytes - writtenBefore.get(name)!) / 1e6);
    const used = new Map(Array.from(cpuSecondsOf(side), ([name, seconds]) => [name, seconds - cpuBefore.get(name)!]));
    for (const [name, seconds] of used) note(`CPU time, ${name}`, 's', seconds);
    if (side.catchUp !== undefined)
      note(
        'CPU time outside Postgres, per MB of WAL',
        'ms',
        ((used.get('total')! - used.get('Postgres')!) * 1000) / walMb,
      );

    const join = `SELECT count(*), sum(b.hits) FROM event a JOIN event b USING (id) WHERE a.account < ${ACCOUNTS / 10}`;
    await client.query(join);
    note('join, warm', 'ms', await elapsedMs(() => client.query(join)));
    note('point reads, warm, 8 clients', 'tx/s', await pointReads(side.url, size));
    return figures;
  } finally {
    await client.end();
  }
}

async function connect({ url }: Side): Promise<Client> {
  const client = new Client({ connectionString: withoutVerification(url) });
  await client.connect();
  return client;
}

function cpuSecondsOf({ pid, besidesPostgres }: Side): ReadonlyMap<string, number> {
  return account(processTreeCpuSeconds(pid), besidesPostgres(processTreeCpuSeconds));
}

function writtenBytesOf({ besidesPostgres }: Side): ReadonlyMap<string, number> {
  return account(diskWrittenBytes(), besidesPostgres(processTreeWrittenBytes));
}

function account(total: number, others: ReadonlyMap<string, number>): ReadonlyMap<string, number> {
  const postgres = [...others.values()].reduce((rest, value) => rest - value, total);
  return new Map([['total', total], ['Postgres', postgres], ...others]);
}

/** Flushes the temporary directory's disk, and returns the bytes written to it, or to all disks if it is unknown. */
function diskWrittenBytes(): number {
  execFileSync('sync', ['--file-system', tmpdir()]);
  const device = execFileSync('findmnt', ['-nro', 'MAJ:MIN', '--target', tmpdir()], { encoding: 'utf8' }).trim();
  const path = `/sys/dev/block/${device}/stat`;
  // The seventh field counts written sectors.
  if (existsSync(path)) return 512 * Number(readFileSync(path, 'latin1').trim().split(/\s+/)[6]);
  return 1024 * Number(/^pgpgout (\d+)/m.exec(readFileSync('/proc/vmstat', 'latin1'))?.[1]);
}

function bulkSteps(rowCount: number): (readonly [string, string])[] {
  const body = `jsonb_build_object('token', md5('a' || g), 'trace', encode(sha256(g::text::bytea), 'hex'),
    'note', repeat('order shipped ', 8))`;
  return [
    [
      `load ${rowCount.toLocaleString('en-US')} rows`,
      `CREATE TABLE event (id uuid, account int, at timestamptz, hits int, body jsonb);
       INSERT INTO event SELECT md5(g::text)::uuid, g % ${ACCOUNTS}, now() - g * interval '1 s', 0, ${body}
       FROM generate_series(1, ${rowCount}) g`,
    ],
    ['build two indexes', 'ALTER TABLE event ADD PRIMARY KEY (id); CREATE INDEX ON event (account, at)'],
    ['backfill a quarter of the rows', `UPDATE event SET hits = 1 WHERE account < ${ACCOUNTS / 4}`],
    ['vacuum', 'VACUUM ANALYZE event'],
  ];
}

function randomWrites(
  url: string,
  { rowCount, transactionsPerClient }: Size,
): Promise<{ rate: number; p99Ms: number }> {
  const script = `\\set n random(1, ${rowCount})
    UPDATE event SET hits = hits + 1 WHERE id = md5(:n::text)::uuid;
    INSERT INTO event
      VALUES (gen_random_uuid(), :n % ${ACCOUNTS}, now(), 0, jsonb_build_object('token', md5(random()::text)));`;
  return withScript(script, async (args, directory) => {
    const rate = await tpsOf(url, [...args, '--log', '--log-prefix', join(directory, 'log')], transactionsPerClient);
    // The third field of each line is the transaction's latency in microseconds.
    const latenciesMs = readdirSync(directory)
      .filter((name) => name.startsWith('log'))
      .flatMap((name) => readFileSync(join(directory, name), 'latin1').trimEnd().split('\n'))
      .map((line) => Number(line.split(' ')[2]) / 1000);
    return { rate, p99Ms: percentile(latenciesMs, 0.99) };
  });
}

function pointReads(url: string, { rowCount, transactionsPerClient }: Size): Promise<number> {
  const script = `\\set n random(1, ${rowCount})
    SELECT hits, body FROM event WHERE id = md5(:n::text)::uuid;`;
  return withScript(script, (args) => tpsOf(url, args, transactionsPerClient));
}

/** Calls `use` with pgbench's arguments for the script, and with a temporary directory. */
async function withScript<T>(script: string, use: (args: string[], directory: string) => Promise<T>): Promise<T> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-heavy-writes-'));
  try {
    writeFileSync(join(directory, 'script.sql'), `${script}\n`);
    return await use(['-f', join(directory, 'script.sql'), '-c', String(CLIENT_COUNT), '-j', '2'], directory);
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
