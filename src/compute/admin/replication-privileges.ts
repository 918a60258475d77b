/**
 * Gives the REPLICATION attribute to the owners of a project that has logical replication enabled. It is not given by
 * default, because in Postgres 15 only a superuser can alter such a role, even to change its password.
 */
import type { Client } from 'pg';
import { OWNER_GROUP } from './admin.ts';

const OWNERS_WITHOUT = `
  SELECT format('ALTER ROLE %I REPLICATION', rolname) AS statement FROM pg_roles
   WHERE rolcreaterole AND NOT rolreplication
     AND oid IN (SELECT member FROM pg_auth_members WHERE roleid = (SELECT oid FROM pg_roles WHERE rolname = $1))`;

export async function allowReplication(client: Client): Promise<void> {
  const { rows } = await client.query<{ statement: string }>(OWNERS_WITHOUT, [OWNER_GROUP]);
  for (const { statement } of rows) await client.query(statement);
}
