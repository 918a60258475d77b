/**
 * Finds the one sharded table that a scatter read uses. Each row of the FROM clause must derive from exactly one row of
 * that table. That ensures that each result row comes from exactly one shard.
 */
import type { Node, RangeVar, SelectStmt } from 'libpg-query';
import { quoteName } from '../../postgres/sql-text.ts';
import { bucketExpression } from '../buckets.ts';
import type { Queries } from '../plan/queries.ts';
import { NO_FROM, type Scope } from '../plan/scope.ts';
import { Statements } from '../plan/statements.ts';
import { Usage } from '../plan/usage.ts';
import { Rejection } from '../rejection.ts';
import { isOpaque, qualifiedName, type ShardedSchema } from '../schema/declaration.ts';
import { checkExpressions } from './expressions.ts';
import { policyCanFail } from './guards.ts';
import { notScatterable } from './sql.ts';

export interface Source {
  readonly table: RangeVar;
  /** SQL expression for a row's bucket. */
  readonly bucket: string;
  /**
   * The table's quoted name, if one of its row security policies could raise an error on a leftover row that belongs to
   * another shard.
   */
  readonly unsafePolicyTable: string | undefined;
  readonly scope: Scope;
  readonly queries: Queries;
}

export function analyzeSource(select: SelectStmt, schema: ShardedSchema): Source {
  const usage = new ScatterUsage(schema);
  new Statements(usage).queries.select(select, undefined);
  const { home, sharded, keys, field } = usage;
  if (home !== undefined && sharded !== undefined) {
    const message = `${home.what} belongs to the home shard, but ${sharded.what} is sharded`;
    throw new Rejection('ST-S006', message, home.location);
  }
  checkExpressions(select, schema);
  if (field !== undefined) throw field;
  const implicit = schema.catalog.implicitRoutines.map((oid) => schema.routine(oid)).find(isOpaque);
  if (implicit !== undefined && !readsOnlyColumns(select, schema)) {
    throw notScatterable(`function ${qualifiedName(implicit)}, which an operator, cast or domain may call`);
  }
  if (keys.length > 1) throw notScatterable('more than one use of a sharded table', keys[1]!.rejection().location);

  for (const item of (select.fromClause ?? []).flatMap(preservedTables)) {
    const { schemaname, relname, alias, location } = item;
    const table = schema.findRelation(schemaname, relname!)!;
    const tableClass = schema.classOf(table);
    if (tableClass.kind !== 'sharded') continue;
    if (alias?.colnames !== undefined) throw notScatterable('column aliases for a sharded table', location);
    const qualifiers = alias === undefined ? [table.schema, table.name] : [alias.aliasname!];
    const { queries } = new Statements(new Usage(schema));
    return {
      table: item,
      bucket: bucketExpression(schema.keyType, quoteName(...qualifiers, tableClass.key)),
      unsafePolicyTable: schema.policiesOf(table).some(policyCanFail) ? quoteName(table.schema, table.name) : undefined,
      scope: { from: queries.from(select.fromClause, { from: NO_FROM }) },
      queries,
    };
  }
  const what = 'a sharded table in a subquery, a view, an aliased join or the nullable side of an outer join';
  throw notScatterable(what, sharded?.location);
}

/**
 * Returns true if the query only selects plain columns, as pg_dump does. Such a query evaluates no operator, cast or
 * domain.
 */
function readsOnlyColumns(select: SelectStmt, schema: ShardedSchema): boolean {
  const { targetList = [], fromClause: [item, ...joined] = [], whereClause, sortClause } = select;
  const { groupClause, havingClause, limitCount, limitOffset } = select;
  if (whereClause ?? sortClause ?? groupClause ?? havingClause ?? limitCount ?? limitOffset) return false;
  if (item === undefined || joined.length > 0 || !('RangeVar' in item)) return false;
  const table = schema.findRelation(item.RangeVar.schemaname, item.RangeVar.relname!)!;
  const isColumn = (target: Node): boolean => 'ResTarget' in target && 'ColumnRef' in target.ResTarget.val!;
  return schema.policiesOf(table).length === 0 && targetList.every(isColumn);
}

class ScatterUsage extends Usage {
  /**
   * Set if the query uses `row.name` where `name` is not a known column. Postgres reads that as the function call
   * `name(row)`, which could be an aggregate, so the scatter read must be rejected.
   */
  field: Rejection | undefined;

  override callAsField(name: string, location: number | undefined): void {
    if (name !== '*') this.field ??= notScatterable(`field "${name}", which is not a known column`, location);
  }
}

/**
 * Returns the tables of a FROM item that contribute to every one of its rows, which excludes the nullable side of an
 * outer join. Also excludes tables whose names are hidden by a join alias.
 */
function preservedTables(item: Node): RangeVar[] {
  if ('RangeVar' in item) return [item.RangeVar];
  if (!('JoinExpr' in item) || item.JoinExpr.alias !== undefined) return [];
  const { jointype, larg, rarg } = item.JoinExpr;
  const sides = { JOIN_INNER: [larg!, rarg!], JOIN_LEFT: [larg!], JOIN_RIGHT: [rarg!] }[jointype as string];
  return (sides ?? []).flatMap(preservedTables);
}
