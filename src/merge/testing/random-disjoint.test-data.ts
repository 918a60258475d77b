/**
 * Generates schemas with three sides whose changes are disjoint. Any conflict is therefore a false one, and running all
 * sides' statements in one database gives the expected merge result.
 *
 * Each row has a number `n`. Each side has its own rows, and one column of the shared rows. Any side may rename, add
 * and index objects, under names that only it uses.
 */
import { Dice, KEYS, type RandomSchema, TYPES } from './random-schemas.test-data.ts';

export interface DisjointSchema extends RandomSchema {
  /** The statements that the second generated branch runs between its first merge and its second. */
  readonly later: readonly string[];
  /**
   * The statements of all branches, including those run after the first merge (`later`). Running them in one database
   * gives the expected merge result.
   */
  readonly all: readonly string[];
}

interface DisjointTable {
  readonly name: string;
  /** SQL for the value of each key column, by name. `%` stands for the row's number. */
  readonly key: Readonly<Record<string, string>>;
  readonly types: readonly string[];
  readonly isPartitioned: boolean;
  readonly parent: string | undefined;
  /**
   * The index of the only branch that may rename this table, drop its column `spare` and change the type of its column
   * `narrow`.
   */
  readonly keeper: number;
}

const SIDES = [0, 1, 2];
const SHARED_ROWS = 3;
const ROWS = 12;

export function disjointSchema(seed: number): DisjointSchema {
  const dice = new Dice(seed);
  const tables: DisjointTable[] = [];
  for (let count = 1 + dice.roll(2); tables.length < count;) tables.push(disjointTable(dice, tables));
  const base = tables.flatMap((table) => makeTable(dice, table));
  const sides = SIDES.map((side) => new Side(dice, side, tables));
  const changes = sides.map((side) => side.change(2 + dice.roll(6)));
  const later = sides[1]!.change(1 + dice.roll(3));
  const name = `s${seed}`;
  // Rename columns first, while the tables still have their original names.
  const renames = sides
    .flatMap((side) => side.renames)
    .toSorted((a, b) => Number(a.includes('RENAME TO')) - Number(b.includes('RENAME TO')));
  const all = [...sides.flatMap((side) => side.done), ...renames];
  return { name, base: [`CREATE SCHEMA ${name}`, ...base], changes, later, all };
}

function disjointTable(dice: Dice, others: readonly DisjointTable[]): DisjointTable {
  const key = Object.fromEntries(dice.one(KEYS).map(({ name, type }) => [name, type === 'int' ? '%' : "'key %'"]));
  const parent = others.find((table) => 'id' in table.key)?.name;
  const isPartitioned = 'id' in key && dice.roll(4) === 0;
  const types = SIDES.map(() => dice.one(TYPES));
  return { name: `t${others.length}`, key, types, isPartitioned, parent, keeper: dice.roll(SIDES.length) };
}

function makeTable(dice: Dice, table: DisjointTable): string[] {
  const { name, key, types, isPartitioned, parent } = table;
  const isDeferrable = dice.roll(2) === 0;
  const lines = [
    ...Object.entries(key).map(([column, value]) => `${column} ${value === '%' ? 'int' : 'text'}`),
    ...types.map((type, side) => `${name}_c${side} ${type}`),
    ...['n int NOT NULL', 'narrow int', 'spare text', 'place int'],
    ...(parent === undefined ? [] : [`parent int REFERENCES ${parent} ON DELETE CASCADE ON UPDATE CASCADE`]),
    ...(hasKey(table) ? [`PRIMARY KEY (${Object.keys(key).join(', ')})`] : []),
    ...(!isPartitioned && dice.roll(2) === 0 ? [`UNIQUE (place)${isDeferrable ? ' DEFERRABLE' : ''}`] : []),
  ];
  const partitions = [
    `${name}_low PARTITION OF ${name} FOR VALUES FROM (0) TO (8)`,
    `${name}_high PARTITION OF ${name} DEFAULT`,
  ];
  const numbers = Array.from({ length: ROWS }, (_, n) => n);
  return [
    `CREATE TABLE ${name} (${lines.join(', ')})${isPartitioned ? ' PARTITION BY RANGE (id)' : ''}`,
    ...(isPartitioned ? partitions.map((each) => `CREATE TABLE ${each}`) : []),
    insert(dice, table, numbers),
    `UPDATE ${name} SET spare = 'spare' WHERE n < ${SHARED_ROWS}`,
  ];
}

/**
 * Builds the INSERT for the rows with these numbers. Their foreign keys are chosen so that no branch deletes a row that
 * another references. An initial row references the parent row with the same number, which the same branch owns. A new
 * row references a shared row, which is never deleted.
 */
function insert(dice: Dice, { name, key, types, parent }: DisjointTable, numbers: readonly number[]): string {
  const columns = [...Object.keys(key), ...SIDES.map((side) => `${name}_c${side}`), 'n', 'narrow', 'place'];
  const rows = numbers.map((n) => [
    ...Object.values(key).map((value) => value.replace('%', String(n))),
    ...[...types.map((type) => dice.value(type)), n, n, n],
    ...(parent === undefined ? [] : [n < ROWS ? n : dice.roll(SHARED_ROWS)]),
  ]);
  const values = rows.map((row) => `(${row.join(', ')})`).join(', ');
  return (
    `INSERT INTO ${name} (${[...columns, ...(parent === undefined ? [] : ['parent'])].join(', ')}) ` +
    `VALUES ${values}`
  );
}

function hasKey({ key }: DisjointTable): boolean {
  return Object.keys(key).length > 0;
}

class Side {
  /**
   * The statements that this generated branch has run, rewritten with the original table and column names from before
   * any rename.
   */
  readonly done: string[] = [];
  readonly renames: string[] = [];
  readonly #dice: Dice;
  readonly #side: number;
  readonly #tables: readonly DisjointTable[];
  readonly #names = new Map<string, string>();
  /** The next number for a new row or a new object's name. */
  #next: number;

  constructor(dice: Dice, side: number, tables: readonly DisjointTable[]) {
    this.#dice = dice;
    this.#side = side;
    this.#tables = tables;
    this.#next = 100 * (side + 1);
  }

  /**
   * Returns random statements for one branch, written with the table and column names that it has after its renames so
   * far.
   */
  change(count: number): string[] {
    const named = (sql: string): string => sql.replaceAll(/\w+/g, (word) => this.#names.get(word) ?? word);
    return Array.from({ length: count }, () => {
      const table = this.#dice.one(this.#tables);
      const kind = this.#dice.roll(9);
      if (kind === 0) return this.#rename(table, named);
      const statements = kind < 4 ? this.#schemaChange(table) : this.#rowChange(table);
      this.done.push(...statements);
      return statements.map(named);
    }).flat();
  }

  #rename({ name, keeper }: DisjointTable, named: (sql: string) => string): string[] {
    const isTable = keeper === this.#side && this.#dice.roll(2) === 0;
    // Rename either the table, or one of its columns. The column is the one that the next branch in `SIDES` writes, so
    // that the merge must follow the rename.
    const from = isTable ? name : `${name}_c${(this.#side + 1) % SIDES.length}`;
    if (this.#names.has(from)) return [];
    const to = `renamed_${this.#next++}`;
    const statement = `ALTER TABLE ${name} RENAME ${isTable ? '' : `${from} `}TO ${to}`;
    const here = named(statement);
    this.#names.set(from, to);
    this.renames.push(statement);
    return [here];
  }

  #ownRow(): number {
    return SHARED_ROWS + this.#side + SIDES.length * this.#dice.roll((ROWS - SHARED_ROWS) / SIDES.length);
  }

  #rowChange(table: DisjointTable): string[] {
    const { name, key, types } = table;
    const dice = this.#dice;
    const [n, other] = [this.#ownRow(), this.#ownRow()];
    const set = (side: number): string => `UPDATE ${name} SET ${name}_c${side} = ${dice.value(types[side]!)}`;
    const [column, value] = Object.entries(key)[0] ?? [];
    switch (dice.roll(7)) {
      case 0:
      case 1:
        return [insert(dice, table, [this.#next++])];
      case 2:
        return [`DELETE FROM ${name} WHERE n = ${n}`];
      case 3:
        return column === undefined
          ? []
          : [`UPDATE ${name} SET ${column} = ${value!.replace('%', String(this.#next++))} WHERE n = ${n}`];
      case 4:
        // Swap the unique `place` values of two rows.
        return [
          `UPDATE ${name} SET place = -place WHERE place IN (${n}, ${other})`,
          `UPDATE ${name} SET place = place + ${n + other} WHERE place < 0`,
        ];
      case 5:
        return [`${set(dice.one(SIDES))} WHERE n = ${n}`];
      default:
        return hasKey(table) ? [`${set(this.#side)} WHERE n = ${dice.roll(SHARED_ROWS)}`] : [];
    }
  }

  #schemaChange(table: DisjointTable): string[] {
    const { name, keeper } = table;
    const dice = this.#dice;
    const own = `own_${this.#next++}`;
    const type = dice.one(TYPES);
    const isKeeper = keeper === this.#side;
    switch (dice.roll(9)) {
      case 0:
      case 1:
        return [
          `ALTER TABLE ${name} ADD ${own} ${type} DEFAULT ${dice.value(type)}`,
          `UPDATE ${name} SET ${own} = ${dice.value(type)} WHERE n = ${this.#ownRow()}`,
        ];
      case 2:
        return isKeeper
          ? [`ALTER TABLE ${name} DROP IF EXISTS spare`]
          : [`COMMENT ON COLUMN ${name}.${name}_c${this.#side} IS '${own}'`];
      case 3: {
        // Change a column's type only in a table with a key. Without a key, a merge could mistake updated rows for the
        // result of a USING clause. Change it only once, so that the order of merges does not matter.
        const isFirst = !this.done.some((each) => each.includes(`${name} ALTER narrow`));
        const to = dice.one(['bigint', 'numeric(8, 2)', 'text']);
        return isKeeper && isFirst && hasKey(table) ? [`ALTER TABLE ${name} ALTER narrow TYPE ${to}`] : [];
      }
      case 4:
        return [`CREATE INDEX ${own} ON ${name} (n)`];
      case 5:
        return [`ALTER TABLE ${name} ADD CONSTRAINT ${own} CHECK (n >= 0)`];
      case 6:
        return [`CREATE VIEW ${own} AS SELECT n, ${name}_c${dice.one(SIDES)} AS seen FROM ${name}`];
      case 7:
        return [`VACUUM FULL ${name}`];
      default: {
        const parent = 'id' in table.key ? ` REFERENCES ${name}` : '';
        return [
          `CREATE TABLE ${own} (id serial PRIMARY KEY, value ${type}, ` +
            `parent int CONSTRAINT ${own}_parent${parent || ' CHECK (parent >= 0)'})`,
          `INSERT INTO ${own} (value, parent) VALUES (${dice.value(type)}, ${dice.roll(SHARED_ROWS)})`,
        ];
      }
    }
  }
}
