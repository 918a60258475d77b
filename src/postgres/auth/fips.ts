/** Detects the FIPS mode of a server, in which OpenSSL rejects MD5. */
import { type ClientBase, DatabaseError } from 'pg';

const INTERNAL_ERROR = 'XX000';

/** Returns true if `md5()` fails on the server. That aborts the client's transaction. */
export async function lacksMd5(client: Pick<ClientBase, 'query'>): Promise<boolean> {
  try {
    await client.query(`SELECT pg_catalog.md5('')`);
    return false;
  } catch (error) {
    if (error instanceof DatabaseError && error.code === INTERNAL_ERROR) return true;
    throw error;
  }
}
