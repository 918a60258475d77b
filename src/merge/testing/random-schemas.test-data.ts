/** Generates SQL from a seed: schemas with a few tables and rows, and the changes that two sides make to them. */

/** One generated case. All its objects are in a schema of their own. */
export interface RandomSchema {
  readonly name: string;
  readonly base: readonly string[];
  /** The SQL statements that each side of the merge runs. */
  readonly changes: readonly (readonly string[])[];
}

interface Column {
  readonly name: string;
  readonly type: string;
}

interface RandomTable {
  readonly name: string;
  readonly key: readonly Column[];
  readonly columns: readonly Column[];
}

const ROWS = 12;

/** Small sets of SQL values by type, so that both sides often write the same value. `%` stands for a number. */
const VALUES: Readonly<Record<string, readonly string[]>> = {
  int: ['%', '%', '0', 'NULL'],
  bigint: ['%', '9007199254740993', 'NULL'],
  text: ["'text %'", "'it''s \\ %'", "''", "'NULL'", 'NULL'],
  numeric: ['%', '1.0', '1.00', "'NaN'", 'NULL'],
  bool: ['true', 'false', 'NULL'],
  timestamptz: ["'2026-01-%'", "'infinity'", 'NULL'],
  jsonb: [`'{"a": %}'`, "'null'", 'NULL'],
  json: [`'{"a":  %}'`, 'NULL'],
  'int[]': ["'{%,NULL}'", "'{}'", 'NULL'],
  'varchar(10)': ["'v %'", 'NULL'],
  float8: ['0.1', '%', "'-0'", 'NULL'],
  bytea: ["'\\x00%'", 'NULL'],
};
export const TYPES = Object.keys(VALUES);
export const KEYS: readonly (readonly Column[])[] = [
  [{ name: 'id', type: 'int' }],
  [{ name: 'id', type: 'int' }],
  [{ name: 'code', type: 'text' }],
  [
    { name: 'a', type: 'int' },
    { name: 'b', type: 'text' },
  ],
  [],
];

export class Dice {
  #state: number;

  constructor(seed: number) {
    this.#state = seed >>> 0;
  }

  /** Returns a random integer below `count`, using mulberry32. */
  roll(count: number): number {
    this.#state = (this.#state + 0x6d2b79f5) >>> 0;
    let t = this.#state;
    t = Math.imul(t ^ (t >>> 15), t | 1);
    t ^= t + Math.imul(t ^ (t >>> 7), t | 61);
    return ((t ^ (t >>> 14)) >>> 0) % count;
  }

  one<T>(of: readonly T[]): T {
    return of[this.roll(of.length)]!;
  }

  value(type: string): string {
    return this.one(VALUES[type]!).replaceAll('%', String(10 + this.roll(10)));
  }
}

/**
 * Generates a merge test case with random changes on two branches. Some of their statements fail, as users' statements
 * do.
 */
export function randomSchema(seed: number): RandomSchema {
  const dice = new Dice(seed);
  const name = `s${seed}`;
  const tables = Array.from({ length: 1 + dice.roll(3) }, (_, at) => randomTable(dice, `t${at}`));
  const hasOnlyRows = dice.roll(2) === 0;
  const change = (side: number): string[] =>
    Array.from({ length: 1 + dice.roll(6) }, () => {
      const table = dice.one(tables);
      return !hasOnlyRows && dice.roll(3) === 0 ? schemaChange(dice, table, side) : rowChange(dice, table, side);
    }).flat();
  const base = [`CREATE SCHEMA ${name}`, ...tables.flatMap((table, at) => makeTable(dice, table, tables.slice(0, at)))];
  const changes = [change(0), change(1)];
  if (dice.roll(4) === 0) {
    base.push(...derivedIndex(dice, name, tables[0]!));
    for (const side of changes) if (dice.roll(2) === 0) side.push(`${innerFunction(dice)}; REINDEX TABLE t0`);
  }
  return { name, base, changes };
}

/**
 * Returns SQL that creates an index on `outer_key()`, a PL/pgSQL function that calls `inner_key()`. Postgres does not
 * record that the index depends on `inner_key()`.
 */
function derivedIndex(dice: Dice, schema: string, { name, key, columns }: RandomTable): string[] {
  const value = `outer_key(${(key[0] ?? columns[0]!).name}::text)`;
  return [
    innerFunction(dice),
    `CREATE FUNCTION outer_key(text) RETURNS text IMMUTABLE LANGUAGE plpgsql
      AS 'BEGIN RETURN ${schema}.inner_key($1); END'`,
    `CREATE INDEX derived ON ${name} ${dice.one([`(${value})`, `((1)) WHERE ${value} < '8'`])}`,
  ];
}

function innerFunction(dice: Dice): string {
  return `CREATE OR REPLACE FUNCTION inner_key(text) RETURNS text IMMUTABLE RETURN md5($1 || '${dice.roll(9)}')`;
}

function randomTable(dice: Dice, name: string): RandomTable {
  const columns = Array.from({ length: 2 + dice.roll(3) }, (_, at) => ({ name: `c${at}`, type: dice.one(TYPES) }));
  return { name, key: dice.one(KEYS), columns };
}

function makeTable(dice: Dice, { name, key, columns }: RandomTable, others: readonly RandomTable[]): string[] {
  const names = key.map((column) => column.name).join(', ');
  const parent = others.find((table) => table.key[0]?.name === 'id');
  const hasParent = parent !== undefined && dice.roll(2) === 0;
  const lines = [
    ...[...key, ...columns].map((column) => `${column.name} ${column.type}`),
    ...(key.length === 0 ? [] : [dice.roll(4) === 0 ? uniqueKey(key) : `PRIMARY KEY (${names})`]),
    ...(dice.roll(4) === 0 ? ['twice int GENERATED ALWAYS AS (2 * 21) STORED'] : []),
    ...(hasParent
      ? [`parent int REFERENCES ${parent.name} ON DELETE ${dice.one(['CASCADE', 'SET NULL', 'NO ACTION'])}`]
      : []),
  ];
  const { name: first, type } = columns[0]!;
  return [
    `CREATE TABLE ${name} (${lines.join(', ')})`,
    ...Array.from({ length: ROWS }, (_, at) => insert(dice, { name, key, columns }, at)),
    ...(hasParent
      ? [`UPDATE ${name} SET parent = ${dice.roll(ROWS)} WHERE ${some(dice, { name, key, columns })}`]
      : []),
    ...(dice.roll(3) === 0 && type !== 'json'
      ? [`CREATE ${dice.one(['UNIQUE ', ''])}INDEX ON ${name} (${first})`]
      : []),
    ...(dice.roll(4) === 0 ? [`ALTER TABLE ${name} ADD CHECK (${first} IS NULL OR ${first}::text <> 'text 13')`] : []),
  ];
}

function uniqueKey(key: readonly Column[]): string {
  return [
    ...key.map(({ name }) => `CHECK (${name} IS NOT NULL)`),
    `UNIQUE (${key.map(({ name }) => name).join(', ')})`,
  ].join(', ');
}

const keyValue = ({ type }: Column, at: number): string => (type === 'int' ? String(at) : `'key ${at}'`);

function insert(dice: Dice, { name, key, columns }: RandomTable, at: number): string {
  const values = [...key.map((column) => keyValue(column, at)), ...columns.map(({ type }) => dice.value(type))];
  return (
    `INSERT INTO ${name} (${[...key, ...columns].map((column) => column.name).join(', ')}) ` +
    `VALUES (${values.join(', ')})`
  );
}

/**
 * Returns a SQL condition that selects a random one of the table's initial rows. In a table without a key, it selects
 * all rows that have a random value in the first column.
 */
function some(dice: Dice, { key, columns }: RandomTable): string {
  const at = dice.roll(ROWS);
  if (key.length > 0) return key.map((column) => `${column.name} = ${keyValue(column, at)}`).join(' AND ');
  const { name, type } = columns[0]!;
  return `${name}::text = ${dice.value(type)}::${type}::text`;
}

function rowChange(dice: Dice, table: RandomTable, side: number): string[] {
  const { name, key, columns } = table;
  const { name: column, type } = dice.one(columns);
  // Occasionally take the new row's key from a range that both sides of the merge use, so that their inserts can
  // collide.
  const at = dice.roll(8) === 0 ? 900 + dice.roll(2) : 100 + side * 100 + dice.roll(100);
  const [first] = key;
  switch (dice.roll(9)) {
    case 0:
    case 1:
      return [insert(dice, table, at)];
    case 2:
      return [`DELETE FROM ${name} WHERE ${some(dice, table)}`];
    case 3:
      return first === undefined
        ? []
        : [`UPDATE ${name} SET ${first.name} = ${keyValue(first, at)} WHERE ${some(dice, table)}`];
    case 4:
      return [`UPDATE ${name} SET parent = ${dice.roll(ROWS)} WHERE ${some(dice, table)}`];
    default:
      return [`UPDATE ${name} SET ${column} = ${dice.value(type)} WHERE ${some(dice, table)}`];
  }
}

function schemaChange(dice: Dice, table: RandomTable, side: number): string[] {
  const { name, columns } = table;
  const { name: column, type } = dice.one(columns);
  const own = `${name}_${side}_${dice.roll(100)}`;
  switch (dice.roll(13)) {
    case 0:
      return [
        `ALTER TABLE ${name} ADD ${own} int DEFAULT ${dice.roll(9)}`,
        `UPDATE ${name} SET ${own} = 77 WHERE ${some(dice, table)}`,
      ];
    case 1:
      return [`ALTER TABLE ${name} DROP ${column}`];
    case 2:
      return [`ALTER TABLE ${name} RENAME ${column} TO ${own}`];
    case 3:
      return [`CREATE INDEX ON ${name} (${column})`];
    case 4:
      return type === 'int'
        ? [`ALTER TABLE ${name} ALTER ${column} TYPE bigint`]
        : [`ALTER TABLE ${name} ALTER ${column} SET DEFAULT ${dice.value(type)}`];
    case 5:
      return [
        `CREATE TABLE ${own} (id int PRIMARY KEY, ${column} ${type})`,
        `INSERT INTO ${own} VALUES (1, ${dice.value(type)})`,
      ];
    case 6:
      return [`ALTER TABLE ${name} ADD CONSTRAINT ${own} CHECK (${column} IS NULL OR ${column}::text <> 'text 14')`];
    case 7:
      return [`CREATE VIEW ${own} AS SELECT ${column} FROM ${name}`];
    case 8:
      return [`CREATE SEQUENCE ${own}`, `SELECT nextval('${own}')`];
    case 9:
      return [
        `ALTER TABLE ${name} ADD ${own} int${dice.one(['', ' DEFAULT 1'])}`,
        `ALTER TABLE ${name} ALTER ${own} SET DEFAULT 2`,
      ];
    case 10:
      return [`DROP TABLE ${name}`];
    case 11:
      return [
        `ALTER TABLE ${name} ADD ${own} int${dice.one(['', ' NOT NULL'])} DEFAULT 5`,
        `ALTER TABLE ${name} ALTER ${own} DROP DEFAULT`,
      ];
    default:
      return [`ALTER TABLE ${name} RENAME TO ${own}`];
  }
}
