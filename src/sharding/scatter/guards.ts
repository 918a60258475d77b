/**
 * Restricts a query to the rows that a shard owns, and keeps its conditions from raising errors on leftover rows, which
 * the shard still stores. Such conditions are wrapped in a CASE that checks the row's bucket first, because Postgres
 * otherwise chooses the order of evaluation.
 */
import { isDeepStrictEqual } from 'node:util';
import type { A_Expr, Node, RangeVar, SelectStmt } from 'libpg-query';
import { expression as parseExpression } from '../deparse.ts';
import { contains, names, nodesOf } from '../parse.ts';
import type { Anchor } from './analysis.ts';
import { columnRef, isInput, mark } from './steps.ts';

/** Stands for the condition that the shard owns the row. */
export const IS_OWNED = columnRef(mark('owned'));

/**
 * Operators that never raise an error, whatever the row. A scatter read evaluates other operators inside a CASE that
 * first checks that the shard owns the row. The operators listed here are left unwrapped, because CASE would prevent
 * index use.
 */
const SAFE_OPERATORS = new Set('= <> < <= > >= -> ->> #> #>> @> <@ && ? ?| ?& @@'.split(' '));
const SAFE_FUNCTIONS = new Set(['lower', 'upper']);
const SAFE_NODES = new Set(['BoolExpr', 'NullTest', 'BooleanTest', 'RowExpr', 'List', 'A_ArrayExpr']);
/** The node types that a subquery may contain, besides `SAFE_NODES`, and still count as unable to raise an error. */
const QUERY_NODES = /^(?:SubLink|SelectStmt|ResTarget|Range\w+|JoinExpr|ColumnRef|ParamRef|A_Const|A_Star|String)$/;
/**
 * An OFFSET 0 clause, which is added to a lateral subquery as an optimization barrier. Without it, Postgres could
 * evaluate the subquery's expressions while it scans the outer table, on rows that the shard does not own.
 */
const OFFSET_ZERO: SelectStmt = { limitOffset: { A_Const: { ival: {} } }, limitOption: 'LIMIT_OPTION_COUNT' };

export function ownRows(select: SelectStmt, { table }: Anchor): SelectStmt {
  const { fromClause, whereClause } = select;
  return {
    ...select,
    ...(fromClause && { fromClause: fromClause.map((item) => withGuardedJoins(item, table)) }),
    whereClause: allOf([...(whereClause ? [guarded(whereClause)] : []), IS_OWNED]),
  };
}

export function allOf(conditions: readonly Node[]): Node {
  return conditions.length === 1 ? conditions[0]! : { BoolExpr: { boolop: 'AND_EXPR', args: [...conditions] } };
}

/**
 * Returns true if a row security policy could raise an error. Such a policy could fail on leftover rows that belong to
 * other shards, because Postgres evaluates policies before the query's condition that filters those rows out.
 */
export function policyCanFail(policy: string): boolean {
  return canFail(parseExpression(policy));
}

/** Returns true if a condition could raise an error for some row. */
export function canFail(condition: Node): boolean {
  return !isDeepStrictEqual(guarded(condition), condition);
}

/** Wraps each part of an expression that could fail in a CASE that first tests whether the shard owns the row. */
function guarded(expression: Node): Node {
  if ('ColumnRef' in expression || !contains(expression, 'ColumnRef')) return expression;
  if (!isSafe(expression)) return { CaseExpr: { args: [{ CaseWhen: { expr: IS_OWNED, result: expression } }] } };
  if ('SubLink' in expression) return expression;
  const [[type, fields]] = Object.entries(expression) as [[string, Record<string, unknown>]];
  const guard = (value: unknown): unknown => {
    if (Array.isArray(value)) return value.map(guard);
    return typeof value === 'object' && value !== null ? guarded(value as Node) : value;
  };
  const operands = Object.fromEntries(Object.entries(fields).map(([name, value]) => [name, guard(value)]));
  return { ...expression, [type]: operands };
}

/** Rewrites a FROM item, so that its join conditions and lateral subqueries are evaluated only for owned rows. */
function withGuardedJoins(item: Node, table: string): Node {
  if ('RangeSubselect' in item && item.RangeSubselect.lateral === true) {
    const { SelectStmt: select } = item.RangeSubselect.subquery as { SelectStmt: SelectStmt };
    if (select.limitCount ?? select.limitOffset) return item;
    return { RangeSubselect: { ...item.RangeSubselect, subquery: { SelectStmt: { ...select, ...OFFSET_ZERO } } } };
  }
  if (!('JoinExpr' in item) || item.JoinExpr.alias !== undefined) return item;
  const { larg, rarg, quals } = item.JoinExpr;
  return {
    JoinExpr: {
      ...item.JoinExpr,
      larg: withGuardedJoins(larg!, table),
      rarg: withGuardedJoins(rarg!, table),
      ...(quals && includes(item, table) && { quals: guarded(quals) }),
    },
  };
}

function includes(item: Node, table: string): boolean {
  const { alias, relname } = Object.values(item)[0] as RangeVar;
  if (!('JoinExpr' in item) || alias !== undefined) return (alias?.aliasname ?? relname) === table;
  return includes(item.JoinExpr.larg!, table) || includes(item.JoinExpr.rarg!, table);
}

/**
 * Returns true if the operation at this parse tree node cannot raise an error. Its operands are not checked, except in
 * a subquery. A safe subquery stays outside CASE, where Postgres can turn it into a join.
 */
function isSafe(node: Node): boolean {
  if ('A_Expr' in node) return isSafeOperation(node.A_Expr);
  if ('FuncCall' in node) {
    const name = names(node.FuncCall.funcname).at(-1)!;
    return SAFE_FUNCTIONS.has(name) || isInput(name);
  }
  if ('TypeCast' in node)
    return names(node.TypeCast.typeName!.names).join() === 'text' && !node.TypeCast.typeName!.arrayBounds;
  if (!('SubLink' in node)) return SAFE_NODES.has(Object.keys(node)[0]!);
  return nodesOf(node).every((each) => {
    const kind = Object.keys(each)[0] ?? '';
    // A scalar subquery fails if it returns several rows. With a WHERE clause, that could happen only for outer rows
    // that the shard does not own, so it is not safe.
    if ('SubLink' in each) return each.SubLink.subLinkType !== 'EXPR_SUBLINK' || !contains(each, 'whereClause');
    return !/^[A-Z]/.test(kind) || QUERY_NODES.test(kind) || !contains(each, 'ColumnRef') || isSafe(each);
  });
}

function isSafeOperation({ kind, name, rexpr }: A_Expr): boolean {
  if (kind === 'AEXPR_LIKE' || kind === 'AEXPR_ILIKE') return !contains(rexpr, 'ColumnRef');
  return kind!.includes('BETWEEN') || SAFE_OPERATORS.has(names(name).at(-1)!);
}
