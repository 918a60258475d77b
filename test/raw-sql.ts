/** For tests that inspect or corrupt the metadata database with plain SQL. Product code builds typed queries. */
import type { Query } from '../src/control/metadata/query.ts';

/**
 * Builds a raw query without importing Kysely. Below test/, that package name resolves to the newer copy that the
 * driver tests use.
 */
export function rawSql<Row = Record<string, unknown>>(sql: string, ...parameters: readonly unknown[]): Query<Row> {
  return { compile: () => ({ sql, parameters }) as ReturnType<Query<Row>['compile']> };
}
