/**
 * Keeps the conditions of a scatter read from raising errors on leftover rows, which a shard still stores but no longer
 * owns. Such conditions are wrapped in a CASE that checks the row's bucket first, because Postgres otherwise chooses
 * the order of evaluation.
 */
import { isDeepStrictEqual } from 'node:util';
import type { A_Expr, Node, SelectStmt } from 'libpg-query';
import { contains, names, parseStatements } from '../parse.ts';

/**
 * Operators that never raise an error, whatever the row. A scatter read evaluates other operators inside a CASE that
 * first checks that the shard owns the row. The operators listed here are left unwrapped, because CASE would prevent
 * index use.
 */
const SAFE_OPERATORS = new Set('= <> < <= > >= -> ->> #> #>> @> <@ && ? ?| ?& @@'.split(' '));
const SAFE_FUNCTIONS = new Set(['lower', 'upper']);
const SAFE_NODES = new Set(['BoolExpr', 'NullTest', 'BooleanTest', 'RowExpr', 'List', 'A_ArrayExpr']);
/**
 * An OFFSET 0 clause, which is added to a lateral subquery as an optimization barrier. Without it, Postgres could
 * evaluate the subquery's expressions while it scans the outer table, on rows that the shard does not own.
 */
const OFFSET_ZERO: SelectStmt = { limitOffset: { A_Const: { ival: {} } }, limitOption: 'LIMIT_OPTION_COUNT' };

/**
 * Keeps an expression of a scatter read from raising an error on rows that the shard does not own. Each part that could
 * fail is wrapped in a CASE that first tests the condition `isOwned`.
 */
export function guarded(expression: Node, isOwned: Node): Node {
  if ('ColumnRef' in expression || !contains(expression, 'ColumnRef')) return expression;
  if (!isSafe(expression)) return { CaseExpr: { args: [{ CaseWhen: { expr: isOwned, result: expression } }] } };
  const [[type, fields]] = Object.entries(expression) as [[string, Record<string, unknown>]];
  const guard = (value: unknown): unknown => {
    if (Array.isArray(value)) return value.map(guard);
    return typeof value === 'object' && value !== null ? guarded(value as Node, isOwned) : value;
  };
  const operands = Object.fromEntries(Object.entries(fields).map(([name, value]) => [name, guard(value)]));
  return { ...expression, [type]: operands };
}

/**
 * Rewrites a FROM item of a scatter read, so that its join conditions and lateral subqueries are evaluated only for
 * rows that the shard owns. They could otherwise raise errors on rows that a shard split has left behind.
 */
export function withGuardedJoins(item: Node, table: object, isOwned: Node): Node {
  if ('RangeSubselect' in item && item.RangeSubselect.lateral === true) {
    const { SelectStmt: select } = item.RangeSubselect.subquery as { SelectStmt: SelectStmt };
    return { RangeSubselect: { ...item.RangeSubselect, subquery: { SelectStmt: { ...select, ...OFFSET_ZERO } } } };
  }
  if (!('JoinExpr' in item)) return item;
  const { larg, rarg, quals } = item.JoinExpr;
  return {
    JoinExpr: {
      ...item.JoinExpr,
      larg: withGuardedJoins(larg!, table, isOwned),
      rarg: withGuardedJoins(rarg!, table, isOwned),
      ...(quals && includes(item, table) && { quals: guarded(quals, isOwned) }),
    },
  };
}

/**
 * Returns true if a row security policy could raise an error. Such a policy could fail on leftover rows that belong to
 * other shards, because Postgres evaluates policies before the query's condition that filters those rows out.
 */
export function policyCanFail(policy: string): boolean {
  const { whereClause } = (parseStatements(`SELECT WHERE ${policy}`)[0] as { SelectStmt: SelectStmt }).SelectStmt;
  return !isDeepStrictEqual(guarded(whereClause!, whereClause!), whereClause);
}

function includes(item: Node, table: object): boolean {
  if ('JoinExpr' in item) return includes(item.JoinExpr.larg!, table) || includes(item.JoinExpr.rarg!, table);
  return 'RangeVar' in item && item.RangeVar === table;
}

/** Returns true if the operation at this parse tree node cannot raise an error. Its operands are not checked. */
function isSafe(node: Node): boolean {
  if ('A_Expr' in node) return isSafeOperation(node.A_Expr);
  if ('FuncCall' in node) return SAFE_FUNCTIONS.has(names(node.FuncCall.funcname).at(-1)!);
  if ('TypeCast' in node)
    return names(node.TypeCast.typeName!.names).join() === 'text' && !node.TypeCast.typeName!.arrayBounds;
  return SAFE_NODES.has(Object.keys(node)[0]!);
}

function isSafeOperation({ kind, name, rexpr }: A_Expr): boolean {
  if (kind === 'AEXPR_LIKE' || kind === 'AEXPR_ILIKE') return !contains(rexpr, 'ColumnRef');
  return kind!.includes('BETWEEN') || SAFE_OPERATORS.has(names(name).at(-1)!);
}
