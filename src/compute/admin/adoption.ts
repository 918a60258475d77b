/**
 * Adoption turns an imported cluster into one that the platform manages. The imported cluster's superusers were
 * ordinary users. Afterwards, the only superuser is the platform's role (ADMIN_ROLE), and every client of the proxy has
 * at most a project owner's privileges.
 *
 * First, in single-user mode, because the platform cannot connect yet (`prepareAdoption`):
 * - The bootstrap superuser (OID 10, usually `postgres`) cannot be demoted, so it becomes the platform's role, with the
 *   platform's password. In the same transaction, a new non-superuser role, the *heir*, takes over its name, password,
 *   settings and memberships.
 *
 * Then, over connections of the platform's role (`adoptCluster`):
 * - Every other superuser is demoted. The demoted roles, the heir and the project's owner get an owner's privileges
 *   (OWNER_GROUP). The project's owner also becomes a member of all existing roles. Owners can revoke the memberships
 *   that superusers granted (role-administration.ts).
 * - All memberships in the roles that reach the server's files and programs are revoked, and so are non-default
 *   privileges on built-in functions and `EXCESSIVE_GRANTS`.
 * - In each database, user objects that the bootstrap superuser owned are reassigned to the heir. The same session
 *   grants the owners' privileges (owner-privileges.ts), because a new session costs more than those statements.
 *
 * Every step is idempotent. Adoption runs at each start until the control plane has recorded that it completed.
 */
import { existsSync } from 'node:fs';
import { basename, isAbsolute, join } from 'node:path';
import pLimit from 'p-limit';
import { type Client, escapeIdentifier, escapeLiteral } from 'pg';
import type { AdoptionReport, RoleSpec } from '../../api/control.ts';
import { deduplicatesBpchar } from '../../api/settings/pg-builds.ts';
import { allDone, forEachLimited } from '../../base/concurrency/all-done.ts';
import { StrataError } from '../../base/errors.ts';
import { scramVerifier } from '../../postgres/auth/passwords.ts';
import { noteLinks } from '../../postgres/catalog/imported-links.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { ADMIN_DATABASE, createOwner, createOwnerGroup, OWNER_GROUP, SERVER_ROLES, setPassword } from './admin.ts';
import { restoreDependentOwners } from './extension-owners.ts';
import { isMissingLocale } from './inherited-secrets.ts';
import {
  type Connect,
  DATABASES_AT_ONCE,
  grantInCluster,
  grantInDatabase,
  grantToDefiners,
  revokeExcessiveGrants,
  shareOwnerDefaults,
} from './owner-privileges.ts';
import { type Reassignment, readOwnedColumns, reassignOwned, replaceSharedReferences } from './reassign-owned.ts';
import { grantUnlessCircular, letOwnersManageRoles, repairGrantors } from './role-administration.ts';
import { cutClusterTies, cutDatabaseTies, deactivateJobs, listPrepared } from './source-ties.ts';
import { ADMIN_ROLE } from '../process/settings.ts';
import { runSingleUser, type SingleUserOptions } from '../process/single-user.ts';

/**
 * Adoption of an imported cluster stores a comment on the platform's superuser (COMMENT ON ROLE). It consists of this
 * prefix and the name of the role that takes over the bootstrap superuser's objects.
 */
const HEIR_PREFIX = 'superuser of the platform; heir of what it owned: ';
/** The COMMENT ON ROLE text that is set on the owner group to mark an imported cluster's adoption as complete. */
const ADOPTED = 'group of owners; the cluster was adopted';
/** This database has no user objects to reassign, so adoption only grants the project owners' privileges in it. */
const PRISTINE_DATABASE = 'template0';
/** The maximum number of names listed in one message of the report on adopting an imported cluster. */
const NAMES_SHOWN = 8;
/**
 * The OIDs of the roles that adoption creates in a child of a followed branch. Each child is adopted separately, and
 * comparisons of children match roles by OID.
 */
const COPY_OIDS = { heir: 2_000_000_001, group: 2_000_000_002, owner: 2_000_000_003 };
/**
 * The settings of adoption's sessions. Only adoption's last commit waits for the disk, which also makes all earlier WAL
 * durable. After a crash before that commit, the cluster is not marked as adopted, so the adoption is repeated. The
 * lock timeout is needed although no client is connected, because prepared transactions keep their locks.
 */
const QUICK_SESSION = `SET synchronous_commit = off; SET check_function_bodies = off; SET jit = off;
  SET lock_timeout = '2s'`;
/** Settings for adoption's single-user session. It touches few pages, and its shutdown flushes the WAL. */
const SINGLE_USER_SETTINGS = {
  search_path: 'pg_catalog',
  shared_buffers: '8MB',
  synchronous_commit: 'off',
  jit: 'off',
};

const IS_ADOPTED = `EXISTS (SELECT FROM pg_shdescription JOIN pg_authid AS r ON r.oid = objoid AND r.tableoid = classoid
  WHERE rolname = '${OWNER_GROUP}' AND description = '${ADOPTED}')`;
const STATE = `SELECT ${IS_ADOPTED} AS "isAdopted",
  (SELECT rolname FROM pg_shdescription JOIN pg_authid AS r ON r.tableoid = classoid
    WHERE objoid = 10 AND rolname = substr(description, ${HEIR_PREFIX.length + 1})) AS heir`;

/**
 * Turns the bootstrap superuser into the platform's role, with the platform's password. The cluster must not be
 * running, and is left cleanly shut down. `jobDatabase` is where a preloaded pg_cron looks for its jobs.
 */
export async function prepareAdoption(
  options: Omit<SingleUserOptions, 'database'>,
  adminPassword: string,
  isCopy = false,
  jobDatabase?: string,
): Promise<void> {
  const questions = [
    'SELECT rolname::text AS bootstrap FROM pg_authid WHERE oid = 10',
    `SELECT 'yes' AS taken FROM pg_authid WHERE rolname = '${ADMIN_ROLE}' AND oid <> 10`,
    `SELECT 'yes' AS admin_database FROM pg_database WHERE datname = '${ADMIN_DATABASE}'`,
  ];
  if (isCopy && jobDatabase !== undefined) {
    const name = escapeLiteral(jobDatabase);
    questions.push(`SELECT 'yes' AS job_database FROM pg_database WHERE datname = ${name} AND NOT ${IS_ADOPTED}`);
  }
  const adminVerifier = await scramVerifier(adminPassword);
  const session = { ...options, database: 'template1', settings: SINGLE_USER_SETTINGS };
  const { values, complaints } = await runSingleUser(session, questions, (answers) =>
    takeOverSql(new Map(answers), adminVerifier, isCopy),
  );
  const found = new Map(values);
  if (!found.has('bootstrap')) throw new StrataError('bad-request', 'the cluster has no bootstrap superuser (oid 10)');
  if (found.has('taken')) {
    const why = `the cluster has a role ${ADMIN_ROLE}, but Strata reserves that name`;
    throw new StrataError('bad-request', `${why}: rename it (ALTER ROLE … RENAME TO …) before the import`);
  }
  if (!found.has('done')) {
    throw new StrataError('internal', `the cluster could not be adopted: ${complaints.join('; ')}`);
  }
  if (found.has('job_database')) await deactivateJobs({ ...options, database: jobDatabase! });
}

/** Returns the statements for `prepareAdoption`, or none if the cluster cannot be adopted. */
function takeOverSql(found: ReadonlyMap<string, string>, adminVerifier: string, isCopy: boolean): string[] {
  const bootstrap = found.get('bootstrap');
  if (bootstrap === undefined || found.has('taken')) return [];
  return [
    ...(bootstrap === ADMIN_ROLE ? [] : [createHeirSql(bootstrap, isCopy)]),
    // These statements are joined into one string, so that they run in one transaction.
    [
      `UPDATE pg_authid SET rolcanlogin = true, rolsuper = true, rolreplication = true, rolvaliduntil = 'infinity',
         rolconnlimit = -1, rolpassword = ${escapeLiteral(adminVerifier)} WHERE oid = 10`,
      `ALTER ROLE ${ADMIN_ROLE} RESET ALL`,
      // Fix the search path, so that the platform's superuser never calls a user's function in place of a built-in one.
      `ALTER ROLE ${ADMIN_ROLE} SET search_path = pg_catalog, pg_temp`,
      `UPDATE pg_database SET datallowconn = true, datconnlimit = -1 WHERE datname = '${ADMIN_DATABASE}'`,
    ].join('; '),
    ...(found.has('admin_database') ? [] : [`CREATE DATABASE ${ADMIN_DATABASE} TEMPLATE template0`]),
    `SELECT 'yes' AS done FROM pg_authid
      WHERE oid = 10 AND rolname = '${ADMIN_ROLE}' AND rolpassword LIKE 'SCRAM-%'
      AND EXISTS (SELECT FROM pg_database WHERE datname = '${ADMIN_DATABASE}')`,
  ];
}

/**
 * Returns the SQL that renames the bootstrap superuser and creates an ordinary role with its old name. It is one
 * transaction, so that a role with that name always exists.
 */
function createHeirSql(bootstrap: string, isCopy: boolean): string {
  const heir = escapeIdentifier(bootstrap);
  const heirOid = `(SELECT oid FROM pg_authid WHERE rolname = ${escapeLiteral(bootstrap)})`;
  return [
    `UPDATE pg_authid SET rolname = '${ADMIN_ROLE}' WHERE oid = 10`,
    `CREATE ROLE ${heir} LOGIN CREATEDB CREATEROLE BYPASSRLS`,
    ...(isCopy ? [setOidSql(bootstrap, COPY_OIDS.heir)] : []),
    `UPDATE pg_authid AS heir
        SET rolpassword = old.rolpassword, rolvaliduntil = old.rolvaliduntil, rolcanlogin = old.rolcanlogin
       FROM pg_authid AS old WHERE old.oid = 10 AND heir.rolname = ${escapeLiteral(bootstrap)}`,
    `UPDATE pg_db_role_setting SET setrole = ${heirOid} WHERE setrole = 10`,
    `UPDATE pg_auth_members SET roleid = ${heirOid} WHERE roleid = 10`,
    `UPDATE pg_auth_members SET member = ${heirOid} WHERE member = 10`,
    `COMMENT ON ROLE ${ADMIN_ROLE} IS ${escapeLiteral(HEIR_PREFIX + bootstrap)}`,
  ].join('; ');
}

/** Returns the SQL that gives a role this OID, if it is free. Nothing may refer to the role yet. */
function setOidSql(name: string, oid: number): string {
  return `UPDATE pg_authid SET oid = ${oid}
    WHERE rolname = ${escapeLiteral(name)} AND NOT EXISTS (SELECT FROM pg_authid WHERE oid = ${oid})`;
}

async function createWithOid(client: Client, name: string, oid: number): Promise<void> {
  const existing = await client.query('SELECT FROM pg_roles WHERE rolname = $1', [name]);
  if (existing.rowCount === 0) await client.query(`CREATE ROLE ${escapeIdentifier(name)}; ${setOidSql(name, oid)}`);
}

export interface AdoptOptions {
  /** A session of the platform's role in ADMIN_DATABASE. */
  readonly client: Client;
  readonly connect: Connect;
  readonly pgVersion: PgVersion;
  /** The project's owner role. It is created if it does not exist, and otherwise gets this password. */
  readonly owner: RoleSpec;
  /**
   * True if the cluster is a child of a followed branch, and thus a copy of a server that is still in production
   * (source-ties.ts). A client is waiting for the adoption, so checks that only add notes to the report are skipped.
   */
  readonly isCopy?: boolean;
  /** Runs in each database, when its objects have their owners. Returns notes. */
  readonly configureDatabase?: (client: Client, name: string) => Promise<string[]>;
  /** Runs when the owner has its privileges, before the adoption is marked as complete. Returns notes. */
  readonly configure?: (client: Client) => Promise<string[]>;
}

/**
 * Revokes from an imported cluster's roles all privileges beyond a project owner's, and gives former superusers an
 * owner's privileges. Resolves to undefined if the cluster was adopted before.
 */
export async function adoptCluster(options: AdoptOptions): Promise<AdoptionReport | undefined> {
  const { client, pgVersion, owner } = options;
  // Skip a Postgres cluster that has already been adopted. A second adoption would undo changes made with SQL since
  // the first. The marker is stored in the cluster itself, so the check also works on point-in-time branches.
  const { rows } = await client.query<{ isAdopted: boolean; heir: string | null }>(STATE);
  const { isAdopted, heir } = rows[0]!;
  if (isAdopted) return undefined;
  await client.query(QUICK_SESSION);
  if (options.isCopy) await cutClusterTies(client);
  const { rows: databases } = await client.query<DatabaseFound>(DATABASES);
  const notes: string[] = [];
  // Adopt the roles in the background, so that the connections to the databases can open meanwhile.
  const ready = (async (): Promise<Reassignment> => {
    notes.push(...(await adoptRoles(options, heir ?? undefined)));
    await reassignDatabases(client, databases, heir ?? owner.name);
    return { heir: heir ?? owner.name, columns: await readOwnedColumns(client), turns: pLimit(1) };
  })();
  const adopting = adoptDatabases(options, databases, ready);
  await allDone([ready, adopting]);
  notes.push(...(await adopting));
  const reassignment = await ready;
  await replaceSharedReferences(client, reassignment);
  if (pgVersion >= 16) await repairGrantors(client);
  await grantInCluster(client, pgVersion);
  notes.push(...((await options.configure?.(client)) ?? []));
  // The platform remains the owner of ADMIN_DATABASE. The imported cluster may have user tables there, so grant access
  // to the heir.
  const name = escapeIdentifier(reassignment.heir);
  const hasPublic = (await client.query(`SELECT FROM pg_namespace WHERE nspname = 'public'`)).rowCount !== 0;
  await client.query(`RESET ALL; GRANT ALL ON DATABASE ${ADMIN_DATABASE} TO ${name};
    ${hasPublic ? `GRANT ALL ON SCHEMA public TO ${name};` : ''}
    COMMENT ON ROLE ${OWNER_GROUP} IS '${ADOPTED}'`);
  return { notes };
}

async function adoptRoles(options: AdoptOptions, heir: string | undefined): Promise<string[]> {
  const { client, pgVersion, owner, isCopy } = options;
  if (isCopy) {
    await createWithOid(client, OWNER_GROUP, COPY_OIDS.group);
    await createWithOid(client, owner.name, COPY_OIDS.owner);
  }
  const notes = await revokeServerRoles(client);
  await createOwnerGroup(client, pgVersion);
  const owners = await demoteSuperusers(client, heir);
  if (owners.length > 0)
    notes.push(`these roles are no longer superusers and have the privileges of a project owner: ${list(owners)}`);
  if (pgVersion >= 16) notes.push(...(await revokeLimitedMemberships(client, owners)));
  if (!(await setPassword(client, owner))) await createOwner(client, owner);
  await grantOwnerRoles(client, [...new Set([...owners, owner.name])], pgVersion);
  if (pgVersion >= 16) await letOwnersManageRoles(client);
  if (!isCopy) notes.push(...(await checkRoles(client, owner.name)));
  return notes;
}

/**
 * Revokes memberships in the roles that can access the server's files and programs. Returns a message for the user
 * about each revocation.
 */
async function revokeServerRoles(client: Client): Promise<string[]> {
  const notes: string[] = [];
  const members = await client.query<{ role: string; member: string }>(
    `SELECT role.rolname AS role, member.rolname AS member FROM pg_auth_members
       JOIN pg_roles AS role ON role.oid = roleid JOIN pg_roles AS member ON member.oid = member
      WHERE role.rolname = ANY ($1)`,
    [SERVER_ROLES],
  );
  for (const { role, member } of members.rows) {
    await client.query(`REVOKE ${escapeIdentifier(role)} FROM ${escapeIdentifier(member)} CASCADE`);
    notes.push(`${member} is no longer a member of ${role}, which grants access to the server's files or programs`);
  }
  return notes;
}

/**
 * Demotes all superusers except the platform's. Returns their names, and that of the role that replaces the bootstrap
 * superuser. Predefined roles that `createOwnerGroup` marks as superusers before Postgres 16 are skipped.
 */
async function demoteSuperusers(client: Client, heir: string | undefined): Promise<string[]> {
  const { rows } = await client.query<{ rolname: string }>(
    'SELECT rolname FROM pg_authid WHERE rolsuper AND oid <> 10 AND oid >= $1 ORDER BY oid',
    [FIRST_NORMAL_OID],
  );
  const names = rows.map(({ rolname }) => rolname);
  for (const name of names) await client.query(`ALTER ROLE ${escapeIdentifier(name)} NOSUPERUSER`);
  return heir === undefined ? names : [heir, ...names];
}

/**
 * Prevents members of former superuser roles from gaining privileges through the import. It revokes the memberships
 * that have INHERIT or ADMIN but not SET. These gave no superuser powers before the import, because superuser status is
 * not inherited. They would now give a project owner's privileges, which former superusers receive.
 */
async function revokeLimitedMemberships(client: Client, superusers: readonly string[]): Promise<string[]> {
  const { rows } = await client.query<{ role: string; member: string; grantor: string }>(
    `WITH former AS (SELECT oid FROM pg_roles WHERE rolname = ANY ($1))
     SELECT roleid::regrole::text AS role, member::regrole::text AS member, grantor::regrole::text AS grantor
       FROM pg_auth_members
      WHERE EXISTS (SELECT FROM former WHERE inherit_option AND pg_has_role(roleid, former.oid, 'USAGE')
                                          OR admin_option AND roleid = former.oid)
        AND NOT EXISTS (SELECT FROM former WHERE pg_has_role(member, former.oid, 'SET'))`,
    [superusers],
  );
  for (const { role, member, grantor } of rows) {
    await client.query(`REVOKE ${role} FROM ${member} GRANTED BY ${grantor} CASCADE`);
  }
  return rows.map(
    ({ role, member }) =>
      `${member} is no longer a member of ${role}, because it would gain the privileges of a project owner`,
  );
}

async function grantOwnerRoles(client: Client, owners: readonly string[], pgVersion: PgVersion): Promise<void> {
  // A superuser needed no inheritance, so its attribute and its existing memberships may lack it.
  const options = pgVersion >= 16 ? 'WITH INHERIT TRUE, SET TRUE' : '';
  for (const owner of owners) {
    const name = escapeIdentifier(owner);
    await client.query(`ALTER ROLE ${name} INHERIT CREATEDB CREATEROLE BYPASSRLS`);
    await client.query(`GRANT ${OWNER_GROUP} TO ${name}`);
  }
  const { rows } = await client.query<{ rolname: string }>(
    'SELECT rolname FROM pg_authid WHERE NOT rolsuper AND oid >= $1 AND rolname <> $2',
    [FIRST_NORMAL_OID, OWNER_GROUP],
  );
  // Make the project owners members of all other Postgres roles. The order matters, because Postgres rejects circular
  // memberships. First, each role in `owners` becomes a member of the roles before it in that list. The project's own
  // owner role is last, so it becomes a member of all other owners. Then every owner becomes a member of the roles that
  // are not owners.
  for (const [i, owner] of owners.entries()) {
    for (const earlier of owners.slice(0, i)) await grantUnlessCircular(client, earlier, owner, options);
  }
  for (const { rolname } of rows.filter((role) => !owners.includes(role.rolname))) {
    for (const owner of owners) await grantUnlessCircular(client, rolname, owner, options);
  }
}

async function checkRoles(client: Client, ownerName: string): Promise<string[]> {
  const { rows } = await client.query<{ rolname: string; kind: string }>(
    `SELECT rolname, CASE WHEN rolpassword IS NULL THEN 'none' ELSE 'md5' END AS kind FROM pg_authid
      WHERE rolcanlogin AND oid <> 10 AND oid >= $1 AND rolname <> $2
        AND (rolpassword IS NULL OR rolpassword LIKE 'md5%')
      ORDER BY rolname`,
    [FIRST_NORMAL_OID, ownerName],
  );
  const of = (wanted: string): string[] => rows.filter(({ kind }) => kind === wanted).map(({ rolname }) => rolname);
  const notes: string[] = [];
  if (of('md5').length > 0) {
    notes.push(
      `md5 passwords are not supported; set new passwords for these roles (ALTER ROLE … PASSWORD): ${list(of('md5'))}`,
    );
  }
  if (of('none').length > 0) {
    notes.push(`these roles cannot log in until they have a password (ALTER ROLE … PASSWORD): ${list(of('none'))}`);
  }
  const { rows: subscriptions } = await client.query<{ subname: string }>('SELECT subname FROM pg_subscription');
  if (subscriptions.length > 0) {
    notes.push(
      'these subscriptions are disabled because the source cluster may still use them: ' +
        list(subscriptions.map((s) => s.subname)),
    );
  }
  notes.push(...(await checkLocaleSettings(client)));
  return notes;
}

/**
 * Reports role and database settings, such as lc_time, whose locale is not installed. Each session would start with a
 * warning and ignore the setting.
 */
async function checkLocaleSettings(client: Client): Promise<string[]> {
  const { rows } = await client.query<{ name: string; value: string; owner: string }>(
    `SELECT split_part(config, '=', 1) AS name, substr(config, strpos(config, '=') + 1) AS value,
            concat_ws(' in ', 'role ' || rolname, 'database ' || datname) AS owner
       FROM pg_db_role_setting
            LEFT JOIN pg_roles AS r ON r.oid = setrole
            LEFT JOIN pg_database AS d ON d.oid = setdatabase,
            unnest(setconfig) AS config
      WHERE config LIKE 'lc\\_%'`,
  );
  const missing: string[] = [];
  for (const { name, value, owner } of rows) {
    const isHere = await client.query('SELECT set_config($1, $2, true)', [name, value]).then(
      () => true,
      () => false,
    );
    if (!isHere) missing.push(`${name} ${value} of ${owner}`);
  }
  return missing.length === 0
    ? []
    : [`these settings are ignored because their locale is not installed on this machine: ${list(missing)}`];
}

interface DatabaseFound {
  readonly name: string;
  readonly ownerOid: string;
  readonly isClosed: boolean;
}

/** Lists the databases, except those left invalid by an interrupted DROP DATABASE (datconnlimit = -2). */
const DATABASES = `SELECT datname AS name, datdba::text AS "ownerOid",
    NOT datallowconn OR datname = '${PRISTINE_DATABASE}' AS "isClosed"
  FROM pg_database WHERE datconnlimit <> -2 ORDER BY oid`;

async function reassignDatabases(client: Client, databases: readonly DatabaseFound[], heir: string): Promise<void> {
  for (const { name, ownerOid } of databases) {
    if (ownerOid !== '10' || name === ADMIN_DATABASE || name === PRISTINE_DATABASE) continue;
    await client.query(`ALTER DATABASE ${escapeIdentifier(name)} OWNER TO ${escapeIdentifier(heir)}`);
  }
}

async function adoptDatabases(
  options: AdoptOptions,
  databases: readonly DatabaseFound[],
  ready: Promise<Reassignment>,
) {
  const { client, isCopy } = options;
  const prepared = isCopy ? await listPrepared(client) : undefined;
  const adopt = async (session: Client, name: string): Promise<string[]> => {
    if (name === PRISTINE_DATABASE) return ready.then(() => grantInDatabase(session)).then(() => []);
    if (isCopy) await cutDatabaseTies(session, prepared?.get(name) ?? []);
    const found = await adoptDatabase(session, ready, isCopy);
    await shareOwnerDefaults(session, options.owner.name, (await ready).heir);
    return [...found, ...((await options.configureDatabase?.(session, name)) ?? [])];
  };
  const notes = new Map(databases.map(({ name }) => [name, [] as string[]]));
  await forEachLimited(databases, DATABASES_AT_ONCE, async (database) => {
    notes.set(database.name, await inDatabase(options, database, adopt));
  });
  return [...notes].flatMap(([name, found]) => found.map((note) => `database ${name}: ${note}`));
}

/** Runs `adopt`, which returns notes, in a session of the database. */
async function inDatabase(
  { client, connect, isCopy }: AdoptOptions,
  { name, isClosed }: DatabaseFound,
  adopt: (session: Client, database: string) => Promise<string[]>,
): Promise<string[]> {
  if (name === ADMIN_DATABASE) return adopt(client, name);
  // Briefly allow connections to a database that accepts none, so that its objects can be reassigned too. Otherwise, a
  // project owner could allow connections later and call functions that the superuser still owns.
  const allow = `ALTER DATABASE ${escapeIdentifier(name)} ALLOW_CONNECTIONS`;
  if (isClosed) await client.query(`${allow} true`);
  const session = await connect(name).catch((error: Error) => error);
  try {
    if (isClosed) await client.query(`${allow} false`);
    if (!(session instanceof Error)) return await session.query(QUICK_SESSION).then(() => adopt(session, name));
    // Fail if a database in a copy of production cannot be opened. It would keep production's credentials and jobs, and
    // a project owner could connect to it later.
    if (isCopy && !isMissingLocale(session)) throw session;
    return name === PRISTINE_DATABASE ? [] : [`the database does not accept connections: ${session.message}`];
  } finally {
    if (!(session instanceof Error)) await session.end();
  }
}

async function adoptDatabase(session: Client, ready: Promise<Reassignment>, isCopy = false): Promise<string[]> {
  const notes = await resetBuiltInPrivileges(session);
  const revoked = await revokeExcessiveGrants(session, (await ready).turns);
  if (revoked.length > 0) notes.push(`privileges that exceed a project owner's were revoked on: ${list(revoked)}`);
  notes.push(...(await reassignOwned(session, await ready)));
  await restoreDependentOwners(session);
  await openExtensions(session);
  await grantToDefiners(session);
  if (!isCopy) notes.push(...(await checkDatabase(session)));
  await grantInDatabase(session);
  return notes;
}

/**
 * Grants project owners the privileges that some installed extensions reserve for superusers. It runs CREATE EXTENSION
 * IF NOT EXISTS for each extension, and the shim makes the grants when it sees that statement (privileges/owner.c).
 */
async function openExtensions(client: Client): Promise<void> {
  const { rows } = await client.query<{ name: string }>(
    `SELECT extname AS name FROM pg_extension WHERE extname <> 'plpgsql'`,
  );
  for (const { name } of rows) await client.query(`CREATE EXTENSION IF NOT EXISTS ${escapeIdentifier(name)}`);
}

/** Resets the privileges on built-in functions, because users may have been granted functions such as pg_read_file. */
async function resetBuiltInPrivileges(client: Client): Promise<string[]> {
  // Use a subquery, because a join would read all of pg_proc.
  const initial = 'SELECT initprivs FROM pg_init_privs WHERE classoid = f.tableoid AND objoid = f.oid';
  const { rows } = await client.query<{ name: string }>(
    `UPDATE pg_proc AS f SET proacl = (${initial})
      WHERE oid = ANY (ARRAY(SELECT objoid FROM pg_init_privs
          WHERE classoid = 'pg_proc'::regclass AND privtype = 'i' AND objoid < $1))
        AND proacl IS DISTINCT FROM (${initial})
      RETURNING f.proname::text AS name`,
    [FIRST_NORMAL_OID],
  );
  return rows.length === 0
    ? []
    : [`the privileges of these built-in functions were reset to the defaults: ${list(rows.map((row) => row.name))}`];
}

async function checkDatabase(client: Client): Promise<string[]> {
  const notes = await noteLinks(client);
  const unlogged = await client.query<{ count: string }>(
    `SELECT count(*) FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u'`,
  );
  if (unlogged.rows[0]?.count !== '0') notes.push(`${unlogged.rows[0]?.count} unlogged tables are empty`);
  // Report every collation whose version has changed, because its indexes must be rebuilt. This includes a collation
  // that had no version before the import: a different C library, such as musl, then sorted its indexes.
  const collation = await client.query<{ of: string; stored: string | null; actual: string | null }>(
    `SELECT 'the database' AS of, datcollversion AS stored, pg_database_collation_actual_version(oid) AS actual
       FROM pg_database WHERE datname = current_database()
     UNION ALL
     SELECT collname, collversion, pg_collation_actual_version(oid) FROM pg_collation
      WHERE collprovider <> 'd' AND oid IN (SELECT indcoll FROM pg_index, unnest(indcollation) AS indcoll)`,
  );
  for (const { of, stored, actual } of collation.rows) {
    if (stored === actual) continue;
    notes.push(
      `the collation of ${of} had version ${stored ?? 'none'} and has version ${actual ?? 'none'} here: ` +
        'REINDEX the indexes that use it, then run ALTER DATABASE or ALTER COLLATION … REFRESH COLLATION VERSION',
    );
  }
  const deduplicated = await deduplicatedIndexes(client);
  if (deduplicated.length > 0) {
    notes.push(`this minor release stores B-tree indexes on char(n) differently: REINDEX ${list(deduplicated)}`);
  }
  const missing = await client.query<{ extname: string }>(
    'SELECT extname FROM pg_extension WHERE extname NOT IN (SELECT name FROM pg_available_extensions)',
  );
  if (missing.rows.length > 0) {
    notes.push(
      `extensions whose files are not installed here: ${list(missing.rows.map((row) => row.extname))} ` +
        '(see "strata extensions install --help")',
    );
  }
  const lz4 = await client.query<{ name: string }>(
    `SELECT DISTINCT attrelid::regclass::text AS name FROM pg_attribute WHERE attcompression = 'l' AND NOT attisdropped
      AND NOT EXISTS (SELECT FROM pg_settings WHERE name = 'default_toast_compression' AND 'lz4' = ANY (enumvals))`,
  );
  if (lz4.rows.length > 0) {
    const names = list(lz4.rows.map((row) => row.name));
    notes.push(`this build cannot read the LZ4 columns of ${names}: choose another with "strata builds change"`);
  }
  const libraries = await missingLibraries(client);
  if (libraries.length > 0) notes.push(`function libraries that are not installed here: ${list(libraries)}`);
  const untrusted = await client.query<{ name: string }>(
    `SELECT p.oid::regprocedure::text AS name FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang
      WHERE p.oid >= $1 AND NOT lanpltrusted AND lanname NOT IN ('internal', 'sql')
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e')`,
    [FIRST_NORMAL_OID],
  );
  if (untrusted.rows.length > 0) {
    notes.push(
      'these functions in untrusted languages can be called but not changed: ' +
        list(untrusted.rows.map((row) => row.name)),
    );
  }
  return notes;
}

/**
 * Lists the B-tree indexes on bpchar that an earlier minor release may have deduplicated, if this one no longer does.
 * A table with a column version was created by a later release.
 */
async function deduplicatedIndexes(client: Client): Promise<string[]> {
  const { rows } = await client.query<{ name: string; version: number }>(
    `SELECT indexrelid::regclass::text AS name, current_setting('server_version_num')::int AS version
      FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid JOIN pg_am AS am ON am.oid = relam
      WHERE indrelid >= $1 AND amname = 'btree' AND relkind = 'i' AND relpersistence = 'p' AND indnatts = indnkeyatts
        AND EXISTS (SELECT FROM pg_opclass WHERE oid = ANY (indclass) AND opcintype = 'bpchar'::regtype)
        AND NOT EXISTS (SELECT FROM pg_attribute, pg_options_to_table(attoptions)
          WHERE attrelid = indrelid AND attnum = 1 AND option_name = 'pg_attver')`,
    [FIRST_NORMAL_OID],
  );
  const buildOf = (version: number) => ({ pgVersion: Math.floor(version / 1e4), fullVersion: `.${version % 1e4}` });
  return rows.filter(({ version }) => !deduplicatesBpchar(buildOf(version))).map(({ name }) => name);
}

/** Skips the functions of extensions, whose files can be elsewhere and are checked by name. */
async function missingLibraries(client: Client): Promise<string[]> {
  const { rows } = await client.query<{ probin: string; libdir: string }>(
    `SELECT DISTINCT probin, (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR') AS libdir FROM pg_proc AS p
      WHERE probin IS NOT NULL AND oid >= $1
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e')`,
    [FIRST_NORMAL_OID],
  );
  return rows
    .filter(({ probin, libdir }) => {
      const name = probin.replace(/^\$libdir\//, '');
      const path = isAbsolute(name) ? name : join(libdir, name);
      return !existsSync(path) && !existsSync(`${path}.so`);
    })
    .map(({ probin }) => basename(probin));
}

function list(names: readonly string[]): string {
  const shown = names.slice(0, NAMES_SHOWN).join(', ');
  return names.length > NAMES_SHOWN ? `${shown} and ${names.length - NAMES_SHOWN} more` : shown;
}
