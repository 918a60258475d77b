/**
 * Generates pgbench's load without pgbench: its tables, and clients that run its TPC-B-like transaction statement by
 * statement. It measures nothing, and `npm run bench` uses the real pgbench.
 */
import { type Client, DatabaseError } from 'pg';

/** Opens a Postgres session for one load client. */
export type Connect = () => Promise<Client>;

export interface LoadOptions {
  readonly clients: number;
  /** Each client starts no new transaction after this many seconds. */
  readonly seconds?: number;
  /** Each client stops after this many transactions. */
  readonly transactions?: number;
  readonly signal?: AbortSignal;
}

export interface LoadReport {
  /** Transactions whose commit was acknowledged. */
  readonly processed: number;
  /**
   * The number of transactions that hit a deadlock or a serialization failure. A client continues after such a failure.
   */
  readonly failed: number;
}

const ACCOUNTS = 100_000;
const TELLERS = 10;
const MAX_DELTA = 5_000;
const SERIALIZATION_FAILURE = '40001';
const DEADLOCK_DETECTED = '40P01';

/** Creates the tables of `pgbench -i -I dtGvp`: `scale` branches, each with ten tellers and 100,000 accounts. */
export async function fillTables(connect: Connect, scale: number): Promise<void> {
  const client = await connect();
  await client.query(`
    DROP TABLE IF EXISTS pgbench_accounts, pgbench_branches, pgbench_history, pgbench_tellers;
    CREATE TABLE pgbench_history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22));
    CREATE TABLE pgbench_tellers (tid int NOT NULL, bid int, tbalance int, filler char(84)) WITH (fillfactor = 100);
    CREATE TABLE pgbench_accounts (aid int NOT NULL, bid int, abalance int, filler char(84)) WITH (fillfactor = 100);
    CREATE TABLE pgbench_branches (bid int NOT NULL, bbalance int, filler char(88)) WITH (fillfactor = 100);
    INSERT INTO pgbench_branches SELECT bid, 0 FROM generate_series(1, ${scale}) AS bid;
    INSERT INTO pgbench_tellers SELECT tid, (tid - 1) / ${TELLERS} + 1, 0 FROM generate_series(1, ${scale * TELLERS})
      AS tid;
    INSERT INTO pgbench_accounts
      SELECT aid, (aid - 1) / ${ACCOUNTS} + 1, 0, '' FROM generate_series(1, ${scale * ACCOUNTS}) AS aid`);
  await client.query('VACUUM ANALYZE pgbench_accounts, pgbench_branches, pgbench_history, pgbench_tellers');
  await client.query(`
    ALTER TABLE pgbench_branches ADD PRIMARY KEY (bid);
    ALTER TABLE pgbench_tellers ADD PRIMARY KEY (tid);
    ALTER TABLE pgbench_accounts ADD PRIMARY KEY (aid)`);
  await client.end();
}

/**
 * Runs the load. If a client loses its session or gets an unexpected error, throws after the other clients have
 * finished.
 */
export async function runLoad(connect: Connect, options: LoadOptions): Promise<LoadReport> {
  const { clients, seconds = Infinity, transactions = Infinity, signal } = options;
  const deadline = Date.now() + seconds * 1000;
  const report = { processed: 0, failed: 0 };
  const run = async (): Promise<void> => {
    const client = await connect();
    client.on('error', () => {}); // Ignore connection errors here, because the running query reports them.
    try {
      const { rows } = await client.query<{ scale: number }>('SELECT count(*)::int AS scale FROM pgbench_branches');
      for (let made = 0; made < transactions && Date.now() < deadline && signal?.aborted !== true; made++) {
        report[await outcome(client, transaction(rows[0]!.scale))]++;
      }
    } finally {
      await client.end();
    }
  };
  const runs = await Promise.allSettled(Array.from({ length: clients }, run));
  for (const each of runs) if (each.status === 'rejected') throw each.reason;
  return report;
}

async function outcome(client: Client, statements: readonly string[]): Promise<keyof LoadReport> {
  try {
    for (const statement of statements) await client.query(statement);
    return 'processed';
  } catch (error) {
    const code = error instanceof DatabaseError ? error.code : undefined;
    if (code !== SERIALIZATION_FAILURE && code !== DEADLOCK_DETECTED) throw error;
    await client.query('ROLLBACK');
    return 'failed';
  }
}

function transaction(scale: number): string[] {
  const [aid, tid, bid] = [upTo(ACCOUNTS * scale), upTo(TELLERS * scale), upTo(scale)];
  const delta = upTo(2 * MAX_DELTA + 1) - MAX_DELTA - 1;
  return [
    'BEGIN',
    `UPDATE pgbench_accounts SET abalance = abalance + ${delta} WHERE aid = ${aid}`,
    `SELECT abalance FROM pgbench_accounts WHERE aid = ${aid}`,
    `UPDATE pgbench_tellers SET tbalance = tbalance + ${delta} WHERE tid = ${tid}`,
    `UPDATE pgbench_branches SET bbalance = bbalance + ${delta} WHERE bid = ${bid}`,
    `INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (${tid}, ${bid}, ${aid}, ${delta}, ` +
      'CURRENT_TIMESTAMP)',
    'END',
  ];
}

/** Returns a random integer from 1 to `most`. */
function upTo(most: number): number {
  return 1 + Math.floor(Math.random() * most);
}
