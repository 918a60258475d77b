/** A Unix socket on which the platform listens for a Postgres that may run as a different user. */
import { chmodSync, chownSync, rmSync } from 'node:fs';
import type { Server } from 'node:net';
import type { UnixUser } from './installation.ts';

/**
 * Listens on a Unix socket for `user`. `path` must be short enough for a Unix socket, and in a directory that belongs
 * to `user`.
 */
export async function listenFor(user: UnixUser | undefined, server: Server, path: string): Promise<void> {
  rmSync(path, { force: true });
  await new Promise<void>((resolve, reject) => server.once('error', reject).listen(path, resolve));
  chmodSync(path, 0o600);
  if (user !== undefined) chownSync(path, user.uid, user.gid);
}
