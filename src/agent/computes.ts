/** Starts, tracks and stops the computes of this host, which are identified by endpoint ID. */
import { readFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ComputeLifecycle } from '../api/agent.ts';
import type { CertificateSource } from '../api/certificates.ts';
import type {
  ActivitySample,
  ComputeExitListener,
  ComputeNode,
  ComputeSpec,
  SqlAnswer,
  SqlAnswerer,
  StartedCompute,
} from '../api/control.ts';
import type { PgSettings, TunedSetting } from '../api/settings/endpoint-settings.ts';
import type { ConfinementStatus } from '../api/settings/confinement.ts';
import type { HostMemory } from '../api/settings/host-resources.ts';
import type { WriteRefusal } from '../api/settings/quotas.ts';
import type { RunningCompute } from '../api/wake.ts';
import { childrenOf } from '../base/busy-process.ts';
import { sharedRead } from '../base/concurrency/shared-read.ts';
import type { DiskMonitor } from '../base/disk/disk-monitor.ts';
import { readDiskSpace, SHORT_FACTOR } from '../base/disk/disk-space.ts';
import { StrataError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { OLD_LINES } from '../base/log-file.ts';
import type { Cgroups } from '../compute/cgroups/cgroups.ts';
import { writeEndedSessions } from '../compute/cgroups/shim-files.ts';
import { Compute } from '../compute/compute.ts';
import { readDueJobs } from './due-jobs.ts';
import type { ComputeEnvironment, ComputeOptions } from '../compute/compute-options.ts';
import { Bases } from '../compute/pgdata/bases.ts';
import type { HeldUnlogged } from '../compute/wal/held-unlogged.ts';
import type { OwnWal } from '../compute/wal/own-wal.ts';
import { makeDirectoryFor } from '../compute/process/installation.ts';
import { setWriteLimits } from '../compute/process/write-limit.ts';
import { Questions } from '../compute/admin/platform-requests.ts';
import { Replica } from '../compute/replica.ts';
import type { Certificate } from '../base/trust/certificate.ts';
import { certificateOfCompute } from '../compute/placeholder-certificate.ts';
import type { Installations } from '../compute/process/installations.ts';
import { provideLocale } from '../compute/process/provided-locale.ts';
import { baseGroupOf } from '../compute/sharing.ts';
import { sealWal } from '../compute/wal/seal.ts';
import type { TimelineCredentials } from '../compute/timeline-credentials.ts';
import type { Tuning } from '../compute/tuning/tuning.ts';
import type { Lsn } from '../postgres/lsn.ts';
import { Lenders } from './lenders.ts';
import { replicaLagBytes } from './replica-lag.ts';
import { BufferBudget } from './resources/buffer-budget.ts';
import { MemoryGuard } from './resources/memory-guard.ts';
import { MemoryMeter } from './resources/memory-meter.ts';
import { adjustQueryPriority, isCrowded } from './resources/query-priority.ts';
import { walCopiesOf } from './resources/disk-guard.ts';
import { Remover } from './resources/remover.ts';
import { WalSealer } from './wal-sealer.ts';

/** The parent directories of the computes' files. Each holds one entry per endpoint. */
export interface ComputeDirectories {
  /** The directory that contains the computes' data directories. Those hold only cached data. */
  readonly computesDir: string;
  /** The directory of the computes' Unix sockets. Its path must be short. */
  readonly runDir: string;
  readonly logsDir: string;
}

/** In a cluster, the control plane adds the route to the timeline's storage, and the tokens. */
export type StoredTimeline = Pick<ComputeSpec, 'timelineId' | 'route' | 'tokens'>;

export interface ComputeStorage extends Pick<ComputeEnvironment, 'safekeepers'> {
  release(): void;
}

export interface LocalComputesOptions {
  readonly directory: ComputeDirectories;
  readonly environment: Omit<ComputeEnvironment, 'installation' | 'ownWal' | 'access' | 'bases' | 'heldUnlogged'> & {
    readonly tokens: TimelineCredentials;
  };
  readonly ownWal: OwnWal;
  readonly held: HeldUnlogged;
  readonly groups: Cgroups;
  readonly disk: DiskMonitor;
  /** Rejects if the disk has no room for the compute. */
  readonly admit: (spec: ComputeSpec) => Promise<void> | undefined;
  readonly installations: Installations;
  readonly certificates: CertificateSource;
  /** An endpoint has the host name `<endpoint id>.<domain>` for each of these domains. */
  readonly domains: readonly string[];
  /** The memory limit for all computes together. Undefined means the default for this host. */
  readonly memoryLimitBytes?: number | undefined;
  /** The disk budget for the caches of all computes. Undefined means the default. */
  readonly diskLimitBytes?: number | undefined;
  /**
   * Connects to the storage services that hold a compute's project. Present only in a multi-host cluster, where
   * projects use different storage nodes.
   *
   * When a primary stops, WAL records must be appended that end its open transactions. If this option is present, the
   * control plane decides when to append them, not this agent. Other agents might be running computes of the same
   * timeline.
   */
  readonly clusterStorage?: { open(timeline: StoredTimeline): Promise<ComputeStorage> };
  readonly log: Logger;
  /** Receives progress messages about slow operations. */
  readonly progress?: (text: string) => void;
}

/**
 * How long a platform shutdown waits for a compute's last WAL to reach a quorum. Acknowledged commits are durable
 * regardless.
 */
const STOP_TIMEOUT_MS = 15_000;
/**
 * When a compute stops, its last WAL is sent to the safekeepers. If they accept nothing for this long, they are assumed
 * to have no quorum, and the stop proceeds without them.
 */
const STOP_STALL_MS = 4_000;
/** After this delay, a shutdown reports what it is waiting for. */
const STOP_NOTICE_MS = 1_500;
/** How long an evicted compute may take to stop cleanly, while a production wake waits for its memory. */
const EVICTION_TIMEOUT_MS = 10_000;
const INGEST_STALL_MS = 30_000;
/** How long to wait for a compute's exit after a query has failed, because a session may notice a crash first. */
const DEATH_NOTICE_MS = 1_000;
/** If a new replica would have to replay more WAL than this, the primary runs a checkpoint first. */
const REPLAY_BYTES = 16 * 1024 * 1024;
/** After this time without a response from the control plane, the `compute_nodes` view shows its previous list. */
const NODES_TIMEOUT_MS = 5_000;

export type AnyCompute = Compute | Replica;

export class LocalComputes implements ComputeLifecycle {
  readonly bases: Bases;
  readonly #options: LocalComputesOptions;
  readonly #computes = new Map<string, AnyCompute>();
  /** Computes that have been told to stop but have not exited yet. */
  readonly #ending = new Map<AnyCompute, Promise<void>>();
  /** Primaries that are starting, by timeline ID. */
  readonly #starting = new Map<string, Promise<Compute>>();
  /**
   * The compute starts and stops that are in progress, each with its endpoint ID. `#computes` is an exact list of the
   * running computes only after these have finished.
   */
  readonly #changes = new Map<Promise<unknown>, string>();
  #storedExtensions: readonly string[] = [];
  readonly #closing = new AbortController();
  readonly #exitListeners: ComputeExitListener[] = [];
  readonly #sealer: WalSealer;
  readonly #lenders: Lenders;
  readonly #memory: MemoryMeter;
  readonly #buffers: BufferBudget;
  readonly #guard: MemoryGuard;
  readonly #limitsWal: () => boolean;
  readonly #evicted = new WeakSet<AnyCompute>();
  readonly #remover = new Remover();
  #filesChanged: (endpointId: string) => void = () => {};
  #answerer: SqlAnswerer | undefined;

  constructor(options: LocalComputesOptions) {
    this.#options = options;
    const { environment, log } = options;
    const { pageserver, tokens, user } = environment;
    this.bases = new Bases({ directory: join(options.directory.computesDir, 'bases'), user, log });
    this.#sealer = new WalSealer((timelineId, signal) => this.seal({ timelineId }, signal), this.#closing.signal, log);
    const endsAt = (timelineId: string, lsn: Lsn): Promise<boolean> =>
      tokens.during(timelineId, async ({ read }) => {
        await pageserver.withToken(read).waitLsn(timelineId, lsn, INGEST_STALL_MS);
        return (await pageserver.withToken(read).timelineStatus(timelineId)).lastRecordLsn === lsn;
      });
    this.#lenders = new Lenders({
      computesDir: options.directory.computesDir,
      primaryOf: (timelineId) => this.#settledWriterOf(timelineId),
      endsAt: options.clusterStorage === undefined ? endsAt : undefined,
      log,
    });
    const present = (): AnyCompute[] => [...this.#computes.values(), ...this.#ending.keys()];
    this.#memory = new MemoryMeter(present, options.memoryLimitBytes, this.#closing.signal);
    this.#buffers = new BufferBudget({
      meter: this.#memory,
      environment,
      computesDir: options.directory.computesDir,
      diskLimitBytes: options.diskLimitBytes,
    });
    this.#guard = new MemoryGuard(environment.isInPod === true, log, this.#closing.signal);
    // A compute with a cgroup is left out, because the cgroup's weight decides its share of the CPUs.
    const withoutCgroup = (): AnyCompute[] => present().filter(({ spec }) => !options.groups.has(spec.endpointId));
    const postmasters = () =>
      withoutCgroup().flatMap(({ processId: pid, isProduction, pageMap }) =>
        pid === undefined ? [] : { pid, isProduction, pageMap },
      );
    this.#limitsWal = adjustQueryPriority(postmasters, options.log, this.#closing.signal);
    options.certificates.watch(() => {
      for (const compute of this.#computes.values()) void this.#renewCertificate(compute);
    });
  }

  start(spec: ComputeSpec): Promise<StartedCompute> {
    return this.#change(spec.endpointId, () => this.#start(spec));
  }

  async #start(spec: ComputeSpec): Promise<StartedCompute> {
    this.#closing.signal.throwIfAborted();
    const existing = this.#computes.get(spec.endpointId);
    if (existing?.isStopping === false) return toRunning(spec.endpointId, existing);
    await existing?.exited;
    await this.#options.admit(spec);
    const { environment, clusterStorage, groups } = this.#options;
    const access = await environment.tokens.hold(spec.timelineId, spec.tokens);
    let storage: ComputeStorage | undefined;
    const role = spec.readOnly ? 'replica' : 'primary';
    const isSealedHere = !spec.isPointInTime && clusterStorage === undefined;
    const group = baseGroupOf(spec, environment);
    const releaseBases = group && this.bases.hold(group);
    const tuning = this.#buffers.open(spec);
    const leave = (): void => {
      this.#buffers.release(tuning);
      releaseBases?.();
      access.release();
      storage?.release();
      void groups.release(spec.endpointId);
      if (isSealedHere) this.#sealer.leave(spec.timelineId, role);
    };
    if (isSealedHere) await this.#sealer.enter(spec.timelineId, role);
    try {
      storage = await clusterStorage?.open(spec);
      return await this.#launch(tuning, { access, safekeepers: (storage ?? environment).safekeepers }, leave);
    } catch (error) {
      leave();
      throw error;
    }
  }

  /** Starts a compute. If the start succeeds, `exited` is called when the compute later exits. */
  async #launch(
    tuning: Tuning,
    own: Pick<ComputeEnvironment, 'access' | 'safekeepers'>,
    exited: () => void,
  ): Promise<StartedCompute> {
    const { directory, environment, installations, ownWal, groups, log } = this.#options;
    const { spec } = tuning;
    await provideLocale((text) => log.warn(text));
    if (spec.readOnly === undefined) await ownWal.flushFinalWal(spec.timelineId);
    const cacheDir = join(directory.computesDir, spec.endpointId);
    const socketDir = join(directory.runDir, spec.endpointId);
    makeDirectoryFor(environment.user, cacheDir);
    makeDirectoryFor(environment.user, socketDir);
    // The steps of a start must be able to write. The limit is set again before clients connect.
    setWriteLimits(socketDir, []);
    const certificate = this.#certificateOf(spec);
    // Avoid an unhandled rejection if issuing the certificate fails. The compute's start awaits this promise later, and
    // handles the error there.
    certificate.catch(() => {});
    const options = {
      spec,
      cacheDir,
      socketDir,
      isYielding: () => {
        const compute = this.#limitsWal() ? this.#computes.get(spec.endpointId) : undefined;
        // A shutdown has a deadline, and waits until the WAL is sent.
        return compute?.isProduction === false && !compute.isStopping;
      },
      lenderDirs: environment.isForTests || !baseGroupOf(spec, environment) ? [] : this.#lenders.directoriesFor(spec),
      logFile: join(directory.logsDir, `${spec.endpointId}.log`),
      cgroup: await groups.prepare(spec.endpointId, spec.greatestCu),
      tuning,
      certificate,
      environment: {
        ...environment,
        allowedExtensions: this.allowedExtensions,
        ...own,
        bases: this.bases,
        heldUnlogged: this.#options.held,
        pageserver: environment.pageserver.withToken(own.access.read),
        installation: await installations.of(spec.pgVersion, spec.pgBuild),
      },
      signal: this.#closing.signal,
      log: log.child({ endpoint: spec.endpointId }),
    };
    const refreshNodes = sharedRead(() => this.#refreshNodes(spec.endpointId));
    const questions = await Questions.open({
      ...{ socketDir, user: environment.user, log: options.log },
      answer: async (question, signal) =>
        question.kind === 'nodes' ? refreshNodes() : this.#answerer!(spec.endpointId, question, signal),
    });
    const starting =
      spec.readOnly === undefined
        ? this.#startWriter({ ...options.environment, ownWal: ownWal.isEnough ? ownWal : undefined }, options)
        : this.#startReplica(options);
    starting
      .then(({ exited }) => exited)
      .then(
        () => questions.close(),
        () => questions.close(),
      );
    const compute = await starting;
    compute.writeLimits.setQuota(spec.writeRefusal);
    this.#computes.set(spec.endpointId, compute);
    this.#guard.add(compute);
    // The allowed extensions may have changed during the start.
    if (options.environment.allowedExtensions?.join() !== this.allowedExtensions.join())
      compute.allowExtensions(this.allowedExtensions);
    // Refresh the compute's TLS certificate, which may have been renewed while the compute was starting.
    void this.#renewCertificate(compute);
    void compute.exited.then((reason) => {
      exited();
      if (this.#computes.get(spec.endpointId) === compute) this.#computes.delete(spec.endpointId);
      if (reason === undefined) return;
      this.#filesChanged(spec.endpointId);
      for (const listener of this.#exitListeners) listener(spec.endpointId, reason);
    });
    const started = { ...toRunning(spec.endpointId, compute), isCold: compute.isCold };
    if (compute instanceof Replica) return started;
    if (!environment.isForTests) void this.#lenders.serve(compute, options.lenderDirs);
    const { adoption, disabledSubscriptions, startCatalog } = compute;
    return {
      ...started,
      ...(startCatalog === undefined ? {} : { catalog: startCatalog }),
      ...(adoption === undefined ? {} : { adoption }),
      ...(disabledSubscriptions === undefined ? {} : { disabledSubscriptions }),
      ...(compute.spec.ownSlots && { hasOwnSlots: true }),
    };
  }

  async #startWriter(environment: ComputeEnvironment, options: ComputeOptions): Promise<Compute> {
    const { timelineId } = options.spec;
    const isFollowed = (): boolean =>
      [...this.#computes.values()].some((each) => each instanceof Replica && each.timelineId === timelineId);
    const hasOneAutogroup = isCrowded(this.#computes.size + this.#starting.size);
    const hasRoomForWal = (bytes: number): boolean => {
      if (this.#options.clusterStorage !== undefined) return true;
      const { freeBytes, requiredBytes } = readDiskSpace(this.#options.directory.computesDir);
      const reserveBytes = requiredBytes * (options.spec.isProduction ? 1 : SHORT_FACTOR);
      return bytes * walCopiesOf(environment.safekeepers) <= Math.max(freeBytes - reserveBytes, requiredBytes / 8);
    };
    const starting = Compute.start({ ...options, environment, isFollowed, hasOneAutogroup, hasRoomForWal });
    this.#starting.set(timelineId, starting);
    try {
      return await starting;
    } finally {
      this.#starting.delete(timelineId);
    }
  }

  async #startReplica(options: ComputeOptions): Promise<Replica> {
    await this.prepareForReplica(options.spec.timelineId);
    return Replica.start(options);
  }

  /**
   * Ensures that the timeline has a recent checkpoint from which a replica can start. Does nothing unless the
   * timeline's primary runs on this host.
   */
  async prepareForReplica(timelineId: string): Promise<void> {
    const writer = this.#writerOf(timelineId);
    if (writer === undefined) return;
    await this.#prepareForReplica(writer).catch((error: unknown) => {
      // Ignore the error if the primary is stopping, and proceed as if the timeline had no primary.
      if (!writer.isStopping) throw error;
    });
  }

  /** Ensures that the pageserver has a recent checkpoint, so that a replica has little WAL to replay. */
  async #prepareForReplica(writer: Compute): Promise<void> {
    const { timelineId, pageserver } = writer;
    const ingested = async (): Promise<void> => {
      const lsn = await writer.writtenLsn();
      await pageserver.waitLsn(timelineId, lsn, INGEST_STALL_MS);
    };
    // Wait until the pageserver has ingested the WAL that the primary has written. That WAL begins with a checkpoint,
    // which may be the only one on this timeline from which a replica can start.
    await ingested();
    const start = await pageserver.standbyStart(timelineId);
    if (start === undefined || start.newestLsn - start.redoLsn > REPLAY_BYTES) {
      await writer.checkpoint();
      await ingested();
    }
  }

  /** Seals the timeline's WAL (compute/wal/seal.ts), after sending the WAL that only this host has. */
  async seal(timeline: StoredTimeline, signal: AbortSignal): Promise<void> {
    const { environment, clusterStorage, ownWal, held, log } = this.#options;
    const { timelineId } = timeline;
    await ownWal.flushFinalWal(timelineId);
    const access = await environment.tokens.hold(timelineId, timeline.tokens);
    let storage: ComputeStorage | undefined;
    try {
      storage = await clusterStorage?.open(timeline);
      const [token, { safekeepers }] = [access.write, storage ?? environment];
      const pageserver = environment.pageserver.withToken(token);
      await sealWal({ pageserver, safekeepers, token, held, log }, timelineId, signal);
    } finally {
      storage?.release();
      access.release();
    }
  }

  /** Like `#writerOf`, but first waits for a primary of the timeline that is stopping or starting. */
  async #settledWriterOf(timelineId: string): Promise<Compute | undefined> {
    for (const [compute, ended] of this.#ending) {
      if (compute.timelineId === timelineId && compute instanceof Compute) await ended.catch(() => {});
    }
    return (await this.#starting.get(timelineId)?.catch(() => undefined)) ?? this.#writerOf(timelineId);
  }

  #writerOf(timelineId: string): Compute | undefined {
    for (const compute of this.#computes.values()) {
      if (compute instanceof Compute && compute.timelineId === timelineId && !compute.isStopping) return compute;
    }
    return undefined;
  }

  /**
   * Kills the timeline's replicas. Call after its lost WAL was rebuilt, because the rebuilt WAL may lack records that
   * the replicas have already replayed.
   */
  endReplicas(timelineId: string): void {
    this.#sealer.unseal(timelineId);
    for (const compute of this.#computes.values()) {
      if (compute instanceof Replica && compute.timelineId === timelineId)
        compute.die('the WAL of the branch was rebuilt');
    }
  }

  async replicaLagBytes(endpointId: string): Promise<number | undefined> {
    const replica = this.#computes.get(endpointId);
    if (!(replica instanceof Replica)) return undefined;
    return replicaLagBytes(await replica.statistics(), await this.#writerOf(replica.timelineId)?.statistics());
  }

  async configure(endpointId: string, settings: PgSettings): Promise<boolean> {
    return (await this.#computes.get(endpointId)?.configure(settings)) ?? false;
  }

  /** The extensions that this host's options allow, and those of the platform's stored list. */
  get allowedExtensions(): readonly string[] {
    return [...new Set([...(this.#options.environment.allowedExtensions ?? []), ...this.#storedExtensions])];
  }

  allowExtensions(stored: readonly string[]): void {
    this.#storedExtensions = stored;
    for (const compute of this.#computes.values()) compute.allowExtensions(this.allowedExtensions);
  }

  async tunedSettings(endpointId: string): Promise<readonly TunedSetting[] | undefined> {
    return this.#computes.get(endpointId)?.tunedSettings();
  }

  /** The running computes, by endpoint ID. */
  get all(): ReadonlyMap<string, AnyCompute> {
    return this.#computes;
  }

  /** The primaries that are running or stopping. */
  get primaries(): Compute[] {
    return [...this.#computes.values(), ...this.#ending.keys()].filter((compute) => compute instanceof Compute);
  }

  /** Returns whether the endpoint's compute is starting, running or stopping. */
  isInUse(endpointId: string): boolean {
    return this.#computes.has(endpointId) || [...this.#changes.values()].includes(endpointId);
  }

  /** True if no compute is starting, running or stopping. */
  get areAllGone(): boolean {
    return this.#computes.size + this.#changes.size + this.#ending.size === 0;
  }

  running(endpointId: string): RunningCompute | undefined {
    const compute = this.#computes.get(endpointId);
    return compute === undefined || compute.isStopping ? undefined : toRunning(endpointId, compute);
  }

  showNodes(endpointIds: readonly string[], nodes: readonly ComputeNode[]): void {
    const list = JSON.stringify(nodes);
    // A compute can write the file, so only the computes of one cache group share it.
    const copyPaths = new Map<string, string | undefined>();
    for (const endpointId of endpointIds) {
      const compute = this.#computes.get(endpointId);
      const group = compute?.spec.sharing?.group ?? endpointId;
      try {
        if (compute !== undefined) copyPaths.set(group, compute.showNodes(list, copyPaths.get(group)));
      } catch (error) {
        this.#options.log.warn({ endpoint: endpointId, err: error }, 'could not update the compute_nodes view');
      }
    }
  }

  async #refreshNodes(endpointId: string): Promise<SqlAnswer> {
    const { rows } = await this.#answerer!(endpointId, { kind: 'nodes' }, AbortSignal.timeout(NODES_TIMEOUT_MS));
    this.showNodes([endpointId], rows as readonly ComputeNode[]);
    return { rows: [], notes: [] };
  }

  computeOf(processId: number): RunningCompute | undefined {
    const parentId = parentOf(processId);
    for (const [endpointId, compute] of this.#computes) {
      if (parentId !== undefined && compute.processId === parentId) return toRunning(endpointId, compute);
    }
    return undefined;
  }

  async suspend(endpointId: string, timeoutMs?: number, stallMs?: number): Promise<void> {
    // A suspend sends the compute's last WAL to the safekeepers. If the disk is full, use a shorter timeout for that,
    // because the safekeepers cannot accept the WAL. A deletion that would free disk space might also be waiting for
    // this suspend.
    const fullDiskStallMs = this.#options.disk.level === 'exhausted' ? STOP_STALL_MS : undefined;
    await this.#end(endpointId, (compute) =>
      compute.suspend(this.#evicted.has(compute) ? EVICTION_TIMEOUT_MS : timeoutMs, stallMs ?? fullDiskStallMs),
    );
  }

  async kill(endpointId: string, forget: boolean, keepsUnlogged?: boolean): Promise<void> {
    await this.#end(endpointId, async (compute) =>
      keepsUnlogged && (await compute.localRelations.hasUnlogged()) ? compute.suspend() : compute.kill(),
    );
    if (!forget) return;
    const { directory, ownWal } = this.#options;
    await ownWal.flushFinalWalIn(join(directory.computesDir, endpointId));
    const logFile = join(directory.logsDir, `${endpointId}.log`);
    const directories = [directory.computesDir, directory.runDir].map((parent) => join(parent, endpointId));
    // Delete the endpoint's files asynchronously. This thread also sends all commits to the safekeepers, and deleting a
    // large data directory synchronously would stall those commits.
    const paths = [logFile, logFile + OLD_LINES, ...directories];
    if (this.#options.environment.isForTests) await this.#remover.remove(paths);
    else for (const path of paths) await rm(path, { recursive: true, force: true, maxRetries: 20 });
    this.#filesChanged(endpointId);
  }

  async #end(endpointId: string, end: (compute: AnyCompute) => Promise<void>): Promise<void> {
    const compute = this.#computes.get(endpointId);
    if (compute === undefined) return;
    this.#computes.delete(endpointId);
    const ended = this.#change(endpointId, () => end(compute)).finally(() => this.#ending.delete(compute));
    this.#ending.set(compute, ended);
    await ended;
  }

  async sendWal(endpointId: string): Promise<void> {
    await this.requireWriter(endpointId).headLsn();
  }

  async activity(endpointId: string, jobsDatabase?: string): Promise<ActivitySample> {
    const compute = this.require(endpointId);
    const jobs = jobsDatabase ? await readDueJobs(compute, jobsDatabase) : undefined;
    const hasUnstorableRows = compute instanceof Compute && (await this.#hasUnstorableRows(compute));
    const sample = await compute.activity().catch((error: unknown) => {
      // On a full disk, Postgres may fail to read its catalogs. Report the rows all the same, and assume a client.
      if (!hasUnstorableRows) throw error;
      return { clientCount: 1, subscriptionNames: [], autovacuumWorkerCount: 0 };
    });
    return { ...sample, ...(jobs && { jobs }), ...(hasUnstorableRows && { hasUnstorableRows }) };
  }

  async #hasUnstorableRows(compute: Compute): Promise<boolean> {
    // Postgres crashes if it cannot write its shutdown checkpoint, and a crash empties the unlogged tables.
    const { freeBytes, requiredBytes } = readDiskSpace(this.#options.directory.computesDir);
    const lacksRoom = freeBytes < requiredBytes / 8;
    // A single machine can hold the rows for the next start. In a cluster, they would tie the endpoint to this host.
    const isCutOff = this.#options.clusterStorage !== undefined && compute.isWalBlocked;
    return (lacksRoom || isCutOff) && compute.localRelations.hasUnlogged();
  }

  async maintain(endpointId: string, idleSinceMs: number): Promise<boolean> {
    const compute = this.#computes.get(endpointId);
    return compute instanceof Compute && !compute.isStopping && compute.maintenance.start(idleSinceMs);
  }

  async memory(): Promise<HostMemory> {
    return { ...this.#memory.read(), stops: this.#guard.stops };
  }

  confinement(): ConfinementStatus {
    return this.#options.environment.confinement.status;
  }

  async setProduction(endpointId: string, isProduction: boolean): Promise<void> {
    const compute = this.#computes.get(endpointId);
    if (compute === undefined || compute.isProduction === isProduction) return;
    compute.isProduction = isProduction;
    compute.writeLimits.setProduction(isProduction);
    this.#guard.noteChange(compute);
    this.#filesChanged(endpointId);
  }

  async refuseWrites(endpointId: string, refusal: WriteRefusal | null): Promise<void> {
    this.#computes.get(endpointId)?.writeLimits.setQuota(refusal ?? undefined);
  }

  async localBytes(endpointId: string): Promise<number> {
    return this.requireWriter(endpointId).localRelations.bytes();
  }

  async prepareEviction(endpointId: string): Promise<void> {
    const compute = this.#computes.get(endpointId);
    if (compute?.processId === undefined) return;
    this.#evicted.add(compute);
    writeEndedSessions(compute.memoryLimitFile, childrenOf(compute.processId));
  }

  onExit(listener: ComputeExitListener): void {
    this.#exitListeners.push(listener);
  }

  /** `listener` is called after an endpoint's compute has started or stopped, and after its directory was removed. */
  watchFiles(listener: (endpointId: string) => void): void {
    this.#filesChanged = listener;
  }

  onQuestion(answerer: SqlAnswerer): void {
    this.#answerer = answerer;
  }

  /**
   * Returns an LSN that covers all acknowledged commits of the timeline, or undefined if the timeline has no primary on
   * this host. If a primary is starting or stopping, waits for that to finish first. Returning undefined too early
   * could make the caller run a proposer election, which would disturb that primary.
   */
  async commitLsnOf(timelineId: string): Promise<Lsn | undefined> {
    await this.#starting.get(timelineId)?.catch(() => {});
    for (const compute of this.#computes.values()) {
      if (compute.timelineId !== timelineId || compute instanceof Replica) continue;
      try {
        return await compute.headLsn();
      } catch (error) {
        const isGone = await Promise.race([compute.exited.then(() => true), sleep(DEATH_NOTICE_MS, false)]);
        // Ignore the failed query if the compute has exited or is being suspended. Checking for an exit alone is not
        // enough. A suspend ends the sessions long before Postgres finishes its shutdown checkpoint and exits.
        if (!isGone && !this.#ending.has(compute)) throw error;
      }
    }
    for (const [compute, ended] of this.#ending) {
      if (compute.timelineId === timelineId && compute instanceof Compute) await ended.catch(() => {});
    }
    await this.#options.ownWal.flushFinalWal(timelineId);
    return undefined;
  }

  /** Rejects all future starts of computes, and cancels those in progress. */
  endStarts(): void {
    this.#closing.abort(new StrataError('unavailable', 'the platform is stopping'));
  }

  /**
   * Shuts down permanently: cancels starts, waits for stops in progress, and suspends all running computes
   * concurrently. No Postgres is left afterwards.
   */
  async suspendAll(): Promise<void> {
    this.endStarts();
    const waiting = new Set(this.#computes.keys());
    const notice = setTimeout(() => {
      const names = [...waiting].join(', ');
      this.#options.progress?.(`waiting for a quorum of safekeepers to store the last WAL of ${names}`);
    }, STOP_NOTICE_MS);
    const suspend = async (endpointId: string): Promise<void> => {
      await this.suspend(endpointId, STOP_TIMEOUT_MS, STOP_STALL_MS).finally(() => waiting.delete(endpointId));
    };
    await Promise.allSettled([...[...this.#computes.keys()].map(suspend), ...this.#changes.keys()]);
    // Repeat the suspend, for computes whose start completed during the shutdown before it could be cancelled.
    await Promise.allSettled([...this.#computes.keys()].map(suspend));
    clearTimeout(notice);
  }

  /** Returns the host names and addresses by which clients reach the compute. */
  #namesOf({
    endpointId,
    address,
    replicaOf,
  }: Pick<ComputeSpec, 'endpointId' | 'address' | 'replicaOf'>): readonly string[] {
    const names = this.#options.domains.map((domain) => `${endpointId}.${domain}`);
    const own = address === undefined ? names : [address, ...names, 'localhost'];
    return replicaOf === undefined ? own : [...new Set([...own, ...this.#namesOf(replicaOf)])];
  }

  async #certificateOf(spec: ComputeSpec): Promise<Certificate> {
    return certificateOfCompute(spec, await this.#options.certificates.for(this.#namesOf(spec)));
  }

  async #renewCertificate(compute: AnyCompute): Promise<void> {
    const { log } = this.#options;
    const endpoint = compute.spec.endpointId;
    try {
      const isNew = compute.renewCertificate(await this.#certificateOf(compute.spec));
      if (isNew) log.info({ endpoint }, 'renewed the certificate of the compute');
    } catch (error) {
      log.warn(
        { endpoint, err: error },
        'could not renew the certificate of the compute; the previous certificate stays in use',
      );
    }
  }

  async #change<T>(endpointId: string, work: () => Promise<T>): Promise<T> {
    const change = work();
    this.#changes.set(change, endpointId);
    try {
      return await change;
    } finally {
      this.#changes.delete(change);
      this.#filesChanged(endpointId);
    }
  }

  /** Returns the endpoint's running primary. Throws `conflict` for a read replica. */
  requireWriter(endpointId: string): Compute {
    const compute = this.require(endpointId);
    if (compute instanceof Compute) return compute;
    throw new StrataError('conflict', `endpoint "${endpointId}" is read-only`);
  }

  /** Returns the endpoint's compute. Throws `unavailable` unless it is running. */
  require(endpointId: string): AnyCompute {
    const compute = this.#computes.get(endpointId);
    if (compute === undefined || compute.isStopping)
      throw new StrataError('unavailable', `endpoint "${endpointId}" is not running`);
    return compute;
  }
}

function toRunning(endpointId: string, compute: AnyCompute): RunningCompute {
  return { endpointId, socketPath: compute.socketPath, tlsClients: compute.tlsClients };
}

/**
 * Returns a process's parent, which for a backend is the postmaster. In `/proc/…/stat`, it follows the state and the
 * parenthesized program name, which may contain any character.
 */
function parentOf(processId: number): number | undefined {
  try {
    const status = readFileSync(`/proc/${processId}/stat`, 'latin1');
    return Number(status.slice(status.lastIndexOf(')') + 2).split(' ')[1]);
  } catch {
    return undefined;
  }
}
