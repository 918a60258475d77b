/**
 * A read replica: a stock hot standby that reads pages like any compute, and streams WAL from the safekeepers.
 *
 * It starts at the branch's last checkpoint, with the state at that LSN, and replays the later WAL. Replay reads or
 * reinitializes a page before changing it, so an absent page is unaffected by the replayed WAL. Every absent page can
 * therefore be fetched at the start LSN, which a lease retains, and no query sees anything newer than the replay
 * position. With a cache limit, changed pages are evicted too. All pages are then fetched at a later LSN that has been
 * fully replayed (page-cleaning.ts).
 *
 * A replica's directory is not reused, because the next start begins at a later checkpoint.
 */
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ActivitySample } from '../api/control.ts';
import type { Basebackup } from '../api/basebackup.ts';
import { ownTurn } from '../base/concurrency/own-turn.ts';
import { StrataError } from '../base/errors.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { BaseCompute, type RunningPostgres } from './base-compute.ts';
import {
  BASEBACKUP_TIMEOUT_MS,
  type ComputeOptions,
  shimEnvironment,
  SOCKET_NAME,
  walAddresses,
} from './compute-options.ts';
import { computeLaunch } from './compute-launch.ts';
import type { BaseUse } from './pgdata/bases.ts';
import { newInstance } from './pgdata/cache.ts';
import { renewToken, writeStandbyDirectory, writeStandbySettings } from './pgdata/data-directory.ts';
import { LsnLease } from './pgdata/lsn-lease.ts';
import { replayedEnd } from './pgdata/page-cleaning.ts';
import { PostgresProcess } from './process/postgres-process.ts';
import { preloadSettings } from './admin/preload-libraries.ts';
import { clearStaleSocket } from './process/stale-socket.ts';
import { writeSharedInstance } from './sharing.ts';
import { Stopwatch } from './start-metrics.ts';
import { dataSizeOf } from './data-size.ts';

const STOP_TIMEOUT_MS = 10_000;
/**
 * How long a starting replica waits to replay the WAL that existed when it was started. After this timeout it accepts
 * clients anyway, and they may see stale data.
 */
const CATCH_UP_TIMEOUT_MS = 20_000;
const CATCH_UP_POLL_MS = 10;

interface Parts extends RunningPostgres {
  readonly parameters: Basebackup['parameters'];
}

export class Replica extends BaseCompute {
  readonly #parameters: Basebackup['parameters'];
  readonly #stopWatching: () => void;

  private constructor(options: ComputeOptions, parts: Parts) {
    super(options, parts, { kind: 'replica', prewarms: true });
    this.#parameters = parts.parameters;
    this.#stopWatching = options.environment.safekeepers.watch(() => this.#followSafekeepers());
  }

  /**
   * Resolves when clients can connect and see earlier commits. On failure, throws a StrataError and leaves nothing
   * running.
   */
  static async start(options: ComputeOptions): Promise<Replica> {
    const { spec, environment, log, signal = new AbortController().signal } = options;
    const times = new Stopwatch();
    const start = await environment.pageserver.standbyStart(spec.timelineId, signal);
    if (start === undefined) {
      const nextStep = 'start its read-write endpoint first';
      throw new StrataError(
        'unavailable',
        `branch ${spec.branchId} has no checkpoint from which a read replica can start: ${nextStep}`,
      );
    }
    const shimFile = await environment.shim.file();
    const parts = await startPostgres(options, start, shimFile, signal, times);
    const replica = new Replica(options, parts);
    try {
      await times.lap('replay', replica.#caughtUp(start.newestLsn, signal));
    } catch (error) {
      await replica.kill();
      throw error;
    }
    log.info({ startLsn: formatLsn(start.lsn), ...times.laps }, 'replica is up');
    replica.cleanPages(replayedEnd);
    return replica;
  }

  /** A replica reports no subscriptions, because only the branch's primary runs them. */
  override async activity(): Promise<ActivitySample> {
    return { ...(await super.activity()), subscriptionNames: [] };
  }

  /** A replica has no data to lose, so a Postgres that does not stop in time is killed. */
  protected override async shutDown(timeoutMs = STOP_TIMEOUT_MS): Promise<void> {
    await this.stopBackgroundWork();
    await this.postgres.stop('fast', timeoutMs);
    await this.close();
  }

  protected override async close(): Promise<void> {
    this.#stopWatching();
    await super.close();
    await rm(this.instanceDir, { recursive: true, force: true, maxRetries: 3 }).catch(() => {});
  }

  protected override writeSettings(): void {
    const { user } = this.options.environment;
    const target = { instanceDir: this.instanceDir, timelineId: this.timelineId, user, pgSettings: this.pgSettings };
    writeStandbySettings(
      target,
      this.options.environment.installation.pgVersion,
      walAddresses(this.options.environment),
      this.#parameters,
    );
  }

  #followSafekeepers(): void {
    this.writeSettings();
    this.postgres.reload();
  }

  async #caughtUp(lsn: Lsn, signal: AbortSignal): Promise<void> {
    const deadlineMs = performance.now() + CATCH_UP_TIMEOUT_MS;
    for (;;) {
      const { replayLsn } = await this.statistics();
      if (replayLsn !== null && replayLsn >= lsn) return;
      signal.throwIfAborted();
      if (performance.now() > deadlineMs) {
        this.options.log.warn({ lsn: formatLsn(lsn) }, 'replica accepts connections but has not caught up yet');
        return;
      }
      await sleep(CATCH_UP_POLL_MS);
    }
  }
}

async function startPostgres(
  options: ComputeOptions,
  start: { readonly lsn: Lsn; readonly checkpointLsn: Lsn; readonly redoLsn: Lsn },
  shimFile: string,
  signal: AbortSignal,
  times: Stopwatch,
): Promise<Parts> {
  const { spec, cacheDir, socketDir, environment } = options;
  const { installation, user, pageserver, access, sharedMemoryDir, shim } = environment;
  const { timelineId } = spec;
  const lease = await LsnLease.take(pageserver, timelineId, start.lsn, { signal, log: options.log });
  let base: BaseUse | undefined;
  try {
    const basebackup = await times.lap(
      'basebackup',
      pageserver.startBasebackup(timelineId, start.lsn, BASEBACKUP_TIMEOUT_MS, signal),
    );
    options.tuning.begin(dataSizeOf(basebackup).bytes);
    const target = {
      instanceDir: newInstance(cacheDir),
      timelineId,
      user,
      pgSettings: options.tuning.apply(spec.pgSettings),
      token: access.read.token,
      certificate: await options.certificate,
      hasCacheLimit: environment.cacheBytes !== undefined,
      settings: {
        pgVersion: installation.pgVersion,
        socketDir,
        hasTls: installation.tlsClients !== 'none',
        commitsByOwnWal: false,
        isInPod: environment.isInPod,
        hasLogicalReplication: false,
        shard: spec.shard,
        extra: preloadSettings(installation, spec, environment.allowedExtensions),
      },
    };
    const { checkpointLsn, redoLsn } = start;
    base = await writeSharedInstance(options, { target, basebackup, signal }, () =>
      writeStandbyDirectory(target, basebackup, { checkpointLsn, redoLsn, safekeepers: walAddresses(environment) }),
    );
    await ownTurn(); // Yield to other work first, because spawning Postgres blocks the event loop.
    access.follow((token) => renewToken(target.instanceDir, token, user));
    await clearStaleSocket(socketDir, SOCKET_NAME);
    signal.throwIfAborted();
    const { instanceDir } = target;
    const process = {
      installation,
      dataDir: join(instanceDir, 'data'),
      logFile: options.logFile,
      user,
      env: shimEnvironment(options, instanceDir, shimFile, base),
      sharedMemoryDir,
      launch: computeLaunch(options, await environment.confinement.launcherFor(installation.binDir), instanceDir),
      cgroupEntrances: options.cgroup.entrances,
    };
    const postgres = await times.lap('postgres', PostgresProcess.start(process, signal));
    return { instanceDir, postgres, process, lease, base, parameters: basebackup.parameters };
  } catch (error) {
    lease.release();
    base?.release();
    throw (signal.aborted ? undefined : await shim.refusal({ installation, user })) ?? error;
  }
}
