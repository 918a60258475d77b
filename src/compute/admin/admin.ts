/**
 * Operations that the platform runs in a Postgres cluster as its own superuser: managing roles and databases for the
 * control plane, and sampling activity.
 */
import { type Client, DatabaseError, escapeIdentifier, escapeLiteral } from 'pg';
import type { ActivitySample, CatalogSpec, ClusterCatalog, RoleSpec } from '../../api/control.ts';
import { FORWARD_WRITES } from '../../api/settings/read-only-settings.ts';
import type { RoleLogin } from '../../api/wake.ts';
import { DISCARDED_VERIFIER } from '../../postgres/auth/passwords.ts';
import { parseLsn } from '../../postgres/lsn.ts';
import { SerialClient } from '../../postgres/serial-client.ts';
import { digestSql } from '../../postgres/sql-text.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { ADMIN_ROLE } from '../process/settings.ts';

export interface AdminAddress {
  readonly socketDir: string;
  readonly password: string;
}

/** The group role of all project owners. It has an owner's privileges, and is never a superuser. */
export const OWNER_GROUP = 'strata_owner';
export const ADMIN_DATABASE = 'postgres';
/** application_name of the platform's own sessions. */
const ADMIN_APPLICATION = 'strata_admin';
/** Postgres' authentication_timeout. A new backend may have to fetch its catalogs from a busy pageserver. */
const CONNECT_TIMEOUT_MS = 60_000;
/**
 * The statement timeout for the platform's sessions. It is needed because a user can lock a catalog that their queries
 * need: pg_maintain lets owners run LOCK TABLE pg_authid. The client has a slightly longer timeout, in case Postgres
 * does not respond at all.
 */
const STATEMENT_TIMEOUT_MS = 20_000;
/** How much longer the platform's SQL client waits for a response than Postgres' own statement timeout. */
const ANSWER_MARGIN_MS = 2_000;
/**
 * Lock timeout of the admin session that samples a compute's activity. It limits only lock waits, because login lookups
 * and catalog reads use the same session and may be slow.
 */
const SAMPLE_LOCK_TIMEOUT_MS = 3_000;

export interface AdminSessionOptions {
  /** Settings for the session, in command-line form (`-c name=value`). */
  readonly options?: string;
  /** Disables the statement timeout, for work that grows with the user's data. Only lock waits are limited. */
  readonly isUnhurried?: boolean;
}

/**
 * Connects as the platform's superuser. Several tasks may use the session concurrently, as they do with a compute's
 * shared admin session and with the sessions of a merge.
 */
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
  client.on('error', () => {}); // ignore connection errors here, because the next query reports them
  try {
    await client.connect();
  } catch (error) {
    // Include the error's detail, which has the specifics, such as the name of a missing locale.
    if (error instanceof DatabaseError && error.detail !== undefined) {
      error.message = [`${error.message}:`, error.detail, error.hint].filter(Boolean).join(' ');
    }
    throw error;
  }
  return client;
}

/** The predefined roles that project owners are granted (https://www.postgresql.org/docs/17/predefined-roles.html). */
function ownerGrants(pgVersion: PgVersion): readonly string[] {
  const grants = ['pg_read_all_data', 'pg_write_all_data', 'pg_monitor', 'pg_signal_backend', 'pg_checkpoint'];
  if (pgVersion >= 16) grants.push('pg_create_subscription');
  if (pgVersion >= 17) grants.push('pg_maintain');
  return grants;
}

/** Predefined roles that give access to the server's files and programs, and therefore to every other project. */
export const SERVER_ROLES = ['pg_read_server_files', 'pg_write_server_files', 'pg_execute_server_program'];

/** Creates the group role of project owners. Runs once per template, and for each imported cluster. Idempotent. */
export async function createOwnerGroup(client: Client, pgVersion: PgVersion): Promise<void> {
  if (pgVersion < 16) {
    // Keep project owners from granting the roles that access the server's files and programs. Before Postgres 16, a
    // role with CREATEROLE can grant any role that is not a superuser (AddRoleMems in src/backend/commands/user.c), so
    // mark those roles as superusers. Their members gain nothing from this, because superuser status is not inherited.
    await client.query('UPDATE pg_authid SET rolsuper = true WHERE rolname = ANY ($1)', [SERVER_ROLES]);
  }
  const existing = await client.query('SELECT FROM pg_roles WHERE rolname = $1', [OWNER_GROUP]);
  if (existing.rowCount === 0) await client.query(`CREATE ROLE ${OWNER_GROUP} NOLOGIN`);
  await client.query(`GRANT ${ownerGrants(pgVersion).join(', ')} TO ${OWNER_GROUP} WITH ADMIN OPTION`);
}

/**
 * The names of the Postgres role and database in the template from which all projects branch. A new project renames
 * them as the user requested, and sets the role's password. Creating a project therefore needs no CREATE DATABASE.
 */
const TEMPLATE_ROLE = 'stratadb_owner';
const TEMPLATE_DATABASE = 'stratadb';
/** A SCRAM verifier that matches no password. Roles with this verifier belong to the platform. */
export const NO_PASSWORD =
  'SCRAM-SHA-256$4096:AAAAAAAAAAAAAAAAAAAAAA==$' +
  'AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=';
/**
 * SQL condition that matches the users' Postgres roles. It excludes built-in roles, the owner group and the platform's
 * roles that have no usable password.
 */
const USED_ROLES = `oid >= 16384 AND rolname <> '${OWNER_GROUP}' AND rolpassword IS DISTINCT FROM '${NO_PASSWORD}'`;

/**
 * Creates the owner role and the database of the template, the Postgres cluster from which all projects branch. Call
 * after `createOwnerGroup`.
 */
export async function createFirstDatabase(client: Client): Promise<void> {
  await createOwner(client, { name: TEMPLATE_ROLE, scramVerifier: NO_PASSWORD });
  await client.query(`CREATE DATABASE ${TEMPLATE_DATABASE} OWNER ${TEMPLATE_ROLE}`);
}

/** The options that follow `CREATE ROLE … LOGIN` for a project owner. */
export const OWNER_ROLE_OPTIONS = `CREATEDB CREATEROLE BYPASSRLS IN ROLE ${OWNER_GROUP}`;

export async function createOwner(client: Client, { name, scramVerifier }: RoleSpec): Promise<void> {
  const password = escapeLiteral(scramVerifier);
  await client.query(`CREATE ROLE ${escapeIdentifier(name)} LOGIN ${OWNER_ROLE_OPTIONS} PASSWORD ${password}`);
}

/** Applies the requested changes to roles and databases, and returns the resulting catalog. Idempotent. */
export async function applyCatalog(client: Client, spec: CatalogSpec): Promise<ClusterCatalog> {
  const { first, passwords, logins, inheritedSecrets } = spec;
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
    // Send the statements as one string, which Postgres runs as one transaction. The template's database and role are
    // then renamed, and the role's password is set, atomically.
    await client.query(statements.join('; '));
  }
  const updates = passwords.map(passwordUpdate);
  if (inheritedSecrets !== undefined) updates.unshift(DISCARD_PASSWORDS);
  if (updates.length > 0) await client.query(updates.join('; '));
  if (logins !== undefined) {
    const others = `SELECT rolname AS name FROM pg_roles WHERE rolcanlogin AND oid >= 16384 AND NOT rolname = ANY ($1)`;
    const { rows } = await client.query<{ name: string }>(others, [logins]);
    for (const { name } of rows) await client.query(`ALTER ROLE ${escapeIdentifier(name)} NOLOGIN`);
  }
  return readCatalog(client);
}

/**
 * Replaces the inherited passwords in one round trip. Resolves to undefined if there were none, because the cluster may
 * then be an unused copy of the template, which needs `applyCatalog`.
 */
export async function replacePasswords(
  client: Client,
  { passwords }: CatalogSpec,
): Promise<ClusterCatalog | undefined> {
  const updates = passwords.map((role) => `${passwordUpdate(role)} AND rolpassword IS DISTINCT FROM '${NO_PASSWORD}'`);
  const sql = ['BEGIN', DISCARD_PASSWORDS, ...updates, 'COMMIT', 'SELECT pg_current_wal_flush_lsn() AS lsn'].join('; ');
  const results = [await client.query<{ lsn: string }>(sql)].flat();
  if (results[1]!.rowCount === 0) return undefined;
  const lsn = parseLsn(results.at(-1)!.rows[0]!.lsn);
  return { roles: [], databases: [], isUnread: true, isolation: { lsn, passwords: [] } };
}

/** OID 10 is the platform's superuser. */
const DISCARD_PASSWORDS = `UPDATE pg_authid SET rolpassword = '${DISCARDED_VERIFIER}'
  WHERE rolpassword <> '${NO_PASSWORD}' AND oid > 10`;

/** Sets the role's password. Resolves to false if the role does not exist. */
export async function setPassword(client: Client, role: RoleSpec): Promise<boolean> {
  return (await client.query(passwordUpdate(role))).rowCount !== 0;
}

/** ALTER ROLE would be slower, because it runs all SCRAM iterations to check that the password is not empty. */
function passwordUpdate({ name, scramVerifier }: RoleSpec): string {
  const password = scramVerifier === '' ? 'NULL' : escapeLiteral(scramVerifier);
  return `UPDATE pg_authid SET rolcanlogin = true, rolpassword = ${password} WHERE rolname = ${escapeLiteral(name)}`;
}

function passwordStatement({ name, scramVerifier }: RoleSpec): string {
  return `ALTER ROLE ${escapeIdentifier(name)} LOGIN PASSWORD ${escapeLiteral(scramVerifier)}`;
}

/**
 * Selects the user's Postgres roles and databases. It omits databases that admit only superusers (datconnlimit = 0),
 * and those left by an interrupted DROP DATABASE (-2). It also omits the project template's role and database, which
 * older projects did not rename and still have besides their own.
 */
const CATALOG_QUERY = `
  SELECT (SELECT json_agg(json_build_array(rolname, coalesce(rolpassword, ''), rolcanlogin) ORDER BY rolname)
            FROM pg_authid WHERE ${USED_ROLES}) AS roles,
         (SELECT json_agg(json_build_array(datname, pg_database.oid::int8, CASE WHEN datdba <> 10 THEN rolname END)
                          ORDER BY datistemplate, datname = '${ADMIN_DATABASE}', pg_database.oid)
            FROM pg_database JOIN pg_authid ON pg_authid.oid = datdba
           WHERE datallowconn AND datconnlimit NOT IN (0, -2) AND datname NOT IN ('template0', 'template1')
             AND rolpassword IS DISTINCT FROM '${NO_PASSWORD}') AS databases`;

/**
 * Reads the Postgres roles and databases. Uses one prepared statement for speed, because every new branch waits for the
 * result.
 */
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

/**
 * SQL for the Postgres role that a session switches to at login because of `ALTER ROLE … SET role` or a similar
 * default. It selects nothing if the login role is not allowed to switch to that role.
 */
const DEFAULT_ROLE = `
  SELECT string_agg(target.oid::text, ',') FROM unnest(setconfig) AS setting, pg_authid AS target
   WHERE setting LIKE 'role=%' AND target.rolname = substr(setting, 6)::name
     AND pg_has_role(r.oid, target.oid,
                     CASE WHEN current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END)`;
const SETTINGS_TEXT = `string_agg(concat(s, (${DEFAULT_ROLE})), ';' ORDER BY setdatabase, setrole)`;

/**
 * Selects what a login needs to know about a role and a database. `dathasloginevt` is read through to_jsonb, because
 * the column exists only from Postgres 17 on.
 */
const ROLE_QUERY = `
  SELECT CASE WHEN rolvaliduntil < now() THEN NULL ELSE rolpassword END AS verifier,
         coalesce(rolvaliduntil BETWEEN now() AND now() + interval '2 s', false) AS expires_soon,
         coalesce(rolcanlogin AND datallowconn AND has_database_privilege(r.oid, d.oid, 'CONNECT'), false)
           AS is_admitted,
         (SELECT coalesce(${digestSql(SETTINGS_TEXT)}, '')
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

/**
 * Samples a compute's activity. Every process with a user's role counts as a client, including background workers such
 * as pg_cron jobs. A session that has not authenticated yet has no role, and does not count. Sessions of the platform's
 * superuser (OID 10) count only during a transaction.
 */
const ACTIVITY_QUERY = `
  SELECT count(*) FILTER (WHERE usesysid <> 10
           OR backend_type IN ('client backend', 'walsender')
             AND xact_start IS NOT NULL AND pid <> pg_backend_pid())::int AS clients,
         count(*) FILTER (WHERE usesysid <> 10 AND backend_type = 'client backend'
           AND state = 'active')::int AS queries,
         (SELECT coalesce(array_agg(subname::text ORDER BY subname), '{}')
            FROM pg_subscription WHERE subenabled) AS subscriptions,
         count(*) FILTER (WHERE backend_type = 'autovacuum worker')::int AS autovacuum,
         (SELECT sum(sessions) FROM pg_stat_database)::text AS sessions,
         (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END)::text AS lsn
    FROM pg_stat_activity`;

/** Samples a compute's activity over one long-lived session. */
export class ActivityMonitor {
  readonly #client: Client;
  #sessions: string | undefined;
  #lastVisitMs: number | undefined;
  #isPrepared = false;

  constructor(client: Client) {
    this.#client = client;
  }

  /**
   * Call when the platform itself has opened and closed a session, so that the next sample does not mistake that
   * session for client activity.
   */
  ignoreSession(): void {
    if (this.#sessions !== undefined) this.#sessions = String(BigInt(this.#sessions) + 1n);
  }

  async sample(): Promise<ActivitySample> {
    if (!this.#isPrepared) await this.#client.query(`SET lock_timeout = ${SAMPLE_LOCK_TIMEOUT_MS}`);
    this.#isPrepared = true;
    const { rows } = await this.#client.query<{
      clients: number;
      queries: number;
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
      isRunningQuery: row.queries > 0,
      subscriptionNames: row.subscriptions,
      autovacuumWorkerCount: row.autovacuum,
      lsn: row.lsn,
      ...(this.#lastVisitMs === undefined ? {} : { lastVisitMs: this.#lastVisitMs }),
    };
  }
}
