/** The result columns of a query, with the names that Postgres gives them (`FigureColname` in parse_target.c). */
import type { Node, ResTarget, SelectStmt, SortBy } from 'libpg-query';
import { names } from '../parse.ts';
import { isStar } from '../plan/conditions.ts';
import { Rejection } from '../rejection.ts';
import type { Source } from './source.ts';
import { notScatterable } from './sql.ts';

export interface Output {
  readonly name: string;
  /** The column's expression, or undefined for a column of `*`. */
  readonly value: Node | undefined;
}

export interface SortKey {
  /** The sort key: the index of an output column, or an expression of the input columns. */
  readonly by: number | Node;
  /** The sort direction as SQL, such as ` DESC NULLS LAST`. */
  readonly direction: string;
}

export function outputsOf(select: SelectStmt, { queries, scope }: Source): Output[] {
  if (select.targetList === undefined) throw notScatterable('an empty select list');
  return select.targetList.flatMap((target): Output[] => {
    const { name, val: value, location } = (target as { ResTarget: ResTarget }).ResTarget;
    if (!isStar(value!)) return [{ name: name ?? nameOf(value, location) ?? weakNameOf(value!), value }];
    return queries.targets([target], scope).map((column) => {
      if (column.name === undefined) throw notScatterable('* for these columns; list them', location);
      return { name: column.name, value: undefined };
    });
  });
}

export function sortKeysOf(select: SelectStmt, outputs: readonly Output[]): SortKey[] {
  return (select.sortClause ?? []).map((item) => {
    const { node, sortby_dir: order, sortby_nulls: nulls, location } = (item as { SortBy: SortBy }).SortBy;
    if (order === 'SORTBY_USING') throw notScatterable('ORDER BY with USING', location);
    if (isStar(node!) || 'RowExpr' in node!) throw notScatterable('ORDER BY with a row');
    const nullOrder = { SORTBY_NULLS_FIRST: ' NULLS FIRST', SORTBY_NULLS_LAST: ' NULLS LAST' }[nulls as string] ?? '';
    return { by: findOutput(node!, outputs) ?? node!, direction: (order === 'SORTBY_DESC' ? ' DESC' : '') + nullOrder };
  });
}

/**
 * Returns the index of the output column that an ORDER BY or GROUP BY item refers to by position or unqualified name.
 * An ambiguous name needs no check here, because Postgres rejects it.
 */
export function findOutput(node: Node, outputs: readonly Output[]): number | undefined {
  if ('A_Const' in node) {
    const index = (node.A_Const.ival?.ival ?? 0) - 1;
    if (index in outputs) return index;
    throw new Rejection('ST-S013', 'the constant is not a position in the select list', node.A_Const.location);
  }
  if (!('ColumnRef' in node) || node.ColumnRef.fields!.length > 1) return undefined;
  const [bareName] = names(node.ColumnRef.fields);
  const index = outputs.findIndex(({ name }) => name === bareName);
  return index < 0 ? undefined : index;
}

function nameOf(node: Node | undefined, location: number | undefined): string | undefined {
  if (node === undefined) return undefined;
  if ('ColumnRef' in node) return names(node.ColumnRef.fields).findLast((name) => name !== '*');
  if ('FuncCall' in node) return names(node.FuncCall.funcname).at(-1);
  if ('A_Indirection' in node) return nameOf(node.A_Indirection.arg, location);
  if ('TypeCast' in node) return nameOf(node.TypeCast.arg, location);
  if ('CollateClause' in node) return nameOf(node.CollateClause.arg, location);
  if ('CaseExpr' in node) return nameOf(node.CaseExpr.defresult, location);
  if ('A_Expr' in node) return node.A_Expr.kind === 'AEXPR_NULLIF' ? 'nullif' : undefined;
  if ('A_ArrayExpr' in node) return 'array';
  if ('CoalesceExpr' in node) return 'coalesce';
  if ('MinMaxExpr' in node) return node.MinMaxExpr.op === 'IS_GREATEST' ? 'greatest' : 'least';
  if ('SQLValueFunction' in node) return node.SQLValueFunction.op!.slice('SVFOP_'.length).toLowerCase();
  if ('RowExpr' in node) return 'row';
  if (!('SubLink' in node)) return undefined;
  if (node.SubLink.subLinkType === 'EXPR_SUBLINK') throw notScatterable('a subquery without a column alias', location);
  return node.SubLink.subLinkType === 'EXISTS_SUBLINK' ? 'exists' : undefined;
}

function weakNameOf(node: Node): string {
  if ('TypeCast' in node) return names(node.TypeCast.typeName!.names).at(-1)!;
  if ('CollateClause' in node) return weakNameOf(node.CollateClause.arg!);
  if ('A_Indirection' in node) return weakNameOf(node.A_Indirection.arg!);
  return 'CaseExpr' in node ? 'case' : '?column?';
}
