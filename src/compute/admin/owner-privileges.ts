/**
 * Privileges that project owners get through grants, in addition to their roles (`createOwnerGroup`). They cover
 * settings and functions that Postgres reserves for superusers but that affect only the project's own databases. The
 * shim provides what Postgres cannot grant (shim/privileges/owner.c).
 *
 * None of the settings names a file or a library, changes what is written to WAL or how, or hides activity from the
 * platform.
 *
 * A cluster records its revision of these privileges in a custom setting of the owners' group. A cluster with an older
 * revision gets the missing privileges at its next start.
 */
import type { LimitFunction } from 'p-limit';
import { type Client, DatabaseError } from 'pg';
import { PRIVILEGES_REVISION } from '../../api/control.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { ADMIN_DATABASE, createOwnerGroup, OWNER_GROUP } from './admin.ts';
import { createBranchFunctions, renewBranchFunctions } from './branch-functions.ts';
import { hidePlatformSchema } from './platform-schema.ts';
import { repairGrantors } from './role-administration.ts';
import { createNodesView } from '../pgdata/compute-nodes.ts';

const MARK = `strata.rights=${PRIVILEGES_REVISION}`;

/**
 * The superuser-only Postgres settings that project owners are allowed to change. Those that a Postgres version lacks
 * are skipped.
 */
const SETTINGS = [
  'commit_delay',
  'compute_query_id',
  'deadlock_timeout',
  'event_triggers',
  'lc_messages',
  'lo_compat_privileges',
  'log_duration',
  'log_error_verbosity',
  'log_executor_stats',
  'log_lock_failures',
  'log_lock_waits',
  'log_min_duration_sample',
  'log_min_duration_statement',
  'log_min_error_statement',
  'log_parameter_max_length',
  'log_parser_stats',
  'log_planner_stats',
  'log_replication_commands',
  'log_statement',
  'log_statement_sample_rate',
  'log_statement_stats',
  'log_temp_files',
  'log_transaction_sample_rate',
  'session_replication_role',
  'temp_file_limit',
  'track_cost_delay_timing',
  'track_functions',
  'track_io_timing',
  'track_wal_io_timing',
];

/**
 * Settings of loadable libraries that project owners may change. The grant does not require the library to be loaded.
 */
const LIBRARY_SETTINGS = [
  'auto_explain.log_analyze',
  'auto_explain.log_buffers',
  'auto_explain.log_format',
  'auto_explain.log_level',
  'auto_explain.log_min_duration',
  'auto_explain.log_nested_statements',
  'auto_explain.log_parameter_max_length',
  'auto_explain.log_settings',
  'auto_explain.log_timing',
  'auto_explain.log_triggers',
  'auto_explain.log_verbose',
  'auto_explain.log_wal',
  'auto_explain.sample_rate',
  'pg_stat_statements.track',
  'pg_stat_statements.track_planning',
  'pg_stat_statements.track_utility',
  'plpgsql.variable_conflict',
];

const LIBRARY_SETTINGS_19 = ['auto_explain.log_extension_options', 'auto_explain.log_io'];

export const OWNER_SETTINGS = [...SETTINGS, ...LIBRARY_SETTINGS, ...LIBRARY_SETTINGS_19];

export const OWNER_FUNCTIONS = [
  'pg_log_backend_memory_contexts(integer)',
  'pg_log_standby_snapshot()',
  'pg_reload_conf()',
  'pg_show_replication_origin_status()',
  'pg_stat_reset()',
  'pg_stat_reset_backend_stats(integer)',
  'pg_stat_reset_replication_slot(text)',
  'pg_stat_reset_shared(text)',
  'pg_stat_reset_single_function_counters(oid)',
  'pg_stat_reset_single_table_counters(oid)',
  'pg_stat_reset_slru(text)',
  'pg_stat_reset_subscription_stats(oid)',
];

const SERVER_FUNCTIONS = `'dblink_connect_u', 'pg_file_write', 'pg_file_rename', 'pg_file_unlink'`;

/**
 * Selects the grants of an outside cluster by which a role could become a superuser, or reach the server's files or
 * programs, apart from those on built-in functions. `name` is the object, and `sql` revokes the grant.
 */
export const EXCESSIVE_GRANTS = `
  SELECT name, format('REVOKE %s ON %s FROM %s CASCADE', privilege_type, name,
           coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC')) AS sql
    FROM (SELECT 'TABLE ' || oid::regclass, relacl, relowner, 'SELECT' FROM pg_class
           WHERE oid < ${FIRST_NORMAL_OID} AND relkind = 'r'
          UNION ALL SELECT 'TABLE ' || attrelid::regclass, attacl, 10, 'SELECT' FROM pg_attribute
           WHERE attrelid < ${FIRST_NORMAL_OID} AND attacl IS NOT NULL
          UNION ALL SELECT 'SCHEMA pg_catalog', nspacl, nspowner, 'USAGE' FROM pg_namespace WHERE oid = 11
          UNION ALL SELECT 'FUNCTION ' || oid::regprocedure, proacl, proowner, '' FROM pg_proc
           WHERE proname IN (${SERVER_FUNCTIONS}) AND probin <> ''
          UNION ALL SELECT format('PARAMETER %I', parname), paracl, 10,
              CASE WHEN parname ~ '(_libraries|_path|_init|_proc)$|^postgis[.]' THEN '' ELSE 'SET' END
            FROM pg_parameter_acl
         ) AS objects (name, acl, owner, harmless), aclexplode(acl)
   WHERE grantee <> owner AND privilege_type <> harmless`;

const DEFINERS = `SELECT DISTINCT proowner AS oid FROM pg_proc
  WHERE oid >= ${FIRST_NORMAL_OID} AND prosecdef AND proowner <> 10
    AND pg_has_role(proowner, '${OWNER_GROUP}', 'USAGE')`;

/**
 * Selects the objects on which one of the roles `$1` lacks a privilege. Of the platform's objects, only those functions
 * count that every role of an ordinary project may call.
 */
const CLOSED_OBJECTS = `
  SELECT word || ' ' || (pg_identify_object(catalog, id, 0)).identity AS name
    FROM (SELECT 'TABLE', tableoid, oid, relowner, relacl, CASE relkind WHEN 'S' THEN 's' ELSE 'r' END FROM pg_class
           WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't'
          UNION ALL SELECT 'ROUTINE', tableoid, oid, proowner, proacl, 'f' FROM pg_proc WHERE proacl IS NOT NULL
          UNION ALL SELECT 'TYPE', tableoid, oid, typowner, typacl, 'T' FROM pg_type WHERE typacl IS NOT NULL
          UNION ALL SELECT 'SCHEMA', tableoid, oid, nspowner, nspacl, 'n' FROM pg_namespace
           WHERE oid >= ${FIRST_NORMAL_OID} OR current_database() <> '${ADMIN_DATABASE}'
          UNION ALL SELECT 'FOREIGN SERVER', tableoid, oid, srvowner, srvacl, 'S' FROM pg_foreign_server
          UNION ALL SELECT 'DATABASE', tableoid, oid, datdba, datacl, 'd' FROM pg_database
           WHERE datname = current_database()
         ) AS objects (word, catalog, id, owner, acl, kind), acldefault(kind::"char", owner) AS standard
   WHERE owner <> 10 AND EXISTS (SELECT FROM unnest($1::oid[]) AS definer, aclexplode(standard) AS needed
     WHERE NOT EXISTS (SELECT FROM aclexplode(coalesce(acl, standard)) AS held
       WHERE held.privilege_type = needed.privilege_type
         AND (held.grantee = 0 OR pg_has_role(definer, held.grantee, 'USAGE'))))
  UNION ALL SELECT 'ROUTINE ' || oid::regprocedure FROM pg_proc p
   WHERE proowner = 10 AND proacl IS NOT NULL AND proname NOT IN (${SERVER_FUNCTIONS})
     AND NOT has_function_privilege('${OWNER_GROUP}', oid, 'EXECUTE')
     AND NOT EXISTS (SELECT FROM pg_init_privs WHERE classoid = p.tableoid AND objoid = p.oid)
     AND (oid < ${FIRST_NORMAL_OID} OR EXISTS (SELECT FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
       WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e'
         AND extname IN (SELECT name FROM pg_available_extension_versions WHERE trusted)))`;

export const DATABASES_AT_ONCE = 8;

/**
 * Opens a session of the platform's superuser, with a search path in which user functions cannot shadow built-in ones.
 */
export type Connect = (database: string) => Promise<Client>;

/**
 * Grants any missing owner privileges. `client` must be connected to ADMIN_DATABASE. Costs one query if the cluster is
 * up to date.
 */
export async function grantOwnerPrivileges(client: Client, connect: Connect, pgVersion: PgVersion): Promise<void> {
  const marked = await client.query(
    'SELECT FROM pg_db_role_setting JOIN pg_roles AS r ON r.oid = setrole WHERE rolname = $1 AND $2 = ANY (setconfig)',
    [OWNER_GROUP, MARK],
  );
  if (marked.rowCount !== 0) return;
  await createOwnerGroup(client, pgVersion);
  if (pgVersion >= 16) await repairGrantors(client);
  await renewOwnerPrivileges(client, connect, pgVersion);
}

/**
 * Grants project owners all their privileges, even if Postgres has a record that the current set was already granted.
 * This is needed after a major upgrade, which preserves that record but loses some of the privileges.
 */
export async function renewOwnerPrivileges(client: Client, connect: Connect, pgVersion: PgVersion): Promise<void> {
  await createOwnerGroup(client, pgVersion);
  // Include template0, because new databases can be copies of it. It normally accepts no connections, so allow them
  // temporarily.
  const databases = await client.query<{ name: string }>(
    `SELECT datname AS name FROM pg_database WHERE (datallowconn AND datconnlimit <> -2) OR datname = 'template0'`,
  );
  await client.query('ALTER DATABASE template0 ALLOW_CONNECTIONS true');
  try {
    await forEachLimited(databases.rows, DATABASES_AT_ONCE, ({ name }) => connectAndGrant(connect, name));
  } finally {
    await client.query('ALTER DATABASE template0 ALLOW_CONNECTIONS false');
  }
  await grantInCluster(client, pgVersion);
}

/**
 * Grants project owners their privileges on configuration parameters, and records which revision of the owners'
 * privileges the cluster has. Call it last, after `grantInDatabase` has run in every database.
 */
export async function grantInCluster(client: Client, pgVersion: PgVersion): Promise<void> {
  const known = await client.query<{ name: string }>(
    'SELECT name FROM unnest($1::text[]) AS name WHERE current_setting(name, true) IS NOT NULL',
    [SETTINGS],
  );
  const settings = [
    ...known.rows.map(({ name }) => name),
    ...LIBRARY_SETTINGS,
    ...(pgVersion >= 19 ? LIBRARY_SETTINGS_19 : []),
  ].join(', ');
  await client.query(`GRANT SET ON PARAMETER ${settings} TO ${OWNER_GROUP};
    ALTER ROLE ${OWNER_GROUP} SET ${MARK.replace('=', ' = ')}`);
}

/**
 * Grants EXECUTE on the functions and records the grants as initial privileges, so that dumps omit them. Also creates
 * or updates the platform's schema.
 */
export async function grantInDatabase(client: Client): Promise<void> {
  await client.query(
    `WITH granted AS (
       UPDATE pg_proc
          SET proacl = coalesce(proacl, acldefault('f', proowner))
            || makeaclitem($1::regrole, proowner, 'EXECUTE', false)
        WHERE oid = ANY (ARRAY(SELECT to_regprocedure(name)::oid FROM unnest($2::text[]) AS name))
          AND NOT has_function_privilege($1, oid, 'EXECUTE')
       RETURNING oid, proacl
     ) UPDATE pg_init_privs SET initprivs = proacl FROM granted
       WHERE classoid = 'pg_proc'::regclass AND objoid = granted.oid`,
    [OWNER_GROUP, OWNER_FUNCTIONS.map((name) => `pg_catalog.${name}`)],
  );
  if (await createNodesView(client)) return createBranchFunctions(client);
  await hidePlatformSchema(client);
  await renewBranchFunctions(client);
}

/** Revokes `EXCESSIVE_GRANTS`, and returns their objects. Databases take turns, because they share parameters. */
export async function revokeExcessiveGrants(client: Client, turns: LimitFunction): Promise<string[]> {
  const { rows } = await client.query<{ name: string; sql: string }>(EXCESSIVE_GRANTS);
  if (rows.length > 0) await turns(() => client.query(rows.map(({ sql }) => sql).join(';')));
  return [...new Set(rows.map(({ name }) => name))];
}

/**
 * Grants project owners what the SECURITY DEFINER functions of former superusers would lack: revoked privileges, and
 * those of another former superuser, because memberships cannot be circular.
 */
export async function grantToDefiners(client: Client): Promise<void> {
  const definers = (await client.query<{ oid: number }>(DEFINERS)).rows.map(({ oid }) => oid);
  if (definers.length === 0) return;
  const { rows } = await client.query<{ name: string }>(CLOSED_OBJECTS, [definers]);
  // One transaction could exceed the lock table.
  for (const { name } of rows) await client.query(`GRANT ALL ON ${name} TO ${OWNER_GROUP}`);
}

/**
 * Gives the project's role the search path and the default grants of an adopted database's owner, so that a migration
 * can run as either role. `heir` stands in for the bootstrap superuser. Idempotent.
 */
export async function shareOwnerDefaults(client: Client, role: string, heir: string): Promise<void> {
  const { rows } = await client.query<{ sql: string }>(
    `WITH place AS (
       SELECT d.oid AS database, r.oid AS role, coalesce(nullif(datdba, 10), h.oid) AS model
         FROM pg_database d, pg_roles r, pg_roles h
        WHERE datname = current_database() AND NOT datistemplate AND r.rolname = $1 AND h.rolname = $2
     ), paths AS (
       INSERT INTO pg_db_role_setting SELECT database, role, ARRAY[config]
         FROM place JOIN pg_db_role_setting ON setrole = model AND setdatabase IN (0, database),
              unnest(setconfig) config
        WHERE config LIKE 'search_path=%'
          AND NOT EXISTS (SELECT FROM pg_db_role_setting WHERE setrole = role AND setdatabase IN (0, database))
        ORDER BY setdatabase DESC LIMIT 1
     ) SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %s %s GRANT %s ON %s TO %s %s', role::regrole,
         'IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace, privilege_type,
         ('{TABLES,SEQUENCES,FUNCTIONS,TYPES,SCHEMAS,LARGE OBJECTS}'::text[])[strpos('rSfTnL', defaclobjtype::text)],
         coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'), CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END) sql
       FROM place JOIN pg_default_acl ON defaclrole = model, aclexplode(defaclacl) WHERE model NOT IN (grantee, role)`,
    [role, heir],
  );
  if (rows.length > 0) await client.query(rows.map(({ sql }) => sql).join(';'));
}

async function connectAndGrant(connect: Connect, database: string): Promise<void> {
  const client = await connect(database).catch((error: unknown) => {
    // Skip a database that rejects the connection, for example because its locale is missing.
    if (error instanceof DatabaseError) return undefined;
    throw error;
  });
  if (client !== undefined) await grantInDatabase(client).finally(() => client.end());
}
