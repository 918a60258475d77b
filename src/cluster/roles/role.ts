/** Code shared by all cluster roles: a locked data directory, a log, and early checks of ports. */
import { createServer } from 'node:net';
import { join } from 'node:path';
import type { ServiceAddress } from '../../api/process-config.ts';
import { lockDirectory } from '../../base/disk/directory-lock.ts';
import { StrataError } from '../../base/errors.ts';
import { createLog, type Logger } from '../../base/log.ts';
import { listen } from '../../base/net/rpc.ts';
import type { Cleanup } from '../../base/process/cleanup.ts';
import type { IdleHooks } from '../../base/process/idle-memory.ts';
import { type UnixUser, unprivilegedUser } from '../../compute/process/installation.ts';
import { openPlatformDirectory, type PlatformDirectory } from '../../orchestration/host/platform-directory.ts';
import { formatAddress } from '../link/protocol.ts';

export interface RoleContext {
  readonly version: string;
  readonly cleanup: Cleanup;
  /** Aborts when the role is asked to stop. */
  readonly signal: AbortSignal;
  readonly progress: (text: string) => void;
  /**
   * Reports whether this control plane is a standby. A standby counts as ready. Once it leads, its startup continues,
   * and it is not ready until that is complete.
   */
  readonly standsBy: (isStandby: boolean) => void;
}

export interface RunningRole {
  /** Rejects when this node has a fatal failure and must stop. */
  readonly failed?: Promise<never>;
  readonly resting?: IdleHooks;
  /** The role's readiness check. If absent, the role is always ready once it has started. */
  readonly isReady?: () => boolean;
  /** Runs when the role is asked to stop, before its cleanup. */
  readonly drain?: () => Promise<void>;
}

export interface RoleDirectory {
  readonly directory: PlatformDirectory;
  /** The user that runs Postgres. Undefined for the current user, or if the role runs no Postgres. */
  readonly user: UnixUser | undefined;
  readonly log: Logger;
}

/** The log of a role's own process, in `logs/` of its data directory. */
export const OWN_LOG = 'platform';

/** Set in containers, where logs must go to standard error. */
export const LOGS_TO_STDERR = process.env['STRATA_LOG_STDERR'] === '1';

const LOCK_WAIT_MS = 5_000;

/**
 * Creates and locks a role's data directory. Call `readNodeFile` before this function, so that it sees the directory
 * before any files are created in it.
 */
export async function claimRoleDirectory(
  dataDir: string,
  role: string,
  { cleanup, progress }: Pick<RoleContext, 'cleanup' | 'progress'>,
): Promise<RoleDirectory> {
  const user = role === 'agent' || role === 'pageserver' ? unprivilegedUser() : undefined;
  const directory = openPlatformDirectory(dataDir, user, progress);
  const lock = await lockDirectory(directory.path, LOCK_WAIT_MS);
  cleanup.add(() => lock.release());
  const file = join(directory.logsDir, `${OWN_LOG}.log`);
  return { directory, user, log: createLog({ name: role, file, copiesToStderr: LOGS_TO_STDERR }) };
}

/**
 * Throws if this host cannot listen on `address`. Runs before enrollment, so that the cluster never records an unusable
 * address.
 */
export async function assertCanListen(address: ServiceAddress, options = '--host and --port'): Promise<void> {
  const server = createServer();
  try {
    await listen(server, address.host, address.port);
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    const reasons: Record<string, string> = {
      EADDRINUSE: 'the port is in use',
      EADDRNOTAVAIL: 'it is not an address of this host',
      ENOTFOUND: 'the name does not resolve',
    };
    const reason = reasons[code ?? ''] ?? String(error);
    throw new StrataError('bad-request', `cannot listen on ${formatAddress(address)}: ${reason}; check ${options}`);
  }
  await new Promise((resolve) => server.close(resolve));
}
