/**
 * Checks the constraints that a session in replica mode does not enforce: foreign keys, and deferrable unique and
 * exclusion constraints. Only the written rows, and the rows that reference them, are checked.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { tunable } from '../../base/process/tunable.ts';
import { pick, type Query, read, sql } from '../../postgres/catalog/query.ts';
import {
  allForeignKeys,
  COLUMN,
  CONSTRAINT,
  constraintColumns,
  referencedColumns,
  RELATION,
  relationAt,
  rootOf,
} from '../../postgres/catalog/relations.ts';
import { equalityOf, operatorNamed } from '../../postgres/operators.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasKeyIn, isTrueOfAny, keyColumns, OWN_EQUALS } from '../core/by-keys.ts';
import { conflictMessage } from '../core/conflict-messages.ts';
import type { Conflicts, FoundConflict } from '../core/conflicts.ts';
import { lockTables } from '../core/lock-tables.ts';
import { inBatches } from '../core/spool.ts';
import { readCells, readJson, readNamed, type Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';

/** The key of an inserted or updated row. An update also has the indexes of the table's columns that it changed. */
export type WrittenRow = readonly [key: Cells, changed?: readonly number[]];

export interface WrittenTable {
  readonly table: Table;
  /** The names of the table's key columns. Empty if it has no key. */
  readonly key: readonly string[];
  readonly written: Iterable<WrittenRow>;
  /** The old versions of updated and deleted rows, in the order of the table's columns. */
  readonly gone: Iterable<Cells>;
  /**
   * The source's rows that were not written because of a conflict, in the order of the table's columns. References to
   * them are not reported as further conflicts.
   */
  readonly heldBack: Iterable<Cells>;
}

/** A table or partition. A partition may have its own constraints, but its rows are written through its root. */
interface Relation {
  readonly root: number;
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
}

interface ForeignKey {
  readonly name: string;
  readonly child: Relation;
  readonly parent: Relation;
  readonly columns: readonly string[];
  /** The types of the foreign key's referencing columns, in the format of `Column.bareType`. */
  readonly types: readonly string[];
  readonly references: readonly string[];
  readonly referencedTypes: readonly string[];
  /**
   * The operators that compare a parent value with a child value. In a temporal key (PERIOD), the last one tests for
   * overlap.
   */
  readonly operators: readonly string[];
  /** True for a temporal key, where the union of the parent's ranges must cover the child's range. */
  readonly isPeriod: boolean;
  readonly isValid: boolean;
}

/** A unique or exclusion constraint: no two rows may have values for which all operators are true. */
interface Exclusion {
  readonly name: string;
  readonly kind: 'unique' | 'exclusion';
  readonly table: Relation;
  /** The constrained columns or expressions, as SQL. */
  readonly values: readonly string[];
  readonly operators: readonly string[];
  /** The SQL condition that selects the rows to which the constraint applies. */
  readonly predicate: string;
  readonly areNullsEqual: boolean;
}

/** Rows of a foreign key's referencing table that must have a parent. */
interface CheckedRows {
  /** An SQL condition on that table, whose alias is `c`. */
  readonly condition: string;
  /** Returns the values of the foreign key that need no parent. */
  readonly exempt?: () => Iterable<Cells>;
}

/**
 * The number of rows whose foreign keys one query checks. It is large because each query scans the whole table if the
 * referencing column has no index.
 */
const BATCH_ROWS = tunable('MERGE_CHECKED_COUNT', 25_000);
const SHOWN = 100;
/**
 * SQL condition that matches the rows that this transaction wrote. It also matches the rows of transactions that got
 * their ID later.
 */
const WRITTEN_SINCE = 'age(c.xmin) <= age(pg_current_xact_id()::xid)';

/** SQL for the row `c` as JSON. If that is long, each value is truncated. */
const SHOWN_ROW = `CASE WHEN length(to_json(c)::text) <= 100000 THEN to_json(c) ELSE (
  SELECT json_object_agg(key,
    CASE WHEN length(value::text) > 1000 THEN to_json(left(value #>> '{}', 1000) || '...') ELSE value END)
  FROM json_each(to_json(c))) END`;

const WITH_ROOT = {
  root: sql<number>(`${rootOf('c.oid')}::int8`),
  ...pick(RELATION, 'schema', 'name', 'isPartitioned'),
};

/**
 * Selects the constraints on the given tables and their partitions. It uses pg_depend, which has a suitable index. The
 * result includes foreign keys that reference the tables, because a foreign key depends on both of its tables.
 */
const constraintsOn = (oids: string): string => `ARRAY(SELECT objid FROM pg_depend
  WHERE refclassid = 'pg_class'::regclass AND classid = 'pg_constraint'::regclass
    AND refobjid = ANY (${oids} || ARRAY(SELECT relid::oid FROM unnest(${oids}) AS root, pg_partition_tree(root))))`;

const FOREIGN_KEY = {
  ...pick(CONSTRAINT, 'name', 'columns', 'isValid'),
  child: relationAt('k.conrelid', WITH_ROOT),
  parent: relationAt('k.confrelid', WITH_ROOT),
  references: CONSTRAINT.targetColumns,
  types: constraintColumns(COLUMN.bareType).all,
  referencedTypes: referencedColumns(COLUMN.bareType).all,
  operators: sql<string[]>(`ARRAY(SELECT ${operatorNamed('number')}
    FROM unnest(k.conpfeqop) WITH ORDINALITY AS operators (number, place) ORDER BY place)`),
  isPeriod: sql<boolean>(`COALESCE((to_json(k) ->> 'conperiod')::bool, false)`),
};

const foreignKeys = (oids: string): Query<ForeignKey> =>
  allForeignKeys(FOREIGN_KEY, {
    where: `COALESCE((to_json(k) ->> 'conenforced')::bool, true) AND k.oid = ANY (${constraintsOn(oids)})`,
    orderBy: 'k.conname',
  });

/**
 * Selects the deferrable unique and exclusion constraints, with their operators. Postgres stores no operators for a
 * unique constraint unless it is WITHOUT OVERLAPS, so the query takes the equality operators of its index.
 */
const deferrable = (oids: string): string => `
  SELECT json_build_object(
    'name', conname,
    'kind', CASE WHEN conexclop IS NULL THEN 'unique' ELSE 'exclusion' END,
    'table', ${relationAt('conrelid', WITH_ROOT)},
    'values', json_agg(pg_get_indexdef(indexrelid, place, true) ORDER BY place),
    'operators', json_agg(
      ${operatorNamed(`COALESCE(conexclop[place], ${equalityOf('indclass[place - 1]')})`)}
      ORDER BY place),
    'predicate', COALESCE(pg_get_expr(indpred, indrelid), 'true'),
    'areNullsEqual', indnullsnotdistinct)::text
  FROM pg_constraint c JOIN pg_index ON indexrelid = conindid CROSS JOIN generate_series(1, indnkeyatts) AS place
  WHERE contype IN ('p', 'u', 'x') AND condeferrable AND conparentid = 0 AND ${rootOf('conrelid')} = ANY (${oids})
  GROUP BY c.oid, indexrelid ORDER BY conname`;

/**
 * Reports constraint violations as conflicts. Each statement that can run user functions concerns one table, and runs
 * as that table's owner.
 */
export async function findViolations(
  client: Client,
  tables: readonly WrittenTable[],
  role: MergeRole | undefined,
  conflicts: Conflicts,
): Promise<void> {
  if (tables.length === 0) return;
  const oids = `'{${tables.map(({ table }) => table.oid).join()}}'::oid[]`;
  const byOid = new Map(tables.map((each) => [each.table.oid, each]));
  const tell = (name: string, found: readonly FoundConflict[]): void => {
    for (const each of found.slice(0, SHOWN)) conflicts.add(each);
    if (found.length > SHOWN)
      conflicts.notes.push(
        `${name}: more than ${SHOWN} rows violate this constraint; only the first ${SHOWN} are reported`,
      );
  };
  const exclusions = await readJson<Exclusion>(client, deferrable(oids));
  for (const key of await read(client, foreignKeys(oids))) {
    const [child, parent] = [key.child, key.parent].map(({ root }) => byOid.get(root));
    tell(key.name, await findOrphans(client, role, key, child, parent));
  }
  if (exclusions.length > 0) {
    // Block writes to these tables until the merge commits. A deferrable constraint lets two sessions write conflicting
    // rows, and the merge's rows get no check at commit. Other writers must therefore wait, so that their own check
    // sees the merged rows.
    const locked = new Set(exclusions.map(({ table }) => ownRows(table)));
    await role?.actAsMergeRole();
    await lockTables(client, [...locked], 'SHARE');
  }
  for (const exclusion of exclusions) {
    await role?.actAsOwnerOf(exclusion.table);
    tell(exclusion.name, await excluded(client, exclusion, byOid.get(exclusion.table.root)!));
  }
}

/**
 * Finds constraint violations like `findViolations`, for tables in which the rows that the merge wrote can be
 * identified only by their transaction ID.
 */
export async function findViolationsInTables(
  { client, role }: { readonly client: Client; readonly role: MergeRole | undefined },
  names: readonly Pick<Table, 'schema' | 'name'>[],
  conflicts: Conflicts,
): Promise<void> {
  if (names.length === 0) return;
  await role?.actAsMergeRole();
  const tables = await readNamed(client, names);
  const unknown = { key: [], written: [], gone: [], heldBack: [] };
  const written = tables.map((table) => ({ table, ...unknown }));
  await findViolations(client, written, role, conflicts);
}

/** Yields SQL conditions that select the inserted and updated rows. The table's alias is `c`. */
export function* writtenRows(table: WrittenTable, isWanted?: (row: WrittenRow) => boolean): Generator<string> {
  if (table.key.length === 0) return yield WRITTEN_SINCE;
  const key = keyColumns(table.table, table.key);
  for (const rows of inBatches(table.written, BATCH_ROWS)) {
    const keys = rows.flatMap((row) => (isWanted?.(row) === false ? [] : [row[0]]));
    if (keys.length > 0) yield hasKeyIn(key, keys);
  }
}

/**
 * Yields the written rows which must satisfy the foreign key. For a NOT VALID foreign key, it omits updated rows whose
 * referencing columns are unchanged, because such rows may violate it.
 */
function* judgedRows(key: ForeignKey, child: WrittenTable): Generator<CheckedRows> {
  const places = key.columns.map((name) => child.table.columns.findIndex((column) => column.name === name));
  const isAll = key.isValid || places.includes(-1);
  // In a table without a key, an update appears as a delete and an insert. Do not check an inserted row that has the
  // same foreign key value as a deleted row, because it may be an update that left the value unchanged.
  if (!isAll && child.key.length === 0) {
    return yield { condition: WRITTEN_SINCE, exempt: () => valuesOf(key.columns, child, 'gone') };
  }
  const refersAnew = ([, changed]: WrittenRow): boolean =>
    isAll || (changed?.some((at) => places.includes(at)) ?? true);
  for (const condition of writtenRows(child, refersAnew)) yield { condition };
}

/** Yields the rows whose foreign key referenced a row that the merge deleted or updated. */
function* referringRows(key: ForeignKey, parent: WrittenTable): Generator<CheckedRows> {
  // If the foreign key references a generated column, check all child rows, because the merge does not know that
  // column's old values.
  if (key.references.some((name) => !parent.table.columns.some((column) => column.name === name))) {
    return yield { condition: 'true' };
  }
  const isReferring = (gone: readonly string[]): string =>
    key.columns
      .map((name, at) => `${gone[at]}::${key.referencedTypes[at]} ${key.operators[at]} c.${quoteName(name)}`)
      .join(' AND ');
  for (const rows of inBatches(valuesOf(key.references, parent, 'gone'), BATCH_ROWS)) {
    yield { condition: isTrueOfAny(rows, key.columns.length, isReferring) };
  }
}

/** Yields the values that the rows have in the named columns, except those that include a NULL. */
function* valuesOf(
  columns: readonly string[],
  table: WrittenTable | undefined,
  which: 'gone' | 'heldBack',
): Generator<Cells> {
  if (table === undefined) return;
  const places = columns.map((name) => table.table.columns.findIndex((column) => column.name === name));
  for (const row of table[which]) {
    const values: Cells = places.map((place) => row[place]!);
    if (!values.includes(null)) yield values;
  }
}

/** Returns the distinct `values` that are not among `others`. Only `values` are held in memory. */
function without(values: readonly Cells[], others: Iterable<Cells>): Cells[] {
  const left = new Map(values.map((row) => [JSON.stringify(row), row]));
  for (const row of left.size === 0 ? [] : others) left.delete(JSON.stringify(row));
  return [...left.values()];
}

function referringColumns(key: ForeignKey): Parameters<typeof hasKeyIn>[0] {
  const equal = key.isPeriod ? key.operators.with(-1, OWN_EQUALS) : key.operators;
  return key.columns.map((name, at) => ({ name, bareType: key.types[at]!, equals: equal[at]! }));
}

/** Builds the conflicts for rows without a parent. It stops once it has more than `SHOWN` of them. */
async function findOrphans(
  client: Client,
  role: MergeRole | undefined,
  key: ForeignKey,
  child: WrittenTable | undefined,
  parent: WrittenTable | undefined,
): Promise<FoundConflict[]> {
  const own = key.columns.map((name) => `c.${quoteName(name)}`);
  const isThere = own.map((name) => `${name} IS NOT NULL`).join(' AND ');
  const found = new Map<string, Cells>();
  const check = async ({ condition, exempt }: CheckedRows): Promise<void> => {
    const rows = `${ownRows(key.child)} AS c WHERE (${condition})`;
    await role?.actAsOwnerOf(key.child);
    await client.query(`SET LOCAL cursor_tuple_fraction = 1;
      DECLARE referring NO SCROLL CURSOR FOR SELECT DISTINCT ${own.join(', ')} FROM ${rows} AND ${isThere}`);
    while (found.size <= SHOWN) {
      const values = await readCells(client, `FETCH ${BATCH_ROWS} FROM referring`);
      if (values.length === 0) break;
      await role?.actAsOwnerOf(key.parent);
      const parentless = await withoutParents(client, key, values);
      const missing = without(without(parentless, valuesOf(key.references, parent, 'heldBack')), exempt?.() ?? []);
      await role?.actAsOwnerOf(key.child);
      if (missing.length === 0) continue;
      const text = `SELECT ${SHOWN_ROW}, ROW(${own.join(', ')}), ${own.join(', ')}
        FROM ${rows} AND ${hasKeyIn(referringColumns(key), missing.slice(0, SHOWN + 1))} LIMIT ${SHOWN + 1}`;
      for (const [row, ...cells] of await readCells(client, text)) found.set(row!, cells);
    }
    await client.query('CLOSE referring');
  };
  for (const all of [child && judgedRows(key, child), parent && referringRows(key, parent)]) {
    for (const rows of all ?? []) if (found.size <= SHOWN) await check(rows);
  }
  const referenced = Array.from(found.values(), ([, ...cells]) => cells);
  const neverThere = without(referenced, valuesOf(key.references, parent, 'gone')).map((row) => JSON.stringify(row));
  return Array.from(found, ([row, [values, ...cells]]) => ({
    kind: 'foreign_key',
    schema: key.child.schema,
    table: key.child.name,
    ours: row,
    ...conflictMessage(
      neverThere.includes(JSON.stringify(cells)) ? 'referencedRowMissing' : 'referencedRowRemoved',
      `${key.name}: ${key.parent.schema}.${key.parent.name} has no row with (${key.references.join(', ')}) = ${values}`,
    ),
  }));
}

/**
 * Returns the foreign key values that have no parent row. It first locks the existing parents FOR KEY SHARE, as
 * Postgres' own check does, which waits for concurrent deletes. It then looks for missing parents in a second
 * statement, whose snapshot includes those deletes.
 */
async function withoutParents(client: Client, key: ForeignKey, values: readonly Cells[]): Promise<Cells[]> {
  const wanted = key.columns.map((_, at) => `w${at}`);
  const from =
    `unnest(${wanted.map((_, at) => `$${at + 1}::text[]`).join(', ')}) ` +
    `WITH ORDINALITY AS wanted (${wanted.join(', ')}, number)`;
  const typed = wanted.map((name, at) => `${name}::${key.types[at]}`);
  const parents = `${ownRows(key.parent)} AS p`;
  const isParent = key.references
    .map((name, at) => `p.${quoteName(name)} ${key.operators[at]} ${typed[at]}`)
    .join(' AND ');
  const covers = key.isPeriod ? `HAVING ${typed.at(-1)} <@ range_agg(p.${quoteName(key.references.at(-1)!)})` : '';
  const params = wanted.map((_, at) => values.map((row) => row[at]!));
  await client.query(
    `SELECT count(*) FROM (SELECT FROM ${from}, ${parents} WHERE ${isParent} FOR KEY SHARE OF p) AS locked`,
    params,
  );
  const text = `SELECT (number - 1)::int FROM ${from}
    WHERE NOT EXISTS (SELECT FROM ${parents} WHERE ${isParent} ${covers})`;
  const missing = await client.query<[number]>({ text, values: params, rowMode: 'array' });
  return missing.rows.map(([at]) => values[at]!);
}

async function excluded(client: Client, exclusion: Exclusion, written: WrittenTable): Promise<FoundConflict[]> {
  const { name, kind, values, operators, predicate, areNullsEqual } = exclusion;
  const { schema, name: table } = written.table;
  const rows = (condition: string): string =>
    `(SELECT c.tableoid AS part, c.ctid AS place, ${values.map((value, at) => `${value} AS v${at}`).join(', ')}
      FROM ${ownRows(exclusion.table)} AS c WHERE ${condition} AND (${predicate}))`;
  const isExcluded = operators.map((operator, at) => {
    const [one, other] = [`one.v${at}`, `other.v${at}`];
    const isTrue = `${one} ${operator} ${other}`;
    return areNullsEqual ? `(${isTrue} OR ${one} IS NULL AND ${other} IS NULL)` : isTrue;
  });
  const [one, other] = ['one', 'other'].map((row) => `ROW(${values.map((_, at) => `${row}.v${at}`).join(', ')})::text`);
  const messages = new Set<string>();
  for (const condition of writtenRows(written)) {
    if (messages.size > SHOWN) break;
    const found = await client.query<{ least: string; greatest: string }>(
      `SELECT DISTINCT LEAST(${one}, ${other}) AS least, GREATEST(${one}, ${other}) AS greatest
       FROM ${rows(condition)} AS one
       JOIN ${rows('true')} AS other
         ON ${isExcluded.join(' AND ')} AND (one.part, one.place) <> (other.part, other.place)
       LIMIT ${SHOWN + 1}`,
    );
    for (const { least, greatest } of found.rows) {
      const has = `(${values.join(', ')}) = ${least}`;
      messages.add(
        kind === 'unique' ? `${name}: more than one row has ${has}` : `${name}: a row with ${has} excludes ${greatest}`,
      );
    }
  }
  return Array.from(messages, (message) => ({ kind, schema, table, message }));
}
