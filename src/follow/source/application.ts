/** Reads what a copy needs to know about the source's application, beyond the data that it copies. */
import { type Client, DatabaseError } from 'pg';
import type { FollowExclusions, FollowMethod, SourceConnection } from '../../api/follow/follower.ts';
import { STATEMENT_STATISTICS } from '../../api/settings/preload-libraries.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { readCatalogs } from './connect.ts';
import { visitDatabase } from './visit.ts';

export interface ApplicationFacts {
  /** The login roles that use a table whose row-level security applies to them. Those that can write come first. */
  readonly roles: readonly string[];
  readonly hasStatementStatistics: boolean;
}

const DATABASES = 'SELECT datname AS name FROM pg_database WHERE datallowconn AND datconnlimit <> -2';

const usesPolicies = (privileges: string): string => `EXISTS (SELECT FROM secured c
  WHERE has_any_column_privilege(acts_as, c.oid, '${privileges}')
    AND (relforcerowsecurity OR NOT pg_has_role(login, relowner, 'USAGE')))`;

const FACTS = `WITH RECURSIVE secured AS MATERIALIZED (
    SELECT c.oid, relowner, relforcerowsecurity FROM pg_class c
    WHERE relrowsecurity AND relnamespace NOT IN (SELECT oid FROM pg_namespace WHERE nspname = ANY ($1))
      AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e')
  ), ordinary AS MATERIALIZED (
    SELECT oid, rolname, rolcanlogin FROM pg_roles
    WHERE oid >= ${FIRST_NORMAL_OID} AND NOT rolsuper AND NOT rolbypassrls AND EXISTS (TABLE secured)
  ), acting (rolname, login, acts_as) AS (
    SELECT rolname, oid, oid FROM ordinary WHERE rolcanlogin OR rolname = ANY ($3)
    UNION SELECT acting.rolname, login, roleid FROM acting JOIN pg_auth_members ON member = acts_as
      WHERE roleid IN (SELECT oid FROM ordinary))
  SELECT ARRAY(SELECT rolname::text FROM acting WHERE ${usesPolicies('SELECT, INSERT, UPDATE')}
      GROUP BY rolname ORDER BY bool_or(${usesPolicies('INSERT, UPDATE')}) DESC, rolname) AS roles,
    EXISTS (SELECT FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace
      WHERE extname = '${STATEMENT_STATISTICS}' AND extname <> ALL ($2) AND nspname <> ALL ($1)
    ) AS "hasStatementStatistics"`;

/**
 * Returns the facts by database. `isWhole` adds the other databases of a physical copy, if they admit the role. The
 * `known` roles count even without LOGIN, because an operator may have locked them out for a cutover.
 */
export async function readApplication(
  source: SourceConnection,
  method: FollowMethod,
  { schemas, extensions }: FollowExclusions,
  isWhole: boolean,
  known: readonly string[],
): Promise<Map<string, ApplicationFacts>> {
  const inDatabase = <T>(dbname: string, read: (client: Client) => Promise<T>): Promise<T> =>
    method === 'logical' ? readCatalogs(source, read) : visitDatabase({ ...source, dbname }, (each) => each.read(read));
  const own = source['dbname']!;
  const databases =
    method === 'physical' && isWhole
      ? (await inDatabase(own, (client) => client.query<{ name: string }>(DATABASES))).rows
      : [{ name: own }];
  const found = new Map<string, ApplicationFacts>();
  for (const { name } of databases) {
    try {
      const { rows } = await inDatabase(name, (client) =>
        client.query<ApplicationFacts>(FACTS, [schemas, extensions, known]),
      );
      found.set(name, rows[0]!);
    } catch (error) {
      if (!(error instanceof DatabaseError) || name === own) throw error;
    }
  }
  return found;
}
