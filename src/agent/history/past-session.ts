/**
 * The session in which a past state of a branch is queried. It reads as the project's owner, like a diff. The shim
 * keeps it in that role, and from opening connections, so users' SQL gains no privileges in it.
 */
import { addAbortListener } from 'node:events';
import { type Client, DatabaseError } from 'pg';
import { type AdminAddress, NO_PASSWORD, OWNER_GROUP } from '../../compute/admin/admin.ts';
import { withAdminSession } from '../../compute/admin/admin-sessions.ts';
import { userPrivileges } from '../../merge/core/user-privileges.ts';
import { COMPARING } from '../../merge/diff/compare-databases.ts';
import { CONFINE } from '../scripts/script-session.ts';

const BEGIN = `BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; ${COMPARING};
  SET LOCAL statement_timeout = '10min'; SET LOCAL client_min_messages = error`;
const MESSAGE_LENGTH_MAX = 1000;

export function withPastSession<T>(
  address: AdminAddress,
  database: string,
  signal: AbortSignal,
  use: (client: Client) => Promise<T>,
): Promise<T> {
  return withAdminSession(address, database, async (client) => {
    using _ = addAbortListener(signal, () => void client.end());
    await client.query(CONFINE);
    await client.query(BEGIN);
    await userPrivileges(OWNER_GROUP, NO_PASSWORD).forReading(client);
    return await use(client);
  });
}

/** Returns Postgres' SQLSTATE and message. Throws any other error again. */
export function rejectionOf(error: unknown): { readonly sqlState: string; readonly message: string } {
  if (!(error instanceof DatabaseError)) throw error;
  const message = [error.message, error.hint].filter(Boolean).join('; ').slice(0, MESSAGE_LENGTH_MAX);
  return { sqlState: error.code ?? '', message };
}
