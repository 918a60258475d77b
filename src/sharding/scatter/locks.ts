/**
 * Plans a SELECT with LIMIT and a locking clause, so that the shards together lock only the rows that one Postgres
 * would lock: the first LIMIT + OFFSET rows.
 */
import type { Node, SelectStmt, SortBy } from 'libpg-query';
import { expression, query, selectOf } from '../deparse.ts';
import { contains, nodesOf } from '../parse.ts';
import { qualifiedName } from '../schema/declaration.ts';
import type { Analysis } from './analysis.ts';
import { columnRef, inputItem, mark, notScatterable, type Step, templateOf } from './steps.ts';

export function locksWithLimit({ lockingClause, limitCount }: SelectStmt): boolean {
  return lockingClause !== undefined && limitCount !== undefined;
}

/** Returns how many of the steps of `lockingSteps` precede the one that returns the locked rows. */
export function stepsBeforeLock(select: SelectStmt): number {
  return locksWithLimit(select) && select.sortClause !== undefined ? 2 : 0;
}

/**
 * Returns the steps that lock the rows. `part` is the query for the shards, whose limit includes the offset, and which
 * sorts by the positions of its `columnCount` columns. `first` is the number of the first step.
 *
 * Without ORDER BY, one shard after another locks as many rows as are still missing.
 *
 * With ORDER BY, the first rows are found without locks, and each shard then locks as many rows as it has among them.
 * If the locked rows sort differently from those, another transaction has changed them, and the router starts again.
 */
export function lockingSteps(
  part: SelectStmt,
  columnCount: number,
  first: number,
  onShards: (select: SelectStmt) => Step,
): Step[] {
  const { lockingClause: _, ...unlocked } = part;
  const { sortClause, limitCount, targetList = [] } = part;
  if (sortClause === undefined) {
    const missing = expression(`pg_catalog.int8mi(CAST($1 AS pg_catalog.int8), ${mark('taken')})`, limitCount!);
    return [onShards({ ...part, limitCount: missing })];
  }
  const sorts = sortClause.map((node) => (node as { SortBy: SortBy }).SortBy);
  const keys = sorts.map(({ node }) => `c${(node as { A_Const: { ival: { ival: number } } }).A_Const.ival.ival - 1}`);
  const shard = { ResTarget: { val: columnRef(mark('shard')) } };
  const candidates = { ...unlocked, targetList: [...targetList, shard] };
  const top = selectOf({
    ...query('SELECT *'),
    fromClause: [inputItem(first, 'm', columnCount + 1)],
    sortClause: sorts.map((sort, index) => ({ SortBy: { ...sort, node: columnRef('m', keys[index]!) } })),
    limitCount: limitCount!,
    limitOption: 'LIMIT_OPTION_COUNT',
  });
  const from = (sql: string, step: number, count: number): SelectStmt => ({
    ...query(sql),
    fromClause: [inputItem(step, 'm', count)],
  });
  const own = `SELECT pg_catalog.count(*) WHERE pg_catalog.int4eq(m.c${columnCount}, ${mark('shard')})`;
  const ownCount: Node = {
    SubLink: { subLinkType: 'EXPR_SUBLINK', subselect: { SelectStmt: from(own, first + 1, columnCount + 1) } },
  };
  const sortKeys = `SELECT ${keys.map((key) => `m.${key}`).join()}`;
  const missed = selectOf({
    op: 'SETOP_EXCEPT',
    all: true,
    larg: from(sortKeys, first + 1, columnCount + 1),
    rarg: from(sortKeys, first + 2, columnCount),
  });
  return [
    onShards(candidates),
    { sql: templateOf({ SelectStmt: top }) },
    onShards({ ...part, limitCount: ownCount }),
    { sql: templateOf({ SelectStmt: missed }), findsConflict: true },
  ];
}

/** Rejects a SELECT for which the shards would lock other rows than one Postgres. */
export function checkLocks(select: SelectStmt, analysis: Analysis): void {
  const { fromClause, withClause, whereClause, sortClause, limitCount, limitOption, lockingClause } = select;
  if (analysis.sharded === undefined) return;
  // Postgres locks only those rows of a subquery that the outer query asks for.
  if (limitCount !== undefined && contains([fromClause, withClause, analysis.definitions], 'lockingClause'))
    throw notScatterable('LIMIT around a subquery that locks rows: move LIMIT into the subquery');
  const locksAll = (node: Node): boolean =>
    'SelectStmt' in node && node.SelectStmt.lockingClause !== undefined && node.SelectStmt.limitCount === undefined;
  if (whereClause !== undefined && nodesOf(fromClause, (node) => 'SelectStmt' in node).some(locksAll))
    throw notScatterable('WHERE around a subquery that locks rows: move the condition into the subquery');
  if (!locksWithLimit(select)) return;
  if (limitOption === 'LIMIT_OPTION_WITH_TIES') throw notScatterable('row locks with WITH TIES');
  if (sortClause === undefined) return;
  // In the remaining cases, a query without locks would not find the rows that the query with locks finds.
  if (lockingClause!.some((node) => 'LockingClause' in node && node.LockingClause.waitPolicy === 'LockWaitSkip'))
    throw notScatterable('SKIP LOCKED with ORDER BY and LIMIT');
  if (analysis.callsVolatile) throw notScatterable('a volatile function with row locks, ORDER BY and LIMIT');
  for (const table of analysis.tables) {
    if (analysis.schema.forRole(table).policies?.some(({ command }) => command === 'r' || command === 'w') !== true)
      continue;
    const what = `${qualifiedName(table)}, which has policies for single commands`;
    throw notScatterable(`row locks with ORDER BY and LIMIT in ${what}`);
  }
}
