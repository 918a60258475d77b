/** Deletes and inserts the rows of one relation in the target. Memory does not grow with their number. */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { runRaw } from '../../pg-tools/raw-query.ts';
import { pick, sql } from '../../postgres/catalog/query.ts';
import {
  COLUMN,
  columns,
  INDEX,
  INDEX_COLUMN,
  indexColumns,
  indexes,
  readRelation,
} from '../../postgres/catalog/relations.ts';
import { arrayText, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { RejectedWrite } from '../core/rejected-write.ts';
import { FORMATS, isRejection, type Target } from '../core/sessions.ts';
import { nameOf, type Relation } from '../plan/catalog.ts';
import { type ColumnPlan, maskedValue } from '../plan/mask-plan.ts';
import { cellsOf, lineCountOf, maskedRows, type RowSet } from './masked-rows.ts';
import { replacedRows } from './replaced-rows.ts';
import type { RowWork } from './row-work.ts';

/** The sessions on the source. `base` shows the state that was last copied, and is undefined during a full copy. */
export interface Sources {
  readonly base: Client | undefined;
  readonly source: Client;
}

/** How to find a row in the target. */
interface Lookup {
  /** True if `columns` identify a row. Otherwise they only narrow the search. */
  readonly isUnique: boolean;
  readonly columns: readonly { readonly name: string; readonly equals: string }[];
}

const BATCH_ROWS = 20_000;
const BATCH_BYTES = 16 * 1024 * 1024;
/** Without a unique index, each batch may scan the table. After this many, copying the table is faster. */
const SCANS_MAX = 3;

/**
 * The planner settings to turn off, because a scan of the table would be repeated for each batch. A bitmap scan also
 * fetches many pages from the pageserver at once.
 */
const BITMAP_SCAN = ['enable_seqscan', 'enable_indexscan'];
const INDEX_LOOKUPS = ['enable_seqscan', 'enable_hashjoin', 'enable_mergejoin'];

const IS_UNIQUE = sql<boolean>(`${INDEX.isUnique} AND NOT ${INDEX.isDeferrable}`);
const KEY_COLUMNS = indexColumns(
  { name: COLUMN.name, equals: sql<string>(INDEX_COLUMN.equals) },
  { where: `NOT ${COLUMN.canHoldNull} AND NOT ${COLUMN.isGenerated} AND ${INDEX_COLUMN.equals} IS NOT NULL` },
).all;
/** The best B-tree index on plain NOT NULL columns, with the equality operator of each column. */
const LOOKUP = indexes(
  { isUnique: IS_UNIQUE, columns: KEY_COLUMNS },
  {
    where: `${INDEX.isValid} AND NOT ${INDEX.isPartial} AND json_array_length(${KEY_COLUMNS}) = i.indnkeyatts`,
    orderBy: `${IS_UNIQUE} DESC, i.indexrelid`,
  },
).first;
const MISSING_VALUES = columns(pick(COLUMN, 'name', 'missing')).all;

/** Selects the triggers and rules that fire even with `session_replication_role = replica`. */
const FIRING = `SELECT format('ALTER TABLE ONLY %s DISABLE %s %I', relation::regclass, kind, name) AS disable,
    format('ALTER TABLE ONLY %s ENABLE %s %s %I', relation::regclass,
      CASE mode WHEN 'A' THEN 'ALWAYS' ELSE 'REPLICA' END, kind, name) AS enable
  FROM (SELECT tgrelid, 'TRIGGER', tgname, tgenabled FROM pg_trigger
    UNION ALL SELECT ev_class, 'RULE', rulename, ev_enabled FROM pg_rewrite) AS found (relation, kind, name, mode)
  WHERE mode IN ('A', 'R') AND (relation = $1::regclass OR relation IN (SELECT relid FROM pg_partition_tree($1)))`;

/**
 * Deletes the old versions of the changed rows. If they cannot all be found, it deletes every row, and the result has
 * `isCleared`. DELETE, unlike TRUNCATE, does not block readers.
 */
export function deleteRows(
  target: Target,
  { base, source }: Sources,
  work: RowWork,
  secret: string,
): Promise<{ readonly rowCount: number; readonly isCleared: boolean }> {
  return writing(target, work, async (client, lookup) => {
    // Rows may be compared as text.
    await client.query(FORMATS);
    let [rowCount, scanCount] = [0, 0];
    let isCleared = work.changes === undefined;
    const { table } = work.plan;
    const all = work.oldColumns;
    const columns = lookup.isUnique ? lookup.columns.map(({ name }) => all.find((c) => c.column.name === name)!) : all;
    let [rows, byteCount] = [[] as Cells[], 0];
    const flush = async (): Promise<void> => {
      isCleared ||= columns.length === 0 || (!lookup.isUnique && ++scanCount > SCANS_MAX);
      if (!isCleared) {
        const values = columns.map((_, at) => arrayText(rows.map((row) => row[at]!)));
        const settings = !lookup.isUnique ? [] : isByArray(columns) ? BITMAP_SCAN : INDEX_LOOKUPS;
        await client.query(settings.map((name) => `SET LOCAL ${name} = off`).join('; '));
        const deleted = (await client.query(deletion(work.relation, columns, lookup), values)).rowCount!;
        await client.query(settings.map((name) => `SET LOCAL ${name} TO DEFAULT`).join('; '));
        rowCount += deleted;
        isCleared = deleted !== rows.length;
      }
      [rows, byteCount] = [[], 0];
    };
    for await (const changed of rowSets(work, base!, source, 'old')) {
      if (isCleared) break;
      for await (const batch of maskedRows(base!, table, columns, changed, secret)) {
        for (const row of isCleared ? [] : cellsOf(batch)) rows.push(row);
        byteCount += batch.length;
        if (rows.length >= BATCH_ROWS || byteCount >= BATCH_BYTES) await flush();
      }
    }
    if (rows.length > 0) await flush();
    if (isCleared) rowCount += (await client.query(`DELETE FROM ${ownRows(work.relation)}`)).rowCount!;
    return { rowCount, isCleared };
  });
}

/** Inserts the new versions of the changed rows, or all rows. `onRows` receives the size of each batch. */
export function insertRows(
  target: Target,
  { base, source }: Sources,
  work: RowWork,
  secret: string,
  onRows: (count: number) => void,
): Promise<void> {
  const { table, columns } = work.plan;
  const names = columns.map(({ column }) => quoteName(column.name)).join(', ');
  const copy = `COPY ${quoteName(work.relation.schema, work.relation.name)} ${names && `(${names})`} FROM STDIN`;
  async function* batches(): AsyncGenerator<Buffer> {
    for await (const rows of rowSets(work, source, base, 'new')) {
      for await (const batch of maskedRows(source, table, columns, rows, secret)) {
        onRows(lineCountOf(batch));
        yield batch;
      }
    }
  }
  return writing(target, work, async (client) => void (await runRaw(client, Buffer.from(copy), batches())));
}

/**
 * Returns true if the rows that a refresh does not rewrite have the correctly masked values in the added columns.
 * Postgres stores that value once per column and table, in `attmissingval`.
 */
export async function hasNewValues(target: Target, source: Client, work: RowWork, secret: string): Promise<boolean> {
  for (const each of work.newColumns) {
    for (const { schema, name } of work.parts) {
      const valueIn = async (client: Client): Promise<string | null> =>
        (await readRelation(client, quoteName(schema, name), MISSING_VALUES)).find(
          (column) => column.name === each.column.name,
        )!.missing;
      const [theirs, ours] = await Promise.all([source, await target.as('schema')].map(valueIn));
      if (ours !== (theirs === null ? null : maskedValue(each, theirs!, secret))) return false;
    }
  }
  return true;
}

async function* rowSets(
  work: RowWork,
  here: Client,
  there: Client | undefined,
  side: 'old' | 'new',
): AsyncGenerator<RowSet> {
  const { parts, changes, only } = work;
  if (only !== undefined) yield only;
  else if (changes === undefined) yield* parts.map((relation) => ({ relation }));
  else yield* replacedRows(work, here, there!, side);
}

/** Runs `write` with a user's privileges, and without any trigger. */
async function writing<T>(
  target: Target,
  { relation, plan }: RowWork,
  write: (client: Client, lookup: Lookup) => Promise<T>,
): Promise<T> {
  const name = quoteName(relation.schema, relation.name);
  try {
    const client = await target.as('schema');
    const firing = (await client.query<{ disable: string; enable: string }>(FIRING, [name])).rows;
    const lookup = (await readRelation(client, name, LOOKUP)) ?? { isUnique: false, columns: [] };
    for (const { disable } of firing) await client.query(disable);
    const result = await write(await target.as('rows'), lookup);
    await target.as('schema');
    for (const { enable } of firing) await client.query(enable);
    return result;
  } catch (error) {
    if (!isRejection(error)) throw error;
    throw new RejectedWrite(`write the rows of ${nameOf(relation)}`, error, plan.table.oid);
  }
}

function isByArray([first, ...others]: readonly ColumnPlan[]): boolean {
  return others.length === 0 && !first!.column.isArray && first!.column.baseType !== 'record';
}

/** Returns a statement that deletes one row for each element of its parameters, which are one array per column. */
function deletion(relation: Relation, columns: readonly ColumnPlan[], { isUnique, columns: indexed }: Lookup): string {
  const table = `${ownRows(relation)} AS stored`;
  const arrays = columns.map((_, at) => `$${at + 1}::text[]`).join(', ');
  const given = `unnest(${arrays}) AS given (${columns.map((_, at) => `c${at}`).join(', ')})`;
  const valueAt = (at: number): string => `given.c${at}::${columns[at]!.column.type}`;
  const keys = indexed.map(({ name }) => valueAt(columns.findIndex(({ column }) => column.name === name)));
  const isAt = (values: readonly string[]): string[] =>
    indexed.map(({ name, equals }, at) => `stored.${quoteName(name)} ${equals} ${values[at]}`);
  if (isUnique && isByArray(columns)) {
    return `DELETE FROM ${table} WHERE ${isAt([`ANY ($1::${columns[0]!.column.type}[])`])[0]}`;
  }
  if (isUnique) return `DELETE FROM ${table} USING ${given} WHERE ${isAt(keys).join(' AND ')}`;
  // Rows are compared as text, because not every type has an equality operator. Equal rows are counted.
  const textOf = (cells: readonly string[]): string => `ROW(${cells.join(', ')})::text COLLATE "C"`;
  const storedText = textOf(columns.map(({ column }) => `stored.${quoteName(column.name)}`));
  const selected = [
    `${textOf(columns.map((_, at) => valueAt(at)))} AS text`,
    ...keys.map((key, at) => `${key} AS k${at}`),
  ];
  const conditions = [`${storedText} = old.text`, ...isAt(keys.map((_, at) => `old.k${at}`))];
  return `WITH listed AS MATERIALIZED (SELECT ${selected.join(', ')} FROM ${given}),
    old AS MATERIALIZED (SELECT DISTINCT ON (text) *, count(*) OVER (PARTITION BY text) FROM listed),
    found AS MATERIALIZED (
      SELECT stored.tableoid AS part, stored.ctid AS place,
        row_number() OVER (PARTITION BY old.text) <= old.count AS is_old
      FROM ${ownRows(relation)} AS stored JOIN old ON ${conditions.join(' AND ')})
    DELETE FROM ${table} WHERE ctid = ANY (ARRAY(SELECT place FROM found WHERE is_old))
      AND (tableoid, ctid) IN (SELECT part, place FROM found WHERE is_old)`;
}
