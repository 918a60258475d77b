/** Builds per-row SQL fragments, and combines them into multi-row statements. */
import { literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import type { Cells } from '../../api/row-comparison.ts';
import { hasKey, type KeyColumn } from './by-keys.ts';
import type { Column, Table } from './tables.ts';
import type { MergedCell } from './three-way.ts';

/**
 * The SQL that writes one row: its values (`row`), and the statement text before (`head`) and after them (`tail`). Rows
 * with the same `head` and `tail` are combined into one statement.
 */
export interface RowSql {
  readonly head: string;
  readonly row: string;
  readonly tail: string;
}

export interface KeyedTable {
  readonly table: Table;
  /** The key columns, in the order of a key's values. Empty if the table has no key. */
  readonly key: readonly KeyColumn[];
}

/** A row's cell values, keyed by their index in the table's columns. */
export type PlacedCells = ReadonlyMap<number, MergedCell>;

type Frame = Omit<RowSql, 'row'>;

/**
 * Caches the SQL that precedes and follows the row values in a multi-row statement, for each table, statement type and
 * column list.
 */
const frames = new WeakMap<KeyedTable, Map<string, Frame>>();

export function insertRow(keyed: KeyedTable, cells: PlacedCells): RowSql {
  return insertRows(keyed, [...cells.keys()], [[...cells.values()]])[0]!;
}

/**
 * Builds an INSERT of the columns at `places`. For a table without a key, it returns the `ctid`, so that the row can be
 * found again.
 */
export function insertRows(
  keyed: KeyedTable,
  places: readonly number[],
  rows: readonly (readonly MergedCell[])[],
): RowSql[] {
  const { table, key } = keyed;
  const { head, tail } = frameOf(keyed, 'insert', places, (columns) => ({
    head: `INSERT INTO ${quoteName(table.schema, table.name)} ${namesOf(columns)} OVERRIDING SYSTEM VALUE VALUES `,
    tail: key.length === 0 ? ' RETURNING ctid' : '',
  }));
  return rows.map((cells) => ({ head, row: rowOf(cells), tail }));
}

export function deleteRow(keyed: KeyedTable, values: Cells): RowSql {
  const { head, tail } = frameOf(keyed, 'delete', [], () => ({
    head: `DELETE FROM ${ownRows(keyed.table)} AS old USING (VALUES `,
    tail: joinedBy(keyed.key, []),
  }));
  return { head, row: rowOf(values), tail };
}

export function updateRow(keyed: KeyedTable, values: Cells, cells: PlacedCells): RowSql {
  const { table, key } = keyed;
  const { head, tail } = frameOf(keyed, 'update', [...cells.keys()], (columns) => {
    const changes = columns.map(({ name, bareType }, at) => `${quoteName(name)} = new.c${at}::${bareType}`);
    return {
      head: `UPDATE ${ownRows(table)} AS old SET ${changes.join(', ')} FROM (VALUES `,
      tail: joinedBy(key, columns),
    };
  });
  return { head, row: rowOf([...values, ...cells.values()]), tail };
}

function frameOf(
  keyed: KeyedTable,
  verb: string,
  places: readonly number[],
  make: (columns: readonly Column[]) => Frame,
): Frame {
  if (!frames.has(keyed)) frames.set(keyed, new Map());
  const [known, name] = [frames.get(keyed)!, `${verb} ${places.join()}`];
  if (!known.has(name)) known.set(name, make(places.map((place) => keyed.table.columns[place]!)));
  return known.get(name)!;
}

/**
 * Returns the end of a multi-row statement: the alias of its VALUES list, and the condition that joins that list to the
 * table by key.
 */
function joinedBy(key: readonly KeyColumn[], columns: readonly Column[]): string {
  const keys = key.map((_, at) => `k${at}`);
  const names = [...keys, ...columns.map((_, at) => `c${at}`)];
  return `) AS new (${names.join(', ')}) WHERE ${hasKey(
    key,
    'old.',
    keys.map((name) => `new.${name}`),
  )}`;
}

export function textOf(statements: readonly RowSql[]): string {
  const groups = new Map<string, { readonly rows: string[]; readonly tail: string }>();
  for (const { head, row, tail } of statements) {
    const group = groups.get(head);
    if (group === undefined) groups.set(head, { rows: [row], tail });
    else group.rows.push(row);
  }
  return Array.from(groups, ([head, { rows, tail }]) => `${head}${rows.join(', ')}${tail}`).join(';\n');
}

export function sqlOf(cell: MergedCell): string {
  return typeof cell === 'object' && cell !== null ? cell.sql : literal(cell);
}

/**
 * Returns SQL that formats the cells like `JSON.stringify()`, because text is comparable and some types are not.
 * `columns` are SQL expressions.
 */
export function lineOf(columns: readonly string[]): string {
  const cells = columns.map((each) => `CASE WHEN ${each} IS NULL THEN NULL ELSE pg_catalog.format('%s', ${each}) END`);
  return `to_json(ARRAY[${cells.join(', ')}])::text`;
}

/**
 * Returns an SQL condition that the value `cell` has the text `text`, because not every type has equality. `format()`
 * prints NULL as an empty string, so NULL is tested separately, with IS DISTINCT FROM because a composite of NULLs
 * counts as IS NULL.
 */
export function printsAs(cell: string, text: string): string {
  return `(${cell} IS DISTINCT FROM NULL) = (${text} IS NOT NULL)
    AND pg_catalog.format('%s', ${cell}) COLLATE "C" = COALESCE(${text}, '')`;
}

function namesOf(columns: readonly Pick<Column, 'name'>[]): string {
  return `(${columns.map(({ name }) => quoteName(name)).join(', ')})`;
}

function rowOf(cells: readonly MergedCell[]): string {
  return `(${cells.map(sqlOf).join(', ')})`;
}
