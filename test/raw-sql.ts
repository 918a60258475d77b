/** For tests that inspect or corrupt the metadata database with plain SQL. Product code builds typed queries. */
import type { Query } from '../src/control/metadata/query.ts';

/**
 * Builds a raw SQL query for the metadata database. It does not use Kysely, because an import of that package from
 * test/ would get the driver tests' newer version instead of the product's.
 */
export function rawSql<Row = Record<string, unknown>>(sql: string, ...parameters: readonly unknown[]): Query<Row> {
  return { compile: () => ({ sql, parameters }) as ReturnType<Query<Row>['compile']> };
}
