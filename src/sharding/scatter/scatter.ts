/**
 * Plans scatter reads: queries on one sharded table that run on several shards. The shards' rows are either returned as
 * they are, or combined by one more query. Postgres does all comparisons and arithmetic.
 *
 * Every generated query takes the parameters of the client's statement, and must be parsed with the same parameter
 * types.
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Node, SelectStmt } from 'libpg-query';
import type { BucketRange } from '../../api/shards/layout.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import type { ShardedSchema } from '../schema/declaration.ts';
import { type Combination, combinationSql, type TextRow } from './combine.ts';
import { analyzeCopy } from './copy.ts';
import { isGrouped, splitGroups } from './groups.ts';
import { guarded, withGuardedJoins } from './guards.ts';
import { outputsOf, sortKeysOf } from './outputs.ts';
import { splitRows } from './rows.ts';
import { analyzeSource } from './source.ts';
import { expressionSql, notScatterable, selectSql } from './sql.ts';

/**
 * A placeholder in the per-shard query, which is later replaced by the condition that selects the shard's own buckets.
 * It is random, so that no user's statement contains it.
 */
const IS_OWNED = `owned_${randomBytes(16).toString('hex')}`;

/** The plan of a scatter read, as plain JSON data. */
export interface ScatterPlan {
  readonly isCombined: boolean;
  readonly isCopy: boolean;
  /** True if each shard's COPY output starts with a header line, in its first CopyData message. */
  readonly hasHeader: boolean;
  /**
   * The text of the query that each shard runs, split wherever the condition that selects the shard's own buckets must
   * be inserted. `bucket` is the SQL expression for a row's bucket.
   */
  readonly pieces: readonly string[];
  readonly bucket: string;
  /**
   * Set to the table's name if one of its row security policies could raise an error on leftover rows that belong to
   * another shard (source.ts). The router must then reject the scatter read if row security applies to the session's
   * role.
   */
  readonly unsafePolicyTable?: string;
  readonly combination?: Combination;
}

/** Plans a scatter read. Throws a `Rejection` if the statement cannot run as one. */
export function planScatter(statement: Node, schema: ShardedSchema): ScatterPlan {
  if ('SelectStmt' in statement) return planSelect(statement.SelectStmt, schema);
  if (!('CopyStmt' in statement)) throw notScatterable('statements other than SELECT and COPY TO');
  const { select, options, hasHeader } = analyzeCopy(statement.CopyStmt, schema);
  const plan = planSelect(select, schema);
  if (plan.isCombined) throw notScatterable('COPY of a query with ORDER BY, LIMIT, OFFSET or aggregates');
  const pieces = `COPY (${plan.pieces.join(IS_OWNED)}) TO STDOUT${options}`.split(IS_OWNED);
  return { ...plan, isCopy: true, hasHeader, pieces };
}

/**
 * Builds the query for one shard. It filters by bucket, because a shard may still have outdated rows of other buckets.
 */
export function shardQuery({ pieces, bucket }: ScatterPlan, { first, end }: BucketRange): string {
  return pieces.join(`${bucket} OPERATOR(pg_catalog.>=) ${first} AND ${bucket} OPERATOR(pg_catalog.<) ${end}`);
}

/**
 * Builds the query that combines the rows which the shards returned for a scatter read. Its result has the column names
 * and types of the client's statement, but no type modifiers.
 *
 * `typeNames` has the type of each column of `rows`, as `format_type(oid, -1)` prints it. Throws a `Rejection` if one
 * of these types is unsupported, even if `rows` is empty.
 */
export function combineQuery(plan: ScatterPlan, typeNames: readonly string[], rows: readonly TextRow[]): string {
  assert.ok(plan.combination !== undefined, 'the plan is not combined');
  return combinationSql(plan.combination, typeNames, rows);
}

function planSelect(select: SelectStmt, schema: ShardedSchema): ScatterPlan {
  const source = analyzeSource(select, schema);
  if (select.distinctClause !== undefined) throw notScatterable('DISTINCT');
  if (select.limitOption === 'LIMIT_OPTION_WITH_TIES') throw notScatterable('WITH TIES');
  const { targetList, fromClause, whereClause, sortClause, limitCount, limitOffset } = select;
  const isOwned: Node = { ColumnRef: { fields: [{ String: { sval: IS_OWNED } }] } };
  const from = selectSql({ fromClause: fromClause!.map((item) => withGuardedJoins(item, source.table, isOwned)) });
  const where = whereClause === undefined ? '' : `${expressionSql(guarded(whereClause, isOwned))} AND `;
  const fromWhere = `${from.slice('SELECT'.length)} WHERE ${where}${IS_OWNED}`;
  const { bucket, unsafePolicyTable } = source;
  const plan = {
    isCombined: false,
    isCopy: false,
    hasHeader: false,
    bucket,
    ...(unsafePolicyTable && { unsafePolicyTable }),
  };
  if (!isGrouped(select) && (sortClause ?? limitCount ?? limitOffset) === undefined) {
    return { ...plan, pieces: (selectSql(targetList === undefined ? {} : { targetList }) + fromWhere).split(IS_OWNED) };
  }

  const limits = limitSql('LIMIT', limitCount) + limitSql('OFFSET', limitOffset);
  const outputs = outputsOf(select, source);
  const sortKeys = sortKeysOf(select, outputs);
  const { shardSelect, shardTail, merges, values, sortValues, having } = isGrouped(select)
    ? splitGroups(select, outputs, sortKeys, source.scope)
    : splitRows(select, outputs, sortKeys);
  const pieces = (shardSelect + fromWhere + shardTail).split(IS_OWNED);
  const order = sortKeys.map(({ direction }, index) => sortValues[index]! + direction).join(', ');
  const combination = {
    original: selectSql(select),
    empty: pieces.join('false'),
    merges,
    select: `SELECT ${outputs.map(({ name }, index) => `${values[index]} AS ${quoteName(name)}`).join(', ')}`,
    tail: `${having === undefined ? '' : ` WHERE ${having}`}${order && ` ORDER BY ${order}`}${limits}`,
  };
  return { ...plan, isCombined: true, pieces, combination };
}

function limitSql(keyword: string, count: Node | undefined): string {
  if (count === undefined) return '';
  const value = 'TypeCast' in count ? count.TypeCast.arg! : count;
  if (!('A_Const' in value || 'ParamRef' in value)) throw notScatterable(`${keyword} with an expression`);
  return ` ${keyword} ${expressionSql(count)}`;
}
