/**
 * No statement sets the owner of an extension, so dumps and pg_upgrade leave all extensions to the superuser that
 * restores them. Project owners could then neither update nor drop them.
 */
import type { Client } from 'pg';
import type { UpgradeInventory } from '../../api/agent.ts';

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
    UPDATE pg_extension AS e SET extowner = owner FROM wanted WHERE wanted.oid = e.oid AND owner <> 10 RETURNING wanted.*
  )
  INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
  SELECT database, 'pg_extension'::regclass, oid, 0, 'pg_authid'::regclass, owner, 'o' FROM restored`;

/** Of the client's database. */
export async function readExtensionOwners(client: Client): Promise<ExtensionOwners> {
  return (await client.query<ExtensionOwners[number]>(EXTENSION_OWNERS)).rows;
}

/** In the client's database. A trusted extension that was created after `owners` was read goes to the database's owner. */
export async function restoreExtensionOwners(client: Client, owners: ExtensionOwners): Promise<void> {
  await client.query(RESTORE_EXTENSION_OWNERS, [JSON.stringify(owners)]);
}
