/**
 * What a primary (compute.ts) and a read replica (replica.ts) have in common: a running Postgres, the platform's sessions in it, the lease
 * on its pages, and the three ways in which it ends (`suspend`, `kill`, `die`).
 */
import { join } from 'node:path';
import type { Client } from 'pg';
import type { ActivitySample, ClusterCatalog, ComputeSpec } from '../api/control.ts';
import type { PgSettings } from '../api/settings/endpoint-settings.ts';
import type { RoleLogin, TlsClients } from '../api/wake.ts';
import type { Certificate } from '../base/trust/certificate.ts';
import { AdminSessions } from './admin/admin-sessions.ts';
import type { BaseUse } from './pgdata/bases.ts';
import { CacheLimit } from './pgdata/cache-limit.ts';
import { writeCertificate, writeNodes } from './pgdata/data-directory.ts';
import type { LsnLease } from './pgdata/lsn-lease.ts';
import { type CacheUse, readCacheUse } from './pgdata/page-map.ts';
import { keepCleaning, type PageCleaningOptions } from './pgdata/page-cleaning.ts';
import { ShardFence } from './pgdata/shard-fence.ts';
import type { PostgresProcess, PostgresProcessOptions } from './process/postgres-process.ts';
import { reloadSettings } from './process/reloaded-settings.ts';
import type { PostgresStatistics } from './admin/statistics.ts';
import { Warming, warmPagesOf } from './pgdata/warm-pages.ts';
import { type ComputeOptions, SOCKET_NAME } from './compute-options.ts';

/** A Postgres that accepts connections. */
export interface RunningPostgres {
  readonly instanceDir: string;
  readonly postgres: PostgresProcess;
  readonly process: PostgresProcessOptions;
  /** On the LSN at which absent pages are fetched. */
  readonly lease: LsnLease;
  readonly base: BaseUse | undefined;
}

interface ComputeTraits {
  /** For the log. */
  readonly kind: 'compute' | 'replica';
  /** Whether the pages that clients used last are fetched in the background. */
  readonly prewarms: boolean;
}

export abstract class BaseCompute {
  /** Resolves when the compute is gone: undefined when it was asked to stop, else the reason. */
  readonly exited: Promise<string | undefined>;
  readonly cacheLimit: CacheLimit;
  /** Undefined unless its branch is sharded. */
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
  #nodes: string | undefined;
  #isStopping = false;
  #resolveExited: (reason: string | undefined) => void = () => {};

  protected constructor(options: ComputeOptions, running: RunningPostgres, { kind, prewarms }: ComputeTraits) {
    this.options = options;
    this.instanceDir = running.instanceDir;
    this.postgres = running.postgres;
    this.sessions = new AdminSessions({ socketDir: options.socketDir, password: options.environment.adminPassword });
    this.exited = new Promise((resolve) => (this.#resolveExited = resolve));
    this.cacheLimit = new CacheLimit({
      configuredBytes: options.environment.cacheBytes,
      session: () => this.sessions.kept(),
      signal: this.#closing.signal,
      log: options.log,
    });
    this.fence =
      options.spec.shard && new ShardFence(options.spec.shard, running.instanceDir, options.environment.user);
    this.#kind = kind;
    this.#lease = running.lease;
    this.#base = running.base;
    if (prewarms)
      this.#warming = new Warming(running.process, () => this.die('a process that used the page map was killed'));
    void running.lease.lost.then((reason) => this.#onLeaseLost(reason));
    void running.postgres.exited.then(({ code, signal }) => {
      this.die(signal === null ? `Postgres exited with code ${code}` : `Postgres was killed by ${signal}`);
    });
  }

  get spec(): ComputeSpec {
    return this.options.spec;
  }

  get timelineId(): string {
    return this.spec.timelineId;
  }

  /** With the token of the compute's timeline. */
  get pageserver(): ComputeOptions['environment']['pageserver'] {
    return this.options.environment.pageserver;
  }

  /** It takes no clients any more; its last WAL may still be on its way. */
  get isStopping(): boolean {
    return this.#isStopping;
  }

  get socketPath(): string {
    return join(this.options.socketDir, SOCKET_NAME);
  }

  get tlsClients(): TlsClients {
    return this.options.environment.installation.tlsClients;
  }

  /** Of the base from which it reads shared pages. */
  get baseId(): string | undefined {
    return this.#base?.id;
  }

  /** Whether it serves clients, and no compute on this host has fetched pages for it. */
  get isCold(): boolean {
    return this.#warming !== undefined && this.#base?.isNew === true;
  }

  /** The pages in its shared buffers, for `prefetch`. */
  async hotPages(): Promise<string | undefined> {
    await (await this.sessions.kept()).query("LOAD 'strata: list buffers'");
    return warmPagesOf(join(this.instanceDir, 'data'))[0]?.bytes.toString('base64');
  }

  prefetch(hotPages: string): void {
    this.#warming?.prefer(Buffer.from(hotPages, 'base64'));
  }

  /** Of the postmaster. */
  get processId(): number | undefined {
    return this.postgres.pid;
  }

  /** Undefined when its cache is of an earlier version, or gone. */
  cacheUse(): CacheUse | undefined {
    return readCacheUse(join(this.instanceDir, 'pages.map'));
  }

  /** `copyPath`: what another compute has returned for the same list. */
  showNodes(list: string, copyPath?: string): string | undefined {
    if (list === this.#nodes) return copyPath;
    const path = writeNodes(this.instanceDir, list, this.options.environment.user, copyPath);
    this.#nodes = list;
    return path;
  }

  /** Connections from now on are shown this one. False when it was there already. */
  renewCertificate(certificate: Certificate): boolean {
    const isNew = writeCertificate(this.instanceDir, certificate, this.options.environment.user);
    if (isNew) this.postgres.reload();
    return isNew;
  }

  async activity(): Promise<ActivitySample> {
    return this.sessions.activity();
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

  /** A session of the platform's superuser in a users' database, in which nobody's functions come before Postgres' own. */
  openSession(database: string): Promise<Client> {
    return this.sessions.open(database);
  }

  /** Resolves to whether some of the settings need a restart. */
  configure(pgSettings: PgSettings): Promise<boolean> {
    this.writeSettings(pgSettings);
    return reloadSettings(
      () => this.postgres.reload(),
      () => this.sessions.open(),
    );
  }

  /** A clean shutdown; `shutDown` says what the limits mean. */
  async suspend(timeoutMs?: number, stallMs?: number): Promise<void> {
    this.#isStopping = true;
    this.#closing.abort();
    await this.shutDown(timeoutMs, stallMs);
    this.#resolveExited(undefined);
  }

  /** kill -9. */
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
    this.options.log.warn({ reason }, `${this.#kind} has stopped`);
    this.postgres.kill();
    void this.postgres.exited.then(() => this.close()).finally(() => this.#resolveExited(reason));
  }

  /** Aborts when the compute stops. */
  protected get closing(): AbortSignal {
    return this.#closing.signal;
  }

  protected abstract writeSettings(pgSettings: PgSettings): void;

  /** Calls `stopBackgroundWork`, stops Postgres, and calls `close`. */
  protected abstract shutDown(timeoutMs?: number, stallMs?: number): Promise<void>;

  /** Must precede a clean shutdown, which could otherwise wait for a page that is being prewarmed. */
  protected async stopBackgroundWork(): Promise<void> {
    await this.sessions.close();
    await this.#warming?.stop();
  }

  /** Releases what the compute holds. Postgres has exited. */
  protected async close(): Promise<void> {
    this.#closing.abort();
    this.#lease.release();
    this.fence?.close();
    this.#base?.release();
    await this.#warming?.stop();
  }

  /** Once the cache has a limit, makes changed pages evictable until the compute stops. */
  protected cleanPages(changesEnd: PageCleaningOptions['changesEnd']): void {
    const { cacheLimit } = this;
    const cleaning: PageCleaningOptions = {
      pageMap: join(this.instanceDir, 'pages.map'),
      get cacheBytes() {
        return cacheLimit.bytes ?? Infinity;
      },
      pageserver: this.options.environment.pageserver,
      timelineId: this.timelineId,
      session: () => this.sessions.kept(),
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
