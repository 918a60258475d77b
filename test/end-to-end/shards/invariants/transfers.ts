/** Transfers between wallets of different keys. The total is zero for every reader. */
import assert from 'node:assert/strict';
import { type Action, KEYS, type Sql, type Workload } from './load.ts';

const TOTAL = 'SELECT sum(coins) FROM wallets';

export const transfers: Workload = {
  schema: `
    CREATE TABLE wallets (tenant_id bigint PRIMARY KEY, coins int NOT NULL);
    CREATE TABLE audits (tenant_id bigint NOT NULL, total bigint);
    INSERT INTO wallets VALUES ${KEYS.map((key) => `(${key}, 0)`).join()}`,
  actions: {
    'transfer in one statement': transfer((sql, from, to, amount) =>
      sql(`UPDATE wallets SET coins = coins + CASE tenant_id WHEN ${to} THEN ${amount} ELSE -${amount} END
        WHERE tenant_id IN (${from}, ${to})`),
    ),
    'transfer under row locks': readThenWrite('BEGIN', 'FOR UPDATE'),
    'transfer at REPEATABLE READ': readThenWrite('BEGIN ISOLATION LEVEL REPEATABLE READ', ''),
    'total in a read': audit(TOTAL),
    'total at REPEATABLE READ': audit('BEGIN ISOLATION LEVEL REPEATABLE READ', 'SELECT WHERE false', TOTAL, 'COMMIT'),
    'total under a table lock': audit('BEGIN', 'LOCK wallets IN SHARE MODE', TOTAL, 'COMMIT'),
    'total under row locks': audit('SELECT sum(coins) FROM (SELECT coins FROM wallets FOR SHARE) AS locked'),
    'total in a write': audit('INSERT INTO audits SELECT 1, sum(coins) FROM wallets RETURNING total'),
  },
  verify: audit(TOTAL),
};

/** The wallets come in any order, so transfers can deadlock across shards. */
function transfer(move: (sql: Sql, from: number, to: number, amount: number) => Promise<unknown>): Action {
  return (sql, random) => {
    const from = random.pick(KEYS);
    return move(sql, from, random.pick(KEYS.filter((key) => key !== from)), random.between(1, 1000));
  };
}

function readThenWrite(begin: string, locking: string): Action {
  return transfer(async (sql, from, to, amount) => {
    await sql(begin);
    for (const key of [from, to]) {
      const [coins] = await sql(`SELECT coins FROM wallets WHERE tenant_id = ${key} ${locking}`);
      await sql(`UPDATE wallets SET coins = ${coins! + (key === to ? amount : -amount)} WHERE tenant_id = ${key}`);
    }
    await sql('COMMIT');
  });
}

function audit(...statements: readonly string[]): (sql: Sql) => Promise<void> {
  return async (sql) => {
    const totals: number[] = [];
    for (const statement of statements) totals.push(...(await sql(statement)));
    assert.deepEqual(totals, [0]);
  };
}
