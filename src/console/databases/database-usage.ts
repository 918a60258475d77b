/**
 * Reads the size and session count of each database of a branch. The query runs in the `postgres` database, because an
 * open connection would prevent dropping any other.
 */
import { runSql } from '../sql/run-sql.ts';

export interface DatabaseUsage {
  /** Size of the database, or undefined if the role lacks the CONNECT privilege. */
  readonly sizeBytes: number | undefined;
  readonly sessions: number;
}

const USE = `
  SELECT datname, CASE WHEN has_database_privilege(oid, 'CONNECT') THEN pg_database_size(oid) END,
    (SELECT count(*) FROM pg_stat_activity WHERE datid = pg_database.oid AND backend_type = 'client backend')
    FROM pg_database WHERE NOT datistemplate`;

/** Returns each database's usage, keyed by database name. */
export async function readUsage(
  connectionString: string,
  signal: AbortSignal,
): Promise<ReadonlyMap<string, DatabaseUsage>> {
  const url = new URL(connectionString);
  url.pathname = '/postgres';
  const [result] = await runSql(url.href, [{ query: USE }], { signal, isReadOnly: true });
  return new Map(
    result!.rows.map(([name, size, sessions]) => [
      name!,
      { sizeBytes: size === null ? undefined : Number(size), sessions: Number(sessions) },
    ]),
  );
}
