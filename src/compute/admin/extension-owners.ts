/**
 * Restores the owners of extensions after a dump is restored or pg_upgrade has run. SQL has no statement that sets an
 * extension's owner, so both leave every extension owned by the superuser. Project owners could then neither update nor
 * drop it. Three other kinds of objects lose their owner too: an extension's trusted language, shell (placeholder)
 * operators and, before Postgres 17, multirange types.
 */
import type { Client } from 'pg';
import type { UpgradeInventory } from '../../api/agent.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';

type ExtensionOwners = UpgradeInventory['extensions'];

const EXTENSION_OWNERS = `SELECT extname AS name, current_database() AS database, pg_get_userbyid(extowner) AS owner
  FROM pg_extension WHERE extname <> 'plpgsql' ORDER BY extname`;

const RESTORE_EXTENSION_OWNERS = `
  WITH wanted AS (
    SELECT e.oid, d.oid AS database, coalesce(r.oid, (SELECT datdba FROM pg_available_extension_versions
        WHERE name = extname AND trusted LIMIT 1)) AS owner
      FROM pg_extension AS e
      JOIN pg_database AS d ON datname = current_database()
      LEFT JOIN json_to_recordset($1) AS old (name text, database text, owner text)
        ON old.name = extname AND old.database = datname
      LEFT JOIN pg_roles AS r ON rolname = old.owner
     WHERE extowner = 10 AND extname <> 'plpgsql'
  ), restored AS (
    UPDATE pg_extension AS e SET extowner = owner FROM wanted WHERE wanted.oid = e.oid AND owner <> 10
    RETURNING wanted.*
  )
  INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
  SELECT database, 'pg_extension'::regclass, oid, 0, 'pg_authid'::regclass, owner, 'o' FROM restored`;

const DEPENDENT_OWNERS = `
  SELECT format('ALTER LANGUAGE %I OWNER TO %s', lanname, extowner::regrole) AS sql
    FROM pg_language AS l JOIN pg_depend ON classid = l.tableoid AND objid = l.oid AND deptype = 'e'
    JOIN pg_extension AS e ON e.oid = refobjid WHERE lanpltrusted AND lanowner = 10 AND extowner <> 10
  UNION ALL
  SELECT format('ALTER TYPE %s OWNER TO %s', multi.oid::regtype, single.typowner::regrole)
    FROM pg_range JOIN pg_type AS single ON single.oid = rngtypid JOIN pg_type AS multi ON multi.oid = rngmultitypid
   WHERE multi.typowner <> single.typowner AND current_setting('server_version_num')::int < 170000
  UNION ALL
  SELECT format('ALTER OPERATOR %s OWNER TO %s', shell.oid::regoperator, defined.oprowner::regrole)
    FROM pg_operator AS defined JOIN pg_operator AS shell ON shell.oid IN (defined.oprcom, defined.oprnegate)
   WHERE defined.oid >= ${FIRST_NORMAL_OID} AND shell.oprcode = 0 AND shell.oprowner <> defined.oprowner`;

/** Returns the owners of the extensions in the client's database. */
export async function readExtensionOwners(client: Client): Promise<ExtensionOwners> {
  return (await client.query<ExtensionOwners[number]>(EXTENSION_OWNERS)).rows;
}

/**
 * Gives each extension in the client's database the owner that `owners` records for it. A trusted extension that was
 * created later, and is therefore not listed, gets the owner of the database.
 */
export async function restoreOwners(client: Client, owners: ExtensionOwners): Promise<void> {
  await client.query(RESTORE_EXTENSION_OWNERS, [JSON.stringify(owners)]);
  await restoreDependentOwners(client);
}

/**
 * Restores the owners of objects that Postgres created implicitly. A trusted language gets the owner of its extension.
 * A shell operator gets the owner of the operator that created it, and a multirange type that of its range type.
 */
export async function restoreDependentOwners(client: Client): Promise<void> {
  for (const { sql } of (await client.query<{ sql: string }>(DEPENDENT_OWNERS)).rows) await client.query(sql);
}
