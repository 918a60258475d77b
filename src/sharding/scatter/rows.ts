/**
 * Splits a scatter read without aggregates into a per-shard query and a query that combines the shards' rows. Each
 * shard returns at most LIMIT + OFFSET rows, and includes the values by which they are sorted.
 */
import type { SelectStmt } from 'libpg-query';
import type { Output, SortKey } from './outputs.ts';
import { expressionSql, selectSql } from './sql.ts';
import type { Stages } from './stages.ts';

export function splitRows(select: SelectStmt, outputs: readonly Output[], sortKeys: readonly SortKey[]): Stages {
  const hasExpression = sortKeys.some(({ by }) => typeof by !== 'number');
  const columns = outputs.map(({ value }) => (hasExpression && value !== undefined ? expressionSql(value) : undefined));
  const sortColumns = sortKeys.map(({ by }) => {
    if (typeof by === 'number') return by;
    const sql = expressionSql(by);
    return columns.includes(sql) ? columns.indexOf(sql) : columns.push(sql) - 1;
  });
  const order = sortKeys.map(({ direction }, index) => `${sortColumns[index]! + 1}${direction}`).join(', ');
  return {
    shardSelect: [selectSql({ targetList: select.targetList! }), ...columns.slice(outputs.length)].join(', '),
    shardTail: select.limitCount === undefined ? '' : `${order && ` ORDER BY ${order}`} LIMIT ${shardLimit(select)}`,
    merges: columns.map(() => 'keep'),
    values: outputs.map((_, index) => `m.c${index}`),
    sortValues: sortColumns.map((index) => `m.c${index}`),
  };
}

/**
 * Returns the SQL for each shard's LIMIT. It is NULL (no limit) if the query's limit is NULL, or if LIMIT + OFFSET
 * could overflow.
 */
function shardLimit({ limitCount, limitOffset }: SelectStmt): string {
  const limit = `${expressionSql(limitCount!)}::pg_catalog.int8`;
  if (limitOffset === undefined) return limit;
  const offset = `GREATEST(${expressionSql(limitOffset)}::pg_catalog.int8, 0)`;
  const fits = `pg_catalog.int8le(${limit}, pg_catalog.int8mi(9223372036854775807, ${offset}))`;
  return `CASE WHEN ${fits} THEN pg_catalog.int8pl(${limit}, ${offset}) END`;
}
