/**
 * A schema that reveals lost, duplicated or partial transactions, and clients that record which commits were
 * acknowledged.
 */
import assert from 'node:assert/strict';
import { hash, randomInt, randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { waitUntil } from '../../harness/platform.ts';

export const TENANTS = Array.from({ length: 24 }, (_, index) => index + 1);

export const LEDGER_DECLARATION = { key: 'tenant_id', reference: ['plans'] };

/**
 * The schema of the accounts workload. It includes difficult cases: `accounts.scan` is TOASTed, `totals` and `journal`
 * have no primary key, and `journal` has duplicate rows.
 */
export const LEDGER_SCHEMA = `
  CREATE TABLE plans (id int PRIMARY KEY, name text);
  CREATE TABLE accounts (tenant_id bigint PRIMARY KEY, plan int REFERENCES plans, balance bigint, scan text,
    digest text);
  CREATE TABLE totals (tenant_id bigint NOT NULL, total bigint, doubled bigint GENERATED ALWAYS AS (2 * total) STORED);
  CREATE TABLE journal (tenant_id bigint NOT NULL, amount int);
  CREATE TABLE receipts (
    tenant_id bigint NOT NULL REFERENCES accounts, id bigint GENERATED ALWAYS AS IDENTITY, token text, amount int,
    PRIMARY KEY (tenant_id, id, amount)) PARTITION BY RANGE (amount);
  CREATE TABLE small_receipts PARTITION OF receipts FOR VALUES FROM (0) TO (3);
  CREATE TABLE large_receipts PARTITION OF receipts DEFAULT;
  INSERT INTO plans VALUES (1, 'free');
  INSERT INTO accounts SELECT n, 1, 0, scan, md5(scan) FROM generate_series(1, ${TENANTS.length}) n,
    LATERAL (SELECT string_agg(md5(n || '.' || i), '') AS scan FROM generate_series(1, 300) i) s;
  INSERT INTO totals SELECT tenant_id, 0 FROM accounts`;

export function deposit(tenant: number | string, amount: number | string, token: string): string[] {
  return [
    'BEGIN',
    `UPDATE accounts SET balance = balance + ${amount} WHERE tenant_id = ${tenant}`,
    `UPDATE totals SET total = total + ${amount} WHERE tenant_id = ${tenant}`,
    `INSERT INTO journal VALUES (${tenant}, ${amount})`,
    `INSERT INTO receipts (tenant_id, token, amount) VALUES (${tenant}, '${token}', ${amount})`,
    'COMMIT',
  ];
}

export class Ledger {
  /** The errors that the clients have seen since the last `start`. */
  errors: unknown[] = [];
  readonly #connect: () => Promise<Client>;
  readonly #acknowledged = new Set<string>();
  /**
   * For each shard key value (tenant): the number of rows that acknowledged commits inserted into `receipts`. A later
   * read must see all of those rows.
   */
  readonly #counts = new Map<number, number>();
  readonly #staleReads: string[] = [];
  #clients: Promise<void>[] = [];
  #isRunning = false;

  constructor(connect: () => Promise<Client>) {
    this.#connect = connect;
  }

  get acknowledgedCount(): number {
    return this.#acknowledged.size;
  }

  start(clientCount = 2): void {
    this.errors = [];
    this.#isRunning = true;
    this.#clients = Array.from({ length: clientCount }, () => this.#runClient());
  }

  async stop(): Promise<void> {
    this.#isRunning = false;
    await Promise.all(this.#clients);
  }

  /** Resolves after `count` more commits. */
  async progress(count = 10): Promise<void> {
    const goal = this.acknowledgedCount + count;
    await waitUntil(() => this.acknowledgedCount >= goal, 'the clients commit', 90_000).catch((error: unknown) => {
      throw new Error(`the clients fail with ${String(this.errors.at(-1))}`, { cause: error });
    });
  }

  /**
   * Checks the invariants of the accounts workload, and returns the unique token of each row in `receipts`. Call only
   * while no client runs.
   */
  async verify(): Promise<string[]> {
    const client = await this.#connect();
    const rows = async (text: string) => (await client.query<string[]>({ text, rowMode: 'array' })).rows;
    try {
      await client.query('SET strata.scatter = on');
      const accounts = await rows('SELECT tenant_id, balance, scan, digest FROM accounts ORDER BY tenant_id');
      assert.deepEqual(
        accounts.map(([tenant]) => Number(tenant)),
        TENANTS,
      );
      for (const [, , scan, digest] of accounts) assert.equal(hash('md5', scan!), digest);
      const balances = accounts.map(([tenant, balance]) => [tenant, balance]);
      const totals = await rows('SELECT tenant_id, total FROM totals WHERE doubled = 2 * total ORDER BY tenant_id');
      assert.deepEqual(totals, balances);
      for (const table of ['journal', 'receipts']) {
        const sums = await rows(`SELECT tenant_id, sum(amount) FROM ${table} GROUP BY tenant_id ORDER BY tenant_id`);
        assert.deepEqual(
          sums,
          balances.filter(([, balance]) => balance !== '0'),
        );
      }
      const receipts = await rows('SELECT id, token FROM receipts');
      assert.equal(new Set(receipts.map(([id]) => id)).size, receipts.length, 'an ID was used twice');
      const tokens = receipts.map(([, token]) => token!);
      const own = tokens.filter((token) => token !== 'pgbench');
      assert.equal(new Set(own).size, own.length, 'a write was doubled');
      assert.deepEqual(
        [...this.#acknowledged].filter((token) => !own.includes(token)),
        [],
        'acknowledged writes were lost',
      );
      assert.deepEqual(this.#staleReads, []);
      return tokens;
    } finally {
      await client.end();
    }
  }

  async #runClient(): Promise<void> {
    let client: Client | undefined;
    while (this.#isRunning) {
      try {
        await this.#transact((client ??= await this.#connect()));
        await sleep(10);
      } catch (error) {
        this.errors.push(error);
        void client?.end();
        client = undefined;
        await sleep(100);
      }
    }
    await client?.end();
  }

  async #transact(client: Client): Promise<void> {
    const [tenant, token] = [1 + randomInt(TENANTS.length), randomUUID()];
    const statements = deposit(tenant, 1 + randomInt(4), token);
    if (randomInt(2) === 0) await client.query(statements.join(';'));
    else for (const statement of statements) await client.query(statement);
    this.#acknowledged.add(token);
    const count = (this.#counts.get(tenant) ?? 0) + 1;
    this.#counts.set(tenant, count);
    const { rows } = await client.query('SELECT count(*)::int FROM receipts WHERE tenant_id = $1', [tenant]);
    if (rows[0].count < count) this.#staleReads.push(`tenant ${tenant}: ${rows[0].count} of ${count} receipts`);
  }
}
