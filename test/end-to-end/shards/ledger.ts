/**
 * A workload that continuously makes two-phase commits in a sharded database, and checks that every copy of that
 * database (a backup or a dump) is consistent.
 */
import assert from 'node:assert/strict';
import type { Client } from 'pg';
import { waitUntil } from '../../harness/platform.ts';

export const TENANTS = Array.from({ length: 12 }, (_, index) => index + 1);

export const LEDGER = `
  CREATE TABLE rates (id int PRIMARY KEY, version int NOT NULL);
  CREATE TABLE accounts (tenant_id bigint PRIMARY KEY, balance int NOT NULL);
  CREATE TABLE entries (tenant_id bigint NOT NULL REFERENCES accounts, id bigserial, PRIMARY KEY (tenant_id, id));
  INSERT INTO rates VALUES (1, 0);
  INSERT INTO accounts SELECT n, 0 FROM generate_series(1, ${TENANTS.length}) n`;
export const LEDGER_INIT = 'shards init --key tenant_id --reference rates'.split(' ');

/**
 * The SQL of the test's "payment" transaction. It updates every account, so that it spans all shards in any shard
 * layout, and a partial commit is detectable.
 */
const PAYMENT = TENANTS.map(
  (tenant) => `UPDATE accounts SET balance = balance + 1 WHERE tenant_id = ${tenant};
    INSERT INTO entries (tenant_id) VALUES (${tenant})`,
).join(';');
const STATEMENTS = { payments: PAYMENT, rates: 'UPDATE rates SET version = version + 1' };

export type Counts = Record<keyof typeof STATEMENTS, number>;

export class LedgerWriters {
  readonly acknowledged: Counts;
  readonly #running: Promise<unknown>;
  #isOver = false;

  /** The writers add their commits to `acknowledged`. */
  constructor(connect: () => Promise<Client>, acknowledged: Counts = { payments: 0, rates: 0 }) {
    this.acknowledged = acknowledged;
    const write = async (kind: keyof Counts): Promise<void> => {
      const client = await connect();
      try {
        await client.query('SET strata.multi_shard = on');
        for (; !this.#isOver; this.acknowledged[kind]++) await client.query(STATEMENTS[kind]);
      } finally {
        await client.end();
      }
    };
    this.#running = Promise.all([write('payments'), write('rates')]);
    this.#running.catch(() => {}); // Avoid an unhandled rejection. `stop` reports a writer's error.
  }

  /**
   * Waits until the writer of payments and the writer of rates have each committed again. Returns the number of
   * acknowledged commits of each.
   */
  async progress(): Promise<Counts> {
    const { payments, rates } = this.acknowledged;
    const hasAdvanced = () => this.acknowledged.payments > payments && this.acknowledged.rates > rates;
    await Promise.race([this.#running, waitUntil(hasAdvanced, 'the writers commit', 60_000)]);
    return { ...this.acknowledged };
  }

  async stop(): Promise<void> {
    this.#isOver = true;
    await this.#running;
  }
}

/**
 * Asserts that no commit is partial: every shard key value must show the same number of payments and the same version
 * of the `rates` table. Also asserts that both numbers reach the acknowledged counts in `atLeast`, and that no ID is
 * used twice. Closes the client.
 */
export async function assertWhole(client: Client, atLeast: Counts): Promise<void> {
  const text = `SELECT balance, version, ARRAY(SELECT id FROM entries WHERE tenant_id = $1) AS ids
    FROM accounts, rates WHERE tenant_id = $1`;
  const rows: { balance: number; version: number; ids: string[] }[] = [];
  for (const tenant of TENANTS) rows.push((await client.query(text, [tenant])).rows[0]);
  await client.end();
  const { balance, version } = rows[0]!;
  assert.deepEqual(
    rows.map((row) => [row.balance, row.ids.length, row.version]),
    TENANTS.map(() => [balance, balance, version]),
  );
  const counts = JSON.stringify({ found: { payments: balance, rates: version }, atLeast });
  assert.ok(balance >= atLeast.payments && version >= atLeast.rates, `an acknowledged commit is missing: ${counts}`);
  assert.equal(new Set(rows.flatMap(({ ids }) => ids)).size, balance * TENANTS.length);
}

/**
 * Asserts that the sharded database accepts one more commit of each of the workload's transactions (a payment and an
 * update of `rates`), and is consistent afterwards. Closes the client.
 */
export async function assertWritable(client: Client): Promise<void> {
  await client.query('SET strata.multi_shard = on');
  for (const statement of Object.values(STATEMENTS)) await client.query(statement);
  await assertWhole(client, { payments: 1, rates: 1 });
}
