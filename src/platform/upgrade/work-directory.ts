/** The scratch directory of one run of pg_upgrade, and the processes in it. */
import { randomBytes } from 'node:crypto';
import { readdir, readlink, realpath, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { escapeLiteral } from 'pg';
import { makeFolderFor, type UnixUser } from '../../compute/process/installation.ts';

const PREFIX = 'upgrade-';

export function createWorkDirectory(runDir: string, user: UnixUser | undefined): string {
  const path = join(runDir, `${PREFIX}${randomBytes(4).toString('hex')}`);
  makeFolderFor(user, path);
  return path;
}

/** The statement that writes the rows of `query` to a file, whose path is the prefix and the current database's OID. */
export function saveQuery(query: string, pathPrefix: string): string {
  const path = `${escapeLiteral(pathPrefix)} || (SELECT oid FROM pg_database WHERE datname = current_database())`;
  return `DO ${escapeLiteral(`BEGIN EXECUTE format('COPY (%s) TO %L', ${escapeLiteral(query)}, ${path}); END`)}`;
}

/** Removes what a platform left that was killed during an upgrade. */
export async function removeOldWorkDirectories(runDir: string): Promise<void> {
  for (const name of await readdir(runDir)) if (name.startsWith(PREFIX)) await removeWorkDirectory(join(runDir, name));
}

export async function removeWorkDirectory(path: string): Promise<void> {
  // A process can start another one just before it is killed.
  while ((await killProcessesIn(await realpath(path))) > 0);
  await rm(path, { recursive: true, force: true, maxRetries: 5 });
}

/** pg_ctl detaches the servers that it starts, so they are found by their working directory. Returns their number. */
async function killProcessesIn(path: string): Promise<number> {
  let count = 0;
  for (const pid of (await readdir('/proc')).filter((name) => /^\d+$/.test(name))) {
    try {
      if (!`${await readlink(`/proc/${pid}/cwd`)}/`.startsWith(`${path}/`)) continue;
      process.kill(Number(pid), 'SIGKILL');
      count++;
    } catch {
      // The process has ended, or belongs to another user.
    }
  }
  return count;
}
