/**
 * The base class of a primary (compute.ts) and a read replica (replica.ts). It holds a running Postgres, the platform's
 * sessions and the lease on the compute's LSN. A compute ends with a clean shutdown (`suspend`), on request with
 * SIGKILL (`kill`), or after a failure (`die`).
 */
import { join } from 'node:path';
import type { Client } from 'pg';
import { type ActivitySample, type ClusterCatalog, type ComputeSpec, HUNG_REASON } from '../api/control.ts';
import type { DataSize } from '../api/pageserver.ts';
import type { PgSettings, TunedSetting } from '../api/settings/endpoint-settings.ts';
import type { RoleLogin, TlsClients } from '../api/wake.ts';
import { within } from '../base/time-limit.ts';
import type { Certificate } from '../base/trust/certificate.ts';
import { AdminSessions } from './admin/admin-sessions.ts';
import type { BaseUse } from './pgdata/bases.ts';
import { CacheLimit } from './pgdata/cache-limit.ts';
import { recordingFileOf, writeCertificate, writeNodes, writeRecording } from './pgdata/data-directory.ts';
import { LocalRelations } from './pgdata/local-relations.ts';
import type { LsnLease } from './pgdata/lsn-lease.ts';
import { type CacheUse, readCacheUse } from './pgdata/page-map.ts';
import { keepCleaning, type PageCleaningOptions } from './pgdata/page-cleaning.ts';
import { ShardFence } from './pgdata/shard-fence.ts';
import { isPlaceholder } from './placeholder-certificate.ts';
import { watchForHang } from './process/hang-watch.ts';
import type { PostgresProcess, PostgresProcessOptions } from './process/postgres-process.ts';
import { writeAllowedExtensions } from './admin/extensions.ts';
import { reloadSettings } from './process/reloaded-settings.ts';
import { WriteLimits } from './process/write-limit.ts';
import type { PostgresStatistics } from './admin/statistics.ts';
import { Warming, warmPagesOf } from './pgdata/warm-pages.ts';
import { measureData } from './data-size.ts';
import { adminPasswordOf, type ComputeOptions, SOCKET_NAME } from './compute-options.ts';

/** A Postgres that accepts connections. */
export interface RunningPostgres {
  readonly instanceDir: string;
  readonly postgres: PostgresProcess;
  readonly process: PostgresProcessOptions;
  /** A lease on the LSN at which absent pages are fetched. */
  readonly lease: LsnLease;
  readonly base: BaseUse | undefined;
}

interface ComputeTraits {
  /** The word that log messages use for this kind of compute. */
  readonly kind: 'compute' | 'replica';
  /** Whether the compute prefetches, in the background, the pages that clients used most recently. */
  readonly prewarms: boolean;
}

const RELOAD_WAIT_MS = 3_000;

export abstract class BaseCompute {
  /** Resolves when the compute has exited: to undefined if it was asked to stop, and otherwise to the reason. */
  readonly exited: Promise<string | undefined>;
  readonly cacheLimit: CacheLimit;
  readonly writeLimits: WriteLimits;
  readonly localRelations: LocalRelations;
  /**
   * The file through which the agent opens and closes this shard's buckets. Undefined unless the compute's branch is
   * sharded.
   */
  readonly fence: ShardFence | undefined;
  protected readonly options: ComputeOptions;
  protected readonly instanceDir: string;
  protected readonly postgres: PostgresProcess;
  protected readonly sessions: AdminSessions;
  readonly #kind: ComputeTraits['kind'];
  readonly #lease: LsnLease;
  readonly #base: BaseUse | undefined;
  readonly #warming: Warming | undefined;
  readonly #closing = new AbortController();
  /** The settings that users have given the endpoint. */
  #ownSettings: PgSettings;
  #nodes: string | undefined;
  #hasPlaceholder = true;
  #isStopping = false;
  #deathReason: string | undefined;
  #resolveExited: (reason: string | undefined) => void = () => {};

  protected constructor(options: ComputeOptions, running: RunningPostgres, { kind, prewarms }: ComputeTraits) {
    this.options = options;
    this.#ownSettings = options.spec.pgSettings ?? {};
    this.instanceDir = running.instanceDir;
    this.postgres = running.postgres;
    this.sessions = new AdminSessions({ socketDir: options.socketDir, password: adminPasswordOf(options) });
    this.exited = new Promise((resolve) => (this.#resolveExited = resolve));
    this.cacheLimit = new CacheLimit({
      configuredBytes: options.environment.cacheBytes,
      session: () => this.sessions.shared(),
      signal: this.#closing.signal,
      log: options.log,
    });
    this.writeLimits = new WriteLimits(options.socketDir, () => this.#isStopping, options.log);
    this.writeLimits.setProduction(this.isProduction);
    this.allowExtensions(options.environment.allowedExtensions);
    this.localRelations = new LocalRelations(running.instanceDir);
    this.fence =
      options.spec.shard && new ShardFence(options.spec.shard, running.instanceDir, options.environment.user);
    // The certificate is already issued, so this runs before the start resolves.
    void options.certificate.then((certificate) => (this.#hasPlaceholder = isPlaceholder(certificate)));
    this.#kind = kind;
    this.#lease = running.lease;
    this.#base = running.base;
    const onKilled = (): void => this.die('a process that used the page map was killed');
    if (prewarms) this.#warming = new Warming(running.process, onKilled, options.isYielding);
    void running.lease.lost.then((reason) => this.#onLeaseLost(reason));
    const endWatch = watchForHang(running.postgres.pid!, this.socketPath, (evidence) => {
      this.die(`${HUNG_REASON}: ${evidence}`);
      running.postgres.kill(); // Kill it here, because `die` does nothing during a suspend, which would then hang.
    });
    void running.postgres.exited.then(({ code, signal }) => {
      endWatch();
      this.die(signal === null ? `Postgres exited with code ${code}` : `Postgres was killed by ${signal}`);
    });
  }

  /** The reason that was passed to `die`. It is known before `exited` resolves. */
  get deathReason(): string | undefined {
    return this.#deathReason;
  }

  get spec(): ComputeSpec {
    return this.options.spec;
  }

  /** The current value of `spec.isProduction`, which can change while the compute runs. */
  get isProduction(): boolean {
    return this.options.tuning.isProduction;
  }

  set isProduction(isProduction: boolean) {
    this.options.tuning.isProduction = isProduction;
  }

  get buffersBytes(): number {
    return this.options.tuning.buffersBytes;
  }

  get timelineId(): string {
    return this.spec.timelineId;
  }

  /** The pageserver's client, with a token for the compute's timeline. */
  get pageserver(): ComputeOptions['environment']['pageserver'] {
    return this.options.environment.pageserver;
  }

  /** True once the compute accepts no more clients. Its last WAL may still be on the way to the safekeepers. */
  get isStopping(): boolean {
    return this.#isStopping;
  }

  get socketPath(): string {
    return join(this.options.socketDir, SOCKET_NAME);
  }

  get tlsClients(): TlsClients {
    return this.#hasPlaceholder ? 'none' : this.options.environment.installation.tlsClients;
  }

  /** The ID of the base from which the compute reads shared pages. */
  get baseId(): string | undefined {
    return this.#base?.id;
  }

  /** The base from which the compute reads shared pages. */
  get sharedBase(): Pick<BaseUse, 'id' | 'point' | 'directory' | 'openXid'> | undefined {
    return this.#base;
  }

  /**
   * True if the compute prewarms its cache and its base was newly created for it. In that case, no earlier compute on
   * this host has fetched its pages.
   */
  get isCold(): boolean {
    return this.#warming !== undefined && this.#base?.isNew === true;
  }

  /** Returns the list of pages in the compute's shared buffers, for `prefetch`. */
  async hotPages(): Promise<string | undefined> {
    await (await this.sessions.shared()).query("LOAD 'strata: list buffers'");
    return warmPagesOf(join(this.instanceDir, 'data'))[0]?.bytes.toString('base64');
  }

  prefetch(hotPages: string): void {
    this.#warming?.prefer(Buffer.from(hotPages, 'base64'));
  }

  get memoryLimitFile(): string {
    return this.options.cgroup.memoryLimitFile;
  }

  /** The postmaster's process ID. */
  get processId(): number | undefined {
    return this.postgres.pid;
  }

  /** Returns the counters of the compute's page cache, or undefined if the page map is missing. */
  cacheUse(): CacheUse | undefined {
    return readCacheUse(this.pageMap);
  }

  /** The path of the compute's page map. */
  get pageMap(): string {
    return join(this.instanceDir, 'pages.map');
  }

  /**
   * Writes the list that the `compute_nodes` view reads, and returns the file's path. If `copyPath` names another
   * compute's file with the same list, that file is hard-linked instead.
   */
  showNodes(list: string, copyPath?: string): string | undefined {
    if (list === this.#nodes) return copyPath;
    const path = writeNodes(this.instanceDir, list, this.options.environment.user, copyPath);
    this.#nodes = list;
    return path;
  }

  get logFile(): string {
    return this.options.logFile;
  }

  /** Terminates the users' sessions that are running a statement. */
  async endActiveSessions(): Promise<void> {
    const active = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usesysid <> 10 AND state = 'active'";
    await (await this.sessions.shared()).query(active);
  }

  get recordingFile(): string {
    return recordingFileOf(this.instanceDir);
  }

  /** Creates or replaces `recordingFile`. Sessions that log in from now on are recorded there. */
  createRecording(firstLine: string): void {
    writeRecording(this.instanceDir, firstLine, this.options.environment.user);
  }

  /** Installs the TLS certificate for new connections to Postgres. Returns false if it was already installed. */
  renewCertificate(certificate: Certificate): boolean {
    const isNew = writeCertificate(this.options.socketDir, certificate, this.options.environment.user);
    if (isNew) this.postgres.reload();
    return isNew;
  }

  async activity(): Promise<ActivitySample> {
    return this.sessions.activity();
  }

  /** Runs `use` in a short superuser session that does not count as client activity. */
  visit<T>(database: string, use: (client: Client) => Promise<T>): Promise<T> {
    return this.sessions.visit(database, use);
  }

  async statistics(): Promise<PostgresStatistics> {
    return this.sessions.statistics();
  }

  async catalog(): Promise<ClusterCatalog> {
    return this.sessions.catalog();
  }

  async roleLogin(user: string, database: string): Promise<RoleLogin> {
    const login = await this.sessions.roleLogin(user, database);
    const shard = this.fence?.spec;
    if (shard === undefined) return login;
    if (shard.shards === undefined) return { ...login, isHomeShard: false };
    return login.databaseOid === shard.database.oid ? { ...login, isHomeShard: true } : login;
  }

  /**
   * Opens a session of the platform's superuser in a user database. User functions cannot shadow built-in ones in it.
   */
  openSession(database: string): Promise<Client> {
    return this.sessions.open(database);
  }

  /** Replaces the extensions that the operator has added. Never throws. */
  allowExtensions(names: readonly string[] | undefined): void {
    const { environment, socketDir, log } = this.options;
    try {
      writeAllowedExtensions(environment.installation, socketDir, names);
    } catch (error) {
      log.warn({ err: error }, 'could not change the allowed extensions');
    }
  }

  /** Writes and reloads the settings. Resolves to whether any of them needs a restart. */
  async configure(pgSettings: PgSettings): Promise<boolean> {
    this.#ownSettings = pgSettings;
    this.writeSettings();
    const isPending = await reloadSettings(
      () => this.postgres.reload(),
      () => this.sessions.open(),
    );
    return isPending || this.options.tuning.needsRestart(pgSettings);
  }

  /** Applies the settings that follow the size limits and need no restart. Never rejects. */
  async resize(leastCu: number | undefined, greatestCu: number | undefined): Promise<void> {
    if (!this.options.tuning.resize(leastCu, greatestCu)) return;
    await within(RELOAD_WAIT_MS, this.configure(this.#ownSettings)).catch((error: unknown) =>
      this.options.log.warn({ err: error }, 'could not confirm that Postgres has the settings of its new size'),
    );
  }

  async tunedSettings(): Promise<TunedSetting[]> {
    const size = await measureData(this.options);
    return this.options.tuning.describe(this.#ownSettings, size && this.dataBytesNow(size));
  }

  /** Estimates the present size of the data from the pageserver's measurement, which lags after bulk work. */
  protected dataBytesNow({ bytes }: DataSize): number {
    return bytes;
  }

  /** Shuts the compute down cleanly. Each subclass's `shutDown` documents the two timeouts. */
  async suspend(timeoutMs?: number, stallMs?: number): Promise<void> {
    this.#isStopping = true;
    this.#closing.abort();
    await this.shutDown(timeoutMs, stallMs);
    this.#resolveExited(undefined);
  }

  /** Kills Postgres with SIGKILL. */
  async kill(): Promise<void> {
    this.#isStopping = true;
    this.postgres.kill();
    await this.postgres.exited;
    await this.close();
    this.#resolveExited(undefined);
  }

  /** Kills Postgres after a failure. `exited` resolves to the reason. */
  die(reason: string): void {
    if (this.#isStopping) return;
    this.#isStopping = true;
    this.#deathReason = reason;
    this.options.log.warn({ reason }, `${this.#kind} has stopped`);
    this.postgres.kill();
    void this.postgres.exited.then(() => this.close()).finally(() => this.#resolveExited(reason));
  }

  /** A signal that is aborted when the compute stops. */
  protected get closing(): AbortSignal {
    return this.#closing.signal;
  }

  /** The endpoint's settings, together with those that Strata derives. */
  protected get pgSettings(): PgSettings {
    return this.options.tuning.apply(this.#ownSettings);
  }

  protected abstract writeSettings(): void;

  /** Calls `stopBackgroundWork`, stops Postgres, and calls `close`. */
  protected abstract shutDown(timeoutMs?: number, stallMs?: number): Promise<void>;

  /**
   * Closes the admin sessions and stops prewarming. Must precede a clean shutdown, which could otherwise wait for a
   * page that is being prewarmed.
   */
  protected async stopBackgroundWork(): Promise<void> {
    await this.sessions.close();
    await this.#warming?.stop();
  }

  /** Releases the compute's resources. Call after Postgres has exited. */
  protected async close(): Promise<void> {
    this.#closing.abort();
    this.#lease.release();
    this.fence?.close();
    this.#base?.release();
    await this.#warming?.stop();
  }

  /**
   * Starts the background task that makes modified pages evictable (page-cleaning.ts). The task has work only while the
   * page cache has a size limit, and ends when the compute stops.
   */
  protected cleanPages(changesEnd: PageCleaningOptions['changesEnd']): void {
    const { cacheLimit } = this;
    const cleaning: PageCleaningOptions = {
      pageMap: this.pageMap,
      get cacheBytes() {
        return cacheLimit.bytes ?? Infinity;
      },
      pageserver: this.options.environment.pageserver,
      timelineId: this.timelineId,
      session: () => this.sessions.shared(),
      changesEnd,
      postgresExited: this.postgres.exited,
      lost: (reason) => this.#onLeaseLost(reason),
      log: this.options.log,
    };
    void cacheLimit.needed.then(() => keepCleaning(cleaning, this.#closing.signal));
  }

  #onLeaseLost(reason: string): void {
    this.die(`the ${this.#kind}'s pages are no longer retained: ${reason}`);
  }
}
