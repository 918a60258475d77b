/**
 * A primary compute: an unmodified Postgres for one branch, from election to shutdown.
 *
 * Start: a proposer is elected, after which the branch's WAL is complete and committed up to an LSN E. A data directory
 * at E is built from the pageserver or taken from the kept cache. Postgres starts with the shim, and its WAL streams to
 * the safekeepers. Postgres is spawned first, and the shim pauses its startup until the directory is written
 * (shim/hold.c). New data then gets the steps of first-start.ts.
 *
 * The election takes about as long as the other steps, and E is nearly always where the kept cache or the pageserver
 * ends. Postgres is therefore started speculatively at that LSN during the election. Until the election confirms the
 * LSN, no client learns of this Postgres and none of its WAL is sent. If the branch ends elsewhere, this Postgres is
 * killed, its directory is discarded, and another starts at E.
 *
 * On a test platform, the election for a timeline without WAL is deferred (wal/wal-stream.ts). E is then the timeline's
 * start, and the compute's own WAL is the only copy of its commits (wal/own-wal.ts).
 *
 * Suspend: a clean shutdown, which counts as clean only once a quorum has the last WAL. The directory becomes the kept
 * cache. If unlogged relations cannot be stored, they are held for the next start instead (wal/held-unlogged.ts).
 *
 * Failure: the compute ends immediately when Postgres exits or when another compute leads the branch.
 */
import { readdirSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import { DatabaseError } from 'pg';
import { withSavedUnlogged } from '../api/basebackup.ts';
import type { AdoptionReport, CatalogChange, CatalogSpec, ClusterCatalog } from '../api/control.ts';
import { encodeSavedUnlogged, savedUnloggedOf } from '../api/files/saved-unlogged.ts';
import type { DataSize } from '../api/pageserver.ts';
import type { PgSettings } from '../api/settings/endpoint-settings.ts';
import type { TimelineIdentity } from '../api/safekeeper.ts';
import { ownTurn } from '../base/concurrency/own-turn.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import { hasChanged, within, withTimeLimit } from '../base/time-limit.ts';
import { COMMIT_PREFIX } from '../api/shards/layout.ts';
import { endJointCommits, rollBackPrepared } from '../postgres/joint-commit.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { ADMIN_DATABASE, type AdminAddress } from './admin/admin.ts';
import { withAdminSession } from './admin/admin-sessions.ts';
import { prepareAdoption } from './admin/adoption.ts';
import { changeCatalog } from './admin/catalog-changes.ts';
import { Maintenance } from './admin/maintenance.ts';
import { BaseCompute, type RunningPostgres } from './base-compute.ts';
import {
  adminPasswordOf,
  BASEBACKUP_TIMEOUT_MS,
  type ComputeOptions,
  shimEnvironment,
  SOCKET_NAME,
} from './compute-options.ts';
import { computeLaunch } from './compute-launch.ts';
import { applyBranchCatalog, type FirstStartResult, moveAllSequences, runFirstStartSteps } from './first-start.ts';
import { RunningLender } from './lending.ts';
import type { BaseUse } from './pgdata/bases.ts';
import { keepCache, newInstance, takeCache } from './pgdata/cache.ts';
import { checkManifest, PAGE_MAP_FILE, writeManifest } from './pgdata/cache-manifest.ts';
import {
  createDataDirectory,
  placeCheckpoint,
  refreshDataDirectory,
  renewToken,
  writeDataDirectory,
  writePgSettings,
  writeStartupFiles,
} from './pgdata/data-directory.ts';
import { hasXidEpoch, withXidEpoch } from './pgdata/xid-epoch.ts';
import { reattachBase, writeSharedInstance } from './sharing.ts';
import { countStart, Stopwatch } from './start-metrics.ts';
import { dataBytesAt, dataSizeOf, refreshDataSize } from './data-size.ts';
import { EarlierWal, removeEarlierWal } from './wal/earlier-wal.ts';
import { type HeldRelations, placeHeld } from './wal/held-unlogged.ts';
import type { LeaseFile } from './wal/lease-files.ts';
import { LsnLease } from './pgdata/lsn-lease.ts';
import { relationBytes } from './pgdata/page-map.ts';
import { writtenEnd } from './pgdata/page-cleaning.ts';
import { beginBorrowing, beginStamps, endStamps, sealStamps } from './pgdata/stamps.ts';
import { PostgresProcess, type PostgresProcessOptions } from './process/postgres-process.ts';
import { appendPaced } from '../proposer/paced-append.ts';
import { electionLimit, electProposer, type Proposer } from '../proposer/proposer.ts';
import { outputPluginSettings } from './admin/output-plugins.ts';
import { jobDatabaseOf, preloadSettings } from './admin/preload-libraries.ts';
import { allowReplication } from './admin/replication-privileges.ts';
import { ADMIN_ROLE, PROPOSER_SLOT } from './process/settings.ts';
import { readShutdownState, readUnloggedPages, ShutdownEncoder, shutdownLsnOf } from './wal/shutdown-state.ts';
import type { PageFetch, UnloggedPages } from './wal/unlogged-pages.ts';
import { clearStaleSocket } from './process/stale-socket.ts';
import { disableSubscriptions, mayHaveSubscriptions, mayHaveSubscriptionsIn } from './admin/subscriptions.ts';
import { WalStream } from './wal/wal-stream.ts';

const ELECTION_TIMEOUT_MS = 60_000;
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
const LOGGED_PATHS_MAX = 10;

export class Compute extends BaseCompute {
  readonly maintenance: Maintenance;
  readonly lender: RunningLender;
  readonly #wal: WalStream;
  readonly #startLsn: Lsn;
  readonly #earlierWal: EarlierWal | undefined;
  readonly #startedAtMs: number;
  readonly #dataSize: DataSize | undefined;
  readonly #isUnloggedStored: boolean;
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
    this.#startedAtMs = parts.startedAtMs;
    this.#dataSize = parts.dataSize;
    this.#isUnloggedStored = parts.isUnloggedStored;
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
      await discard(await early);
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
        processor: environment.ownWal === undefined ? environment.processors : undefined,
        uploadIntervalMs: environment.uploadIntervalMs,
        isUnhurried: environment.ownWal !== undefined,
        ...(options.isFollowed === undefined ? {} : { isFollowed: options.isFollowed }),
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
      return compute;
    } catch (error) {
      stop();
      await stopping;
      await discard(instance);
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
      if (flushLsn > proposer.endLsn) this.#wal.hurry();
      await proposer.waitTaken(flushLsn, signal);
      return this.commitLsn;
    });
  }

  /**
   * Returns the end of Postgres' flushed WAL. Retries after a statement timeout, because the query may need to fetch
   * pages, and a pageserver outage can outlast the timeout.
   */
  async #flushLsn(signal: AbortSignal): Promise<Lsn> {
    for (;;) {
      try {
        return await this.sessions.flushLsn();
      } catch (error) {
        const isTimeout = error instanceof DatabaseError && TIMEOUT_STATES.includes(error.code ?? '');
        if (!isTimeout || signal.aborted) throw error;
      }
    }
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
      saved = await this.#saveShutdownState(proposer, Math.min(timeoutMs, stallMs));
      const key = { timelineId: this.timelineId, fullVersion, dataSize: await measuring };
      const { cacheBytes } = environment;
      isTooLarge = cacheBytes !== undefined && relationBytes(join(this.instanceDir, 'data')) > cacheBytes * KEPT_SHARE;
      try {
        if (saved !== undefined && !isTooLarge) {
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
      await this.#holdUnlogged().catch((error: unknown) => {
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
   * Saves state that Postgres does not log, such as statistics, by appending it to the branch's WAL. Returns the
   * branch's new end LSN, at which the data directory can be reused. Returns undefined if the data directory no longer
   * matches the branch, or has unlogged relations that storage lacks. A failure loses no acknowledged commit.
   */
  async #saveShutdownState(proposer: Proposer, timeoutMs: number): Promise<SavedState | undefined> {
    await ownTurn(); // Several computes may have exited at once, and the steps below are synchronous.
    const { endLsn } = proposer;
    const { log, environment } = this.options;
    const { fullVersion } = environment.installation;
    const { instanceDir, timelineId } = this;
    try {
      const state = await readShutdownState(instanceDir, timelineId, this.#startedAtMs, fullVersion);
      const encoder = new ShutdownEncoder(instanceDir, endLsn);
      const unlogged = state.unlogged?.(this.#isUnloggedStored);
      const isStored = !unlogged || (await this.#saveUnlogged(unlogged, encoder, proposer, timeoutMs));
      const listAt = (lsn: Lsn) => (unlogged && isStored ? [encodeSavedUnlogged(timelineId, lsn, unlogged.saved)] : []);
      const wal = encoder.finish({ ...state, stampsAt: (lsn) => [...listAt(lsn), ...state.stampsAt(lsn)] });
      proposer.append(proposer.endLsn, wal.bytes);
      await proposer.waitCommitted(proposer.endLsn, AbortSignal.timeout(timeoutMs));
      if (!isStored) return undefined;
      placeCheckpoint(instanceDir, wal.checkpoint, environment.user);
      if (this.spec.hasLogicalReplication) removeEarlierWal(instanceDir);
      return { endLsn: proposer.endLsn, hasUnlogged: unlogged !== undefined };
    } catch (error) {
      log.warn(
        { err: error },
        'could not save the shutdown state: free space maps, sequences and statistics keep the values recorded in WAL',
      );
      return undefined;
    }
  }

  /** Appends the changed pages of unlogged relations to the branch's WAL. Resolves to false if some are missing. */
  async #saveUnlogged(
    unlogged: UnloggedPages,
    encoder: ShutdownEncoder,
    proposer: Proposer,
    stallMs: number,
  ): Promise<boolean> {
    const { log, environment, hasRoomForWal } = this.options;
    const { endLsn } = proposer;
    const fetch: PageFetch = (fork, block) =>
      within(stallMs, environment.pageserver.getPages(this.timelineId, fork, block, 1, endLsn), 'fetching a page');
    try {
      if (hasRoomForWal?.(unlogged.bytes) === false) throw new StrataError('disk-full', 'the disk is too full');
      for await (const images of unlogged.images(fetch)) await appendPaced(proposer, encoder.pages(images), stallMs);
      return true;
    } catch (error) {
      log.warn({ err: error }, 'could not store the unlogged tables');
      return false;
    }
  }

  /** Does nothing unless Postgres has completed its shutdown checkpoint, which writes the unlogged relations. */
  async #holdUnlogged(): Promise<void> {
    const { spec, environment, log } = this.options;
    const { instanceDir, timelineId } = this;
    const endLsn = shutdownLsnOf(instanceDir);
    const pages = endLsn === undefined ? undefined : await readUnloggedPages(instanceDir, this.#isUnloggedStored);
    if (endLsn === undefined || pages === undefined) return;
    // A compute's own WAL stays in its directory, and is sent from there.
    const sentLsn = environment.ownWal === undefined ? Math.min(this.commitLsn, endLsn) : endLsn;
    const end = { pgVersion: environment.installation.pgVersion, term: this.#wal.proposer?.term ?? 0, sentLsn, endLsn };
    const { endpointId } = spec;
    await environment.heldUnlogged.hold({ timelineId, endpointId, instanceDir }, { ...end, ...pages.unstored() });
    log.warn('the unlogged tables are held on this host until a later suspend can store them');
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
      if (commitLsn > seenLsn || commitLsn === this.#wal.proposer?.endLsn) movedAtMs = performance.now();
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

interface SavedState {
  readonly endLsn: Lsn;
  readonly hasUnlogged: boolean;
}

/** The branch for which a Postgres is being started. */
interface BranchToStart {
  readonly options: ComputeOptions;
  readonly timeline: Promise<TimelineIdentity>;
  readonly election: Promise<Election>;
  readonly leaseFile: LeaseFile | undefined;
}

/**
 * The result of a proposer election: the LSN at which the branch's WAL ends, and the elected proposer. If the election
 * was deferred, the term is 0 and there is no proposer.
 */
interface Election {
  readonly startLsn: Lsn;
  readonly term: number;
  readonly proposer?: Proposer;
  /** The unlogged relations that the last suspend could not store. */
  readonly held?: HeldRelations | undefined;
}

type StoredTimeline = TimelineIdentity & { readonly hasWal: boolean };

async function electOrDefer(
  options: ComputeOptions,
  timeline: Promise<StoredTimeline>,
  lease: LeaseFile | undefined,
  signal: AbortSignal,
): Promise<Election> {
  const { ownWal, mayDeferElection, heldUnlogged } = options.environment;
  const identity = await timeline;
  const isCandidate = ownWal !== undefined && !identity.hasWal && !options.spec.hasLogicalReplication;
  if (isCandidate && (await mayDeferElection?.(identity))) return { startLsn: identity.startLsn, term: 0 };
  const proposer = await elect(options, identity, lease, signal);
  try {
    const held = await heldUnlogged.claim(identity.timelineId, proposer, withElectionLimit(signal));
    return { startLsn: proposer.endLsn, term: proposer.term, proposer, held };
  } catch (error) {
    await proposer.close();
    throw error;
  }
}

/**
 * Runs a proposer election that was deferred at the compute's start. Records the new term with the compute's own WAL
 * (wal/own-wal.ts) before any of that WAL is sent.
 */
async function electLate(
  options: ComputeOptions,
  timeline: StoredTimeline,
  instanceDir: string,
  signal: AbortSignal,
): Promise<Proposer> {
  const { ownWal, installation } = options.environment;
  const proposer = await elect(options, timeline, undefined, signal);
  try {
    if (proposer.startLsn !== timeline.startLsn)
      throw new StrataError('conflict', 'another compute has written to this branch');
    await ownWal?.begin(timeline.timelineId, { instanceDir, pgVersion: installation.pgVersion, term: proposer.term });
    return proposer;
  } catch (error) {
    await proposer.close();
    throw error;
  }
}

function elect(
  { environment, log }: ComputeOptions,
  identity: StoredTimeline,
  lease: LeaseFile | undefined,
  signal: AbortSignal,
): Promise<Proposer> {
  const { safekeepers, access, backpressure } = environment;
  return electProposer({
    ...{ safekeepers, token: access.write, timeline: identity, mayCreate: !identity.hasWal, lease },
    ...(backpressure === undefined ? {} : { backpressure }),
    signal: withElectionLimit(signal),
    log,
  });
}

function withElectionLimit(signal: AbortSignal): AbortSignal {
  return AbortSignal.any([signal, electionLimit(ELECTION_TIMEOUT_MS)]);
}

/** A running Postgres that was started from the branch's state at `lsn`. */
interface Instance extends RunningPostgres {
  readonly lsn: Lsn;
  readonly isKept: boolean;
  readonly dataSize: DataSize | undefined;
  /** True if the directory starts with the unlogged relations of a clean shutdown. */
  readonly hasUnlogged: boolean;
  /** False if the directory has pages of unlogged relations that storage lacks. */
  readonly isUnloggedStored: boolean;
  /**
   * The time just before the shim let Postgres finish its startup, in milliseconds since 1970. All of its writes to the
   * data directory, except the lock file, are later.
   */
  readonly startedAtMs: number;
  /** Serves WAL from before the compute's start to logical decoding. Undefined without logical replication. */
  readonly earlierWal: EarlierWal | undefined;
  /** The names of the subscriptions that were disabled. Undefined unless that was requested. */
  readonly disabledSubscriptions: readonly string[] | undefined;
  readonly mayHaveSubscriptions: boolean;
}

/**
 * Starts Postgres at `lsn`. If `lsn` is undefined, it starts at the end LSN of the kept cache or, without one, at the
 * pageserver's latest LSN. Resolves once the proposer's election confirms that the branch ends at the chosen LSN.
 * Otherwise it throws, and leaves nothing running.
 */
async function startInstance(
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
  const preparing = prepareDirectory({ options, election }, lsn, hold, signal);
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
async function discard(instance: Instance | undefined): Promise<void> {
  instance?.lease.release();
  instance?.base?.release();
  instance?.earlierWal?.close();
  instance?.postgres.kill();
  await instance?.postgres.exited;
}

interface PreparedDirectory extends Pick<
  Instance,
  | 'lsn'
  | 'instanceDir'
  | 'isKept'
  | 'dataSize'
  | 'hasUnlogged'
  | 'isUnloggedStored'
  | 'base'
  | 'postgres'
  | 'mayHaveSubscriptions'
> {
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
async function prepareDirectory(
  { options, election }: Pick<BranchToStart, 'options' | 'election'>,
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

/** Returns whether the data directory has prepared transactions, which a crash may have left behind. */
function hasPrepared(instanceDir: string): boolean {
  return readdirSync(join(instanceDir, 'data', 'pg_twophase')).length > 0;
}
