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
   * The per-shard query of a scatter read, with a bucket condition that matches nothing. It returns no rows, and only
   * supplies the column collations for combining the shards' rows.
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
 * Matches the types that cannot be sent between shards as text. Postgres either cannot parse their text form, or needs
 * the same server's catalog to do so.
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

  // The first row of the VALUES list has typed NULLs, which set the column types. A NULL of type `name` gets COLLATE
  // "default". Otherwise, the built-in collation of `name` could override the collation of the original column.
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
