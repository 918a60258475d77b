/**
 * A seeded workload with one mistaken commit per round. A twin database runs the same workload without that commit.
 * Nothing depends on the mistake, so its revert must make the two databases equal.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import * as fc from 'fast-check';
import type { Client } from 'pg';
import type { CommitPage } from '../../../src/api/v2/history/commits.ts';
import type { TestPlatform } from '../../harness/platform.ts';
import { contentsOf, differenceOf } from '../../harness/schema-contents.ts';

export const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));

const NOISE = `(SELECT string_agg(md5(i || '-' || n), '') FROM generate_series(1, 300) AS n)`;

/** Only mistaken commits write the table `mistakes`, by which a test finds them in the history. */
export const SCHEMA = `CREATE SCHEMA s1; SET search_path = s1;
  CREATE TABLE mistakes (round int PRIMARY KEY);
  CREATE TABLE items (id int PRIMARY KEY, price numeric, stock int DEFAULT 0);
  CREATE TABLE customers (id int PRIMARY KEY, rank int UNIQUE);
  CREATE TABLE orders (id int PRIMARY KEY, customer int REFERENCES customers ON DELETE CASCADE ON UPDATE CASCADE);
  CREATE TABLE log (line text); ALTER TABLE log REPLICA IDENTITY FULL;
  CREATE TABLE documents (id int PRIMARY KEY, body text);
  CREATE TABLE events (id int, side int, PRIMARY KEY (id, side)) PARTITION BY LIST (side);
  CREATE TABLE left_events PARTITION OF events FOR VALUES IN (0);
  CREATE TABLE right_events PARTITION OF events FOR VALUES IN (1);
  CREATE TABLE notes (id int PRIMARY KEY, body text);
  CREATE TABLE profiles (id int PRIMARY KEY, name text, bio text DEFAULT 'none'); CREATE INDEX ON profiles (bio);
  CREATE TABLE suppliers (id serial PRIMARY KEY, name text CHECK (name <> '')); CREATE INDEX ON suppliers (name);
  CREATE TABLE parts (id int PRIMARY KEY, supplier int REFERENCES suppliers);
  CREATE VIEW supplier_names AS SELECT name FROM suppliers; GRANT SELECT ON suppliers, supplier_names TO PUBLIC;
  INSERT INTO items SELECT i, i FROM generate_series(1, 600) AS i;
  INSERT INTO customers SELECT i, i FROM generate_series(1, 50) AS i;
  INSERT INTO orders SELECT i, i % 50 + 1 FROM generate_series(1, 200) AS i;
  INSERT INTO documents SELECT i, ${NOISE} FROM generate_series(0, 6) AS i;
  INSERT INTO events SELECT i, i % 2 FROM generate_series(1, 100) AS i;
  INSERT INTO notes SELECT i, 'note ' || i FROM generate_series(1, 100) AS i;
  INSERT INTO profiles SELECT i, 'name ' || i, nullif('bio ' || i % 3, 'bio 0') FROM generate_series(1, 30) AS i;
  INSERT INTO suppliers (name) VALUES ('a'), ('b'); INSERT INTO parts VALUES (1, 1), (2, 2);
  CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO s1.log VALUES (TG_OP); RETURN NULL; END';
  CREATE TRIGGER noted AFTER INSERT OR UPDATE OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION noted()`;

type Statement = (n: number) => string;

export const ROW_MISTAKES: readonly Statement[] = [
  (n) => `UPDATE items SET price = price * 2 + ${n} WHERE id % 3 = 0`,
  (n) => `DELETE FROM customers WHERE id % 7 = ${n}`,
  (n) => `UPDATE customers SET id = id + 1000 WHERE id % 5 = ${n % 5}`,
  () => 'UPDATE customers SET rank = -rank; UPDATE customers SET rank = 51 + rank',
  (n) => `UPDATE documents SET body = reverse(body) WHERE id <= ${n}`,
  (n) => `UPDATE events SET side = 1 - side WHERE id % 7 = ${n}`,
  (n) => `INSERT INTO orders SELECT -id, id FROM customers WHERE id % 7 <> ${n}`,
];
export const LOSSES: readonly Statement[] = [
  () => 'TRUNCATE notes',
  () => 'DROP TABLE suppliers CASCADE',
  () => 'ALTER TABLE profiles DROP bio',
];
export const CREATIONS: readonly Statement[] = [
  (n) => `ALTER TABLE documents ADD pages int DEFAULT ${n}`,
  () => 'CREATE TABLE copied AS TABLE events; CREATE INDEX ON customers (rank, id)',
  () => 'ALTER TABLE parts RENAME TO pieces',
];

export interface Round {
  readonly number: number;
  readonly mistakes: readonly Statement[];
  readonly mayPrepare: boolean;
  readonly connect: () => Promise<Client>;
  readonly connectTwin: () => Promise<Client>;
  /** Called just before and just after the mistake commits. */
  readonly around?: () => Promise<void>;
  readonly revert: () => Promise<void>;
}

/** Runs a round, and asserts that the revert leaves the database equal to its twin. */
export async function runRound({ number, mistakes, mayPrepare, connect, connectTwin, ...steps }: Round): Promise<void> {
  const [plan] = await fc.sample<{ order: Statement[]; n: number; rolledBack: Statement[] }>(
    fc.record({
      order: fc.shuffledSubarray([...mistakes], { minLength: mistakes.length }),
      n: fc.integer({ min: 0, max: 6 }),
      rolledBack: fc.subarray([...mistakes], { maxLength: 2 }),
    }),
    { seed: SEED + number, numRuns: 1, plugins: [fc.unbiased()] },
  );
  const { order, n, rolledBack } = plan!;
  const clients = await Promise.all([connect(), connect(), connect(), connectTwin()]);
  const [mistaken, long, short, twin] = clients;
  const onBoth = (client: Client, sql: string) => Promise.all([client.query(sql), twin.query(sql)]);
  const told: string[] = [];
  try {
    for (const client of clients) await client.query('SET search_path = s1');
    await long.query('BEGIN');
    await onBoth(long, `UPDATE items SET price = price + 1 WHERE id % 3 = 1`);
    await mistaken.query(`BEGIN; INSERT INTO mistakes VALUES (${number})`);
    for (const statement of order) {
      told.push(`SAVEPOINT s; ${statement(n)}; ${rolledBack.includes(statement) ? 'ROLLBACK TO' : 'RELEASE'} s`);
      await mistaken.query(told.at(-1)!);
      await onBoth(
        short,
        `UPDATE items SET stock = stock + 1 WHERE id % 21 = ${2 + 3 * n}; INSERT INTO log VALUES ('x')`,
      );
      await short.query('BEGIN; DELETE FROM items WHERE id % 3 = 2; ROLLBACK');
    }
    const isPrepared = mayPrepare && number % 2 === 1;
    if (isPrepared) await mistaken.query("PREPARE TRANSACTION 'mistake'");
    await onBoth(short, `INSERT INTO items VALUES (${1001 + 3 * number}, 1)`);
    await steps.around?.();
    await mistaken.query(isPrepared ? "COMMIT PREPARED 'mistake'" : 'COMMIT');
    await steps.around?.();
    await long.query('COMMIT');
    await onBoth(
      short,
      `UPDATE items SET stock = stock + 1; INSERT INTO notes VALUES (${1000 + number}, 'later');
       INSERT INTO profiles (id) VALUES (${1000 + number}); UPDATE profiles SET name = name || '+' WHERE id = ${n + 1}`,
    );
    const before = await read(twin);
    assert.notEqual(differenceOf(await read(short), before), undefined);
    await steps.revert();
    const difference = differenceOf(await read(short), before);
    assert.equal(difference, undefined, `seed ${SEED}, round ${number}: ${difference}\n${told.join(';\n')}`);
  } finally {
    await Promise.all(clients.map((client) => client.end()));
  }
}

/** Returns the ID of the newest commit that changed a table. `scope` has further arguments of `strata history`. */
export async function lastCommitOf(
  platform: TestPlatform,
  table: string,
  scope: readonly string[] = [],
): Promise<string> {
  const { commits } = await platform.cliJson<CommitPage>([
    'history',
    'list',
    ...scope,
    '--table',
    table,
    '--limit',
    '1',
  ]);
  return commits[0]!.id;
}

/** Omits the positions of sequences, because a restored sequence can skip values. */
async function read(client: Client): Promise<string[]> {
  return (await contentsOf(client)).get('s1')!.map((line) => line.replace(/^(\w+_seq .*) at \d+/, '$1'));
}
