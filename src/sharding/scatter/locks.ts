/**
 * Plans a SELECT with LIMIT and a locking clause, so that the shards together lock only the rows that one Postgres
 * would lock: the first LIMIT + OFFSET rows.
 */
import type { Node, SelectStmt, SortBy } from 'libpg-query';
import { expression, query, selectOf } from '../deparse.ts';
import type { Analysis } from './analysis.ts';
import { columnRef, inputItem, mark, notScatterable, type Step, templateOf } from './steps.ts';

/**
 * Returns true if the SELECT locks a limited number of rows, and `lockingSteps` can plan it. Otherwise, each shard
 * locks up to the limit. That is rejected with SKIP LOCKED, because other sessions would skip rows that nobody got.
 */
export function locksOnlyFirstRows(select: SelectStmt, analysis: Analysis): boolean {
  const { sortClause, limitCount, limitOption, lockingClause } = select;
  if (lockingClause === undefined || limitCount === undefined) return false;
  if (sortClause === undefined) return true;
  // In these cases, a query without locks would not find the rows that the query with locks finds.
  if (lockingClause.some((node) => 'LockingClause' in node && node.LockingClause.waitPolicy === 'LockWaitSkip'))
    throw notScatterable('SKIP LOCKED with ORDER BY and LIMIT');
  const policies = [...analysis.tables].flatMap((table) => analysis.schema.forRole(table).policies ?? []);
  const hasOwnPolicy = policies.some(({ command }) => command === 'r' || command === 'w');
  return limitOption !== 'LIMIT_OPTION_WITH_TIES' && !analysis.callsVolatile && !hasOwnPolicy;
}

/** Returns how many of the steps of `lockingSteps` precede the one that returns the locked rows. */
export function stepsBeforeLock(select: SelectStmt): number {
  return select.sortClause === undefined ? 0 : 2;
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
