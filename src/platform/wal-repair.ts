/**
 * Repairs the safekeepers' WAL at startup and while the platform runs, and records each timeline whose WAL had to be
 * rebuilt.
 */
import type { SafekeeperAdmin } from '../api/control.ts';
import { describeRebuiltLog, noteRebuiltLog, type RebuiltLog } from '../api/files/rebuilt-wal.ts';
import type { Cleanup } from '../base/process/cleanup.ts';
import type { ObjectStore } from '../object-store/object-store.ts';
import type { Host } from './host/prepare-host.ts';
import type { Services } from './services.ts';
import { OffloadedWal } from '../safekeeper/offloaded-wal.ts';
import { endBackup } from '../orchestration/admin/backup-directory.ts';
import { hasRecoveryMarker, removeRecoveryMarker } from '../orchestration/host/recovery-marker.ts';
import { LogRebuild } from '../orchestration/quorum/log-rebuild.ts';
import { rebuildWithout } from './lost-safekeepers.ts';
import { WalRepairer } from '../orchestration/quorum/wal-repairer.ts';

export interface WalRepairConfig {
  readonly host: Host;
  readonly services: Services;
  readonly store: ObjectStore;
  /**
   * True if the platform is starting from a backup. A backup has no safekeeper WAL, so the rebuild of that WAL is
   * expected, and is not reported as data loss.
   */
  readonly isBackup: boolean;
}

export interface WalRepair {
  readonly safekeeperAdmin: SafekeeperAdmin;
  /**
   * Registers a listener that is called with a timeline's ID whenever that timeline's lost WAL is rebuilt from now on.
   */
  onRebuilt(listener: (timelineId: string) => void): void;
}

/**
 * Starts WAL repair, and resolves after the first pass, which rebuilds WAL that a majority of the safekeepers lost. No
 * compute may start before that.
 */
export async function startWalRepair(
  { host, services, store, isBackup }: WalRepairConfig,
  cleanup: Cleanup,
): Promise<WalRepair> {
  const { directory, progress, log } = host;
  const { safekeepers, pageserver, token } = services;
  const wal = new OffloadedWal(store);
  const rebuild = new LogRebuild({ safekeepers, pageserver, token, wal, log });
  cleanup.add(() => rebuild.close());
  // A recovery has no safekeeper WAL either, and has already reported where each branch ends.
  let logsOfBackup: RebuiltLog[] | undefined = isBackup || hasRecoveryMarker(directory.path) ? [] : undefined;
  const listeners: ((timelineId: string) => void)[] = [];
  const onRebuilt = (rebuilt: RebuiltLog): void => {
    for (const listener of listeners) listener(rebuilt.timelineId);
    if (logsOfBackup !== undefined) return void logsOfBackup.push({ ...rebuilt, source: 'backup' });
    noteRebuiltLog(directory.path, rebuilt);
    progress(describeRebuiltLog(rebuilt));
  };
  const repairer = new WalRepairer({ safekeepers, pageserver, token, log, rebuild, onRebuilt, onLoss: progress });
  cleanup.add(() => repairer.close());
  await repairer.repair();
  if (logsOfBackup !== undefined) {
    noteRebuiltLog(directory.path, ...logsOfBackup);
    logsOfBackup = undefined;
    endBackup(directory.path);
    removeRecoveryMarker(directory.path);
  }
  const safekeeperAdmin: SafekeeperAdmin = {
    list: () => safekeepers.list(),
    change: (change) => safekeepers.change(change),
    cancel: () => safekeepers.cancel(),
    rebuild: (ids, acceptsLoss) =>
      rebuildWithout({ safekeepers, rebuild, pageserver, onRebuilt, log }, ids, acceptsLoss),
  };
  return { safekeeperAdmin, onRebuilt: (listener) => void listeners.push(listener) };
}
