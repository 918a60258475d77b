/** Whether nothing has changed a schema, without reading it: whatever does writes rows of catalogs. VACUUM and ANALYZE change them in place, and leave who wrote them. */
import type { Client } from 'pg';
import { asPlatformWith, type UsersRights } from '../core/users-rights.ts';
import { differingDatabaseProperties } from './read-database.ts';

/** These catalogs hold data or statistics. */
export const DATA_CATALOGS: readonly string[] = [
  'pg_largeobject',
  'pg_largeobject_metadata',
  'pg_statistic',
  'pg_statistic_ext_data',
  'pg_subscription_rel',
];

/** All of the database's own, but for those of rows and statistics. */
const CATALOGS = `SELECT relname::text FROM pg_class
  WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND (NOT relisshared OR relname = 'pg_subscription')
    AND relname <> ALL ('{${DATA_CATALOGS.join()}}')`;

/** Of two databases, one of which is the other's past. `written`: the files that were written in between; undefined: nobody knows. */
export async function isSameSchema(
  clients: readonly [Client, Client],
  written: readonly string[] | undefined,
  rights: UsersRights | undefined,
): Promise<boolean> {
  if ((await differingDatabaseProperties(clients)).length > 0) return false;
  if (written?.length === 0) return true;
  const ofBoth = async (text: string): Promise<string[]> => {
    const found = await Promise.all(clients.map((client) => client.query<[string]>({ text, rowMode: 'array' })));
    return found.flatMap(({ rows }) => rows.flat());
  };
  // Each may have made the file of a catalog anew.
  const isWritten = written === undefined ? 'true' : `pg_relation_filenode(oid) = ANY ('{${written.join()}}'::oid[])`;
  const catalogs = [...new Set(await ofBoth(`${CATALOGS} AND ${isWritten}`))];
  if (catalogs.length === 0) return true;
  const writers = catalogs.map(writersOf);
  const text = `SELECT string_agg(writers, ' ') FROM (${writers.join(' UNION ALL ')}) AS catalogs`;
  // No user may read those that have passwords.
  const [was, is] = await asPlatformWith(rights, clients, () => ofBoth(text));
  return was === is;
}

/** A query for one text, `writers`, that is another when rows of the relation were written. VACUUM leaves it. */
export function writersOf(relation: string): string {
  return `SELECT count(*) || '/' || COALESCE(sum(xmin::text::int8), 0) AS writers FROM ${relation}`;
}
