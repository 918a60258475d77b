/**
 * Finds the sessions that could still write to a source. It uses only the columns of pg_stat_activity that every role
 * sees. The exception is `backend_type`, without which a background worker counts as a client.
 */
import type { Client } from 'pg';
import { type Access, READ_ONLY, READ_ONLY_SETTINGS } from '../../api/follow/access.ts';
import type { FollowMethod } from '../../api/follow/follower.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { APPLICATION_NAME } from './connect.ts';

export interface Session {
  readonly pid: number;
  readonly role: string;
  readonly database: string;
  readonly application: string;
}

/** It covers the followed database, or with the physical method all databases. */
export interface SessionState extends Pick<Access, 'logins' | 'readOnly'> {
  readonly sessions: readonly Session[];
  readonly databases: readonly string[];
  /** The identifiers of the prepared transactions. */
  readonly prepared: readonly string[];
  readonly isStandby: boolean;
  /** True if the server's configuration makes transactions read-only. Unlike `readOnly`, it affects open sessions. */
  readonly isServerReadOnly: boolean;
}

/** These stay connected without writing rows themselves. The jobs that they start are ordinary sessions. */
const SERVICES = `^(${APPLICATION_NAME}|Patroni|pg_cron scheduler|TimescaleDB Background Worker|pg_net )`;
const PROVIDER_ROLES = '^(rdsadmin|cloudsqladmin|cloudsqlagent|azuresu|azure_superuser|cloud_admin)$';

const STATE = `WITH followed AS (SELECT datname, datallowconn FROM pg_database WHERE $1 OR datname = current_database())
  SELECT (SELECT coalesce(json_agg(s ORDER BY pid), '[]') FROM (
      SELECT pid, pg_get_userbyid(usesysid) AS role, datname AS database, coalesce(application_name, '') AS application
      FROM pg_stat_activity JOIN followed USING (datname)
      WHERE usesysid IS NOT NULL AND pid NOT IN (SELECT pid FROM pg_stat_replication)
        AND coalesce(backend_type ~ '^(client backend|logical replication .*worker)$', true)) AS s
      WHERE application !~ '${SERVICES}' AND role !~ '${PROVIDER_ROLES}') AS sessions,
    ARRAY(SELECT datname::text FROM followed WHERE datallowconn) AS databases,
    ARRAY(SELECT rolname::text FROM pg_roles WHERE rolcanlogin AND rolname !~ '${PROVIDER_ROLES}') AS logins,
    ARRAY(SELECT gid FROM pg_prepared_xacts JOIN followed ON datname = database ORDER BY 1) AS prepared,
    ${READ_ONLY_SETTINGS} AS "readOnly", pg_is_in_recovery() AS "isStandby",
    (SELECT setting = 'on' AND source IN ('configuration file', 'command line') FROM pg_settings
      WHERE name = '${READ_ONLY}') AS "isServerReadOnly"`;

/** A role has the privileges of every role that it can become. An owner can give itself privileges again. */
const READERS = `SELECT rolname AS name FROM pg_roles r WHERE rolname = ANY ($1) AND NOT EXISTS (
  SELECT FROM pg_roles g WHERE CASE WHEN pg_has_role(r.oid, g.oid, 'MEMBER') THEN rolsuper
    OR EXISTS (SELECT FROM pg_shdepend JOIN pg_database d ON d.oid = dbid
      WHERE refclassid = 'pg_authid'::regclass AND refobjid = g.oid AND deptype = 'o' AND datname = current_database())
    OR EXISTS (SELECT FROM pg_class c WHERE c.oid >= ${FIRST_NORMAL_OID} AND CASE
      WHEN relkind = 'S' THEN has_sequence_privilege(g.oid, c.oid, 'USAGE, UPDATE')
      WHEN relkind IN ('r', 'p', 'v') THEN has_table_privilege(g.oid, c.oid, 'DELETE, TRUNCATE')
        OR has_any_column_privilege(g.oid, c.oid, 'INSERT, UPDATE') END)
    OR EXISTS (SELECT FROM pg_proc p WHERE p.oid >= ${FIRST_NORMAL_OID} AND prosecdef
      AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype)
      AND has_function_privilege(g.oid, p.oid, 'EXECUTE')) END)`;

export async function readSessionState(client: Client, method: FollowMethod): Promise<SessionState> {
  return (await client.query<SessionState>(STATE, [method === 'physical'])).rows[0]!;
}

/** Returns those of the roles that cannot change the rows or sequences of the session's database. */
export async function findReaders(client: Client, roles: readonly string[]): Promise<string[]> {
  return (await client.query<{ name: string }>(READERS, [roles])).rows.map(({ name }) => name);
}
