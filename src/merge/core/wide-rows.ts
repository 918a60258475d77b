/**
 * Reads rows of any width in bounded memory. Postgres measures each row before it sends it. That is cheap, because the
 * size of `text` and `bytea` is stored, and most other values are printed only if they are large or compressed.
 *
 * A row above `ROW_BYTES_MAX` is never sent. It arrives with its long values abbreviated, each followed by a NUL
 * character, which no Postgres text contains. Such a row can be compared, shown, and deleted by its key. Call
 * `requireWhole` before writing it.
 */
import type { Client } from 'pg';
import { abbreviated, markOf, ROW_BYTES_MAX, rowTooLarge, SHOWN_LENGTH_MAX } from '../../api/merge/long-values.ts';
import type { Cells, ComparedTable, RowChange } from '../../api/row-comparison.ts';
import { tunable } from '../../base/process/tunable.ts';
import { byteaDigestSql, digestSql, quoteName } from '../../postgres/sql-text.ts';
import { type Column, readCells } from './tables.ts';

/** A column of a query. `name` is SQL, and `bareType` is undefined if the type is unknown. */
export interface SizedColumn {
  readonly name: string;
  readonly bareType?: string | undefined;
  readonly type?: string | undefined;
}

/** The size of the rows that one statement reads or writes, unless it has a single row. */
export const BATCH_BYTES = tunable('MERGE_BATCH_BYTES', 8 * 1024 * 1024);

/** In `pacedRows`, a row counts as one more row for each this many bytes. */
const PACE_BYTES = 4096;
/** Postgres stores a larger value compressed or out of line. */
const INLINE_BYTES_MAX = 2000;
/** The length of the values that are kept of a row above the limit. */
const KEPT_LENGTH = 10_000;
const KEY_LENGTH_MAX = 100;
const NOT_READ = '\0';
const IS_SHORT =
  /^(?:smallint|integer|bigint|real|double precision|boolean|uuid|date|interval|time\w* with\w* time zone)$/;
/** The types that can have a `numeric` inside, which takes a few bytes to store 131,072 digits. */
const MAY_EXPAND = /^(?:numeric|num(?:multi)?range|jsonb|jsonpath)\b|\.|^$/;
const IS_TEXT = /^(?:text|character varying|varchar)$/;

export function sized(columns: readonly Pick<Column, 'name' | 'bareType' | 'type'>[]): SizedColumn[] {
  return columns.map(({ name, bareType, type }) => ({ name: quoteName(name), bareType, type }));
}

/** Returns SQL for the approximate size of a row as text. Undefined if all its types are short. */
export function rowSize(columns: readonly SizedColumn[]): string | undefined {
  const sizes = columns.filter(mayBeLong).map((column) => `COALESCE(${valueSize(column)}, 0)::int8`);
  return sizes.length === 0 ? undefined : sumOf(sizes);
}

/** Returns SQL for the text of a value. If that is above `sizeMax`, it is `length` characters and a hash. */
export function boundedText(column: SizedColumn, sizeMax: number, length: number): string {
  if (!mayBeLong(column)) return textOf(column);
  return `CASE WHEN ${valueSize(column)} > ${sizeMax} THEN ${startOf(column, length)} || ${hashOf(column)}
    ELSE ${textOf(column)} END`;
}

/** Returns SQL for a value in a checksum. Postgres could fail to print a value that is far above the limit. */
export function hashable(column: SizedColumn): string {
  const { name, bareType = '' } = column;
  if (bareType !== 'bytea' && !IS_TEXT.test(bareType)) return name;
  return `CASE WHEN ${valueSize(column)} > ${ROW_BYTES_MAX} THEN ${hashOf(column)}::${bareType} ELSE ${name} END`;
}

/**
 * Returns a query for a cursor over the columns of `from`. Empty rows precede each wide row, in proportion to its size,
 * so the count of a FETCH also limits its bytes. Pass the fetched rows to `withoutPadding`.
 */
export function pacedRows(columns: readonly SizedColumn[], from: string, order: string): string {
  const size = rowSize(columns);
  if (size === undefined) return `SELECT * FROM ${from} ORDER BY ${order}`;
  // The join calls the function only for wide rows. It keeps the order, so Postgres sorts only once.
  const padded = `(SELECT *, ${size} AS " size" FROM ${from} ORDER BY ${order}) AS rows LEFT JOIN LATERAL (
    SELECT NULLIF(pg_catalog.generate_series(LEAST(" size", ${ROW_BYTES_MAX}) / ${PACE_BYTES}, 0, -1),
      CASE WHEN " size" <= ${ROW_BYTES_MAX} THEN 0 END) AS " left"
    WHERE " size" >= ${PACE_BYTES}) AS padding ON true`;
  return `${guarded(columns, padded, '" left" IS NULL', '" left" > 0')} ORDER BY ${order}`;
}

export function withoutPadding(columns: readonly SizedColumn[], rows: Cells[]): Cells[] {
  if (!columns.some(mayBeLong)) return rows;
  const found: Cells[] = [];
  for (const row of rows) {
    const state = (row as (string | null)[]).pop();
    if (state !== '') found.push(state === null ? row : abbreviatedRow(state!));
  }
  return found;
}

/**
 * Reads the result of `SELECT columns FROM from`, which has at most `count` rows. Returns undefined if there can be
 * several rows, and one of them exceeds its share of a batch.
 */
export async function readIfNarrow(
  client: Client,
  columns: readonly SizedColumn[],
  from: string,
  count: number,
): Promise<Cells[] | undefined> {
  const [names, size] = [columns.map(({ name }) => name).join(', '), rowSize(columns)];
  if (size === undefined) return readCells(client, `SELECT ${names} FROM ${from}`);
  const sizeMax = count === 1 ? ROW_BYTES_MAX : Math.min(ROW_BYTES_MAX, Math.floor(BATCH_BYTES / count));
  const measured = `(SELECT ${names}, ${size} AS " size" FROM ${from} OFFSET 0) AS rows`;
  const rows = await readCells(client, guarded(columns, measured, `" size" <= ${sizeMax}`, String(count > 1)));
  const found = withoutPadding(columns, rows);
  return found.length === rows.length ? found : undefined;
}

/** Reads at most one row for each of `keys`, and yields the keys in groups, each with its rows. */
export async function* readInGroups<Key>(
  client: Client,
  columns: readonly SizedColumn[],
  keys: readonly Key[],
  fromOf: (keys: readonly Key[]) => string,
): AsyncGenerator<readonly [keys: readonly Key[], rows: Cells[]]> {
  const rows = await readIfNarrow(client, columns, fromOf(keys), keys.length);
  if (rows !== undefined) yield [keys, rows];
  else for (const half of halvesOf(keys)) yield* readInGroups(client, columns, half, fromOf);
}

export function halvesOf<T>(items: readonly T[]): T[][] {
  return [items.slice(0, items.length >> 1), items.slice(items.length >> 1)];
}

/**
 * Throws if the row is above the limit. With `needed`, it throws only if the key or one of those columns was not read.
 * A table without a key needs all columns, and is named with the row's first values.
 */
export function requireWhole(
  { schema, name, columns, key }: Pick<ComparedTable, 'schema' | 'name' | 'columns' | 'key'>,
  row: Cells | undefined,
  hint: string,
  needed?: readonly string[],
): void {
  if (row?.some(isNotRead) !== true) return;
  const isNeeded = (column: string) => key.includes(column) || needed!.includes(column);
  if (needed && key.length > 0 && !row.some((cell, at) => isNotRead(cell) && isNeeded(columns[at]!))) return;
  const names = key.length > 0 ? key : columns.slice(0, 3);
  const values = names.map((each) => abbreviated(shownCell(row[columns.indexOf(each)]!), KEY_LENGTH_MAX) ?? 'NULL');
  throw rowTooLarge(`${schema}.${name}`, `(${names.join(', ')}) = (${values.join(', ')})`, hint);
}

export function requireWholeChange(table: ComparedTable, change: RowChange, hint: string): void {
  if (change.kind !== 'insert') requireWhole(table, change.before, hint);
  if (change.kind !== 'delete') requireWhole(table, change.after, hint);
}

/** Like `requireWholeChange`, for a change whose old values are only passed to `comparable`. */
export function requireWrittenCells(table: ComparedTable, change: RowChange, hint: string): void {
  if (change.kind === 'insert') return requireWhole(table, change.after, hint);
  requireWhole(table, change.before, hint, []);
  if (change.kind === 'delete') return;
  const written = table.columns.filter((_, at) => change.before[at] !== change.after[at]);
  requireWhole(table, change.after, hint, written);
}

/** Returns SQL over the column `name`, and its text while the column has `cell`. That is a hash if it was not read. */
export function comparable(name: string, cell: string | null): readonly [sql: string, text: string | null] {
  if (!isNotRead(cell)) return [name, cell];
  const digest = /(\w+)\)$/.exec(shownCell(cell)!.slice(-KEY_LENGTH_MAX))![1]!;
  if (!/^\\x[\da-f]{100}/.test(cell!)) return [hashOf({ name }), digest];
  // A value that begins like this has the type bytea or a text type. For a domain, substr() returns the base type.
  const isBytea = `pg_catalog.pg_typeof(pg_catalog.substr(${name}, 1, 0)) = 'bytea'::regtype`;
  return [`CASE WHEN ${isBytea} THEN ${byteaDigestSql(`${name}::bytea`)} ELSE ${hashOf({ name })} END`, digest];
}

export function abbreviatedChange<T extends RowChange>(change: T, length = SHOWN_LENGTH_MAX): T {
  const shown = (row: Cells): Cells => row.map((cell) => abbreviated(shownCell(cell), length));
  if (charactersOf(change) <= Math.min(length, KEPT_LENGTH / 4)) return change;
  const { before, after } = change as { readonly before?: Cells; readonly after?: Cells };
  return { ...change, ...(before && { before: shown(before) }), ...(after && { after: shown(after) }) };
}

export function charactersOf(change: RowChange): number {
  let count = 0;
  if (change.kind !== 'insert') for (const cell of change.before) count += cell?.length ?? 0;
  if (change.kind !== 'delete') for (const cell of change.after) count += cell?.length ?? 0;
  return count;
}

/**
 * Selects the columns of `from`, and then the row's state. That is NULL if the SQL condition `isWhole` holds, else
 * empty if `isEmpty` holds, and otherwise the input of `abbreviatedRow`. Only a whole row has its long columns.
 */
function guarded(columns: readonly SizedColumn[], from: string, isWhole: string, isEmpty: string): string {
  const parts = columns.map((column) => {
    const whole = `ARRAY[${textOf(column)}, NULL, NULL]`;
    if (!mayBeLong(column)) return whole;
    const size = valueSize(column);
    return `CASE WHEN ${size} > ${KEPT_LENGTH}
      THEN ARRAY[${startOf(column, KEPT_LENGTH)}, (${size})::text, ${hashOf(column)}] ELSE ${whole} END`;
  });
  const cells = columns.map((each) => (mayBeLong(each) ? `CASE WHEN ${isWhole} THEN ${each.name} END` : each.name));
  return `SELECT ${cells.join(', ')},
      CASE WHEN ${isWhole} THEN NULL WHEN ${isEmpty} THEN ''
        ELSE pg_catalog.to_json(ARRAY[${parts.join(', ')}])::text END
    FROM ${from}`;
}

function abbreviatedRow(json: string): Cells {
  const cells = JSON.parse(json) as [text: string | null, size: string | null, digest: string | null][];
  return cells.map(([text, size, digest]) => (digest === null ? text : text + markOf(Number(size), digest) + NOT_READ));
}

/** A lone NUL is a placeholder of earlier-cherry-picks.ts. */
export function isNotRead(cell: string | null): boolean {
  return cell !== null && cell.length > 1 && cell.endsWith(NOT_READ);
}

export function shownCell(cell: string | null): string | null {
  return isNotRead(cell) ? cell!.slice(0, -1) : cell;
}

function mayBeLong({ bareType = '', type = '' }: SizedColumn): boolean {
  return !IS_SHORT.test(bareType) && !/^numeric\(\d\d?,\d\d?\)$/.test(type);
}

function valueSize(column: SizedColumn): string {
  const { name, bareType = '' } = column;
  if (IS_TEXT.test(bareType)) return `pg_catalog.octet_length(${name})`;
  if (bareType === 'bytea') return `2::int8 * pg_catalog.octet_length(${name})`;
  if (MAY_EXPAND.test(bareType)) return `pg_catalog.octet_length(${printed(column)})`;
  const stored = `pg_catalog.pg_column_size(${name})`;
  return `CASE WHEN ${stored} > ${INLINE_BYTES_MAX} OR pg_catalog.pg_column_compression(${name}) IS NOT NULL
    THEN pg_catalog.octet_length(${printed(column)}) ELSE ${stored} END`;
}

/** Adds in halves, because a chain of a thousand additions would exceed Postgres' stack. */
function sumOf(terms: readonly string[]): string {
  return terms.length === 1 ? terms[0]! : `(${halvesOf(terms).map(sumOf).join(' + ')})`;
}

function printed({ name }: SizedColumn): string {
  return `pg_catalog.format('%s', ${name}) COLLATE "C"`;
}

function textOf(column: SizedColumn): string {
  return `CASE WHEN pg_catalog.num_nulls(${column.name}) = 0 THEN ${printed(column)} END`;
}

function startOf(column: SizedColumn, length: number): string {
  const { name, bareType = '' } = column;
  const start = bareType === 'bytea' || IS_TEXT.test(bareType) ? `pg_catalog.substr(${name}, 1, ${length})` : name;
  return `pg_catalog.left(${printed({ name: start })}, ${length})`;
}

function hashOf(column: SizedColumn): string {
  const { name, bareType = '' } = column;
  return bareType === 'bytea' ? byteaDigestSql(name) : digestSql(IS_TEXT.test(bareType) ? name : printed(column));
}
