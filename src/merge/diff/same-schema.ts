/**
 * Checks that a schema is unchanged without reading it, by comparing the `xmin` values of catalog rows. Every schema
 * change writes catalog rows. VACUUM and ANALYZE update them in place and preserve `xmin`.
 */
import type { Client } from 'pg';
import { DATA_CATALOGS } from '../core/scope.ts';
import { asPlatformWith, type UserPrivileges } from '../core/user-privileges.ts';
import { differingDatabaseProperties } from './read-database.ts';

/**
 * Selects the system catalogs that describe the current database's schema. Omits those that hold data or statistics,
 * and the shared catalogs other than pg_subscription.
 */
const CATALOGS = `SELECT relname::text FROM pg_class
  WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND (NOT relisshared OR relname = 'pg_subscription')
    AND relname <> ALL ('{${DATA_CATALOGS.join()}}')`;

/**
 * Returns true if two databases, one of which descends from the other, have the same schema. `written` lists the files
 * written in between, or is undefined if they are unknown.
 */
export async function isSameSchema(
  clients: readonly [Client, Client],
  written: readonly string[] | undefined,
  rights: UserPrivileges | undefined,
): Promise<boolean> {
  if ((await differingDatabaseProperties(clients)).length > 0) return false;
  if (written?.length === 0) return true;
  const ofBoth = async (text: string): Promise<string[]> => {
    const found = await Promise.all(clients.map((client) => client.query<[string]>({ text, rowMode: 'array' })));
    return found.flatMap(({ rows }) => rows.flat());
  };
  // Query both compared databases for their catalog files, because either may have rewritten a catalog into a new file.
  const isWritten = written === undefined ? 'true' : `pg_relation_filenode(oid) = ANY ('{${written.join()}}'::oid[])`;
  const catalogs = [...new Set(await ofBoth(`${CATALOGS} AND ${isWritten}`))];
  if (catalogs.length === 0) return true;
  const writers = catalogs.map(writersOf);
  const text = `SELECT string_agg(writers, ' ') FROM (${writers.join(' UNION ALL ')}) AS catalogs`;
  // Read as superuser, because users cannot read the catalogs that contain passwords.
  const [was, is] = await asPlatformWith(rights, clients, () => ofBoth(text));
  return was === is;
}

/**
 * Returns a query for a fingerprint, `writers`, that changes whenever rows of the relation are written. VACUUM does not
 * change it.
 */
export function writersOf(relation: string): string {
  return `SELECT count(*) || '/' || COALESCE(sum(xmin::text::int8), 0) AS writers FROM ${relation}`;
}
