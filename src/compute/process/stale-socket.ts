/**
 * Removes the socket and the lock file that a killed Postgres leaves behind. A new Postgres refuses to start while the
 * process named in the lock file exists, even if that is a zombie or an unrelated process that reused the PID. See
 * CreateLockFile in src/backend/utils/init/miscinit.c: line 1 is the PID, and line 2 is the data directory.
 *
 * The socket directory belongs to one endpoint of one platform, which runs one Postgres there at a time. Any Postgres
 * that the lock file names is therefore obsolete.
 */
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { StrataError } from '../../base/errors.ts';

const KILL_WAIT_MS = 5_000;

/**
 * Kills the Postgres that owns the socket if it is still running, and removes the socket and its lock file. Throws
 * `unavailable` if that Postgres does not exit.
 */
export async function clearStaleSocket(socketDir: string, socketName: string): Promise<void> {
  const lockPath = join(socketDir, `${socketName}.lock`);
  const [pidText, dataDir] = readOrEmpty(lockPath).split('\n');
  const pid = Number(pidText);
  if (Number.isInteger(pid) && pid > 1 && dataDir !== undefined && dataDir !== '') {
    for (const deadline = performance.now() + KILL_WAIT_MS; isPostgresOf(pid, dataDir); await sleep(10)) {
      if (performance.now() > deadline) {
        throw new StrataError('unavailable', `a previous Postgres of this endpoint (process ${pid}) did not exit`);
      }
      try {
        process.kill(pid, 'SIGKILL');
      } catch {
        break; // The process has already exited.
      }
    }
  }
  rmSync(lockPath, { force: true });
  rmSync(join(socketDir, socketName), { force: true });
}

/**
 * Returns whether the process runs with this data directory. A zombie does not count, because it has no command line.
 */
function isPostgresOf(pid: number, dataDir: string): boolean {
  const args = readOrEmpty(`/proc/${pid}/cmdline`).split('\0');
  return args[args.indexOf('-D') + 1] === dataDir && args.includes('-D');
}

function readOrEmpty(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}
