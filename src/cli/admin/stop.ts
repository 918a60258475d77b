/**
 * `strata stop`: sends SIGTERM to the platform of a data directory, and waits until the process has exited.
 *
 * A killed platform leaves its process ID in `platform.json`, and another process may have that ID by now. The lock of
 * the data directory therefore decides whether a platform runs, and only a process with the lock file open is
 * signalled.
 */
import { accessSync, constants, readdirSync, readFileSync, statSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Command } from 'commander';
import { PLATFORM_FILE_NAME } from '../../api/control.ts';
import { CliError } from '../../base/cli-error.ts';
import { LOCK_FILE_NAME, lockDirectory } from '../../base/disk/directory-lock.ts';
import { StrataError } from '../../base/errors.ts';
import { type CliContext, type CommonOptions, platformCommand, show } from '../client/context.ts';
import { wholeNumber } from '../client/numbers.ts';
import { findDataDirectory, readPlatformFile, refuseClusterRole } from '../client/platform.ts';

const DEFAULT_TIMEOUT_SECONDS = 300;
const MAX_TIMEOUT_SECONDS = 86_400;
const POLL_MS = 100;

export function stopCommand(context: CliContext): Command {
  return platformCommand('stop', 'stop the platform cleanly and wait until it has exited; the data is kept', 'stop')
    .option(
      '--timeout <seconds>',
      'fail if the platform is still running after this many seconds',
      wholeNumber(1, MAX_TIMEOUT_SECONDS),
      DEFAULT_TIMEOUT_SECONDS,
    )
    .action(async (options: CommonOptions & { readonly timeout: number }) => {
      if (options.dataDir === undefined && context.environment['STRATA_API_URL']) {
        const next = 'specify --data-dir for a platform on this machine, or stop each role of a cluster on its host';
        throw new CliError(`cannot stop the platform in STRATA_API_URL: ${next}`, 2);
      }
      const directory = resolve(findDataDirectory(options.dataDir, context));
      refuseClusterRole(directory, 'stop it with systemctl or SIGTERM');
      const wasRunning = await stopPlatform(directory, options.timeout);
      show(context, options, { state: 'stopped', was_running: wasRunning, data_directory: directory }, () =>
        wasRunning ? `stopped the platform in ${directory}` : `no platform is running in ${directory}`,
      );
    });
}

/** Stops the platform of a data directory, and waits for it to exit. Returns false if no platform was running. */
async function stopPlatform(directory: string, timeoutSeconds: number): Promise<boolean> {
  const deadlineMs = performance.now() + timeoutSeconds * 1000;
  const pause = async (): Promise<void> => {
    if (performance.now() < deadlineMs) return sleep(POLL_MS);
    throw new CliError(
      `the platform in ${directory} is still running after ${timeoutSeconds} s: ` +
        'run "strata logs platform" to see what it is waiting for',
      1,
      { code: 'TIMEOUT' },
    );
  };
  const lockFile = join(directory, LOCK_FILE_NAME);
  let wasRunning = false;
  while (await isLocked(directory)) {
    wasRunning = true;
    const pid = readPlatformFile(join(directory, PLATFORM_FILE_NAME))?.pid;
    if (pid !== undefined && hasOpen(pid, lockFile)) {
      const startTime = startTimeOf(pid);
      terminate(pid);
      while (startTime !== undefined && startTimeOf(pid) === startTime) await pause();
      return true;
    }
    if (!processIds().some((each) => hasOpen(each, lockFile)) && (await isLocked(directory))) {
      throw new CliError(
        `the platform in ${directory} runs in another container or as another user: run "strata stop" there`,
        1,
        { code: 'FORBIDDEN' },
      );
    }
    // The data directory is locked, but there is no platform process to signal. The platform is either starting and has
    // not written its process ID yet, or is already stopping. Wait and check again.
    await pause();
  }
  return wasRunning;
}

async function isLocked(directory: string): Promise<boolean> {
  try {
    accessSync(join(directory, LOCK_FILE_NAME), constants.W_OK);
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === 'ENOENT' || code === 'ENOTDIR') return false;
    throw new CliError(`could not access ${directory} (${code}): run "strata stop" as the owner of the directory`, 1, {
      code: 'FORBIDDEN',
    });
  }
  try {
    (await lockDirectory(directory, 0)).release();
    return false;
  } catch (error) {
    if (error instanceof StrataError && error.code === 'conflict') return true;
    throw error;
  }
}

function terminate(pid: number): void {
  try {
    process.kill(pid, 'SIGTERM');
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
  }
}

function processIds(): readonly number[] {
  return readdirSync('/proc').map(Number).filter(Number.isInteger);
}

function hasOpen(pid: number, path: string): boolean {
  const { dev, ino } = statSync(path, { bigint: true });
  return (ifVisible(() => readdirSync(`/proc/${pid}/fd`)) ?? []).some((descriptor) => {
    const file = ifVisible(() => statSync(`/proc/${pid}/fd/${descriptor}`, { bigint: true }));
    return file?.dev === dev && file.ino === ino;
  });
}

/**
 * Returns the process's start time, which distinguishes it from a later process with the same ID. Returns undefined
 * once the process has exited. See proc_pid_stat(5).
 */
function startTimeOf(pid: number): string | undefined {
  const stat = ifVisible(() => readFileSync(`/proc/${pid}/stat`, 'latin1'));
  const fields = stat?.slice(stat.lastIndexOf(')') + 2).split(' ');
  return fields?.[0] === 'Z' ? undefined : fields?.[19];
}

/**
 * Runs a read of /proc, and returns undefined if it fails. An entry of /proc can disappear at any time, or belong to
 * another user.
 */
function ifVisible<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
