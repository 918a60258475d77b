/** The result columns of a query, with the names that Postgres gives them (`FigureColname` in parse_target.c). */
import type { Node, SelectStmt } from 'libpg-query';
import { names } from '../parse.ts';
import { isStar } from '../plan/conditions.ts';
import type { Scope } from '../plan/scope.ts';
import { resTarget, Statements } from '../plan/statements.ts';
import { Usage } from '../plan/usage.ts';
import type { ShardedSchema } from '../schema/declaration.ts';

export interface Output {
  readonly name: string;
  /** The column's expression, or undefined for a column of `*`. */
  readonly value: Node | undefined;
}

/**
 * The name that Postgres gives a result column without an alias. If the name is weak, an enclosing cast or CASE
 * supplies its own name instead.
 */
interface Name {
  readonly text: string;
  readonly isWeak?: boolean;
}

const FIXED_NAMES: Readonly<Record<string, string>> = {
  A_ArrayExpr: 'array',
  CoalesceExpr: 'coalesce',
  GroupingFunc: 'grouping',
  RowExpr: 'row',
};
const UNNAMED: Name = { text: '?column?', isWeak: true };

/** Returns undefined if the number or the name of a column is not known. */
export function outputsOf(select: SelectStmt, scope: Scope, schema: ShardedSchema): Output[] | undefined {
  const outputs = (select.targetList ?? []).flatMap((target) => {
    const { name, val: value } = resTarget(target);
    if (!isStar(value!)) return [{ name: name ?? nameOf(value!)?.text, value }];
    const columns = new Statements(new Usage(schema)).queries.targets([target], scope);
    return columns.map((column) => ({ name: column.name, value: undefined }));
  });
  return outputs.every(({ name }) => name !== undefined) ? (outputs as Output[]) : undefined;
}

/** A select list with these values, and the names of the outputs. */
export function targetsOf(outputs: readonly Output[], values: readonly Node[]): SelectStmt {
  const targetList = outputs.map(({ name }, index) => ({ ResTarget: { name, val: values[index]! } }));
  return targetList.length === 0 ? {} : { targetList };
}

/**
 * Returns the index of the output column that an ORDER BY or GROUP BY item refers to by position or unqualified name.
 * An ambiguous name or a wrong position needs no check here, because Postgres rejects the client's statement.
 */
export function findOutput(node: Node, outputs: readonly Output[]): number | undefined {
  const fields = 'ColumnRef' in node ? names(node.ColumnRef.fields) : [];
  const index =
    'A_Const' in node
      ? (node.A_Const.ival?.ival ?? 0) - 1
      : outputs.findIndex(({ name }) => fields.length === 1 && name === fields[0]);
  return index in outputs ? index : undefined;
}

export function positionOf(index: number): Node {
  return { A_Const: { ival: { ival: index + 1 } } };
}

function nameOf(node: Node): Name | undefined {
  const kind = Object.keys(node)[0]!;
  const around = (inner: Node | undefined, text: string): Name | undefined => {
    const name = inner === undefined ? UNNAMED : nameOf(inner);
    return name?.isWeak === true ? { text, isWeak: true } : name;
  };
  if (kind in FIXED_NAMES) return { text: FIXED_NAMES[kind]! };
  if ('ColumnRef' in node) return { text: names(node.ColumnRef.fields).findLast((name) => name !== '*')! };
  if ('FuncCall' in node) return { text: names(node.FuncCall.funcname).at(-1)! };
  if ('A_Indirection' in node) {
    const field = names(node.A_Indirection.indirection).findLast((name) => name !== '*');
    return field === undefined ? nameOf(node.A_Indirection.arg!) : { text: field };
  }
  if ('TypeCast' in node) return around(node.TypeCast.arg, names(node.TypeCast.typeName!.names).at(-1)!);
  if ('CollateClause' in node) return nameOf(node.CollateClause.arg!);
  if ('CaseExpr' in node) return around(node.CaseExpr.defresult, 'case');
  if ('A_Expr' in node) return node.A_Expr.kind === 'AEXPR_NULLIF' ? { text: 'nullif' } : UNNAMED;
  if ('MinMaxExpr' in node) return { text: node.MinMaxExpr.op === 'IS_GREATEST' ? 'greatest' : 'least' };
  if ('SQLValueFunction' in node)
    return { text: node.SQLValueFunction.op!.replaceAll(/^SVFOP_|_N$/g, '').toLowerCase() };
  if (!('SubLink' in node))
    return /^(?:A_Const|ParamRef|BoolExpr|NullTest|BooleanTest)$/.test(kind) ? UNNAMED : undefined;
  const { subLinkType, subselect } = node.SubLink;
  if (subLinkType === 'EXISTS_SUBLINK') return { text: 'exists' };
  if (subLinkType !== 'EXPR_SUBLINK') return subLinkType === 'ARRAY_SUBLINK' ? { text: 'array' } : UNNAMED;
  const [first] = (subselect as { SelectStmt: SelectStmt }).SelectStmt.targetList ?? [];
  const { name, val: value } = first === undefined ? {} : resTarget(first);
  const text = value === undefined || isStar(value) ? undefined : (name ?? nameOf(value)?.text);
  return text === undefined ? undefined : { text };
}
