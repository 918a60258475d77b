/**
 * Finds the user functions that a statement may call without naming them: through an aggregate, an operator, a cast or
 * a domain. The planner does not know the types of expressions, so it compares the names in the statement with the
 * names through which each such function can be reached (schema/implicit-calls.ts).
 */
import type { JoinExpr, Node, RangeVar } from 'libpg-query';
import { names, nodesOf } from '../parse.ts';
import type { Relation, Routine } from '../schema/catalog.ts';
import { isOpaque } from '../schema/declaration.ts';
import { resTarget } from './statements.ts';
import type { Usage } from './usage.ts';

/** `usage` must have analyzed the statement. Returns nothing unless the catalog has a role. */
export function implicitRoutinesOf(statement: Node, { schema, tables, definitions }: Usage): Routine[] {
  const calls = schema.catalog.role?.implicitCalls ?? [];
  if (calls.length === 0) return [];
  const used = namesIn(statement, definitions, [...tables]);
  return calls
    .filter(({ needs }) => needs.every((choices) => choices.some((name) => used.has(name))))
    .flatMap((call) => schema.findRoutines(call.schema, call.name).filter(isOpaque));
}

/** Leaves out the columns that a SELECT only returns, because Postgres applies no function to them. */
function withoutPlainOutputs(statement: Node, columns: ReadonlySet<string>): unknown {
  if (!('SelectStmt' in statement)) return statement;
  const isPlain = (target: Node): boolean => {
    const { val: value } = resTarget(target);
    const name = 'ColumnRef' in value! ? names(value.ColumnRef.fields).at(-1)! : '';
    return name === '*' || columns.has(name);
  };
  const { targetList, ...clauses } = statement.SelectStmt;
  return [clauses, targetList?.filter((target) => !isPlain(target))];
}

function namesIn(statement: Node, definitions: readonly object[], tables: readonly Relation[]): Set<string> {
  const known = new Set(tables.flatMap((table) => table.columns.map(({ name }) => name)));
  const used = new Set<string>();
  const columns = new Set<string>();
  const joined = new Set<Node>();
  for (const node of nodesOf([withoutPlainOutputs(statement, known), definitions], (each) => 'ColumnRef' in each)) {
    const { usingClause, isNatural } = node as JoinExpr;
    for (const each of usingClause ?? []) joined.add(each);
    if ('String' in node && !joined.has(node)) used.add(node.String.sval ?? '');
    if ('TypeCast' in node) used.add('::');
    if ('A_Expr' in node && node.A_Expr.kind!.includes('BETWEEN'))
      for (const name of ['<', '<=', '>', '>=']) used.add(name);
    if (usingClause ?? isNatural ?? ('testexpr' in node || ('CaseExpr' in node && node.CaseExpr.arg))) used.add('=');
    for (const name of names(usingClause)) columns.add(name);
    if ('ResTarget' in node) columns.add(node.ResTarget.name ?? '');
    if (isNatural ?? (node as RangeVar).alias?.colnames ?? 'InsertStmt' in node) columns.add('*');
    if (!('ColumnRef' in node)) continue;
    // A name that is no column can be a whole row, or a function that takes the row.
    const name = names(node.ColumnRef.fields).at(-1)!;
    columns.add(known.has(name) ? name : '*');
    if (!known.has(name)) used.add(name);
  }
  for (const table of tables) {
    for (const name of ['*', ...table.columns.map((column) => column.name)])
      if (columns.has('*') || columns.has(name)) used.add(`${table.name}.${name}`);
  }
  return used;
}
