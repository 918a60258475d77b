/** Builds the query that computes the final result of a scatter read from the rows of all shards. */
import { literal } from '../../postgres/sql-text.ts';
import { Rejection } from '../rejection.ts';
import { notScatterable } from './sql.ts';
import type { Merge } from './stages.ts';

export interface Combination {
  /**
   * The client's statement. The combining query includes it without running it, so that Postgres reports any errors in
   * it.
   */
  readonly original: string;
  /**
   * A variant of the per-shard query that returns no rows. The query that combines the shards' rows includes it, so
   * that each column gets its original collation.
   */
  readonly empty: string;
  readonly merges: readonly Merge[];
  /**
   * The SELECT list of the query that combines the shards' rows. That query is `${select} FROM (merged rows) m${tail}`.
   */
  readonly select: string;
  readonly tail: string;
}

export type TextRow = readonly (string | null)[];

/**
 * Matches the types whose values cannot be sent from one shard to another as text. For `record`, Postgres cannot parse
 * the text. For types such as `regclass`, the text depends on the shard's own catalog.
 */
const NOT_PORTABLE = /^(?:record|reg(?:class|collation|namespace|oper|operator|proc|procedure|role|type))(?:\[\])?$/;

const EXACT_SUMS = ['bigint', 'numeric', 'money', 'interval'];

export function combinationSql(
  combination: Combination,
  typeNames: readonly string[],
  rows: readonly TextRow[],
): string {
  const { original, empty, merges, select, tail } = combination;
  if (typeNames.length !== merges.length) throw new Rejection('ST-S017', 'the columns of a table have changed');
  const unfit = typeNames.find((type) => NOT_PORTABLE.test(type));
  if (unfit !== undefined) throw notScatterable(`sorting, limiting or grouping rows with type ${unfit}`);

  // Set the column types of the VALUES list through a first row of typed NULLs. The type `name` has a built-in
  // collation, which could override that of the original column, so reset it with COLLATE "default".
  const typed = typeNames.map((type) => `NULL::${type}${/^name(?:\[\])?$/.test(type) ? ' COLLATE "default"' : ''}`);
  const values = [typed, ...rows.map((row) => row.map(literal))].map((row) => `(${row.join(',')})`).join(',');
  const received = `WITH original AS (${original}) SELECT * FROM (VALUES ${values} OFFSET 1) v`;
  const columns = merges.map((_, index) => `c${index}`);
  const partial = `(SELECT * FROM (${empty}) e WHERE false UNION ALL (${received})) p (${columns.join(', ')})`;
  const merged = merges.map((merge, index) => `${mergeSql(merge, columns[index]!, typeNames[index]!)} AS c${index}`);
  const groups = columns.filter((_, index) => merges[index] === 'group').join(', ');
  return `${select} FROM (SELECT ${merged.join(', ')} FROM ${partial}${groups && ` GROUP BY ${groups}`}) m${tail}`;
}

function mergeSql(merge: Merge, column: string, type: string): string {
  if (merge === 'keep' || merge === 'group') return column;
  if (merge === 'min' || merge === 'max') return `${merge}(${column})`;
  // Floating-point addition is not associative, so a sum across shards would depend on which shard has which rows.
  if (type === 'real' || type === 'double precision')
    throw notScatterable(`sum or avg of type ${type}; cast to numeric`);
  if (!EXACT_SUMS.includes(type)) throw notScatterable(`sum of type ${type}`);
  return `pg_catalog.sum(${column})::${type}`;
}
