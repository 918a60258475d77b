/**
 * A primary compute: an unmodified Postgres for one branch. This file orders the steps of its start and its shutdown.
 *
 * Start: a proposer is elected (election.ts), which fixes the end of the branch's WAL. Postgres starts at that LSN
 * (instance.ts), and its WAL streams to the safekeepers. New data then gets the steps of first-start.ts.
 *
 * Suspend: a clean shutdown, which counts as clean only once a quorum has the last WAL. The state without WAL is saved
 * (stopped-instance.ts), and the directory becomes the kept cache.
 *
 * Failure: the compute ends immediately when Postgres exits or when another compute leads the branch.
 */
import { readdirSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import pRetry from 'p-retry';
import { DatabaseError } from 'pg';
import type { AdoptionReport, CatalogChange, CatalogSpec, ClusterCatalog } from '../api/control.ts';
import type { DataSize } from '../api/pageserver.ts';
import { hasChanged, within, withTimeLimit } from '../base/time-limit.ts';
import { COMMIT_PREFIX } from '../api/shards/layout.ts';
import { endJointCommits, rollBackPrepared } from '../postgres/joint-commit.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { ADMIN_DATABASE, type AdminAddress } from './admin/admin.ts';
import { withAdminSession } from './admin/admin-sessions.ts';
import { changeCatalog } from './admin/catalog-changes.ts';
import { Maintenance } from './admin/maintenance.ts';
import { BaseCompute } from './base-compute.ts';
import { adminPasswordOf, type ComputeOptions } from './compute-options.ts';
import { applyBranchCatalog, type FirstStartResult, moveAllSequences, runFirstStartSteps } from './first-start.ts';
import { RunningLender } from './lending.ts';
import { keepCache, removeSpareWal } from './pgdata/cache.ts';
import { writeManifest } from './pgdata/cache-manifest.ts';
import { writePgSettings } from './pgdata/data-directory.ts';
import { countStart, Stopwatch } from './start-metrics.ts';
import { dataBytesAt, measureData, refreshDataSize } from './data-size.ts';
import { keepGrowingBuffers } from './tuning/buffer-growth.ts';
import { EarlierWal } from './wal/earlier-wal.ts';
import { relationBytes } from './pgdata/page-map.ts';
import { writtenEnd } from './pgdata/page-cleaning.ts';
import { beginBorrowing, endStamps, sealStamps } from './pgdata/stamps.ts';
import type { Proposer } from '../proposer/proposer.ts';
import { allowReplication } from './admin/replication-privileges.ts';
import { ADMIN_ROLE, PROPOSER_SLOT } from './process/settings.ts';
import { WalStream } from './wal/wal-stream.ts';
import { electLate, electOrDefer } from './election.ts';
import { discardInstance, type Instance, startInstance } from './instance.ts';
import { holdUnlogged, type SavedState, saveShutdownState, type StoppedInstance } from './stopped-instance.ts';

const HEAD_STALL_MS = 30_000;
const SUSPEND_TIMEOUT_MS = 60_000;
const [FAILED_START_STOP_MS, FAILED_START_STALL_MS] = [15_000, 4_000];
/** A shutdown gets more time with more buffers, because its checkpoint may have to write all of them. */
const CHECKPOINT_BYTES_PER_MS = 200 * 1024;
/**
 * At a suspend, the page cache is deleted instead of kept if it is larger than its size limit times this factor. That
 * is the only way to free the changed pages of unlogged tables, which the shim never evicts.
 */
const KEPT_SHARE = 1.25;
/** Delays the WAL stream's start, so that the client that woke the endpoint can log in first. */
const FIRST_CLIENT_MS = 100;
/**
 * How long a primary on a test platform may defer its proposer's election. Most tests have released their database by
 * then.
 */
const DEFERRED_ELECTION_MS = 2_000;
const STALL_CHECK_MS = 250;
/** The SQLSTATEs query_canceled and lock_not_available. */
const TIMEOUT_STATES = ['57014', '55P03'];

export class Compute extends BaseCompute {
  readonly maintenance: Maintenance;
  readonly lender: RunningLender;
  readonly #wal: WalStream;
  readonly #startLsn: Lsn;
  readonly #earlierWal: EarlierWal | undefined;
  /** The latest measurement of the branch's data. */
  #dataSize: DataSize | undefined;
  readonly #instance: StoppedInstance;
  #firstStart: FirstStartResult = {};
  /**
   * The logical replication subscriptions that were disabled when this compute started. Undefined unless disabling was
   * requested.
   */
  readonly disabledSubscriptions: readonly string[] | undefined;
  /**
   * Resolves to whether the compute's final WAL reached the safekeepers at shutdown. Undefined until sending that WAL
   * has begun.
   */
  #lastWal: Promise<boolean> | undefined;
  /** A temporary override of `autovacuum_naptime`, set while autovacuum catches up before a suspend. */
  #naptime: string | undefined;
  /** True once a suspend has marked the compute's directory as the kept cache. */
  #hasKeptCache = false;

  private constructor(options: ComputeOptions, parts: Instance, wal: WalStream) {
    const prewarms = !parts.isKept && options.spec.hasNoClients === undefined && !options.environment.isForTests;
    super(options, parts, { kind: 'compute', prewarms });
    this.#wal = wal;
    this.#startLsn = parts.lsn;
    this.#earlierWal = parts.earlierWal;
    this.disabledSubscriptions = parts.disabledSubscriptions;
    this.#dataSize = parts.dataSize;
    const { instanceDir, startedAtMs, isUnloggedStored } = parts;
    this.#instance = { options, instanceDir, startedAtMs, isUnloggedStored };
    this.maintenance = new Maintenance({
      sessions: this.sessions,
      pgVersion: options.environment.installation.pgVersion,
      instanceDir: this.instanceDir,
      setNaptime: (naptime) => {
        this.#naptime = naptime;
        this.writeSettings();
        this.postgres.reload();
      },
      signal: this.closing,
      log: options.log,
    });
    this.lender = new RunningLender({
      instanceDir: this.instanceDir,
      startLsn: parts.lsn,
      commitLsn: () => this.commitLsn,
      sessions: this.sessions,
      signal: this.closing,
    });
    void wal.ended.then((reason) => this.die(reason));
  }

  /** Resolves when clients can connect. On failure, throws a StrataError and leaves nothing running. */
  static async start(options: ComputeOptions): Promise<Compute> {
    const { spec, environment, log } = options;
    const times = new Stopwatch();
    const giveUp = new AbortController();
    const signal = options.signal === undefined ? giveUp.signal : AbortSignal.any([options.signal, giveUp.signal]);
    signal.throwIfAborted();
    const leaseFile = environment.leases?.create(spec.timelineId);
    // Defer the first request to storage, so that Postgres can be spawned first if there is a kept cache. Starting
    // Postgres is the slowest step of a wake.
    const timeline = yieldToOthers().then(() => environment.pageserver.timelineIdentity(spec.timelineId, signal));
    const election = electOrDefer(options, timeline, leaseFile, signal);
    const branch = { options, timeline, election, leaseFile };
    const early = startInstance(branch, undefined, signal, times).catch((error: unknown) => {
      if (!signal.aborted) log.info({ err: error }, 'could not start Postgres ahead of the election');
      return undefined;
    });
    const { startLsn, term, proposer } = await times.lap('election', election).catch(async (error: unknown) => {
      giveUp.abort();
      await discardInstance(await early);
      leaseFile?.revoke();
      throw error;
    });
    let instance = await early;
    let wal: WalStream | undefined;
    let created: Compute | undefined;
    let stopping: Promise<void> | undefined;
    // Postgres has moved the end of the WAL, so only a clean shutdown keeps the unlogged relations.
    const stop = (): void => {
      if (instance?.hasUnlogged === true && created?.isStopping === false) {
        stopping = created.suspend(FAILED_START_STOP_MS, FAILED_START_STALL_MS).catch((error: unknown) => {
          log.warn({ err: error }, 'could not stop Postgres cleanly after its failed start');
        });
      } else if (stopping === undefined) instance?.postgres.kill();
    };
    // Stopping Postgres also interrupts the steps below that wait for it.
    signal.addEventListener('abort', stop);
    try {
      instance ??= await startInstance(branch, startLsn, signal, times);
      const { instanceDir, isKept, postgres } = instance;
      const waitMs = environment.ownWal === undefined ? 0 : FIRST_CLIENT_MS;
      wal = new WalStream({
        instanceDir,
        socketDir: options.socketDir,
        port: 5432,
        user: ADMIN_ROLE,
        password: adminPasswordOf(options),
        slotName: PROPOSER_SLOT,
        isYielding: options.isYielding,
        hasExited: () => postgres.hasExited,
        proposer: proposer ?? (async (closing) => electLate(options, await timeline, instanceDir, closing)),
        delayMs: proposer === undefined ? DEFERRED_ELECTION_MS : waitMs,
        log,
        processor: environment.processors,
        uploadIntervalMs: environment.uploadIntervalMs,
        isOwnWal: environment.ownWal !== undefined,
        isFollowed: options.isFollowed,
      });
      const compute = (created = new Compute(options, instance, wal));
      await environment.heldUnlogged.discard(spec.timelineId);
      // Open the admin session now to save time, if this start needs it. A compute without clients is started for a
      // diff or merge, which needs that session as soon as all its computes are up.
      const needsCatalog = spec.catalog !== undefined && spec.catalog.isPasswordsOnly === undefined;
      if (spec.hasNoClients || needsCatalog) compute.sessions.shared().catch(() => {});
      // Clients need not wait for WAL streaming to start, because the proposer's replication slot retains all WAL.
      // Changes to roles do wait, so that they cannot interfere with the login of the replication connection.
      if (spec.adoption !== undefined || needsCatalog) await times.lap('walPush', wal.open());
      if (instance.hasUnlogged) await times.lap('unlogged', compute.#outdateUnlogged(isKept));
      if (hasPrepared(instanceDir)) {
        await compute.#endJointCommits();
        // Run a checkpoint, so that new replicas start from it. A replica that started from the previous shutdown
        // checkpoint would not learn the locks of prepared transactions.
        if (spec.hasNoClients === undefined) await compute.checkpoint();
      }
      compute.#firstStart = await runFirstStartSteps({
        ...{ spec, sessions: compute.sessions, pgVersion: environment.installation.pgVersion, times, log },
        mayHaveSubscriptions: instance.mayHaveSubscriptions,
        disabledSubscriptions: instance.disabledSubscriptions,
      });
      signal.throwIfAborted();
      log.info({ startLsn: formatLsn(startLsn), term, isKept, ...times.laps }, 'compute is up');
      countStart(times.laps, isKept);
      compute.cleanPages((session, stopping) => writtenEnd(session, () => compute.writtenLsn(stopping)));
      compute.#growBuffers();
      return compute;
    } catch (error) {
      stop();
      await stopping;
      await discardInstance(instance);
      await wal?.close();
      const leader = wal?.proposer ?? proposer;
      // Without this, the directory counts as the only copy of its WAL even after a clean stop of the platform. A
      // compute also sends that WAL when its Postgres exits, and the proposer must have only one sender.
      await (created === undefined ? sendFinalWal(options, leader) : created.#sendFinalWal());
      await leader?.close();
      throw error;
    } finally {
      signal.removeEventListener('abort', stop);
    }
  }

  /** The report on converting an imported cluster to the platform's roles, if this start of the compute did that. */
  get adoption(): AdoptionReport | undefined {
    return this.#firstStart.adoption;
  }

  /**
   * The Postgres roles and databases at the end of this compute's start. The list reflects any role or database changes
   * that were requested as part of the start.
   */
  get startCatalog(): ClusterCatalog | undefined {
    return this.#firstStart.catalog;
  }

  get unacknowledgedLsn(): Lsn | undefined {
    return this.#wal.proposer?.unacknowledgedLsn;
  }

  /** True if storage is known to accept no WAL. */
  get isWalBlocked(): boolean {
    return this.#wal.proposer?.isBlocked === true;
  }

  /** Returns the end of the WAL that Postgres has flushed, whether or not the safekeepers have it. */
  flushLsn(): Promise<Lsn> {
    return this.sessions.flushLsn();
  }

  get walTransit(): WalStream['transit'] {
    return this.#wal.transit;
  }

  get commitLsn(): Lsn {
    return this.#wal.proposer?.commitLsn ?? this.#startLsn;
  }

  /**
   * Returns an LSN that is on the safekeepers and covers every commit acknowledged before the call. Rejects if the
   * compute stops meanwhile.
   */
  async headLsn(): Promise<Lsn> {
    return this.options.environment.ownWal === undefined ? this.commitLsn : this.writtenLsn();
  }

  /** Returns an LSN that is on the safekeepers and covers every record that Postgres wrote before the call. */
  async writtenLsn(stopping?: AbortSignal): Promise<Lsn> {
    const limit = {
      step: `sending the WAL of endpoint ${this.spec.endpointId} to the safekeepers`,
      limitMs: HEAD_STALL_MS,
      outcome: 'the request was cancelled, and the endpoint keeps trying; run "strata doctor"',
      isProgressing: hasChanged(() => this.commitLsn),
    };
    return withTimeLimit(limit, async (expiry) => {
      const signal = AbortSignal.any([expiry, stopping ?? expiry]);
      const flushLsn = await this.#flushLsn(signal);
      const proposer = await within(HEAD_STALL_MS, this.#wal.open(), limit.step);
      this.#wal.hurry(flushLsn);
      await proposer.waitTaken(flushLsn, signal);
      return this.commitLsn;
    });
  }

  /**
   * Returns the end of Postgres' flushed WAL. Retries after a statement timeout, because the query may need to fetch
   * pages, and a pageserver outage can outlast the timeout.
   */
  async #flushLsn(signal: AbortSignal): Promise<Lsn> {
    return pRetry(() => this.sessions.flushLsn(), {
      retries: Infinity,
      minTimeout: 0,
      shouldRetry: ({ error }) =>
        error instanceof DatabaseError && TIMEOUT_STATES.includes(error.code ?? '') && !signal.aborted,
    });
  }

  /** Runs a checkpoint. A hot standby that starts afterwards replays WAL only from this point. */
  async checkpoint(): Promise<void> {
    await withAdminSession(this.sessions.address, ADMIN_DATABASE, (client) => client.query('CHECKPOINT'));
  }

  /** Starts borrowing pages from the compute with this page map. Returns false if this compute is stopping. */
  borrowFrom(lendersMap: string): boolean {
    if (!this.isStopping) beginBorrowing(this.pageMap, lendersMap, this.options.environment.user);
    return !this.isStopping;
  }

  async applyCatalog(catalog: CatalogSpec): Promise<ClusterCatalog> {
    const client = await this.sessions.open();
    return applyBranchCatalog({ spec: this.spec, sessions: this.sessions }, client, catalog).finally(() =>
      client.end(),
    );
  }

  async changeCatalog(change: CatalogChange): Promise<ClusterCatalog> {
    const client = await this.sessions.open();
    try {
      const catalog = await changeCatalog(client, change);
      if (this.spec.hasLogicalReplication) await allowReplication(client);
      return catalog;
    } finally {
      await client.end();
    }
  }

  #growBuffers(): void {
    const { options, sessions, closing } = this;
    const growth = {
      ...{ tuning: options.tuning, sessions, log: options.log },
      startSize: { bytes: dataBytesAt(this.#dataSize, this.#startLsn), lsn: this.#startLsn },
      commitLsn: () => this.commitLsn,
      committedBeyond: (lsn: Lsn, signal: AbortSignal) => this.#wal.proposer?.waitCommitted(lsn + 1, signal),
      measure: async () => {
        const size = await measureData(options);
        this.#dataSize = size ?? this.#dataSize;
        return size;
      },
      reloadSettings: () => {
        this.writeSettings();
        this.postgres.reload();
      },
    };
    void keepGrowingBuffers(growth, closing);
  }

  protected override dataBytesNow(size: DataSize): number {
    return dataBytesAt(size, this.commitLsn);
  }

  protected override writeSettings(): void {
    const own = this.pgSettings;
    const pgSettings = this.#naptime === undefined ? own : { ...own, autovacuum_naptime: this.#naptime };
    writePgSettings({ instanceDir: this.instanceDir, user: this.options.environment.user, pgSettings });
  }

  /**
   * Moves the durable end of the branch's WAL past the stored unlogged relations. A crash could otherwise revive rows
   * that clients have changed since, because their commits flush no WAL. A new directory begins with a new record.
   */
  async #outdateUnlogged(isKept: boolean): Promise<void> {
    if (isKept) await this.checkpoint();
    if (this.options.environment.ownWal === undefined) await this.writtenLsn();
  }

  async #endJointCommits(): Promise<void> {
    const isUndone = this.spec.undoesJointCommits === true;
    const [client, open] = [await this.sessions.shared(), (database: string) => this.openSession(database)];
    await endJointCommits(client, open, isUndone);
    // The home shard decides the router's transactions.
    if (this.spec.rollsBackPrepared) await rollBackPrepared(client, open, this.spec.shard && COMMIT_PREFIX);
  }

  moveSequences(steps: number): Promise<void> {
    return moveAllSequences(this.sessions, steps);
  }

  /**
   * Returns an address with which another process can open superuser sessions on this compute. The address contains a
   * password.
   */
  get adminAddress(): AdminAddress {
    return this.sessions.address;
  }

  /**
   * Shuts down cleanly. The shutdown becomes unclean if the safekeepers do not accept the last WAL within `timeoutMs`,
   * or accept none for `stallMs`. No acknowledged commit and no unlogged row is lost in either case.
   */
  protected override async shutDown(timeoutMs = SUSPEND_TIMEOUT_MS, stallMs = timeoutMs): Promise<void> {
    const { log, cacheDir, environment } = this.options;
    if (this.spec.hasLogicalReplication) await this.sessions.endSubscribers().catch(() => {});
    await this.stopBackgroundWork();
    // Wait for the WAL stream to start. Otherwise, Postgres would exit before its last WAL is sent.
    await within(stallMs, this.#wal.open()).catch(() => {});
    const stall = this.#giveUpWhenStalled(stallMs);
    const isClean = await this.postgres.stop('fast', timeoutMs + this.buffersBytes / CHECKPOINT_BYTES_PER_MS);
    clearInterval(stall);
    // The WAL stream may have broken when Postgres exited. Close it, and send the safekeepers any remaining WAL
    // directly from pg_wal.
    await this.#wal.close();
    const isBrought = await this.#sendFinalWal();
    const { proposer } = this.#wal;
    const endLsn = proposer?.endLsn ?? this.#startLsn;
    const isWhole = isClean && isBrought && proposer?.fenced === false && proposer.commitLsn === endLsn;
    let saved: SavedState | undefined;
    let isTooLarge = false;
    if (isWhole && (await this.postgres.exited).code === 0) {
      const { fullVersion } = environment.installation;
      const measuring = refreshDataSize(this.options, this.#dataSize, endLsn);
      saved = await saveShutdownState(this.#instance, proposer, Math.min(timeoutMs, stallMs));
      const key = { timelineId: this.timelineId, fullVersion, dataSize: await measuring };
      const { cacheBytes } = environment;
      isTooLarge = cacheBytes !== undefined && relationBytes(join(this.instanceDir, 'data')) > cacheBytes * KEPT_SHARE;
      try {
        if (saved !== undefined && !isTooLarge) {
          await removeSpareWal(this.instanceDir, saved.endLsn);
          sealStamps(this.pageMap);
          const manifestCrc = await writeManifest(this.instanceDir, environment.user);
          keepCache(cacheDir, this.instanceDir, { ...key, ...saved }, manifestCrc);
          this.#hasKeptCache = true;
        }
      } catch (error) {
        log.warn({ err: error }, 'could not keep the compute cache');
      }
    } else {
      log.warn({ isClean, endLsn: formatLsn(endLsn), commitLsn: formatLsn(this.commitLsn) }, 'suspended uncleanly');
    }
    if (saved === undefined && proposer?.fenced !== true) {
      await holdUnlogged(this.#instance, this.#wal.proposer?.term ?? 0, this.commitLsn).catch((error: unknown) => {
        log.error({ err: error }, 'could not keep the unlogged tables: they are empty at the next start');
      });
    }
    await this.close();
    // Make the pageserver ingest the final WAL now, instead of up to 50 ms later. A wake without a kept cache starts
    // Postgres at the pageserver's latest LSN, and must restart Postgres if that LSN turns out to be outdated.
    environment.pageserver.waitLsn(this.timelineId, this.commitLsn, stallMs).catch(() => {});
    if (isTooLarge) await rm(this.instanceDir, { recursive: true, force: true, maxRetries: 3 }).catch(() => {});
  }

  /**
   * Kills Postgres if the safekeepers accept no WAL. If it has unlogged relations, only ends its WAL stream, so that it
   * can complete its shutdown checkpoint.
   */
  #giveUpWhenStalled(stallMs: number): NodeJS.Timeout {
    const giveUp = async (): Promise<void> => {
      const hasUnlogged = await this.localRelations.hasUnlogged().catch(() => false);
      if (hasUnlogged) await this.#wal.close();
      else this.postgres.kill();
    };
    let seenLsn = this.commitLsn;
    let movedAtMs = performance.now();
    const timer = setInterval(() => {
      const { commitLsn } = this;
      const isAllSent = commitLsn === this.#wal.proposer?.endLsn && this.#wal.transit.unsentMs === 0;
      if (commitLsn > seenLsn || isAllSent) movedAtMs = performance.now();
      seenLsn = commitLsn;
      if (performance.now() - movedAtMs < stallMs) return;
      clearInterval(timer);
      void giveUp();
    }, STALL_CHECK_MS);
    return timer;
  }

  protected override async close(): Promise<void> {
    try {
      if (!this.#hasKeptCache) endStamps(this.pageMap);
    } catch {
      // The page map is gone or unwritable. Borrowers stay correct, because the shim stamps a page before writing it.
    }
    this.#earlierWal?.close();
    await super.close();
    await this.#wal.close();
    await this.#sendFinalWal();
    await this.#wal.proposer?.close();
  }

  #sendFinalWal(): Promise<boolean> {
    return (this.#lastWal ??= sendFinalWal(this.options, this.#wal.proposer));
  }
}

/**
 * Sends the safekeepers any WAL that only this compute has. Resolves to false on failure or without a proposer. The
 * branch's next use then sends that WAL. Nothing else must be appended to the timeline's WAL until it has been sent.
 */
async function sendFinalWal(
  { spec, environment, log }: ComputeOptions,
  proposer: Proposer | undefined,
): Promise<boolean> {
  if (proposer === undefined) return false;
  try {
    await environment.ownWal?.flushFinalWalThrough(proposer, spec.timelineId);
    return true;
  } catch (error) {
    log.warn({ err: error }, "the compute's final WAL has not reached the safekeepers yet");
    return false;
  }
}

/** Returns whether the data directory has prepared transactions, which a crash may have left behind. */
function hasPrepared(instanceDir: string): boolean {
  return readdirSync(join(instanceDir, 'data', 'pg_twophase')).length > 0;
}
