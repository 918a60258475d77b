/** The benchmark's order-entry database, and the SQL workload that a simulated AI agent runs on each branch of it. */
import assert from 'node:assert/strict';
import type { Client } from 'pg';

const LINES_PER_ORDER = 10;
/** Number of statements in the transaction that enters an order. */
const WRITES_PER_ORDER = 5;
const ITEMS = 10_000;
/**
 * The number of orders that fill about 1 MB of the benchmark's database, including their order lines, customers and
 * indexes.
 */
const ORDERS_PER_MB = 640;
const ORDERS_PER_CUSTOMER = 4;
/**
 * Each benchmark step ends with a query that checks its result. That query reads this fraction of the orders and their
 * order lines.
 */
const EVALUATED_SHARE = 0.01;

/** The changes that a branch should contain: its own and those of its ancestors. */
export interface Lineage {
  readonly depth: number;
  /**
   * The number of orders that the benchmark has inserted in this branch and its ancestors. `amount` is the sum of their
   * amounts.
   */
  readonly orderCount: number;
  readonly amount: number;
}

export const ROOT: Lineage = { depth: 0, orderCount: 0, amount: 0 };

export class OrderEntry {
  readonly #orders: number;
  readonly #customers: number;

  constructor(sizeMb: number) {
    this.#orders = Math.max(1000, Math.round(sizeMb * ORDERS_PER_MB));
    this.#customers = Math.ceil(this.#orders / ORDERS_PER_CUSTOMER);
  }

  /** Creates and fills the tables of the order-entry benchmark, and resolves to the database's size in bytes. */
  async load(client: Client): Promise<number> {
    const [orders, customers] = [this.#orders, this.#customers];
    await client.query(`
      CREATE TABLE item AS SELECT id, md5(id::text) AS name, 1 + id % 100 AS price, 1000 AS stock
        FROM generate_series(1, ${ITEMS}) id;
      CREATE TABLE customer AS SELECT id, md5(id::text) AS name, 0 AS balance, repeat(md5(id::text), 12) AS notes
        FROM generate_series(1, ${customers}) id;
      CREATE TABLE orders AS SELECT id, 1 + id % ${customers} AS customer_id, date '2026-01-01' + id % 365 AS entered_on
        FROM generate_series(1, ${orders}) id;
      CREATE TABLE order_line AS SELECT o.id AS order_id, line, 1 + (o.id + line * 997) % ${ITEMS} AS item_id,
          line AS amount, o.info
        FROM (SELECT id, repeat(md5(id::text), 2) AS info FROM generate_series(1, ${orders}) id OFFSET 0) o,
          LATERAL (SELECT generate_series(1, ${LINES_PER_ORDER} + o.id * 0) AS line) lines;
      ALTER TABLE item ADD PRIMARY KEY (id);
      ALTER TABLE customer ADD PRIMARY KEY (id);
      ALTER TABLE orders ADD PRIMARY KEY (id);
      ALTER TABLE order_line ADD PRIMARY KEY (order_id, line);
      CREATE INDEX ON orders (customer_id)`);
    await client.query('VACUUM ANALYZE item, customer, orders, order_line');
    await client.query('CHECKPOINT');
    const { rows } = await client.query<{ size: string }>('SELECT pg_database_size(current_database()) AS size');
    return Number(rows[0]!.size);
  }

  /**
   * Runs one benchmark step on a branch: changes the schema, and inserts orders with `writeCount` statements in total.
   * Then throws unless the branch contains exactly its own changes and those of its ancestors.
   */
  async step(client: Client, parent: Lineage, writeCount: number, random: () => number): Promise<Lineage> {
    const depth = parent.depth + 1;
    const pick = (count: number): number => 1 + Math.floor(random() * count);
    await client.query(`ALTER TABLE customer ADD COLUMN score_${depth} int NOT NULL DEFAULT 0;
      CREATE TABLE offer_${depth} (order_id int PRIMARY KEY, customer_id int NOT NULL, amount int NOT NULL);
      CREATE INDEX ON offer_${depth} (customer_id)`);
    let { orderCount, amount } = parent;
    const enteredCount = writeCount / WRITES_PER_ORDER;
    for (let entered = 0; entered < enteredCount; entered++) {
      const [id, customer, item, price] = [this.#orders + ++orderCount, pick(this.#customers), pick(ITEMS), pick(100)];
      amount += price;
      await client.query(`INSERT INTO orders VALUES (${id}, ${customer}, current_date);
        INSERT INTO order_line VALUES (${id}, 1, ${item}, ${price}, 'entered by an agent');
        INSERT INTO offer_${depth} VALUES (${id}, ${customer}, ${price});
        UPDATE item SET stock = stock - 1 WHERE id = ${item};
        UPDATE customer SET balance = balance + ${price}, score_${depth} = 1 WHERE id = ${customer}`);
    }
    const evaluated = Math.ceil(this.#orders * EVALUATED_SHARE);
    const first = pick(this.#orders - evaluated);
    const { rows } = await client.query(`SELECT
      (SELECT sum(amount)::int FROM order_line JOIN item ON item.id = item_id
        WHERE order_id >= ${first} AND order_id < ${first + evaluated}) AS revenue,
      (SELECT count(*)::int FROM orders WHERE id > ${this.#orders}) AS orders,
      (SELECT sum(amount)::int FROM order_line WHERE order_id > ${this.#orders}) AS amount,
      (SELECT sum(balance)::int FROM customer
        WHERE id = ANY (ARRAY(SELECT customer_id FROM orders WHERE id > ${this.#orders}))) AS balance,
      (SELECT sum(1000 - stock)::int FROM item) AS sold,
      (SELECT count(*)::int FROM offer_${depth}) AS offers`);
    const revenue = (evaluated * LINES_PER_ORDER * (LINES_PER_ORDER + 1)) / 2;
    const expected = { revenue, orders: orderCount, amount, balance: amount, sold: orderCount, offers: enteredCount };
    assert.deepEqual(rows, [expected]);
    return { depth, orderCount, amount };
  }
}
