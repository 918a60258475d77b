/** Reads what the source of a merge has done to each table since the merge base: to its catalog rows and its rows. */
import type { Client } from 'pg';
import { RowCounter } from '../../api/merge/row-counter.ts';
import type { RowTally } from '../../api/merge/rowless.ts';
import { not, pick, read } from '../../postgres/catalog/query.ts';
import { RELATION, relations } from '../../postgres/catalog/relations.ts';
import { arrayLiteral, ownRows } from '../../postgres/sql-text.ts';
import { hasOldFile, oldCellOf } from '../core/added-column-values.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { inScope, scoped } from '../core/scope.ts';
import { type Column, IS_USERS, readCells, readNamed, type Table } from '../core/tables.ts';
import { compareRows } from '../diff/compare-rows.ts';
import { scansOf } from '../diff/scans.ts';
import { type PairOptions, pairTables, type Side, type TablePair } from '../diff/table-pairs.ts';

/** A column's row in pg_attribute, from before the merge renames anything. */
export interface Attribute {
  readonly tableOid: number;
  readonly number: number;
  readonly schema: string;
  readonly table: string;
  readonly name: string;
  readonly typeOid: number;
  /** The transaction that last altered the column. */
  readonly xmin: string;
  /** The option `pg_attver`, which older minor releases lack. ALTER TYPE changes it here and in all later columns. */
  readonly version: string | null;
  /** A hash of the row, without its options. */
  readonly contents: string;
}

/** The attributes of a database's tables, by the table's OID. */
export type Attributes = ReadonlyMap<number, readonly Attribute[]>;

export interface SourceTable {
  readonly base: Table | undefined;
  readonly theirs: Table;
  readonly ours: Table | undefined;
  readonly pair: TablePair;
  readonly tally: RowTally;
  /** For a masked source, the number of rows that it has updated without changing their values. */
  readonly touchedCount: number;
}

/** The comparison of a table stops after this many updates and deletes. All of its columns then count as changed. */
export const CHANGES_MAX = 100_000;
const WRITERS_MAX = 10_000;

/** The catalog model cannot read this: `xmin` and the whole row need pg_attribute itself, not its scoped CTE. */
const ATTRIBUTES = `SELECT c.oid AS "tableOid", attnum AS number, nspname AS schema, relname AS "table",
    attname AS name, atttypid AS "typeOid", a.xmin::text,
    substring(attoptions::text FROM 'pg_attver=([0-9]+)') AS version,
    hashtextextended(replace(a::text, COALESCE(attoptions::text, ''), ''), 0) AS contents
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_catalog.pg_attribute a ON attrelid = c.oid
  WHERE relkind IN ('r', 'p') AND attnum > 0 AND NOT attisdropped AND ${IS_USERS}`;

const UNLOGGED = relations(pick(RELATION, 'schema', 'name'), {
  where: `${RELATION.isTable} AND ${RELATION.isUnlogged} AND ${not(RELATION.isPartition)} AND ${IS_USERS}`,
});

export async function readAttributes(client: Client): Promise<Attributes> {
  return Map.groupBy((await client.query<Attribute>(inScope(client, ATTRIBUTES))).rows, (each) => each.tableOid);
}

export function attributeOf(all: Attributes, table: Table, column: Column): Attribute | undefined {
  return all.get(table.oid)?.find(({ number }) => number === column.number);
}

export async function readUnlogged(client: Client): Promise<Table[]> {
  const rows = await read(client, scoped(client, UNLOGGED));
  return rows.length === 0 ? [] : readNamed(client, rows);
}

export function columnOf(table: Table | undefined, name: string): Column | undefined {
  return table?.columns.find((each) => each.name === name);
}

/** Compares the table's rows as text, without casts. The names of the base and the source must be aligned. */
export async function compareTable(
  sides: MergedSides,
  { base, theirs }: Pick<SourceTable, 'base' | 'theirs'>,
  options: PairOptions,
): Promise<Pick<SourceTable, 'pair' | 'tally'>> {
  const isComparable = (column: Column): boolean =>
    base === undefined || columnOf(base, column.name) !== undefined || oldCellOf(base, theirs, column) !== undefined;
  // The merge drops a dropped partition in the target too, so its rows do not count as deleted.
  const before = base && { ...base, parts: base.parts.filter((part) => hasPart(theirs, part)) };
  const after = { ...theirs, columns: theirs.columns.filter(isComparable) };
  const byName = { ...options, isBase: false, withNewColumns: true };
  const pair = pairTables(before ? [before] : [], [after], byName).pairs[0]!;
  const counter = new RowCounter(pair.table);
  if (pair.before.parts.length + pair.after.parts.length === 0) return { pair, tally: counter.tally() };
  if (base === undefined) {
    const [count] = (await readCells(sides.theirs, `SELECT count(*) FROM (${await rowsOf(pair.after)}) AS t`)).flat();
    return { pair, tally: { ...counter.tally(), inserted: Number(count) } };
  }
  for await (const changes of compareRows(sides.base, sides.theirs, pair)) {
    for (const change of changes) counter.add(change);
    const tally = counter.tally();
    if (tally.updated + tally.deleted < CHANGES_MAX) continue;
    return { pair, tally: { ...tally, columns: new Map(pair.table.columns.map((name) => [name, CHANGES_MAX])) } };
  }
  return { pair, tally: counter.tally() };
}

export function hasPart({ parts }: Table, { schema, name }: Table['parts'][number]): boolean {
  return parts.some((part) => part.schema === schema && part.name === name);
}

/** Returns the IDs of the source's transactions that wrote rows of the table, or none if there are too many to list. */
async function writersOf({ base, theirs }: MergedSides, { before, after }: TablePair): Promise<string[]> {
  const xidsOf = async (client: Client, side: Side): Promise<string[]> => {
    const rows = await versionsOf(side);
    const text = `SELECT DISTINCT xmin::text FROM (${rows}) AS t LIMIT ${WRITERS_MAX}`;
    return rows === '' ? [] : (await readCells(client, text)).map(([xid]) => xid!);
  };
  const [old, all] = [new Set(await xidsOf(base, before)), await xidsOf(theirs, after)];
  return all.length === WRITERS_MAX ? [] : all.filter((xid) => !old.has(xid));
}

/** Counts the new row versions that the tally does not explain. The source must descend from the base. */
export async function countTouched(sides: MergedSides, table: Omit<SourceTable, 'touchedCount'>): Promise<number> {
  const { base, theirs, pair, tally } = table;
  // A rewrite gives every row a new version.
  if (!hasOldFile(base, theirs) || tally.updated + tally.deleted >= CHANGES_MAX) return 0;
  const writers = await writersOf(sides, pair);
  if (writers.length === 0) return 0;
  const text = `SELECT count(*) FROM (${await versionsOf(pair.after)}) AS t
    WHERE xmin::text = ANY (${arrayLiteral(writers)}::text[])`;
  const [count] = (await readCells(sides.theirs, text)).flat();
  return Math.max(0, Number(count) - tally.inserted - tally.updated);
}

function versionsOf(side: Side): Promise<string> {
  return rowsOf({ ...side, parts: side.parts.map((part) => ({ ...part, filter: undefined })) }, 'xmin');
}

async function rowsOf(side: Side, cell = 'true'): Promise<string> {
  return (await scansOf({ ...side, columns: [cell] })).texts.join(' UNION ALL ');
}

/** Returns true if at least `count` rows of the table satisfy the SQL condition. */
export async function hasRows(client: Client, table: Table, condition = 'true', count = 1): Promise<boolean> {
  const text = `SELECT FROM ${ownRows(table)} WHERE ${condition} OFFSET ${count - 1} LIMIT 1`;
  return (await client.query(text)).rowCount === 1;
}
