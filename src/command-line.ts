/** Connects the CLI to the tools that need the code of other roles. Each tool is loaded only when its command runs. */
import { StrataError } from './base/errors.ts';
import { packageVersion } from './base/process/package-version.ts';
import type { ExportTool } from './cli/data/export.ts';
import type { WalTools, WalVerification } from './cli/admin/wal.ts';
import type { CliContext } from './cli/client/context.ts';
import { isLocal } from './cli/client/platform.ts';
import { catchSignals } from './cli/client/progress.ts';
import { runCli } from './cli/program.ts';
import { WalError } from './postgres/wal/error.ts';

const remoteStorage = () => import('./cli/client/remote-storage.ts');

/** Runs a command and resolves to its exit code. `context` defaults to the terminal. */
export function runCommandLine(args: readonly string[], context?: CliContext): Promise<number> {
  const version = packageVersion();
  return runCli(args, {
    version,
    context,
    start: async (options) => (await import('./platform/main.ts')).runPlatform(options, version),
    pullBackup: async (api, request) => (await import('./cluster/backups/backup-pull.ts')).pullBackup(api, request),
    recovery: {
      recover: async (request) => (await import('./recovery/recover.ts')).recoverDirectory(request),
      drill: async (request) => (await import('./recovery/drill/drill.ts')).runDrill(request),
      storeId: async (url) => (await import('./orchestration/storage/object-store.ts')).storeIdAt(url),
      listBackups: async (location) => (await import('./recovery/backup-unpack.ts')).findBackups(location),
      unpackBackup: async (request) => (await import('./recovery/backup-unpack.ts')).unpackBackup(request),
    },
    cluster: {
      run: async (options) => (await import('./cluster/main.ts')).runRole(options, version),
      init: async (options) =>
        options.recovery === undefined
          ? (await import('./cluster/setup.ts')).initCluster(options)
          : (await import('./recovery/cluster.ts')).recoverCluster(options, options.recovery),
      initHost: async (...args) => (await import('./cluster/host/host-setup.ts')).setUpFirstHost(...args),
      join: async (...args) => (await import('./cluster/host/host-setup.ts')).joinHost(...args),
      token: async (dataDir, role) => (await import('./cluster/setup.ts')).createJoinToken(dataDir, role),
    },
    wal: {
      verify: verifyDirectory,
      dump,
    },
    walLags: async (platform) => {
      const { readWalLags } = await import('./orchestration/storage/branch-wal.ts');
      return readWalLags(platform);
    },
    startDetached: async (...args) => (await import('./platform/detached.ts')).startDetached(...args),
    packages: async () => (await import('./compute/admin/package-installer.ts')).packageInstaller,
    export: exportDirectory,
    scrub: async ({ platform, ...rest }) => {
      if (!isLocal(platform)) return (await remoteStorage()).scrubRemotely(platform.api, rest);
      const { scrubPlatform } = await import('./orchestration/admin/scrub.ts');
      return scrubPlatform({ ...platform, ...rest });
    },
  });
}

/** `strata wal verify`. */
async function verifyDirectory(...[directory, options]: Parameters<WalTools['verify']>): Promise<WalVerification> {
  return withCodedErrors(async () => {
    const { startLsn, ...rest } = options;
    const { openWalDirectory, openWalDirectoryAtCheckpoint } = await import('./pageserver/verify/wal-directory.ts');
    const { verifyWal } = await import('./pageserver/verify/wal-verify.ts');
    const source =
      startLsn === undefined
        ? await openWalDirectoryAtCheckpoint(directory)
        : await openWalDirectory(directory, startLsn);
    return verifyWal(source, rest);
  });
}

/** `strata wal dump`. */
async function dump(...[place, filter, onRecords]: Parameters<WalTools['dump']>): Promise<string | undefined> {
  return withCodedErrors(async () => {
    const { startLsn } = filter;
    const { openWalDirectory } = await import('./pageserver/verify/wal-directory.ts');
    const { openBranchWal } = await import('./orchestration/storage/branch-wal.ts');
    const { dumpWal } = await import('./pageserver/verify/wal-dump.ts');
    const source =
      place.kind === 'directory'
        ? await openWalDirectory(place.path, startLsn)
        : isLocal(place.platform)
          ? await openBranchWal({ ...place.platform, timelineId: place.timelineId, startLsn })
          : await (await remoteStorage()).openRemoteWal(place.platform.api, place.timelineId, startLsn);
    return dumpWal(source, filter, onRecords);
  });
}

/** `strata export`. Ctrl-C aborts the export and removes its partial output. */
async function exportDirectory(...[request]: Parameters<ExportTool>): ReturnType<ExportTool> {
  const { platform, ...rest } = request;
  const message = 'the export was interrupted, and its partial output was removed';
  using interrupted = catchSignals(['SIGINT', 'SIGTERM'], () => new StrataError('unavailable', message));
  const { exportBranch } = await import('./orchestration/admin/branch-export.ts');
  const { localSource, remoteSource } = await import('./orchestration/admin/export-sources.ts');
  await using source = isLocal(platform)
    ? await localSource(platform.dataDirectory, platform.file)
    : remoteSource((await remoteStorage()).remotePageserver(platform.api));
  return await exportBranch({ ...source, ...rest, signal: interrupted.signal });
}

/** Converts a `WalError` to a coded error, so that invalid WAL is reported without a stack trace. */
async function withCodedErrors<T>(work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    if (error instanceof WalError) throw new StrataError('bad-request', error.message, { cause: error });
    throw error;
  }
}
