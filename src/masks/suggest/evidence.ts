/**
 * Reads what a source shows about its columns beyond names and types: checks, value lists, indexes, statistics and a
 * sample. Only one table's sample is in memory at a time, and no sample leaves the worker.
 */
import type { Client } from 'pg';
import { COLUMN, CONSTRAINT, constraintColumns, RELATION, rootOf } from '../../postgres/catalog/relations.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { rejectionOf, withoutValues } from '../core/sessions.ts';
import { type Column, nameOf, type Part, type Table } from '../plan/catalog.ts';
import { TEXT_TYPES } from '../values/scalar-mask.ts';

export interface Check {
  /** The check of a domain calls its column `VALUE`. */
  readonly expression: string;
  readonly columns: readonly string[];
  readonly isOfDomain: boolean;
}

export interface Twin {
  readonly name: string;
  readonly isLowerCase: boolean;
  /** True if the name of the copy, such as `lower_name`, says that it is one. */
  readonly isNamed: boolean;
}

export interface ColumnEvidence {
  readonly column: Column;
  readonly checks: readonly Check[];
  /** The only values that an enum or a check allows. */
  readonly labels: readonly string[] | undefined;
  readonly isIndexed: boolean;
  /** True if a foreign key references the column. */
  readonly isReferenced: boolean;
  /** The string constants in the predicates of the indexes that use the column. */
  readonly indexedTexts: readonly string[];
  /** True if the column is in the predicate of a unique index or an exclusion constraint. */
  readonly limitsUniqueness: boolean;
  /** Set if the column repeats another one of its table in lower or upper case. */
  readonly twin: Twin | undefined;
  /** The sampled cells that are not NULL. Long ones are cut. */
  readonly cells: readonly string[];
  /** The distinct values that are not blank, or the elements of arrays. */
  readonly values: readonly string[];
  /** Returns the sampled cells of the rows in which another column matches a pattern. */
  readonly cellsWhere: (other: Column, pattern: RegExp) => string[];
  /** The number of distinct values in the table, from the statistics or else from the sample. */
  readonly distinctCount: number;
}

export interface TableEvidence {
  readonly table: Table;
  readonly columns: readonly ColumnEvidence[];
  readonly rowCount: number;
  /** True if the sample has all rows. */
  readonly isComplete: boolean;
}

export const CELL_LENGTH_MAX = 4000;
const SAMPLE_CHARACTERS_MAX = 32_000_000;
const WINDOW_COUNT = 32;
const PARTS_MAX = 8;
/** The types whose values the draft does not read. */
const OPAQUE_TYPES = /^(bytea|tsvector|xml|vector|geometry|geography|record)$/;

const CHECKED_COLUMNS = constraintColumns(COLUMN.name, { orderBy: COLUMN.number }).all;
const FACTS = `WITH RECURSIVE types (relation, name, type) AS (
    SELECT attrelid, attname, atttypid FROM pg_attribute
      WHERE attrelid >= ${FIRST_NORMAL_OID} AND atttypid >= ${FIRST_NORMAL_OID} AND attnum > 0
    UNION ALL SELECT relation, name, greatest(typbasetype, typelem) FROM types JOIN pg_type ON oid = type
      WHERE typbasetype <> 0 OR typelem <> 0)
  SELECT kind, ${rootOf('relation')} AS "table", columns, detail FROM (
    SELECT 'check', conrelid, ${CHECKED_COLUMNS}::text[], ARRAY[pg_get_expr(conbin, conrelid)]
      FROM pg_constraint k WHERE contype = 'c' AND conrelid <> 0 AND (conislocal OR pg_partition_root(conrelid) IS NULL)
    UNION ALL SELECT 'domain', relation, ARRAY[name::text], ARRAY[pg_get_expr(conbin, 0)]
      FROM types JOIN pg_constraint ON contypid = type AND contype = 'c'
    UNION ALL SELECT 'enum', relation, ARRAY[name::text], array_agg(enumlabel::text ORDER BY enumsortorder)
      FROM types JOIN pg_enum ON enumtypid = type GROUP BY relation, name
    UNION ALL SELECT 'index', indrelid, ARRAY[attname::text], '{}'
      FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey)
    UNION ALL SELECT 'predicate', indrelid, ARRAY(SELECT attname::text FROM pg_attribute JOIN pg_depend
          ON classid = 'pg_class'::regclass AND objid = indexrelid AND refobjid = attrelid AND refobjsubid = attnum
          WHERE attrelid = indrelid), ARRAY[pg_get_expr(indpred, indrelid), (indisunique OR indisexclusion)::text]
      FROM pg_index WHERE indpred IS NOT NULL
    UNION ALL SELECT 'referenced', confrelid, ${CONSTRAINT.targetColumns}::text[], '{}'
      FROM pg_constraint k WHERE contype = 'f'
    UNION ALL SELECT 'bounds', partrelid, ${RELATION.partitionKey}::text[],
        ARRAY(SELECT pg_get_expr(relpartbound, oid) FROM pg_inherits JOIN pg_class ON oid = inhrelid
          WHERE inhparent = partrelid)
      FROM pg_partitioned_table JOIN pg_class c ON c.oid = partrelid WHERE partstrat <> 'h' AND partdefid = 0
    UNION ALL SELECT 'distinct', c.oid, ARRAY[attname::text],
        ARRAY[(CASE WHEN n_distinct < 0 THEN -n_distinct * reltuples ELSE n_distinct END)::text]
      FROM pg_stats JOIN pg_namespace AS n ON nspname = schemaname
        JOIN pg_class AS c ON relnamespace = n.oid AND relname = tablename
  ) AS facts (kind, relation, columns, detail) WHERE relation >= ${FIRST_NORMAL_OID}`;

export interface Fact {
  /** `bounds` are those of partitions that do not accept every value. */
  readonly kind: 'check' | 'domain' | 'enum' | 'index' | 'predicate' | 'referenced' | 'bounds' | 'distinct';
  readonly table: number;
  readonly columns: readonly string[];
  readonly detail: readonly string[];
}

/** Returns the facts of each table, by its OID. */
export async function readFacts(source: Client): Promise<Map<number, Fact[]>> {
  return Map.groupBy((await source.query<Fact>(FACTS)).rows, ({ table }) => table);
}

export async function readEvidence(
  source: Client,
  table: Table,
  facts: readonly Fact[],
  rowCountMax: number,
): Promise<TableEvidence> {
  const written = table.columns.filter(({ isGenerated }) => !isGenerated);
  const { rows, isComplete } = await sampleOf(source, table, written, rowCountMax).catch((error: unknown) => {
    throw withoutValues(error, `table ${nameOf(table)}`);
  });
  const columns = written.map((column, at): ColumnEvidence => {
    const own = (...kinds: Fact['kind'][]): Fact[] =>
      facts.filter(({ kind, columns }) => kinds.includes(kind) && columns.includes(column.name));
    const checks = own('check', 'domain').map(({ kind, columns, detail }) => ({
      ...{ expression: detail[0]!, columns, isOfDomain: kind === 'domain' },
    }));
    const cells = rows.flatMap((row) => row[at] ?? []);
    // Arrays are split roughly, which is enough to recognize a format.
    const parts = column.isArray ? cells.flatMap((cell) => cell.split(/[{}",]|\bNULL\b/)) : cells;
    const values = [...new Set(parts)].filter((value) => value.trim() !== '');
    return {
      ...{ column, checks, cells, values },
      labels: own('enum')[0]?.detail ?? checks.map(labelsOf).find((labels) => labels !== undefined),
      cellsWhere: (other, pattern) =>
        rows.flatMap((row) => (pattern.test(row[written.indexOf(other)] ?? '') ? (row[at] ?? []) : [])),
      isIndexed: own('index').length > 0,
      indexedTexts: own('predicate').flatMap(({ detail }) => stringsOf(detail[0]!)),
      limitsUniqueness: !column.isUnique && own('predicate').some(({ detail }) => detail[1] === 'true'),
      twin: twinOf(written, rows, at),
      isReferenced: own('referenced').length > 0,
      distinctCount: Math.max(values.length, ...(isComplete ? [] : own('distinct').map(({ detail }) => +detail[0]!))),
    };
  });
  return { table, columns, rowCount: rows.length, isComplete };
}

/** Applications find a row by such a copy of a name. Equal columns count only if the name of one says so. */
function twinOf(columns: readonly Column[], rows: readonly (string | null)[][], at: number): Twin | undefined {
  const isText = ({ baseType, isArray }: Column): boolean => TEXT_TYPES.includes(baseType) && !isArray;
  const filled = isText(columns[at]!) ? rows.filter((row) => /\p{L}/u.test(row[at] ?? '')) : [];
  if (filled.length === 0) return undefined;
  const isNamed = /lower|upper|normali[sz]ed|canonical/i.test(columns[at]!.name);
  for (const isLowerCase of [true, false]) {
    const other = columns.find(
      (column, from) =>
        from !== at &&
        isText(column) &&
        filled.every((row) => row[at] === (isLowerCase ? row[from]?.toLowerCase() : row[from]?.toUpperCase())) &&
        (isNamed || filled.some((row) => row[at] !== row[from])),
    );
    if (other !== undefined) return { name: other.name, isLowerCase, isNamed };
  }
  return undefined;
}

/** Returns the string constants of an expression as Postgres prints it. */
export function stringsOf(expression: string): string[] {
  return Array.from(expression.matchAll(STRING), ([, text]) => text!.replaceAll("''", "'"));
}

const STRING = /'([^']*(?:''[^']*)*)'/g;

/** Recognizes `x IN (...)`, `x = 'a' OR x = 'b'` and `x <@ ARRAY[...]`, each perhaps with `OR x IS NULL`. */
function labelsOf({ expression, columns }: Check): string[] | undefined {
  const bare = expression
    .replace(STRING, '?')
    .replace(/"(?:[^"]|"")*"/g, 'x')
    .replace(/::(?:character varying|[\w.]+)(?:\[\])?|[()]/g, '');
  const isList = bare.split(' OR ').every((part) => /^\w+ (IS NULL|(= ANY|<@) (ARRAY\[[?, ]+\])|= \?)$/.test(part));
  const labels = stringsOf(expression);
  return columns.length === 1 && isList && labels.length > 0 ? labels : undefined;
}

/** Reads a small table whole, and a large one in evenly spaced windows. A table that cannot be read has no sample. */
async function sampleOf(source: Client, table: Table, columns: readonly Column[], wanted: number) {
  const rowCountMax = Math.min(wanted, Math.ceil(SAMPLE_CHARACTERS_MAX / CELL_LENGTH_MAX / (wideCountOf(columns) + 1)));
  const cells = columns.map(({ name, baseType }) =>
    OPAQUE_TYPES.test(baseType)
      ? `CASE WHEN num_nulls(${quoteName(name)}) = 0 THEN '' END`
      : `left(${quoteName(name)}::text, ${CELL_LENGTH_MAX})`,
  );
  const read = async (queries: readonly string[]): Promise<(string | null)[][]> => {
    const text = queries.map((query) => `(SELECT ${cells.join(', ')} FROM ${query})`).join(' UNION ALL ');
    return (await source.query<(string | null)[]>({ text, rowMode: 'array' })).rows;
  };
  const parts = spread(table.parts, PARTS_MAX);
  const share = Math.ceil(rowCountMax / parts.length);
  const rows: (string | null)[][] = [];
  let isComplete = parts.length === table.parts.length;
  const error = await rejectionOf(source, async () => {
    for (const part of parts) {
      const { rows: sizes } = await source.query<{ count: number; blocks: number }>(sizeOf(part, share + 1));
      const { count, blocks } = sizes[0]!;
      isComplete &&= count <= share;
      if (count > 0) rows.push(...(await read(count <= share ? [ownRows(part)] : windowsOf(part, blocks, share))));
    }
  });
  return { rows, isComplete: isComplete && error === undefined };
}

function wideCountOf(columns: readonly Column[]): number {
  return columns.filter(({ baseType, isArray }) => isArray || /^(text|jsonb?|hstore)$/.test(baseType)).length;
}

function sizeOf(part: Part, countMax: number): string {
  return `SELECT count(*)::int, (pg_relation_size(${part.oid}::oid) / current_setting('block_size')::int)::float8
    AS blocks FROM (SELECT FROM ${ownRows(part)} LIMIT ${countMax}) AS first`;
}

function windowsOf(part: Part, blocks: number, rowCount: number): string[] {
  const count = Math.min(WINDOW_COUNT, blocks);
  const start = (at: number): string => `'(${Math.floor((at * blocks) / count)},0)'`;
  return Array.from(
    { length: count },
    (_, at) =>
      `${ownRows(part)} WHERE ctid >= ${start(at)} AND ctid < ${start(at + 1)} LIMIT ${Math.ceil(rowCount / count)}`,
  );
}

/** Returns at most `count` items, evenly spaced from the first to the last. */
export function spread<Item>(items: readonly Item[], count: number): readonly Item[] {
  if (items.length <= count) return items;
  return Array.from({ length: count }, (_, at) => items[Math.round((at * (items.length - 1)) / (count - 1))]!);
}
