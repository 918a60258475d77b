/**
 * Splits a scatter read with aggregates or GROUP BY into a per-shard query and a combining query. Each shard returns
 * all its groups with partial aggregates. The combining query merges them, and then evaluates HAVING and the
 * expressions around the aggregates.
 */
import type { FuncCall, Node, SelectStmt } from 'libpg-query';
import { contains, names } from '../parse.ts';
import { type Column, findColumn, type Scope } from '../plan/scope.ts';
import { aggregateOf } from './functions.ts';
import { findOutput, type Output, type SortKey } from './outputs.ts';
import { expressionSql, notScatterable } from './sql.ts';
import type { Merge, Stages } from './stages.ts';

export function isGrouped({ groupClause, havingClause, targetList, sortClause }: SelectStmt): boolean {
  return (groupClause ?? havingClause) !== undefined || hasAggregate([targetList, sortClause]);
}

export function splitGroups(
  select: SelectStmt,
  outputs: readonly Output[],
  sortKeys: readonly SortKey[],
  scope: Scope,
): Stages {
  const partials: { readonly sql: string; readonly merge: Merge }[] = [];
  const merged = (partial: Node, merge: Merge): Node => {
    const sql = expressionSql(partial);
    let index = partials.findIndex((each) => each.sql === sql);
    if (index < 0) index = partials.push({ sql, merge }) - 1;
    return { ColumnRef: { fields: strings('m', `c${index}`) } };
  };

  const groups = new Map<Column | undefined, Node>();
  for (const item of select.groupClause ?? []) {
    const value = groupValue(item, outputs, scope);
    const column = columnOf(value, scope);
    if (column === undefined) throw notScatterable('GROUP BY with anything but columns');
    groups.set(column, merged(value!, 'group'));
  }
  const positions = partials.map((_, index) => index + 1).join(', ');

  const mergedCall = (call: FuncCall): Node => {
    const aggregate = aggregateOf(call)!;
    if (call.agg_distinct ?? call.agg_order)
      throw notScatterable('DISTINCT or ORDER BY in an aggregate', call.location);
    if (aggregate !== 'avg') return merged({ FuncCall: call }, aggregate);
    // Compute `avg` as `sum / count`, as Postgres does, so that the result has the same scale.
    const part = (name: 'sum' | 'count') =>
      merged({ FuncCall: { ...call, funcname: strings('pg_catalog', name) } }, name);
    const count: Node = {
      TypeCast: { arg: part('count'), typeName: { names: strings('pg_catalog', 'numeric'), typemod: -1 } },
    };
    return { A_Expr: { kind: 'AEXPR_OP', name: strings('pg_catalog', '/'), lexpr: part('sum'), rexpr: count } };
  };
  const rewrite = (tree: unknown, isRoot = false): unknown => {
    if (typeof tree !== 'object' || tree === null) return tree;
    if (Array.isArray(tree)) return tree.map((child) => rewrite(child));
    const node = tree as Node;
    if ('SubLink' in node) throw notScatterable('a subquery beside an aggregate', node.SubLink.location);
    if ('ColumnRef' in node) {
      const group = groups.get(columnOf(node, scope));
      if (group === undefined) throw notScatterable('a column that is not in GROUP BY', node.ColumnRef.location);
      return group;
    }
    if ('FuncCall' in node && aggregateOf(node.FuncCall) !== undefined) {
      // Reject COLLATE inside an aggregate that is part of a larger expression. The combining query would read the
      // aggregate's value from a column. The explicit collation would thereby become implicit, and no longer override
      // the collations of the other operands.
      if (!isRoot && contains(node, 'CollateClause')) {
        throw notScatterable('COLLATE in an aggregate within an expression', node.FuncCall.location);
      }
      return mergedCall(node.FuncCall);
    }
    return Object.fromEntries(Object.entries(node).map(([name, child]) => [name, rewrite(child)]));
  };
  const finalSql = (value: Node | undefined): string => {
    if (value === undefined) throw notScatterable('* with aggregates or GROUP BY');
    return expressionSql(rewrite(value, true) as Node);
  };

  const values = outputs.map(({ value }) => finalSql(value));
  const sortValues = sortKeys.map(({ by }) => (typeof by === 'number' ? `${by + 1}` : finalSql(by)));
  const having = select.havingClause && { having: finalSql(select.havingClause) };
  if (partials.length === 0) throw notScatterable('HAVING without an aggregate or GROUP BY');
  return {
    shardSelect: `SELECT ${partials.map(({ sql }) => sql).join(', ')}`,
    shardTail: positions && ` GROUP BY ${positions}`,
    merges: partials.map(({ merge }) => merge),
    values,
    sortValues,
    ...having,
  };
}

/**
 * Returns the expression that a GROUP BY item refers to. If an input column and an output column have the same name,
 * GROUP BY uses the input column, unlike ORDER BY.
 */
function groupValue(item: Node, outputs: readonly Output[], scope: Scope): Node | undefined {
  const hasUnknownColumns = scope.from.columns.some(({ name }) => name === undefined);
  if ('ColumnRef' in item && (hasUnknownColumns || columnOf(item, scope) !== undefined)) return item;
  return outputs[findOutput(item, outputs) ?? -1]?.value;
}

function columnOf(node: Node | undefined, scope: Scope): Column | undefined {
  return node !== undefined && 'ColumnRef' in node ? findColumn(scope, names(node.ColumnRef.fields)) : undefined;
}

function hasAggregate(tree: unknown): boolean {
  if (typeof tree !== 'object' || tree === null || 'SelectStmt' in tree) return false;
  const node = tree as Node;
  return ('FuncCall' in node && aggregateOf(node.FuncCall) !== undefined) || Object.values(node).some(hasAggregate);
}

function strings(...texts: readonly string[]): Node[] {
  return texts.map((sval) => ({ String: { sval } }));
}
