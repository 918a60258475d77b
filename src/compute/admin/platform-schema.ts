/**
 * Removes the platform's SQL schema, neon_local_pg, from a Postgres cluster that pg_upgrade may read. The schema is a
 * member of the extension plpgsql, so that dumps omit it. pg_upgrade omits it too, but then fails when it restores the
 * schema's privileges. If a user's object depends on the schema, the schema is not dropped. It then stays outside the
 * extension until a compute next runs that Postgres cluster.
 */
import type { Client } from 'pg';
import { OWNER_GROUP } from './admin.ts';

const IS_MEMBER = `EXISTS (SELECT FROM pg_depend
  WHERE classid = 'pg_namespace'::regclass AND objid = to_regnamespace('neon_local_pg') AND deptype = 'e')`;

/** The objects of the platform's SQL schema, in the order in which they can be dropped. */
const OBJECTS = `ARRAY['VIEW neon_local_pg.compute_nodes']
  || ARRAY(SELECT 'FUNCTION ' || oid::regprocedure FROM pg_proc WHERE pronamespace = to_regnamespace('neon_local_pg'))
  || ARRAY['SCHEMA neon_local_pg']`;

/**
 * SQL that removes the platform's schema; run it in each database. The next compute that runs the cluster creates the
 * schema again (owner-privileges.ts).
 */
export const REMOVE_PLATFORM_SCHEMA = `DO $$ DECLARE name text; BEGIN
  IF NOT ${IS_MEMBER} THEN RETURN; END IF;
  ALTER ROLE ${OWNER_GROUP} RESET strata.rights;
  FOREACH name IN ARRAY ${OBJECTS} LOOP EXECUTE 'ALTER EXTENSION plpgsql DROP ' || name; END LOOP;
  BEGIN
    FOREACH name IN ARRAY ${OBJECTS} LOOP EXECUTE 'DROP ' || name; END LOOP;
  EXCEPTION WHEN dependent_objects_still_exist THEN NULL;
  END;
END $$`;

/**
 * Makes the platform's SQL objects members of the plpgsql extension again, so that dumps omit them. This is needed if
 * REMOVE_PLATFORM_SCHEMA could not drop them from the database that `client` is connected to.
 */
export async function hidePlatformSchema(client: Client): Promise<void> {
  const { rows } = await client.query<{ name: string }>(
    `SELECT unnest(${OBJECTS}) AS name FROM pg_class, pg_extension
      WHERE pg_class.oid = to_regclass('neon_local_pg.compute_nodes') AND relowner = 10
        AND extname = 'plpgsql' AND NOT ${IS_MEMBER}`,
  );
  if (rows.length > 0) await client.query(rows.map(({ name }) => `ALTER EXTENSION plpgsql ADD ${name}`).join(';'));
}
