/**
 * Reads users' tables from a superuser's session, as their owner. Even planning a scan can run a user's code, because
 * Postgres simplifies the expressions of indexes and statistics.
 */
import { type Client, DatabaseError, escapeLiteral } from 'pg';

/** The search path of the role $1 in this database. A superuser keeps the safe path of the session. */
const SEARCH_PATH = `
  SELECT concat_ws(', ', 'pg_catalog', CASE WHEN NOT rolsuper THEN coalesce((
      SELECT substr(setting, length('search_path=') + 1) FROM pg_db_role_setting, unnest(setconfig) AS setting
      WHERE starts_with(setting, 'search_path=') AND setrole IN (0, r.oid)
        AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
      ORDER BY setrole DESC, setdatabase DESC LIMIT 1), '"$user", public') END, 'pg_temp') AS path
  FROM pg_roles AS r WHERE oid = $1::regrole`;

/** The schemas of the tables $1, and of the objects that their columns and partition keys use. */
const SCHEMAS = `
  WITH tables AS (SELECT id::oid FROM unnest($1::regclass[]) AS id
    UNION SELECT pg_partition_ancestors(id)::oid FROM unnest($1::regclass[]) AS id),
  parts(classid, objid) AS (SELECT 'pg_class'::regclass::oid, id FROM tables
    UNION ALL SELECT pg_attrdef.tableoid, oid FROM pg_attrdef JOIN tables ON adrelid = id)
  SELECT relnamespace::regnamespace::text AS name FROM pg_class JOIN tables ON oid = id
  UNION SELECT schema FROM parts JOIN pg_depend USING (classid, objid), pg_identify_object(refclassid, refobjid, 0)
    WHERE schema IS NOT NULL`;

/** Returns the search path that the functions of `owner` expect, with pg_catalog first. */
export async function searchPathOf(client: Client, owner: string): Promise<string> {
  return (await client.query<{ path: string }>(SEARCH_PATH, [owner])).rows[0]!.path;
}

/** Returns a statement for `runAsOwner` that returns `result` if the SQL expression `query` selects true. */
export function returnIfFound(query: string, result: string): string {
  return `EXECUTE ${query} INTO has_row; IF has_row THEN RETURN ${escapeLiteral(result)}; END IF;`;
}

/**
 * Runs PL/pgSQL statements as `owner`, who sees all rows of `tables`. Unlike SET ROLE, a SECURITY DEFINER function
 * cannot return to the superuser. The owner can alter that function, so only the rollback may follow its call. The
 * superuser first runs `setup`.
 */
export async function runAsOwner(
  client: Client,
  owner: string,
  tables: readonly string[],
  statements: readonly string[],
  setup = '',
): Promise<string | DatabaseError | null> {
  const path = `PERFORM set_config('search_path', ${escapeLiteral(await searchPathOf(client, owner))}, true);`;
  const body = `DECLARE has_row boolean; BEGIN ${path} ${statements.join('\n')} RETURN NULL; END`;
  const schemas = (await client.query<{ name: string }>(SCHEMAS, [tables])).rows;
  const { database } = (await client.query<{ database: string }>('SELECT quote_ident(current_database()) AS database'))
    .rows[0]!;
  const grants = [
    `GRANT TEMPORARY ON DATABASE ${database} TO ${owner};`,
    ...schemas.map(({ name }) => `GRANT USAGE ON SCHEMA ${name} TO ${owner};`),
    ...tables.map(
      (name) => `GRANT SELECT ON ${name} TO ${owner};
        UPDATE pg_class SET relrowsecurity = false WHERE oid = ${escapeLiteral(name)}::regclass AND relrowsecurity;`,
    ),
  ];
  try {
    await client.query(`BEGIN; SET LOCAL constraint_exclusion = off; UPDATE pg_event_trigger SET evtenabled = 'D';
      ${grants.join('\n')} ${setup}
      CREATE FUNCTION pg_temp.strata_check() RETURNS text LANGUAGE plpgsql SECURITY DEFINER AS ${escapeLiteral(body)};
      ALTER FUNCTION pg_temp.strata_check() OWNER TO ${owner}`);
    return (await client.query<{ found: string | null }>('SELECT pg_temp.strata_check() AS found')).rows[0]!.found;
  } catch (error) {
    if (error instanceof DatabaseError) return error;
    throw error;
  } finally {
    await client.query('ROLLBACK');
  }
}
