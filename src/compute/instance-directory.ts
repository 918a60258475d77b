/** Prepares the data directory of a primary that is starting, from the kept cache or from a basebackup. */
import { join } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import { withSavedUnlogged } from '../api/basebackup.ts';
import { savedUnloggedOf } from '../api/files/saved-unlogged.ts';
import type { DataSize } from '../api/pageserver.ts';
import type { PgSettings } from '../api/settings/endpoint-settings.ts';
import { ownTurn } from '../base/concurrency/own-turn.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { RunningPostgres } from './base-compute.ts';
import { BASEBACKUP_TIMEOUT_MS, type ComputeOptions } from './compute-options.ts';
import { newInstance, takeCache } from './pgdata/cache.ts';
import { checkManifest } from './pgdata/cache-manifest.ts';
import {
  createDataDirectory,
  refreshDataDirectory,
  writeDataDirectory,
  writeStartupFiles,
} from './pgdata/data-directory.ts';
import { hasXidEpoch, withXidEpoch } from './pgdata/xid-epoch.ts';
import { reattachBase, writeSharedInstance } from './sharing.ts';
import { dataBytesAt, dataSizeOf } from './data-size.ts';
import { placeHeld } from './wal/held-unlogged.ts';
import { LsnLease } from './pgdata/lsn-lease.ts';
import { PostgresProcess } from './process/postgres-process.ts';
import { outputPluginSettings } from './admin/output-plugins.ts';
import { preloadSettings } from './admin/preload-libraries.ts';
import { mayHaveSubscriptions, mayHaveSubscriptionsIn } from './admin/subscriptions.ts';
import type { Election } from './election.ts';

const LOGGED_PATHS_MAX = 10;

export interface DirectoryContents {
  readonly lsn: Lsn;
  readonly isKept: boolean;
  readonly dataSize: DataSize | undefined;
  /** True if the directory starts with the unlogged relations of a clean shutdown. */
  readonly hasUnlogged: boolean;
  /** False if the directory has pages of unlogged relations that storage lacks. */
  readonly isUnloggedStored: boolean;
  readonly mayHaveSubscriptions: boolean;
}

export interface PreparedDirectory
  extends DirectoryContents, Pick<RunningPostgres, 'instanceDir' | 'base' | 'postgres'> {
  /**
   * The lease on the LSN at which absent pages are fetched. Rejects with `history-gone` if a kept cache's LSN is no
   * longer retained, which makes that cache unusable.
   */
  readonly lease: Promise<LsnLease>;
}

/**
 * Prepares the data directory. Reuses the kept cache if it is intact and the branch has not changed since, and
 * otherwise builds a new directory. `hold` spawns a postmaster that waits for the given directory to be written, and
 * replaces any postmaster that it spawned before.
 */
export async function prepareDirectory(
  options: ComputeOptions,
  election: Promise<Election>,
  lsn: Lsn | undefined,
  hold: (instanceDir: string) => PostgresProcess,
  signal: AbortSignal,
): Promise<PreparedDirectory> {
  const { spec, cacheDir, socketDir, environment } = options;
  const { installation, user, pageserver } = environment;
  const { token } = environment.access.read;
  const { timelineId } = spec;
  // Only the election tells whether held unlogged relations still match the branch.
  const elected = environment.heldUnlogged.has(timelineId) ? await election : undefined;
  const [startLsn, held] = [elected?.startLsn ?? lsn, elected?.held];
  const kept = takeCache(cacheDir, { timelineId, endLsn: startLsn, fullVersion: installation.fullVersion });
  const settings = {
    pgVersion: installation.pgVersion,
    socketDir,
    hasTls: installation.tlsClients !== 'none',
    commitsByOwnWal: environment.ownWal !== undefined,
    isForTests: environment.isForTests,
    isInPod: environment.isInPod,
    hasLogicalReplication: spec.hasLogicalReplication === true,
    shard: spec.shard,
    extra: {
      ...preloadSettings(installation, spec, environment.allowedExtensions),
      ...outputPluginSettings(installation, environment.allowedExtensions),
    },
  };
  const hasCacheLimit = environment.cacheBytes !== undefined;
  const common = { timelineId, user, token, settings, hasCacheLimit };
  const tune = (dataBytes: number): PgSettings => {
    options.tuning.begin(dataBytes);
    return options.tuning.apply(spec.pgSettings);
  };
  const leaseAt = (fetchLsn: Lsn): Promise<LsnLease> =>
    LsnLease.take(pageserver, timelineId, fetchLsn, { signal, log: options.log });
  const checked = kept &&
    !held && {
      ...kept,
      postgres: hold(kept.instanceDir),
      condition: await checkManifest(kept.instanceDir, kept.manifestCrc),
    };
  if (checked && checked.condition.kind === 'intact' && hasXidEpoch(checked.instanceDir, spec.xidEpochMin)) {
    const { endLsn, instanceDir, postgres, dataSize, hasUnlogged = false } = checked;
    const pgSettings = tune(dataBytesAt(dataSize, endLsn));
    const map = refreshDataDirectory(
      { ...common, pgSettings, certificate: await options.certificate, instanceDir },
      endLsn,
    );
    if (map !== undefined) {
      const mayHave = mayHaveSubscriptionsIn(join(instanceDir, 'data'));
      const lease = yieldToOthers().then(() => leaseAt(map.startLsn));
      const base = reattachBase(options, map);
      const contents = { dataSize, hasUnlogged, isUnloggedStored: true, mayHaveSubscriptions: mayHave };
      return { lsn: endLsn, instanceDir, isKept: true, lease, base, postgres, ...contents };
    }
  }
  if (checked && checked.condition.kind === 'corrupt') {
    const paths = checked.condition.paths.slice(0, LOGGED_PATHS_MAX);
    options.log.warn({ paths }, 'the kept compute cache is corrupt, and was rebuilt: check the disk');
  }
  const fetching = pageserver.startBasebackup(timelineId, startLsn, BASEBACKUP_TIMEOUT_MS, signal);
  fetching.catch(() => {}); // Prevent an unhandled rejection. The basebackup is awaited below.
  await ownTurn(); // Yield, so that the basebackup request is sent before the synchronous steps below.
  signal.throwIfAborted();
  const instanceDir = newInstance(cacheDir);
  const postgres = hold(instanceDir);
  createDataDirectory(instanceDir, user);
  const [fetched, certificate] = await Promise.all([fetching, options.certificate]);
  signal.throwIfAborted();
  const saved =
    held?.saved ??
    savedUnloggedOf(fetched, { timelineId, isRequired: false }) ??
    (spec.unloggedFrom && savedUnloggedOf(fetched, spec.unloggedFrom));
  const basebackup = withSavedUnlogged(fetched, saved);
  const dataSize = dataSizeOf(basebackup);
  const target = { ...common, pgSettings: tune(dataSize.bytes), certificate, instanceDir };
  const mayHave = mayHaveSubscriptions(basebackup);
  writeStartupFiles(target, withXidEpoch(basebackup, spec.xidEpochMin));
  // Let the postmaster initialize early only if the control file is final. A single-user session changes that file.
  const needsSingleUser = spec.adoption !== undefined || (spec.disableSubscriptions === true && mayHave);
  if (!needsSingleUser) postgres.initialize();
  const base = await writeSharedInstance(options, { target, basebackup, signal }, () =>
    writeDataDirectory(target, basebackup, installation.fullVersion),
  );
  try {
    if (held !== undefined) await placeHeld(held, instanceDir, user);
  } catch (error) {
    base?.release();
    throw error;
  }
  const lease = leaseAt(basebackup.lsn);
  return {
    lsn: basebackup.lsn,
    instanceDir,
    isKept: false,
    hasUnlogged: saved !== undefined,
    isUnloggedStored: held === undefined,
    dataSize,
    lease,
    base,
    postgres,
    mayHaveSubscriptions: mayHave,
  };
}
