/**
 * The plan of a statement that uses several shards, as plain JSON data, and the SQL that the router builds from it.
 *
 * A plan is a list of *steps*. Each is one SQL statement, which runs either on the shards or only on the home shard.
 * The last step gives the client's result. The rows of an earlier step are an *input* of later ones, which read it like
 * a table. Postgres thus does all comparisons and arithmetic, and the router only moves rows.
 *
 * Every step takes the parameters of the client's statement, and must be parsed with the same parameter types.
 */
import { randomBytes } from 'node:crypto';
import type { Node, SelectStmt } from 'libpg-query';
import type { BucketRange } from '../../api/shards/layout.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { query, statementSql } from '../deparse.ts';
import { type KeySource, type KeyType, WIDEST_TYPES } from '../keys.ts';
import { Rejection } from '../rejection.ts';
import { parsed } from './values.ts';

/**
 * The snapshot that all steps of a statement share on each shard.
 *
 * - `per-shard`: the snapshots of the shards are independent.
 * - `read`: like `consistent`, unless `strata.consistent_reads` is off.
 * - `consistent`: they are consistent with each other, unless the transaction has already fixed its snapshots.
 * - `required`: they are consistent, or the statement fails. What it writes on one shard depends on other shards.
 */
export type SnapshotKind = 'per-shard' | 'read' | 'consistent' | 'required';

export interface ScatterPlan {
  readonly steps: readonly Step[];
  /** True if the statement writes or locks rows. */
  readonly writes: boolean;
  readonly snapshot?: SnapshotKind;
  /** True if a table of the statement has partitions or child tables. */
  readonly hasChildTables: boolean;
  /** True if a step has the query of a view, with a constant that the session's settings could change (values.ts). */
  readonly hasSensitiveView: boolean;
  /**
   * True if a step could fail on a value that one Postgres would not compute, for example in a subquery within CASE.
   * After such an error, the router runs the statement's lazy plan instead (scatter.ts).
   */
  readonly mayFailEarly: boolean;
  /** True for an INSERT of one row that uses no other sharded or unsharded rows. It has only one key. */
  readonly isOneRow?: boolean;
  /** The name of the cursor WITH HOLD that the last step declares. */
  readonly heldCursor?: string;
  /** Set for COPY TO. With a header, each shard's output starts with it, in its first CopyData message. */
  readonly copy?: { readonly hasHeader: boolean };
}

export interface Step {
  readonly sql: Template;
  /** The SQL expression for a row's bucket, if the step runs on the shards and selects their own rows. */
  readonly bucket?: string;
  /** If set, the step uses only rows of these keys. */
  readonly keys?: readonly KeySource[];
  /** Set for an INSERT whose rows the router sends to the shards of their keys. */
  readonly values?: Values;
  /** For COPY, or a write whose RETURNING rows a later step reads, a query with the same result columns. */
  readonly columns?: Template;
  /** True if the step aggregates, and so probably has few rows. The router may run such a step twice. */
  readonly isAggregated?: boolean;
  /** True if the result has an extra last column with the row's place in the whole result. */
  readonly isNumbered?: boolean;
  /** True if the step returns rows only if a concurrent change has made an earlier step lock the wrong rows. */
  readonly findsConflict?: boolean;
}

export interface Values {
  /** A query for the home shard that returns the key of each row. */
  readonly keys: Template;
  /** True if computing the keys can change the home shard, as a sequence does. */
  readonly changesHome: boolean;
  readonly rows: readonly Template[];
}

/** SQL text with placeholders for what is known only when the step runs. */
export type Template = readonly (string | Place)[];

type Place =
  /** The condition that the shard owns the row, the rows of an INSERT, or the key of such a row. */
  | { readonly kind: 'owned' | 'rows' | 'key' }
  /** A number that identifies the shard, or the number of rows that the step has returned on earlier shards. */
  | { readonly kind: 'shard' | 'taken' }
  | { readonly kind: 'input'; readonly step: number }
  /** The type of a partial sum. */
  | { readonly kind: 'sum'; readonly step: number; readonly column: number };

export interface InputColumn {
  readonly name: string;
  /** As `format_type(oid, -1)` prints it. */
  readonly type: string;
  readonly collation: string | null;
}

export interface Input {
  readonly columns: readonly InputColumn[];
  /** The cursors that hold the first rows (database/spools.sql). */
  readonly cursors?: readonly { readonly name: string; readonly rowCount: number }[];
  /** The remaining rows, which are in one parameter of type text[] for each column. */
  readonly rest?: { readonly firstParameter: number; readonly rowCount: number } | undefined;
}

/** The values for the placeholders of a template. Without `buckets`, a step selects no rows. */
export interface Filling {
  readonly inputs: readonly Input[];
  readonly buckets?: BucketRange | undefined;
  /** The rows of an INSERT, by their index. */
  readonly rows?: readonly { readonly index: number; readonly key: string | null }[] | undefined;
  /** The number of rows that the step has returned on earlier shards. */
  readonly taken?: number;
  /** The settings under which the inputs were printed, if a cast might not restore their values (values.ts). */
  readonly formats?: readonly string[] | undefined;
  readonly keyType: KeyType;
}

/** The setting through which an INSERT passes the number of each row to its RETURNING clause. */
export const ROW_SETTING = 'strata.row';

/**
 * The prefix of the names that stand for placeholders in a parse tree. It is random, so that no user's statement has
 * it.
 */
const MARK = `mark${randomBytes(12).toString('hex')}`;
const MARKS = new RegExp(`${MARK}_([a-z]+)(?:_(\\d+))?(?:_(\\d+))?(?:\\(\\))?`, 'g');
/**
 * The types whose values cannot be sent from one shard to another as text. For `record`, Postgres cannot parse the
 * text. For types such as `regclass`, the text depends on the shard's own catalog.
 */
const NOT_PORTABLE = /^(?:record|reg(?:class|collation|namespace|oper|operator|proc|procedure|role|type))(?:\[\])?$/;
const SUMS = new Set(['bigint', 'numeric', 'money', 'interval', 'real', 'double precision']);

export function notScatterable(what: string, location?: number): Rejection {
  return new Rejection('ST-S017', `a statement without one shard key does not support ${what}`, location);
}

/** Returns the name that stands for a placeholder in SQL text. */
export function mark(kind: Place['kind'], ...numbers: readonly number[]): string {
  return [MARK, kind, ...numbers].join('_');
}

export function columnRef(...fields: readonly string[]): Node {
  return { ColumnRef: { fields: fields.map((sval) => ({ String: { sval } })) } };
}

/** The FROM item for the rows of a step. With `columnCount`, its columns are named c0, c1 and so on. */
export function inputItem(step: number, alias: string, columnCount = 0): Node {
  const columns = Array.from({ length: columnCount }, (_, index) => `c${index}`).join();
  return query(`SELECT FROM ${mark('input', step)}() AS ${quoteName(alias)} ${columns && `(${columns})`}`)
    .fromClause![0]!;
}

export function selectInput(step: number): SelectStmt {
  return query(`SELECT * FROM ${mark('input', step)}() AS input`);
}

/** If the query only returns the rows of an earlier step, returns that step. */
export function selectedInput(sql: Template): number | undefined {
  const [head, place, tail] = sql;
  const isAll =
    sql.length === 3 && head === 'SELECT * FROM ' && typeof tail === 'string' && /^ AS "?input"?$/.test(tail);
  return isAll && typeof place === 'object' && place.kind === 'input' ? place.step : undefined;
}

export function isInput(name: string | undefined): boolean {
  return name?.startsWith(mark('input')) === true;
}

export function templateOf(statement: Node | string): Template {
  const sql = typeof statement === 'string' ? statement : statementSql(statement);
  const pieces: (string | Place)[] = [];
  let end = 0;
  for (const { 0: whole, 1: kind, 2: step, 3: column, index } of sql.matchAll(MARKS)) {
    const place = { kind, ...(step && { step: Number(step) }), ...(column && { column: Number(column) }) };
    pieces.push(sql.slice(end, index), place as Place);
    end = index + whole.length;
  }
  return [...pieces, sql.slice(end)];
}

export function isOnShards({ bucket, values }: Step): boolean {
  return (bucket ?? values) !== undefined;
}

/** The steps whose rows the templates read. */
export function inputsOf(...templates: readonly Template[]): Set<number> {
  return new Set(
    templates.flat().flatMap((piece) => (typeof piece === 'object' && piece.kind === 'input' ? piece.step : [])),
  );
}

/** Builds the SQL of a step, or of one of its other templates. */
export function render(step: Step, filling: Filling, template = step.sql, key = ''): string {
  const { inputs, buckets, rows, taken = 0, keyType } = filling;
  const fill = (place: Place): string => {
    switch (place.kind) {
      case 'input':
        return inputSql(inputs[place.step]!, filling.formats);
      case 'key':
        return key;
      case 'shard':
        return String(buckets?.first ?? 0);
      case 'taken':
        return String(taken);
      case 'owned':
        // A shard may still have outdated rows of other buckets. A NULL key counts as bucket 0, so that one shard
        // reports it. Postgres assumes that a function accepts a third of the rows, but a range only 0.5 %.
        if (buckets === undefined) return 'false';
        return `pg_catalog.int4eq(
          pg_catalog.width_bucket(COALESCE(${step.bucket}, 0), ARRAY[${buckets.first}, ${buckets.end}]), 1)`;
      case 'rows':
        return (rows ?? [{ index: 0, key: null }])
          .map(({ index, key: value }) => {
            const typed = `${literal(value)}::${WIDEST_TYPES[keyType]}`;
            const note = `pg_catalog.set_config('${ROW_SETTING}', '${index}', true)`;
            const numbered = `CASE WHEN ${note} IS NOT NULL THEN ${typed} END`;
            return render(step, filling, step.values!.rows[index], step.isNumbered === true ? numbered : typed);
          })
          .join(', ');
      case 'sum': {
        const { type } = inputs[place.step]!.columns[place.column]!;
        if (!SUMS.has(type)) throw notScatterable(`sum or avg of type ${type}`);
        return type;
      }
    }
  };
  return template.map((piece) => (typeof piece === 'string' ? piece : fill(piece))).join('');
}

/**
 * Builds a query that returns the type and the collation of each result column of `select`, without running it.
 * `oids` are the types as Postgres has described them. A domain appears as its base type, so that its constraints are
 * not checked again.
 */
export function columnsQuery(select: string, oids: readonly number[]): string {
  const targets = oids.map(
    (oid, index) => `pg_catalog.format_type(${oid}, -1), (
      SELECT pg_catalog.pg_collation_for(s.c${index}::pg_catalog.text) FROM pg_catalog.pg_type
      WHERE oid OPERATOR(pg_catalog.=) ${oid} AND typcollation OPERATOR(pg_catalog.<>) 0)`,
  );
  const names = oids.map((_, index) => `c${index}`).join();
  return `SELECT ${targets.join()} FROM (SELECT) one
    LEFT JOIN (SELECT * FROM (${select}) s LIMIT 0) s (${names}) ON false`;
}

/** Combines the names of a step's columns with the row that `columnsQuery` has returned. */
export function inputColumns(names: readonly string[], row: readonly (string | null)[]): InputColumn[] {
  return names.map((name, index) => {
    const [type, collation] = [row[2 * index]!, row[2 * index + 1] ?? null];
    if (NOT_PORTABLE.test(type)) throw notScatterable(`sorting, joining or grouping rows with type ${type}`);
    return { name, type, collation };
  });
}

function inputSql({ columns, cursors = [], rest }: Input, formats: Filling['formats']): string {
  const unnest = (count: string, array: (index: number) => string): string =>
    [`pg_catalog.generate_series(1, ${count}) AS n`]
      .concat(columns.map((_, index) => `pg_catalog.unnest(${array(index)}::pg_catalog.text[]) AS c${index}`))
      .join(', ');
  const parts: string[] = [];
  if (cursors.length > 0) {
    // The series with a constant end adds no rows. It tells the planner how many rows a chunk has.
    const fewest = Math.min(...cursors.map(({ rowCount }) => rowCount));
    const targets = unnest('chunk[1]::pg_catalog.int4', (index) =>
      parsed(`chunk[${index + 2}]`, 'pg_catalog.text[]', formats),
    );
    parts.push(`SELECT ${['n', ...columns.map((_, index) => `c${index}`)].join()} FROM (
      SELECT ${targets}, pg_catalog.generate_series(1, ${fewest}) FROM (
        SELECT strata_shards.spooled(name) AS chunk
        FROM pg_catalog.unnest('{${cursors.map(({ name }) => name).join()}}'::pg_catalog.refcursor[]) name
        OFFSET 0) c) s`);
  }
  if (rest !== undefined || parts.length === 0) {
    parts.push(
      `SELECT ${unnest(String(rest?.rowCount ?? 0), (index) => (rest ? `$${rest.firstParameter + index}` : 'NULL'))}`,
    );
  }
  const targets = columns.map(
    ({ name, type, collation }, index) =>
      `${parsed(`c${index}`, type, formats)}${collation === null ? '' : ` COLLATE ${collation}`} AS ${quoteName(name)}`,
  );
  return `(SELECT ${targets.join(', ')} FROM (${parts.join(' UNION ALL ')}) r)`;
}
