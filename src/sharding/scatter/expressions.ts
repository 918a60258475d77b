/**
 * Checks that every expression and subquery of a scatter read would have the same value on any shard. The check
 * includes the views and policies that the statement uses. For example, a subquery must not depend on the order of a
 * reference table's rows, because that order differs between shards.
 */
import type { FuncCall, Node, RangeVar, SelectStmt, TypeCast } from 'libpg-query';
import { names, parseStatements } from '../parse.ts';
import { Rejection } from '../rejection.ts';
import type { ShardedSchema } from '../schema/declaration.ts';
import { aggregateOf, isPlainFunction } from './functions.ts';
import { notScatterable } from './sql.ts';

const NODES: ReadonlySet<string> = new Set(
  `A_ArrayExpr A_Const A_Expr A_Indices A_Indirection A_Star BoolExpr BooleanTest CaseExpr CaseWhen CoalesceExpr
  CollateClause ColumnRef FuncCall Integer JoinExpr List MinMaxExpr NamedArgExpr NullTest ParamRef RangeFunction
  RangeSubselect RangeVar ResTarget RowExpr SQLValueFunction SelectStmt SortBy String SubLink TypeCast`.split(/\s+/),
);
const CLAUSES = {
  withClause: 'WITH',
  larg: 'UNION, INTERSECT or EXCEPT',
  windowClause: 'WINDOW',
  lockingClause: 'FOR UPDATE or FOR SHARE',
} as const;
const SYSTEM_COLUMN = /^(?:ctid|tableoid|[xc]m(?:in|ax))$/;
const OID_ALIAS = /^reg(?:class|collation|namespace|oper|operator|proc|procedure|role|type)$/;
const ROLE_FUNCTION = /^SVFOP_(?:CURRENT_ROLE|CURRENT_USER|SESSION_USER|USER)$/;

interface Place {
  readonly schema: ShardedSchema;
  readonly isInSubquery: boolean;
  /** True within the select list, ORDER BY or HAVING of the top-level statement, where aggregates are allowed. */
  readonly isInOutput: boolean;
  /** True while checking the definition of a view or a row security policy. */
  readonly isInDefinition?: boolean;
}

export function checkExpressions(select: SelectStmt, schema: ShardedSchema): void {
  checkClauses(select);
  const { targetList, sortClause, havingClause, ...others } = select;
  check([targetList, sortClause, havingClause], { schema, isInSubquery: false, isInOutput: true });
  check(others, { schema, isInSubquery: false, isInOutput: false });
}

function check(tree: unknown, place: Place): void {
  if (typeof tree !== 'object' || tree === null) return;
  const node = tree as Node;
  const [kind = '', { location } = {}] = (Object.entries(node)[0] ?? []) as [string?, { location?: number }?];
  if (/^[A-Z]/.test(kind) && !NODES.has(kind)) throw notScatterable(`syntax of the kind ${kind}`, location);
  if ('SelectStmt' in node) return checkSubquery(node.SelectStmt, place);
  if ('SubLink' in node) {
    const { subLinkType, subselect } = node.SubLink;
    if (subLinkType === 'ARRAY_SUBLINK') throw notScatterable('ARRAY with a subquery', location);
    if (subLinkType === 'EXISTS_SUBLINK') {
      const { limitCount, limitOffset, ...clauses } = (subselect as { SelectStmt: SelectStmt }).SelectStmt;
      check([limitCount, limitOffset], { ...place, isInSubquery: true });
      return checkSubquery(clauses, place);
    }
  }
  if ('FuncCall' in node) checkCall(node.FuncCall, place);
  if ('TypeCast' in node) checkCast(node.TypeCast);
  if ('A_Const' in node && /^\s*now\s*$/i.test(node.A_Const.sval?.sval ?? '')) {
    throw notScatterable(`the string 'now'; pass a parameter`, location);
  }
  if ('RangeVar' in node) checkDefinitions(node.RangeVar, place);
  if ('ColumnRef' in node && SYSTEM_COLUMN.test(names(node.ColumnRef.fields).at(-1)!)) {
    throw notScatterable('system columns', location);
  }
  if ('SQLValueFunction' in node && !ROLE_FUNCTION.test(node.SQLValueFunction.op!)) {
    throw notScatterable(`${node.SQLValueFunction.op!.replaceAll(/^SVFOP_|_N$/g, '')}; pass a parameter`, location);
  }
  for (const child of Object.values(node)) check(child, place);
}

function checkClauses(select: SelectStmt): void {
  for (const [clause, words] of Object.entries(CLAUSES)) if (clause in select) throw notScatterable(words);
}

function checkSubquery(select: SelectStmt, place: Place): void {
  checkClauses(select);
  if (select.limitCount ?? select.limitOffset) throw notScatterable('LIMIT or OFFSET in a subquery');
  if (select.distinctClause?.some((node) => Object.keys(node).length > 0)) throw notScatterable('DISTINCT ON');
  check(select, { ...place, isInSubquery: true });
}

function checkCall(call: FuncCall, { schema, isInSubquery, isInOutput }: Place): void {
  const { location } = call;
  const name = names(call.funcname);
  const aggregate = aggregateOf(call);
  const what = `function ${name.join('.')}`;
  if (call.over !== undefined) throw notScatterable('window functions', location);
  if (aggregate === undefined && !isPlainFunction(call)) throw notScatterable(what, location);
  // Ignore immutable overloads that an extension adds to a built-in function. They are assumed to be as safe in a
  // scatter read as the built-in function.
  const overloads = schema
    .findRoutines(name.at(-2), name.at(-1)!)
    .filter(({ isOfExtension, volatility }) => isOfExtension !== true || volatility !== 'i');
  const schemas = [name.at(-2), ...overloads.map((routine) => routine.schema)];
  const other = schemas.find((each) => each !== undefined && each !== 'pg_catalog');
  if (other !== undefined) throw notScatterable(`function ${other}.${name.at(-1)}`, location);
  if (aggregate === undefined || !isInSubquery) return;
  // In a subquery, reject `sum` and `avg`, because for floats their result depends on the row order. Also reject an
  // aggregate that might use columns of the outer query, because Postgres would treat it as an aggregate of that outer
  // query.
  const mayBeOuter = isInOutput && (call.args ?? call.agg_filter) !== undefined;
  if (aggregate === 'sum' || aggregate === 'avg' || mayBeOuter)
    throw notScatterable(`${what} in this subquery`, location);
}

function checkCast({ arg, typeName, location }: TypeCast): void {
  const type = names(typeName!.names).at(-1)!;
  if (OID_ALIAS.test(type)) throw notScatterable(`type ${type}`, location);
  const text = 'A_Const' in arg! ? (arg.A_Const.sval?.sval ?? '') : '';
  if (/^(?:date|time)/.test(type) && /now|today|tomorrow|yesterday/i.test(text)) {
    throw notScatterable('the current time; pass a parameter', location);
  }
}

function checkDefinitions({ schemaname, relname, location }: RangeVar, { schema, isInDefinition }: Place): void {
  const relation = schema.findRelation(schemaname, relname!)!;
  const { query } = relation;
  const policies = isInDefinition === true ? relation.policies : schema.policiesOf(relation);
  const definitions = query === null ? policies.map((policy) => `SELECT ${policy}`) : [query];
  try {
    check(definitions.map(parseStatements), { schema, isInSubquery: true, isInOutput: false, isInDefinition: true });
  } catch (error) {
    if (!(error instanceof Rejection)) throw error;
    const within = query === null ? `a policy of table ${relname}` : `view ${relname}`;
    throw new Rejection(error.code, `${error.message} (in ${within})`, location);
  }
}
