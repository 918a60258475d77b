/** Opens sessions on a followed source, with the TLS and host selection of libpq. */
import { type Client, DatabaseError } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import { openSession } from '../../pg-tools/source/source-session.ts';

export interface SourceSessionOptions {
  /** Opens a replication connection. */
  readonly replication?: 'logical' | 'physical';
  /** SQL to run first. A physical replication connection runs none. */
  readonly settings?: string;
}

const SETTINGS = `SET statement_timeout = 0; SET idle_in_transaction_session_timeout = '20s'; SET lc_monetary = 'C'`;
const [STATEMENT_MS_MAX, SILENCE_MS_MAX] = [15_000, 10_000];
const GLANCE_MS = 150;
/** The `application_name` of every session of following begins with this. */
export const APPLICATION_NAME = 'strata follow';
/** The SQLSTATE classes of a connection that pg_hba.conf or a missing privilege forbids. */
export const NOT_ADMITTED = /^(?:28|42501)/;

/** Opens a session. Unlike an import's, it is not read-only. The caller must end it. */
export function connectToSource(
  source: SourceConnection,
  { replication, settings = SETTINGS }: SourceSessionOptions = {},
): Promise<Client> {
  return openSession(parametersOf(source), source['dbname']!, settings, replication);
}

export async function withSource<T>(source: SourceConnection, use: (client: Client) => Promise<T>): Promise<T> {
  const client = await connectToSource(source);
  try {
    return await use(client);
  } finally {
    await client.end().catch(() => {});
  }
}

/**
 * Runs `read` in a read-only transaction, which may read only catalogs. It sets nothing for the session, because a
 * transaction pooler would hand the settings to the application.
 */
export async function readCatalogs<T>(source: SourceConnection, read: (client: Client) => Promise<T>): Promise<T> {
  const client = await connectToSource(source, { settings: '' });
  try {
    await client.query(beginReading(STATEMENT_MS_MAX, SILENCE_MS_MAX));
    return await read(client);
  } finally {
    await client.end().catch(() => {});
  }
}

/** Returns the SQL that begins a transaction for reading catalogs, with limits that the server enforces. */
export function beginReading(statementMs: number, silenceMs: number): string {
  // A server that is too old to be followed lacks some settings, and must still tell its version.
  return `BEGIN READ ONLY; SET LOCAL search_path = pg_catalog; SET LOCAL lock_timeout = 80;
    SET LOCAL statement_timeout = ${statementMs};
    SELECT set_config(name, CASE name WHEN 'jit' THEN 'off' ELSE '${silenceMs}' END, true) FROM pg_settings
    WHERE name IN ('jit', 'idle_in_transaction_session_timeout', 'tcp_user_timeout')`;
}

/**
 * Runs a query that locks tables, after `beginReading`. The server releases the locks before the application could
 * notice them. Returns no rows if a table is locked or gone, or if the query is too slow.
 */
export async function glance<Row>(client: Client, query: string): Promise<Row[]> {
  const undo = 'ROLLBACK TO glance; RELEASE glance';
  try {
    const results = await client.query(
      `SAVEPOINT glance; SET LOCAL statement_timeout = ${GLANCE_MS}; ${query}; ${undo}`,
    );
    return [results].flat().find(({ command }) => command === 'SELECT')!.rows as Row[];
  } catch (error) {
    if (!(error instanceof DatabaseError)) throw error;
    await client.query(undo);
    return [];
  }
}

/**
 * Returns the parameters for the functions of pg-tools/source/. They never use the password file or the client
 * certificate of the user that runs Strata.
 */
export function parametersOf(source: SourceConnection): SourceConnection {
  const certificate: SourceConnection = source['sslcert'] === undefined ? { sslcertmode: 'disable' } : {};
  // The connection string may be the application's, whose sessions must be told apart from Strata's.
  const name = `${APPLICATION_NAME} ${source['application_name'] ?? ''}`.trim();
  return { ...source, application_name: name, ...certificate, passfile: '/dev/null' };
}
