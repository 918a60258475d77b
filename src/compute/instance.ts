/**
 * Starts a primary's Postgres on a data directory at the end of the branch's WAL. Postgres is spawned first, and the
 * shim pauses its startup until the directory is written (shim/hold.c).
 *
 * The election takes about as long as the other steps, and the WAL nearly always ends where the kept cache or the
 * pageserver ends. Postgres is therefore started speculatively at that LSN during the election. Until the election
 * confirms the LSN, no client learns of this Postgres and none of its WAL is sent. If the branch ends elsewhere, this
 * Postgres is killed, and its directory is discarded.
 */
import { join } from 'node:path';
import type { TimelineIdentity } from '../api/safekeeper.ts';
import { toStrataError } from '../base/errors.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { prepareAdoption } from './admin/adoption.ts';
import type { RunningPostgres } from './base-compute.ts';
import { type ComputeOptions, shimEnvironment, SOCKET_NAME } from './compute-options.ts';
import { computeLaunch } from './compute-launch.ts';
import type { BaseUse } from './pgdata/bases.ts';
import { PAGE_MAP_FILE } from './pgdata/cache-manifest.ts';
import { renewToken } from './pgdata/data-directory.ts';
import { Stopwatch } from './start-metrics.ts';
import { EarlierWal } from './wal/earlier-wal.ts';
import type { LeaseFile } from './wal/lease-files.ts';
import { beginStamps, endStamps } from './pgdata/stamps.ts';
import { PostgresProcess, type PostgresProcessOptions } from './process/postgres-process.ts';
import { jobDatabaseOf } from './admin/preload-libraries.ts';
import { clearStaleSocket } from './process/stale-socket.ts';
import { disableSubscriptions } from './admin/subscriptions.ts';
import type { Election } from './election.ts';
import { type DirectoryContents, type PreparedDirectory, prepareDirectory } from './instance-directory.ts';

/** The branch for which a Postgres is being started. */
interface BranchToStart {
  readonly options: ComputeOptions;
  readonly timeline: Promise<TimelineIdentity>;
  readonly election: Promise<Election>;
  readonly leaseFile: LeaseFile | undefined;
}

/** A running Postgres that was started from the branch's state at `lsn`. */
export interface Instance extends RunningPostgres, DirectoryContents {
  /**
   * The time just before the shim let Postgres finish its startup, in milliseconds since 1970. All of its writes to the
   * data directory, except the lock file, are later.
   */
  readonly startedAtMs: number;
  /** Serves WAL from before the compute's start to logical decoding. Undefined without logical replication. */
  readonly earlierWal: EarlierWal | undefined;
  /** The names of the subscriptions that were disabled. Undefined unless that was requested. */
  readonly disabledSubscriptions: readonly string[] | undefined;
}

/**
 * Starts Postgres at `lsn`. If `lsn` is undefined, it starts at the end LSN of the kept cache or, without one, at the
 * pageserver's latest LSN. Resolves once the proposer's election confirms that the branch ends at the chosen LSN.
 * Otherwise it throws, and leaves nothing running.
 */
export async function startInstance(
  { options, timeline, election, leaseFile }: BranchToStart,
  lsn: Lsn | undefined,
  signal: AbortSignal,
  times: Stopwatch,
): Promise<Instance> {
  const { installation, user, shim, sharedMemoryDir, safekeepers, access } = options.environment;
  const shimFile = await shim.file();
  const launcher = await options.environment.confinement.launcherFor(installation.binDir);
  const walSocket = options.spec.hasLogicalReplication ? join(options.socketDir, 'wal') : undefined;
  const processIn = (instanceDir: string, base?: BaseUse): PostgresProcessOptions => ({
    installation,
    dataDir: join(instanceDir, 'data'),
    logFile: options.logFile,
    user,
    env: {
      ...shimEnvironment(options, instanceDir, shimFile, base),
      ...(walSocket === undefined ? {} : { STRATA_WAL_SOCKET: walSocket }),
      ...(leaseFile === undefined ? {} : { STRATA_LEASE: leaseFile.path }),
    },
    sharedMemoryDir,
    launch: computeLaunch(options, launcher, instanceDir, leaseFile?.path),
    cgroupEntrances: options.cgroup.entrances,
  });
  let held: PostgresProcess | undefined;
  const hold = (instanceDir: string): PostgresProcess => {
    held?.kill();
    return (held = PostgresProcess.hold(processIn(instanceDir)));
  };
  const endHeld = async (): Promise<void> => {
    held?.kill();
    await held?.exited;
  };
  await clearStaleSocket(options.socketDir, SOCKET_NAME);
  const preparing = prepareDirectory(options, election, lsn, hold, signal);
  const directory = await times.lap('directory', preparing).catch(async (error: unknown) => {
    await endHeld();
    throw error;
  });
  // The LSN lease is awaited later. Until then, keep its failure from being an unhandled rejection.
  directory.lease.catch(() => {});
  const startedAtMs = Date.now();
  const process = processIn(directory.instanceDir, directory.base);
  let earlierWal: EarlierWal | undefined;
  try {
    signal.throwIfAborted();
    // A platform for tests lends no pages. Its databases are small, and its branches share their template's base.
    if (options.environment.isForTests) endStamps(join(directory.instanceDir, PAGE_MAP_FILE));
    else beginStamps(join(directory.instanceDir, PAGE_MAP_FILE), directory.lsn, user);
    access.follow((token) => renewToken(directory.instanceDir, token, user));
    if (walSocket !== undefined) {
      const { instanceDir, lsn: endLsn } = directory;
      const log = { timeline: await timeline, safekeepers, token: access.read, log: options.log };
      const decoding = { instanceDir, socketPath: walSocket, user, recoveredLsn: options.spec.recoveredLsn };
      const opening = EarlierWal.open({ ...log, ...decoding }, endLsn, signal);
      earlierWal = await times.lap('earlierWal', opening);
    }
    if (options.spec.adoption !== undefined) {
      const isCopy = options.spec.leavesFollow === 'physical';
      const jobDatabase = jobDatabaseOf(options.spec);
      const prepared = prepareAdoption({ ...process, signal }, options.environment.adminPassword, isCopy, jobDatabase);
      await times.lap('prepareAdoption', prepared);
    }
    let disabledSubscriptions: readonly string[] | undefined;
    if (options.spec.disableSubscriptions) {
      disabledSubscriptions = directory.mayHaveSubscriptions
        ? await times.lap('disableSubscriptions', disableSubscriptions({ ...process, signal }))
        : [];
    }
    await times.lap('postgres', startConfirmed(options, directory, election, signal));
    return {
      ...directory,
      lease: await directory.lease,
      process,
      earlierWal,
      startedAtMs,
      disabledSubscriptions,
    };
  } catch (error) {
    await endHeld();
    directory.lease.then((lease) => lease.release()).catch(() => {});
    directory.base?.release();
    earlierWal?.close();
    const isExpected = signal.aborted || error instanceof EndsElsewhere || toStrataError(error).code === 'history-gone';
    throw (isExpected ? undefined : await shim.refusal({ installation, user })) ?? error;
  }
}

class EndsElsewhere extends Error {}

/**
 * Starts Postgres while the proposer's election runs, and resolves when the election confirms that the branch ends at
 * Postgres' start LSN. If the branch may have logical replication subscriptions, waits for the election before starting
 * Postgres. Subscription workers start with Postgres and acknowledge changes to the publisher, so those changes would
 * be lost if this Postgres were discarded.
 */
async function startConfirmed(
  { spec, environment }: ComputeOptions,
  { instanceDir, lsn, lease, base, postgres, mayHaveSubscriptions: mayHave }: PreparedDirectory,
  election: Promise<Election>,
  signal: AbortSignal,
): Promise<void> {
  const { ownWal, installation } = environment;
  const refused = new AbortController();
  const release = (): Promise<void> => postgres.release(base?.directory, AbortSignal.any([signal, refused.signal]));
  const started = mayHave ? undefined : release();
  const confirmed = (async (): Promise<void> => {
    const flushed = environment.isForTests ? undefined : ownWal?.prepare(instanceDir);
    const [{ startLsn, term }] = await Promise.all([election, lease, flushed]);
    if (startLsn !== lsn) throw new EndsElsewhere(`the branch ends at ${formatLsn(startLsn)}, not ${formatLsn(lsn)}`);
    await ownWal?.begin(spec.timelineId, { instanceDir, pgVersion: installation.pgVersion, term });
  })();
  confirmed.catch((error: unknown) => refused.abort(error));
  try {
    await (started ?? confirmed.then(release));
    await confirmed;
  } catch (error) {
    postgres.kill();
    await postgres.exited;
    await confirmed.then(() => ownWal?.abandon(spec.timelineId)).catch(() => {});
    throw error;
  }
}

/**
 * Kills a Postgres that was started speculatively, before the proposer's election confirmed its LSN, and releases its
 * resources. Its data directory is left for the next start to delete. The directory cannot be reused, because
 * `takeCache` has removed its marker file.
 */
export async function discardInstance(instance: Instance | undefined): Promise<void> {
  instance?.lease.release();
  instance?.base?.release();
  instance?.earlierWal?.close();
  instance?.postgres.kill();
  await instance?.postgres.exited;
}
