/**
 * Generates random changes to tables. Each change is returned as SQL, and is also applied to an in-memory model, which
 * predicts the tables' rows.
 */

export type Random = (below: number) => number;

export interface Table {
  readonly name: string;
  /** A `plain` table has no index besides its primary key, so its updates can be HOT. */
  readonly kind: 'plain' | 'indexed' | 'unlogged';
  /** Maps each row's `id` to its `v`. */
  rows: Map<number, number>;
}

/** A transaction that has written to one table and has not ended. */
export interface Pending {
  readonly table: string;
  /** The rows that the test expects in the table if this transaction commits. */
  readonly rows: Map<number, number>;
}

/** The model of a branch's contents. A new branch's model is a `structuredClone` of its parent's. */
export interface Contents {
  readonly tables: Table[];
  /**
   * The two-phase transactions that are prepared but not yet ended, at most one per table. Each uses its table's name
   * as its global identifier.
   */
  prepared: Pending[];
  /**
   * The tables and rows that the test expects in the database named `copy`. Undefined if the test has not created that
   * database.
   */
  copy: Table[] | undefined;
  lastSequenceValue: number;
}

const IDS = 2400;
/** SQL expression for a row's padding text. In every 500th row, it is long enough to be stored in the TOAST table. */
export const PAD = `repeat((10000 + id) || repeat('.', 95), CASE WHEN id % 500 = 0 THEN 90 ELSE 5 END)`;
const INDEXES = [
  'btree (v)',
  'hash (v)',
  'gin ((ARRAY[v]))',
  'gist (int4range(v, v + 1))',
  'spgist ((v::text))',
  'brin (v) WITH (pages_per_range = 4)',
];
/**
 * Equivalent SQL conditions that compare the test column `v` with a value, written as `$`. They differ so that queries
 * use different index types. For plain `v = $`, Postgres' planner chooses among btree, hash and BRIN.
 */
export const INDEX_CONDITIONS = ['v = $', 'ARRAY[v] @> ARRAY[$]', 'int4range(v, v + 1) @> $', `v::text = '$'`];

export function pick<T>(random: Random, items: readonly T[]): T {
  return items[random(items.length)]!;
}

/** Returns the SQL that creates a table. Autovacuum is off, so that a seed reproduces the same pages. */
export function createTable(random: Random, table: Table): string {
  const { name, kind } = table;
  table.rows = new Map();
  const indexes = kind === 'indexed' ? INDEXES : [];
  return [
    `CREATE ${kind === 'unlogged' ? 'UNLOGGED' : ''} TABLE ${name} (id int PRIMARY KEY, v int, pad text)
      WITH (autovacuum_enabled = off, toast.autovacuum_enabled = off)`,
    `ALTER TABLE ${name} ALTER pad SET STORAGE EXTERNAL`,
    upsert(random, table, 1, kind === 'plain' ? IDS : IDS / 4),
    ...indexes.map((index, number) => `CREATE INDEX ${name}_${number} ON ${name} USING ${index}`),
  ].join(';');
}

/** Applies a random row change to the model, and returns the equivalent single statement. */
export function changeRows(random: Random, table: Table): string {
  const { name, rows } = table;
  const idCount = table.kind === 'plain' ? IDS : IDS / 4;
  const first = 1 + random(idCount);
  const last = Math.min(idCount, first + random(idCount / 8));
  const step = pick(random, [1, 3, 40]);
  const where = `id BETWEEN ${first} AND ${last} AND id % ${step} = 0`;
  const ids = [...rows.keys()].filter((id) => id >= first && id <= last && id % step === 0);
  switch (pick(random, ['upsert', 'update', 'update', 'delete', 'lock'] as const)) {
    case 'upsert':
      return upsert(random, table, first, last);
    case 'update':
      for (const id of ids) rows.set(id, (rows.get(id)! + 1) % 100);
      return `UPDATE ${name} SET v = (v + 1) % 100 WHERE ${where}`;
    case 'delete':
      for (const id of ids) rows.delete(id);
      return `DELETE FROM ${name} WHERE ${where}`;
    case 'lock':
      return `SELECT count(*) FROM (SELECT FROM ${name} WHERE ${where} FOR ${pick(random, ['SHARE', 'KEY SHARE'])}) l`;
  }
}

/** Deletes the rows of the last pages, so that a vacuum can truncate the table. */
export function deleteTail(random: Random, table: Table): string {
  const first = Math.floor((Math.max(0, ...table.rows.keys()) * (50 + random(40))) / 100);
  for (const id of table.rows.keys()) if (id >= first) table.rows.delete(id);
  return `DELETE FROM ${table.name} WHERE id >= ${first}`;
}

export function truncate(random: Random, table: Table): string {
  table.rows = new Map();
  return `TRUNCATE ${table.name}; ${upsert(random, table, 1, table.kind === 'plain' ? IDS / 2 : IDS / 4)}`;
}

/**
 * Returns SQL that begins a transaction with subtransactions and leaves it open. It sometimes locks rows before a
 * subtransaction changes them, in order to create multixacts.
 */
export function beginTransaction(random: Random, original: Table): { sql: string; pending: Pending } {
  const table = structuredClone(original);
  const statements = ['BEGIN', changeRows(random, table)];
  for (let count = 1 + random(3); count > 0; count--) {
    const before = new Map(table.rows);
    if (random(3) === 0) statements.push(`SELECT count(*) FROM (SELECT FROM ${table.name} LIMIT 500 FOR SHARE) l`);
    statements.push('SAVEPOINT s', changeRows(random, table));
    const end = pick(random, ['ROLLBACK TO s', 'RELEASE s', 'SELECT']);
    if (end === 'ROLLBACK TO s') table.rows = before;
    statements.push(end);
  }
  return { sql: statements.join(';'), pending: { table: table.name, rows: table.rows } };
}

/** Randomly commits or aborts an open transaction in the in-memory model, and returns `COMMIT` or `ROLLBACK`. */
export function endTransaction(random: Random, contents: Contents, pending: Pending): string {
  if (random(3) === 0) return 'ROLLBACK';
  contents.tables.find(({ name }) => name === pending.table)!.rows = pending.rows;
  return 'COMMIT';
}

function upsert(random: Random, { name, rows }: Table, first: number, last: number): string {
  const salt = random(100);
  for (let id = first; id <= last; id++) rows.set(id, (id + salt) % 100);
  return `INSERT INTO ${name} SELECT id, (id + ${salt}) % 100, ${PAD} FROM generate_series(${first}, ${last}) id
    ON CONFLICT (id) DO UPDATE SET v = excluded.v`;
}
