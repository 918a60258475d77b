/**
 * Clients that record their writes and the responses, for tests that check that no acknowledged commit is lost. The
 * workloads and their invariants:
 * - lists: each writer appends 1, 2, 3… to its own list. Every acknowledged item is present once and in order, no item
 *   is present that was not attempted, and an item that was once read stays.
 * - register: many writers set one value and increment its version. No version is assigned twice, and no acknowledged
 *   version is rolled back.
 * - bank: transfers between accounts. The sum never changes.
 * - pgbench (optional): the sums of accounts, tellers, branches and history are equal.
 */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { type Connect, fillTables, runLoad } from '../clients/pgbench.ts';

const WRITERS = 4;
const ACCOUNTS = 10;
const MONEY = 1_000;
const XID = 'pg_current_xact_id()::xid::text AS xid';
/**
 * Maximum number of items that one row stores of a writer's append-only list. Each append rewrites the row. This many
 * items are enough for Postgres to TOAST the value.
 */
const PART_ITEMS = 1024;

interface Transaction {
  readonly xid: string;
}

export interface Seen {
  readonly lists: readonly (readonly number[])[];
  readonly version: number;
}

/** The record of the clients' writes and the responses that they got. */
export class History {
  acknowledged = 0;
  unknown = 0;
  /** The IDs of acknowledged transactions, in the 32-bit form that the WAL uses. */
  readonly transactionIds = new Set<number>();
  /** Set to an error message if two acknowledged writes were given the same version number, which must never happen. */
  contradiction: string | undefined;
  /** For each writer: the list items whose append was acknowledged, and the last item that it tried to append. */
  readonly lists = Array.from({ length: WRITERS }, () => ({ acknowledged: [] as number[], tried: 0 }));
  readonly versions = new Map<number, string>();
  /** The highest acknowledged version of the one row that all writers update (the table `register`). */
  newestVersion = 0;
  /** The reads that missed an acknowledged commit (checked-readers.ts). */
  readonly staleReads: string[] = [];
  #shown: number[][] = Array.from({ length: WRITERS }, () => []);
  #version = 0;

  snapshot(): Seen {
    return {
      lists: this.lists.map(({ acknowledged }) => acknowledged.slice()),
      version: this.newestVersion,
    };
  }

  /** Asserts that the database has everything that had been acknowledged when the snapshot `seen` was taken. */
  async check(client: Client, seen: Seen, when: string): Promise<void> {
    assert.equal(this.contradiction, undefined, when);
    assert.deepEqual(this.staleReads.slice(0, 10), [], `${when}: ${this.staleReads.length} reads were stale`);
    await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ');
    const { rows } = await client.query<{ key: number; items: number[] }>(
      'SELECT key, items FROM lists ORDER BY key, part',
    );
    const bank = await client.query<{ sum: string }>('SELECT sum(amount) AS sum FROM bank');
    const register = await client.query<{ version: number; value: string }>('SELECT version, value FROM register');
    await client.query('COMMIT');
    for (let key = 0; key < WRITERS; key++) {
      const items = rows.flatMap((row) => (row.key === key ? row.items : []));
      const there = new Set(items);
      const lost = seen.lists[key]!.filter((n) => !there.has(n));
      assert.deepEqual(lost, [], `${when}: list ${key} has lost what was acknowledged`);
      assert.equal(there.size, items.length, `${when}: list ${key} has something twice`);
      assert(
        items.every((n, at) => at === 0 || n > items[at - 1]!),
        `${when}: list ${key} is out of order`,
      );
      assert((items.at(-1) ?? 0) <= this.lists[key]!.tried, `${when}: list ${key} has what nobody wrote`);
      const shown = this.#shown[key]!;
      assert.deepEqual(items.slice(0, shown.length), shown, `${when}: list ${key} was shown otherwise before`);
      this.#shown[key] = items;
    }
    assert.equal(Number(bank.rows[0]!.sum), ACCOUNTS * MONEY, `${when}: money was made or lost`);
    const { version, value } = register.rows[0]!;
    assert(version >= seen.version && version >= this.#version, `${when}: the register went back to ${version}`);
    const told = this.versions.get(version);
    assert(told === undefined || told === value, `${when}: version ${version} is ${value}, acknowledged was ${told}`);
    this.#version = version;
  }
}

export async function prepare(connect: Connect): Promise<void> {
  const client = await connect();
  client.on('error', () => {}); // Ignore errors, because the connection stays open and fails when Postgres is killed.
  await client.query('CREATE TABLE lists (key int, part int, items int[] NOT NULL, PRIMARY KEY (key, part))');
  await client.query('CREATE TABLE register (version int NOT NULL, value text NOT NULL)');
  await client.query(`INSERT INTO register VALUES (0, '')`);
  await client.query('CREATE TABLE bank (account int PRIMARY KEY, amount int NOT NULL)');
  await client.query(`INSERT INTO bank SELECT n, ${MONEY} FROM generate_series(1, ${ACCOUNTS}) AS n`);
}

/** Starts the writers. They reconnect after every error until they are stopped. */
export function startWriters(
  connect: Connect,
  history: History,
  random: () => number,
  pauseMs = 0,
): { stop(): Promise<void> } {
  let isStopping = false;
  const write = async (writer: number): Promise<void> => {
    let client: Client | undefined;
    for (let count = 0; !isStopping; count++) {
      try {
        if (client === undefined) {
          client = await connect();
          client.on('error', () => {});
        }
        await step(client, writer, count);
        history.acknowledged++;
        if (pauseMs > 0) await sleep(pauseMs);
      } catch {
        history.unknown++;
        void client?.end().catch(() => {});
        client = undefined;
        await sleep(50);
      }
    }
  };
  const step = async (client: Client, writer: number, count: number): Promise<void> => {
    const list = history.lists[writer]!;
    if (count % 3 === 0) {
      const n = ++list.tried;
      const sql = `INSERT INTO lists VALUES ($2, $1::int / ${PART_ITEMS}, ARRAY[$1::int])
        ON CONFLICT (key, part) DO UPDATE SET items = lists.items || excluded.items RETURNING ${XID}`;
      const { rows } = await client.query<Transaction>(sql, [n, writer]);
      list.acknowledged.push(n);
      history.transactionIds.add(Number(rows[0]!.xid));
    } else if (count % 3 === 1) {
      const value = `${writer}/${count}/${random()}`;
      const sql = `UPDATE register SET version = version + 1, value = $1 RETURNING version, ${XID}`;
      const { rows } = await client.query<Transaction & { version: number }>(sql, [value]);
      const { version, xid } = rows[0]!;
      if (history.versions.has(version)) history.contradiction = `version ${version} was given twice`;
      history.transactionIds.add(Number(xid));
      history.versions.set(version, value);
      history.newestVersion = Math.max(history.newestVersion, version);
    } else {
      const [from, to] = [1 + Math.floor(random() * ACCOUNTS), 1 + Math.floor(random() * ACCOUNTS)];
      await client.query(
        `WITH taken AS (UPDATE bank SET amount = amount - CASE WHEN account = $1 THEN 1 ELSE -1 END
           WHERE account IN ($1, $2) AND $1 <> $2 RETURNING 1) SELECT count(*) FROM taken`,
        [from, to],
      );
    }
  };
  const writers = Array.from({ length: WRITERS }, (_, writer) => write(writer));
  return {
    stop: async () => {
      isStopping = true;
      await Promise.all(writers);
    },
  };
}

/**
 * Runs pgbench's TPC-B load in a loop, because each run ends when its Postgres is killed. Resolves once the tables are
 * filled.
 */
export async function startPgbench(connect: Connect): Promise<{ stop(): Promise<number> }> {
  await fillTables(connect, 1);
  const stopping = new AbortController();
  const { signal } = stopping;
  const running = (async () => {
    for (let runs = 1; ; runs++) {
      // Ignore errors and run again, because a pgbench run fails when its Postgres is killed.
      await runLoad(connect, { clients: 4, signal }).catch(() => {});
      if (signal.aborted) return runs;
      await sleep(100);
    }
  })();
  return {
    stop: () => {
      stopping.abort();
      return running;
    },
  };
}

/**
 * Asserts that the sums of pgbench's tables are equal, so that no transaction is partial. Returns the number of
 * transactions.
 */
export async function checkPgbench(client: Client, when: string): Promise<number> {
  const { rows } = await client.query<Record<'accounts' | 'tellers' | 'branches' | 'history' | 'count', string>>(
    `SELECT (SELECT sum(abalance) FROM pgbench_accounts) AS accounts, (SELECT sum(tbalance) FROM pgbench_tellers)
       AS tellers,
       (SELECT sum(bbalance) FROM pgbench_branches) AS branches, coalesce(sum(delta), 0) AS history, count(*) AS count
         FROM pgbench_history`,
  );
  const { accounts, tellers, branches, history, count } = rows[0]!;
  assert.deepEqual([accounts, tellers, branches], [history, history, history], `${when}: pgbench's sums are equal`);
  return Number(count);
}

/** Returns a seeded random number generator (Mulberry32). */
export function generator(seed: number): () => number {
  let state = seed >>> 0;
  return () => {
    state = (state + 0x6d2b79f5) >>> 0;
    let t = state;
    t = Math.imul(t ^ (t >>> 15), t | 1);
    t ^= t + Math.imul(t ^ (t >>> 7), t | 61);
    return ((t ^ (t >>> 14)) >>> 0) / 2 ** 32;
  };
}
