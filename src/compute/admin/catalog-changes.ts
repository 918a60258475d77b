/**
 * Creates, changes and drops roles and databases for the API. Each operation runs the equivalent SQL as the platform's
 * superuser. The caller must have authorized the request.
 */
import { type Client, DatabaseError, escapeIdentifier, escapeLiteral } from 'pg';
import type { CatalogChange, ClusterCatalog, ClusterRole } from '../../api/control.ts';
import { type ErrorCode, StrataError } from '../../base/errors.ts';
import { OWNER_GROUP, OWNER_ROLE_OPTIONS, readCatalog } from './admin.ts';

/**
 * Applies a change to roles or databases, and returns the new list of both. Rejects with a StrataError if the change
 * failed or its outcome is unknown.
 */
export async function changeCatalog(client: Client, change: CatalogChange): Promise<ClusterCatalog> {
  try {
    if (change.kind === 'create-role') await client.query('BEGIN');
    await apply(client, change);
    if (change.kind === 'create-role') await client.query('COMMIT');
  } catch (error) {
    throw refusal(error, change);
  }
  return readCatalog(client);
}

/**
 * Applies a change to Postgres roles or databases inside the caller's transaction. The change must not create or drop a
 * database, which Postgres does not allow in a transaction.
 */
export function changeInTransaction(client: Client, change: CatalogChange): Promise<void> {
  return apply(client, change).catch((error: unknown) => Promise.reject(refusal(error, change)));
}

async function apply(client: Client, change: CatalogChange): Promise<void> {
  switch (change.kind) {
    case 'create-role':
      return createRole(client, change.role);
    case 'drop-role':
      await client.query(`DROP ROLE ${escapeIdentifier(change.name)}`);
      return;
    case 'create-database': {
      const owner = escapeIdentifier(change.ownerName);
      await client.query(`CREATE DATABASE ${escapeIdentifier(change.name)} OWNER ${owner}`);
      return;
    }
    case 'change-database': {
      const { newName, ownerName } = change;
      const database = `ALTER DATABASE ${escapeIdentifier(change.name)}`;
      const statements = [
        ...(ownerName === undefined ? [] : [`${database} OWNER TO ${escapeIdentifier(ownerName)}`]),
        ...(newName === undefined ? [] : [`${database} RENAME TO ${escapeIdentifier(newName)}`]),
      ];
      await client.query(statements.join('; ')); // Sent as one string, so that both changes run in one transaction.
      return;
    }
    case 'drop-database':
      await client.query(`DROP DATABASE ${escapeIdentifier(change.name)}`);
  }
}

/**
 * Sets the password in a separate statement. Postgres logs failed statements, so the verifier must not be in one that
 * can fail.
 */
async function createRole(client: Client, role: ClusterRole): Promise<void> {
  const name = escapeIdentifier(role.name);
  const { rows: owners } = await client.query<{ name: string }>(
    `SELECT pg_get_userbyid(member) AS name FROM pg_auth_members
     WHERE pg_get_userbyid(roleid) = $1 AND current_setting('server_version_num')::int >= 160000`,
    [OWNER_GROUP],
  );
  await client.query(`CREATE ROLE ${name} ${role.cannotLogIn ? 'NOLOGIN' : 'LOGIN'} ${OWNER_ROLE_OPTIONS}`);
  if (role.scramVerifier !== '') await client.query(`ALTER ROLE ${name} PASSWORD ${escapeLiteral(role.scramVerifier)}`);
  if (owners.length > 0) {
    // Grant the owners ADMIN on the new role, as if they had created it with SQL. From Postgres 16 on, they need that
    // to alter, grant or drop it.
    const names = owners.map((owner) => escapeIdentifier(owner.name)).join(', ');
    await client.query(`GRANT ${name} TO ${names} WITH ADMIN TRUE, INHERIT FALSE, SET FALSE`);
  }
}

/** Strata's error code for each SQLSTATE (https://www.postgresql.org/docs/17/errcodes-appendix.html). */
const CODES: Readonly<Record<string, ErrorCode>> = {
  '42710': 'conflict', // SQLSTATE duplicate_object: the Postgres role already exists
  '42P04': 'conflict', // SQLSTATE duplicate_database
  '2BP01': 'conflict', // SQLSTATE dependent_objects_still_exist, from DROP ROLE
  '55006': 'conflict', // SQLSTATE object_in_use: the Postgres database is in use
  '42704': 'not-found', // SQLSTATE undefined_object: the Postgres role does not exist
  '3D000': 'not-found', // SQLSTATE invalid_catalog_name: the Postgres database does not exist
  '42809': 'bad-request', // SQLSTATE wrong_object_type: the Postgres database is a template
  '55P03': 'locked',
  '57014': 'timeout',
};

function refusal(error: unknown, change: CatalogChange): StrataError {
  if (!(error instanceof DatabaseError)) {
    const reason = error instanceof Error ? error.message : String(error);
    const message =
      `the branch's Postgres stopped during the change (${reason}): check whether the change was applied, ` +
      'then try again';
    return new StrataError('unavailable', message, { cause: error });
  }
  const code = CODES[error.code ?? ''] ?? 'internal';
  const detail = error.detail === undefined ? '' : ` (${error.detail.replaceAll('\n', '; ')})`;
  const advice = adviceFor(error.code, change);
  return new StrataError(code, `${error.message}${detail}${advice === '' ? '' : `: ${advice}`}`, { cause: error });
}

function adviceFor(sqlState: string | undefined, change: CatalogChange): string {
  if (sqlState === '2BP01' && change.kind === 'drop-role') {
    const name = escapeIdentifier(change.name);
    return (
      'in each of these databases, reassign its objects to another role and revoke its privileges: ' +
      `REASSIGN OWNED BY ${name} TO …; DROP OWNED BY ${name}`
    );
  }
  if (sqlState === '55006' && 'name' in change) {
    const database = escapeLiteral(change.name);
    const sessions = `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = ${database}`;
    return `close the sessions, or terminate them from another database: ${sessions}`;
  }
  if (sqlState === '57014')
    return 'another session may hold a lock on the role or database catalogs; nothing was changed';
  return '';
}
