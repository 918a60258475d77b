/**
 * What the platform does inside a cluster as its own superuser: roles and databases that the control plane asks for, and a look at who is active.
 */
import { type Client, DatabaseError, escapeIdentifier, escapeLiteral } from 'pg';
import type { ActivitySample, CatalogSpec, ClusterCatalog, RoleSpec } from '../../api/control.ts';
import { FORWARD_WRITES } from '../../api/settings/read-only-settings.ts';
import type { RoleLogin } from '../../api/wake.ts';
import { SerialClient } from '../../postgres/serial-client.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { ADMIN_ROLE } from '../process/settings.ts';

export interface AdminAddress {
  readonly socketDir: string;
  readonly password: string;
}

/** Group of every role that owns a project: the rights of an owner, never a superuser's. */
export const OWNER_GROUP = 'strata_owner';
export const ADMIN_DATABASE = 'postgres';
/** application_name of the platform's own sessions. */
const ADMIN_APPLICATION = 'strata_admin';
/** Postgres' authentication_timeout. A new backend may have to fetch its catalogs from a busy pageserver. */
const CONNECT_TIMEOUT_MS = 60_000;
/**
 * A user may hold a lock on a catalog that our queries need (LOCK TABLE pg_authid is an owner's right by pg_maintain): Postgres gives up first, and
 * when it does not answer at all, we do.
 */
const STATEMENT_TIMEOUT_MS = 20_000;
/** Beyond what was to be Postgres' own timeout. */
const ANSWER_MARGIN_MS = 2_000;
/** Of the session that samples the activity. Logins and reads of the catalog share it, and may be slow. */
const SAMPLE_LOCK_TIMEOUT_MS = 3_000;

export interface AdminSessionOptions {
  /** Settings of the session, as on a command line. */
  readonly options?: string;
  /** For work that grows with the user's data: only its waits for locks have a time limit. */
  readonly isUnhurried?: boolean;
}

/** Several tasks may use the session at once, as they do with a compute's kept session and with the sessions of a merge. */
export async function connectAdmin(
  address: AdminAddress,
  database = ADMIN_DATABASE,
  { options = '', isUnhurried = false }: AdminSessionOptions = {},
): Promise<Client> {
  const client = new SerialClient({
    host: address.socketDir,
    user: ADMIN_ROLE,
    password: address.password,
    database,
    application_name: ADMIN_APPLICATION,
    connectionTimeoutMillis: CONNECT_TIMEOUT_MS,
    ...(isUnhurried
      ? { options: `${options} -c statement_timeout=0`, lock_timeout: STATEMENT_TIMEOUT_MS }
      : { options, statement_timeout: STATEMENT_TIMEOUT_MS, query_timeout: STATEMENT_TIMEOUT_MS + ANSWER_MARGIN_MS }),
  });
  client.on('error', () => {}); // the next query on it reports the loss
  try {
    await client.connect();
  } catch (error) {
    // The detail has the values: which locale this machine lacks, for example.
    if (error instanceof DatabaseError && error.detail !== undefined) {
      error.message = [`${error.message}:`, error.detail, error.hint].filter(Boolean).join(' ');
    }
    throw error;
  }
  return client;
}

/** Predefined roles that the owner of a project is given (https://www.postgresql.org/docs/17/predefined-roles.html). */
function ownerGrants(pgVersion: PgVersion): readonly string[] {
  const grants = ['pg_read_all_data', 'pg_write_all_data', 'pg_monitor', 'pg_signal_backend', 'pg_checkpoint'];
  if (pgVersion >= 16) grants.push('pg_create_subscription');
  if (pgVersion >= 17) grants.push('pg_maintain');
  return grants;
}

/** Predefined roles by which files and programs of the server are reached, and so those of every other project. */
export const SERVER_ROLES = ['pg_read_server_files', 'pg_write_server_files', 'pg_execute_server_program'];

/** The group of owners; once per template, and for a cluster that comes from elsewhere. Repeatable. */
export async function createOwnerGroup(client: Client, pgVersion: PgVersion): Promise<void> {
  if (pgVersion < 16) {
    // Before 16 whoever may create roles may grant any role that is no superuser's (AddRoleMems in src/backend/commands/user.c). Being a superuser is not
    // inherited: this keeps the roles from being granted, and gives nothing to anybody.
    await client.query('UPDATE pg_authid SET rolsuper = true WHERE rolname = ANY ($1)', [SERVER_ROLES]);
  }
  const existing = await client.query('SELECT FROM pg_roles WHERE rolname = $1', [OWNER_GROUP]);
  if (existing.rowCount === 0) await client.query(`CREATE ROLE ${OWNER_GROUP} NOLOGIN`);
  await client.query(`GRANT ${ownerGrants(pgVersion).join(', ')} TO ${OWNER_GROUP} WITH ADMIN OPTION`);
}

/**
 * The role and the database of the template. In each project they get the names that were asked for, and the role its password; so no database is
 * ever created in a cluster that somebody has used.
 */
const TEMPLATE_ROLE = 'stratadb_owner';
const TEMPLATE_DATABASE = 'stratadb';
/** A verifier that no password fits. Roles that have it are the platform's. */
export const NO_PASSWORD =
  'SCRAM-SHA-256$4096:AAAAAAAAAAAAAAAAAAAAAA==$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=';
/** Roles that somebody may have logged in as. */
const USED_ROLES = `oid >= 16384 AND rolname <> '${OWNER_GROUP}' AND rolpassword IS DISTINCT FROM '${NO_PASSWORD}'`;

/** In the template, after createOwnerGroup. */
export async function createFirstDatabase(client: Client): Promise<void> {
  await createOwner(client, { name: TEMPLATE_ROLE, scramVerifier: NO_PASSWORD });
  await client.query(`CREATE DATABASE ${TEMPLATE_DATABASE} OWNER ${TEMPLATE_ROLE}`);
}

/** After `CREATE ROLE … LOGIN`. */
export const OWNER_RIGHTS = `CREATEDB CREATEROLE BYPASSRLS IN ROLE ${OWNER_GROUP}`;

export async function createOwner(client: Client, { name, scramVerifier }: RoleSpec): Promise<void> {
  const password = escapeLiteral(scramVerifier);
  await client.query(`CREATE ROLE ${escapeIdentifier(name)} LOGIN ${OWNER_RIGHTS} PASSWORD ${password}`);
}

/** Does what was asked for, and says what there is then. Repeatable. */
export async function applyCatalog(client: Client, { first, passwords, logins }: CatalogSpec): Promise<ClusterCatalog> {
  const used = await client.query(`SELECT FROM pg_authid WHERE ${USED_ROLES} LIMIT 1`);
  if (first !== undefined && used.rowCount === 0) {
    const { role, databaseName } = first;
    const statements = [
      ...(databaseName === TEMPLATE_DATABASE
        ? []
        : [`ALTER DATABASE ${TEMPLATE_DATABASE} RENAME TO ${escapeIdentifier(databaseName)}`]),
      ...(role.name === TEMPLATE_ROLE ? [] : [`ALTER ROLE ${TEMPLATE_ROLE} RENAME TO ${escapeIdentifier(role.name)}`]),
      passwordStatement(role),
    ];
    await client.query(statements.join('; ')); // One string is one transaction: the cluster is the template until all of it is done.
  }
  for (const role of passwords) await setPassword(client, role);
  if (logins !== undefined) {
    const others = `SELECT rolname AS name FROM pg_roles WHERE rolcanlogin AND oid >= 16384 AND NOT rolname = ANY ($1)`;
    const { rows } = await client.query<{ name: string }>(others, [logins]);
    for (const { name } of rows) await client.query(`ALTER ROLE ${escapeIdentifier(name)} NOLOGIN`);
  }
  return readCatalog(client);
}

/** Resolves to whether there is such a role. */
export async function setPassword(client: Client, role: RoleSpec): Promise<boolean> {
  const existing = await client.query('SELECT FROM pg_roles WHERE rolname = $1', [role.name]);
  if (existing.rowCount === 0) return false;
  await client.query(passwordStatement(role));
  return true;
}

function passwordStatement({ name, scramVerifier }: RoleSpec): string {
  return `ALTER ROLE ${escapeIdentifier(name)} LOGIN PASSWORD ${escapeLiteral(scramVerifier)}`;
}

/** datconnlimit 0 keeps all out but superusers, -2 means that a DROP DATABASE was interrupted. Projects of before the template's were renamed have those beside their own. */
const CATALOG_QUERY = `
  SELECT (SELECT json_agg(json_build_array(rolname, coalesce(rolpassword, ''), rolcanlogin) ORDER BY rolname) FROM pg_authid WHERE ${USED_ROLES}) AS roles,
         (SELECT json_agg(json_build_array(datname, pg_database.oid::int8, CASE WHEN datdba <> 10 THEN rolname END)
                          ORDER BY datistemplate, datname = '${ADMIN_DATABASE}', pg_database.oid)
            FROM pg_database JOIN pg_authid ON pg_authid.oid = datdba
           WHERE datallowconn AND datconnlimit NOT IN (0, -2) AND datname NOT IN ('template0', 'template1')
             AND rolpassword IS DISTINCT FROM '${NO_PASSWORD}') AS databases`;

/** By one prepared statement: each new branch waits for it. */
export async function readCatalog(client: Client): Promise<ClusterCatalog> {
  const { rows } = await client.query<{
    roles: [name: string, scramVerifier: string, canLogIn: boolean][] | null;
    databases: [name: string, oid: number, ownerName: string | null][] | null;
  }>({ name: 'catalog', text: CATALOG_QUERY });
  const { roles, databases } = rows[0]!;
  return {
    roles: (roles ?? []).map(([name, scramVerifier, canLogIn]) => ({
      ...{ name, scramVerifier },
      ...(canLogIn ? {} : { cannotLogIn: true }),
    })),
    databases: (databases ?? []).map(([name, oid, ownerName]) => ({
      ...{ name, oid },
      ...(ownerName === null ? {} : { ownerName }),
    })),
  };
}

/** A default `role` applies only while the role that logs in may switch to it. */
const DEFAULT_ROLE = `
  SELECT string_agg(target.oid::text, ',') FROM unnest(setconfig) AS setting, pg_authid AS target
   WHERE setting LIKE 'role=%' AND target.rolname = substr(setting, 6)::name
     AND pg_has_role(r.oid, target.oid, CASE WHEN current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END)`;

/** `dathasloginevt` exists since Postgres 17. */
const ROLE_QUERY = `
  SELECT CASE WHEN rolvaliduntil < now() THEN NULL ELSE rolpassword END AS verifier,
         coalesce(rolvaliduntil BETWEEN now() AND now() + interval '2 s', false) AS expires_soon,
         coalesce(rolcanlogin AND datallowconn AND has_database_privilege(r.oid, d.oid, 'CONNECT'), false) AS is_admitted,
         (SELECT coalesce(md5(string_agg(concat(s, (${DEFAULT_ROLE})), ';' ORDER BY setdatabase, setrole)), '')
            FROM pg_db_role_setting AS s WHERE setrole IN (0, r.oid) AND setdatabase IN (0, d.oid)) AS settings_id,
         r.oid AS role_oid, d.oid AS database_oid, ARRAY[rolconnlimit, datconnlimit] AS connection_limits,
         coalesce(to_jsonb(d) ->> 'dathasloginevt' = 'true', false) AS has_login_triggers,
         current_setting('max_connections')::int AS max_connections,
         pg_is_in_recovery() AND current_setting('${FORWARD_WRITES}', true) IS NOT DISTINCT FROM 'on' AS forwards_writes
    FROM (SELECT) AS one LEFT JOIN pg_authid AS r ON rolname = $1 LEFT JOIN pg_database AS d ON datname = $2`;

export async function readRoleLogin(client: Client, user: string, database: string): Promise<RoleLogin> {
  const { rows } = await client.query<{
    verifier: string | null;
    expires_soon: boolean;
    is_admitted: boolean;
    settings_id: string;
    role_oid: number | null;
    database_oid: number | null;
    connection_limits: (number | null)[];
    has_login_triggers: boolean;
    max_connections: number;
    forwards_writes: boolean;
  }>({ name: 'role login', text: ROLE_QUERY, values: [user, database] });
  const found = rows[0]!;
  return {
    verifier: found.verifier ?? undefined,
    expiresSoon: found.expires_soon,
    isAdmitted: found.is_admitted,
    settingsId: found.settings_id,
    roleOid: found.role_oid ?? undefined,
    databaseOid: found.database_oid ?? undefined,
    connectionLimits: found.connection_limits,
    hasLoginTriggers: found.has_login_triggers,
    maxConnections: found.max_connections,
    forwardsWrites: found.forwards_writes,
  };
}

/** Role 10 is the platform's own. Who has not proved a password yet has no role. A library's worker that has a user's is at work for him: a job of pg_cron. */
const ACTIVITY_QUERY = `
  SELECT count(*) FILTER (WHERE usesysid <> 10
           OR backend_type IN ('client backend', 'walsender') AND xact_start IS NOT NULL AND pid <> pg_backend_pid())::int AS clients,
         (SELECT coalesce(array_agg(subname::text ORDER BY subname), '{}') FROM pg_subscription WHERE subenabled) AS subscriptions,
         count(*) FILTER (WHERE backend_type = 'autovacuum worker')::int AS autovacuum,
         (SELECT sum(sessions) FROM pg_stat_database)::text AS sessions,
         (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END)::text AS lsn
    FROM pg_stat_activity`;

/** Samples over one kept session. */
export class ActivityMonitor {
  readonly #client: Client;
  #sessions: string | undefined;
  #lastVisitMs: number | undefined;
  #isPrepared = false;

  constructor(client: Client) {
    this.#client = client;
  }

  /** Excludes one session, which the platform opened and closed since the last sample, from the count of visits. */
  ignoreSession(): void {
    if (this.#sessions !== undefined) this.#sessions = String(BigInt(this.#sessions) + 1n);
  }

  async sample(): Promise<ActivitySample> {
    if (!this.#isPrepared) await this.#client.query(`SET lock_timeout = ${SAMPLE_LOCK_TIMEOUT_MS}`);
    this.#isPrepared = true;
    const { rows } = await this.#client.query<{
      clients: number;
      subscriptions: string[];
      autovacuum: number;
      sessions: string | null;
      lsn: string;
    }>({ name: 'activity', text: ACTIVITY_QUERY });
    const row = rows[0];
    if (row === undefined) throw new Error('the activity query returned no row');
    const sessions = row.sessions ?? '0';
    if (this.#sessions !== undefined && this.#sessions !== sessions) this.#lastVisitMs = Date.now();
    this.#sessions = sessions;
    return {
      clientCount: row.clients,
      subscriptionNames: row.subscriptions,
      autovacuumWorkerCount: row.autovacuum,
      lsn: row.lsn,
      ...(this.#lastVisitMs === undefined ? {} : { lastVisitMs: this.#lastVisitMs }),
    };
  }
}
