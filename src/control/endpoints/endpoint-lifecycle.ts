/**
 * Starts, suspends, reconfigures and removes the computes of endpoints.
 *
 * The row's `state` is what users see, but only the compute agent knows whether a compute is running. All work on a
 * compute holds its endpoint's mutex, so a wake that arrives during a suspend waits and then starts the compute again.
 * Concurrent wakes of one endpoint share one start. `start`, `suspend`, `restart` and `update` return operation IDs.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { type ComputeSpec, MEMORY_REASON, type StartedCompute } from '../../api/control.ts';
import { EnteringClients } from '../../api/gateway/entering-clients.ts';
import type { ComputeSizes } from '../../api/settings/compute-sizes.ts';
import { JOBS_DATABASE } from '../../api/settings/preload-libraries.ts';
import type { Admission, RunningCompute } from '../../api/wake.ts';
import type { EndpointOptions } from '../../api/v2/endpoints.ts';
import { isDiskFull } from '../../base/disk/disk-space.ts';
import { StrataError } from '../../base/errors.ts';
import { within } from '../../base/time-limit.ts';
import { QueueLimit } from '../admission/queue-limit.ts';
import { WakeAbandoned, WakeQueue } from '../admission/wake-queue.ts';
import type { ControlContext } from '../core/context.ts';
import { isProduction } from '../core/production.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { db } from '../metadata/query.ts';
import { isShard } from '../metadata/shard-layouts.ts';
import type { BranchRow, EndpointRow } from '../metadata/metadata.ts';
import { ComputeQuotas } from '../quotas/compute-quotas.ts';
import { coveredBranches, type Holder } from '../quotas/quota-records.ts';
import { StorageQuotas } from '../quotas/storage-quotas.ts';
import { noteAdoption } from './adoption-notes.ts';
import type { CatalogObserver } from './catalog-observer.ts';
import type { Catalog } from './catalog.ts';
import { refuseDisabled } from './client-endpoint.ts';
import type { ComputeNodes } from './compute-nodes.ts';
import { ComputeStops } from './compute-stops.ts';
import type { ComputeSpecs } from './compute-specs.ts';
import { type EndpointRecords, refsOf } from './endpoint-records.ts';
import { inheritHotPages } from './hot-pages.ts';
import { PendingStart } from './pending-start.ts';
import { ownSettingsOf, runsJobs } from './pg-settings.ts';
import { RecentHangs } from './recent-hangs.ts';
import type { ShardEndpoints } from './shard-endpoints.ts';
import { ShardStarts } from './shard-starts.ts';
import { effectiveSuspendTimeout, isIdleNow, NEVER_SUSPEND } from './suspend.ts';
import { TemporaryEndpoints } from './temporary-endpoints.ts';

const LAG_TIMEOUT_MS = 3_000;
const SAMPLE_TIMEOUT_MS = 3_000;
/**
 * A read replica cannot start until the pageserver has ingested the WAL that the primary wrote at its start. This is
 * how long the replica's start waits for that.
 */
const FOLLOWABLE_TIMEOUT_MS = 30_000;
const FOLLOWABLE_POLL_MS = 10;

export interface LifecycleParts {
  readonly context: ControlContext;
  readonly catalog: Catalog;
  readonly records: EndpointRecords;
  readonly specs: ComputeSpecs;
  readonly observer: CatalogObserver;
  readonly nodes: ComputeNodes;
  readonly shards: ShardEndpoints;
}

/** A compute that was started before its endpoint became a user's (branches/spare-branches.ts). */
export interface EarlyStart {
  readonly spec: ComputeSpec;
  readonly compute: StartedCompute;
}

/** The gateways of a cluster's agents, which admit clients without involving the control plane. */
export interface RemoteGateways {
  /** Stops admitting clients to the endpoint's compute. Never rejects. */
  hold(endpointId: string, waitsForClients: boolean): Promise<HeldGateway>;
}

export interface HeldGateway {
  readonly isKeptAwake: boolean;
  /** Resumes admitting clients to the endpoint's compute. Never rejects. */
  release(): Promise<void>;
}

export class EndpointLifecycle {
  /**
   * Controls admission at the agents' gateways. Undefined on a single machine, where every client passes through
   * `admit`.
   */
  gateways: RemoteGateways | undefined;
  readonly temporary: TemporaryEndpoints;
  readonly wakes: WakeQueue;
  readonly shardStarts: ShardStarts;
  readonly computeQuotas: ComputeQuotas;
  readonly storageQuotas: StorageQuotas;
  readonly hangs = new RecentHangs();
  /** Applies size limits to computes. Undefined if compute sizes are not enforced. */
  sizes: ComputeSizes | undefined;
  readonly #context: ControlContext;
  readonly #catalog: Catalog;
  readonly #records: EndpointRecords;
  readonly #specs: ComputeSpecs;
  readonly #observer: CatalogObserver;
  readonly #nodes: ComputeNodes;
  readonly #locks = new KeyedMutex();
  /**
   * Tracks the shutdown of a deleted primary, by branch ID. That compute may still commit WAL, so the branch's next
   * primary must wait for it.
   */
  readonly #removals = new KeyedMutex();
  /**
   * The compute starts in progress, by endpoint ID. A new wake joins such a start instead of beginning another. A
   * suspend request removes the entry.
   */
  readonly #starting = new Map<string, PendingStart>();
  readonly #stops = new ComputeStops();
  readonly #entering = new EnteringClients();
  readonly #heldGateways = new Map<string, HeldGateway>();
  readonly #queueLimit = new QueueLimit('wakes');
  /** The endpoints whose clients are in `awaitTurn`, each with the turn that they share. */
  readonly #arriving = new Map<string, Promise<void>>();
  /** The number of calls of `createInTurn` that are in progress. */
  #creatingCount = 0;
  #isClosed = false;

  constructor({ context, catalog, records, specs, observer, nodes, shards }: LifecycleParts) {
    this.#context = context;
    this.#catalog = catalog;
    this.#records = records;
    this.#specs = specs;
    this.#observer = observer;
    this.#nodes = nodes;
    this.temporary = new TemporaryEndpoints(context.metadata, records, (row) =>
      this.remove(row, { keepsBranch: true }),
    );
    this.shardStarts = new ShardStarts(context, shards, (branch, use) => this.withCompute(branch, use));
    this.wakes = new WakeQueue(context, {
      candidateIds: () => records.active().flatMap((row) => (this.#maySuspendEarly(row) ? row.id : [])),
      replicatedBranchIds: () => records.activeReplicas().map((row) => row.branch_id),
      suspendIfIdle: (endpointId) => this.#suspendIfIdle(endpointId),
      mayEvict: (endpointId) => !this.#locks.isBusy(endpointId) && this.#mayEvict(endpointId),
      isSuspending: (endpointId) => records.row(endpointId)?.pending_state === 'idle',
      evict: (endpointId, isNeeded) => this.#evict(endpointId, isNeeded),
    });
    this.computeQuotas = new ComputeQuotas(context.metadata, {
      active: () => records.active(),
      maySuspend: (row) => this.#maySuspendEarly(row) && !this.temporary.isInUse(row.id),
      suspendIfIdle: (endpointId) => this.#suspendIfIdle(endpointId),
    });
    this.storageQuotas = new StorageQuotas(context, () => records.active());
    context.computes.onExit((endpointId, reason) => this.#onExit(endpointId, reason));
  }

  /** Begins the control plane's shutdown. From now on, compute exits are not recorded in the metadata. */
  close(): void {
    this.#isClosed = true;
    this.wakes.close();
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Returns true if the compute is not running and no start or other work is pending. */
  isAsleep({ id, state }: EndpointRow): boolean {
    return state !== 'active' && !this.#starting.has(id) && !this.#locks.isBusy(id) && this.#running(id) === undefined;
  }

  /**
   * Returns true if a client that activity sampling cannot see is using the compute, such as one that is still
   * authenticating. The compute must not be suspended then.
   */
  isKeptAwake(endpointId: string): boolean {
    return this.#entering.isKeptAwake(endpointId) || this.#heldGateways.get(endpointId)?.isKeptAwake === true;
  }

  /**
   * Applies the stored Postgres settings to a running compute, and restarts it if Postgres requires that. Resolves to
   * the IDs of the restart operations.
   */
  async configure(endpointId: string): Promise<readonly string[]> {
    const { metadata, computes } = this.#context;
    const needsRestart = await this.#locks.run(endpointId, async () => {
      const row = this.#records.row(endpointId);
      if (row === undefined || computes.running(endpointId) === undefined) return false;
      const project = metadata.byId('projects', row.project_id)!;
      return computes.configure(endpointId, this.#specs.pgSettings(project, row));
    });
    const endpoint = this.#records.find(endpointId);
    // The endpoint was deleted meanwhile, which is normal for a temporary endpoint.
    if (endpoint === undefined) return [];
    const operationIds = needsRestart ? this.restart(endpoint.project_id, endpointId) : [];
    // Reconfigure the read replicas too: limits such as `max_connections` must be at least as high as the primary's.
    const followers =
      endpoint.type === 'read_only'
        ? []
        : this.#records.ofBranch(endpoint.branch_id).filter(({ type }) => type === 'read_only');
    const others = await Promise.all(followers.map(({ id }) => this.configure(id)));
    return [...operationIds, ...others.flat()];
  }

  /** Applies the compute size that is stored in the endpoint's metadata to its running compute. */
  async resize(endpointId: string, reason?: string): Promise<void> {
    await this.#locks.run(endpointId, () => this.#applySize(endpointId, reason));
  }

  async #applySize(endpointId: string, reason?: string): Promise<void> {
    const row = this.#records.row(endpointId);
    const sizeCu = row?.size_cu ?? undefined;
    const { autoscaling_limit_max_cu: greatestCu, autoscaling_limit_min_cu: leastCu } = (sizeCu && row) || {};
    await this.sizes?.resize(endpointId, sizeCu, reason, greatestCu, leastCu);
  }

  /** Applies a changed quota to the endpoints that it covers. Computes beyond a lowered count keep running. */
  async applyQuota(holder: Holder): Promise<void> {
    const { metadata } = this.#context;
    const endpoints = coveredBranches(metadata, holder).flatMap(({ id }) => this.#records.allOfBranch(id));
    const lowered = metadata.transaction(() => endpoints.filter((row) => this.#records.limitSize(row) !== row));
    await Promise.all([this.storageQuotas.enforce(), ...lowered.map(({ id }) => this.resize(id))]);
  }

  /** Stores the endpoint's new options, and suspends its compute if they disable the endpoint. */
  update(projectId: string, endpointId: string, options: EndpointOptions): string[] {
    const operationId = this.#records.update(projectId, endpointId, options);
    const stopped = options.disabled ? this.suspend(projectId, endpointId) : [];
    return [operationId, ...stopped];
  }

  /** Starts the compute in the background. Does nothing if it is already running or starting. */
  start(projectId: string, endpointId: string): string[] {
    const row = this.#records.get(projectId, endpointId);
    this.#starting.get(endpointId)?.keep();
    if (this.#running(endpointId) !== undefined || this.#starting.has(endpointId)) return [];
    const starting = this.#beginStart(row, 'start');
    starting.keep();
    return [starting.operationId];
  }

  /** Admits and records an early start like any other. If that fails, as it does beyond a quota, stops the compute. */
  async takeOver(row: EndpointRow, early: EarlyStart): Promise<void> {
    try {
      await this.#beginStart(row, 'start', early).wait(undefined);
    } catch {
      await this.#locks.run(row.id, () => this.#context.computes.kill(row.id, false));
    }
  }

  /**
   * Call before a suspend that a user has requested. In a cluster, the endpoint could wake on another host, without the
   * unlogged rows that the suspend could not store. On a full disk, Postgres could fail to write them.
   */
  async refuseUnstorable({ id }: EndpointRow): Promise<void> {
    const isAlone = this.gateways === undefined;
    if ((isAlone && this.#context.disk?.level !== 'exhausted') || this.#running(id) === undefined) return;
    const sample = await within(SAMPLE_TIMEOUT_MS, this.#context.computes.activity(id)).catch(() => undefined);
    if (sample?.hasUnstorableRows !== true) return;
    const problem = `endpoint ${id} was not stopped, because storage cannot accept its unlogged tables`;
    const step = isAlone
      ? 'free disk space'
      : 'check the disks, safekeepers and pageservers with "strata cluster status"';
    throw new StrataError('unavailable', `${problem}: ${step}, and try again`);
  }

  /** Suspends the compute in the background. */
  suspend(projectId: string, endpointId: string): string[] {
    const row = this.#records.get(projectId, endpointId);
    if (row.state !== 'active' && !this.#locks.isBusy(endpointId) && this.#running(endpointId) === undefined) {
      if (row.suspended_by_user === 0) this.#context.metadata.update('endpoints', endpointId, { suspended_by_user: 1 });
      return [];
    }
    const change = { pending_state: 'idle', suspended_by_user: 1, updated_at: this.#context.now() } as const;
    const operationId = this.#begin('suspend_compute', row, change);
    this.#starting.delete(endpointId);
    const done = this.#locks.run(endpointId, () =>
      this.#withGatewayClosed(endpointId, () => this.#suspendNow(operationId, endpointId)),
    );
    this.#context.operations.inBackground(`suspend of endpoint ${endpointId}`, done);
    return [operationId];
  }

  /**
   * Suspends the endpoints of a deleted project or branch in the background. If the project or branch is later
   * recovered, they are ordinary idle endpoints.
   */
  suspendAll(endpoints: readonly EndpointRow[]): void {
    for (const { id, state } of endpoints) {
      if (state !== 'active' && !this.#locks.isBusy(id)) continue;
      this.#starting.delete(id);
      const done = this.suspendIf(id, () => Promise.resolve(true));
      this.#context.operations.inBackground(`suspend of endpoint ${id} of a deleted branch or project`, done);
    }
  }

  restart(projectId: string, endpointId: string): string[] {
    if (this.#records.get(projectId, endpointId).state === 'active') this.wakes.noteInterruption(endpointId);
    return [...this.suspend(projectId, endpointId), ...this.start(projectId, endpointId)];
  }

  /**
   * Suspends the compute if `mayStill` returns true. That check runs under the endpoint's mutex. Resolves to true if
   * the compute was suspended.
   */
  suspendIf(endpointId: string, mayStill: () => Promise<boolean>): Promise<boolean> {
    const suspend = async (): Promise<boolean> => (await mayStill()) && this.#suspendActive(endpointId);
    return this.#locks.run(endpointId, () => this.#withGatewayClosed(endpointId, suspend));
  }

  /**
   * Changes branches while their computes are stopped. Suspends the computes, and then runs the callbacks `prepare` and
   * `change` before any compute can wake. Clients that arrive meanwhile wait, and then see the changed branch.
   * `prepare` must be idempotent, because it runs again if an endpoint was added meanwhile.
   */
  changeStopped(branchIds: readonly string[], change: () => void, prepare?: () => Promise<void>): Promise<void> {
    const stopped = new Set<string>();
    /**
     * The IDs of the endpoints that still have to be suspended. When the list is empty, it is read again from the
     * metadata, to catch endpoints that were added meanwhile.
     */
    let left: string[] = [];
    const next = () => {
      if (left.length === 0) {
        const all = branchIds.flatMap((branchId) => this.#records.allOfBranch(branchId));
        left = all.flatMap(({ id }) => (stopped.has(id) ? [] : [id])).toReversed();
      }
      return left.pop();
    };
    const goOn = async (): Promise<void> => {
      let id = next();
      if (id === undefined) {
        await prepare?.();
        id = next();
      }
      if (id === undefined) return change();
      const endpointId = id;
      this.#starting.delete(endpointId);
      const stop = async (): Promise<void> => {
        if (await this.#suspendActive(endpointId)) this.wakes.noteInterruption(endpointId);
        this.#records.forgetNextJob(endpointId);
        stopped.add(endpointId);
        await goOn();
      };
      await this.#locks.run(endpointId, () => this.#withGatewayClosed(endpointId, stop));
    };
    return goOn();
  }

  /**
   * Call this before waking an endpoint for a client. It spreads a burst of wakes over iterations of the event loop,
   * because each begins with a metadata commit. Throws `overloaded` if too many endpoints are waking. Operations do not
   * call it, so that none fails halfway.
   */
  async awaitTurn({ id, project_id: projectId, branch_id: branchId }: EndpointRow): Promise<void> {
    if (this.#context.computes.running(id) !== undefined || this.#starting.has(id)) return;
    if (!this.#arriving.has(id)) {
      this.#assertRoom();
      const isDefaultBranch = this.#context.metadata.byId('branches', branchId)?.is_default === 1;
      this.#arriving.set(id, this.wakes.arrive({ endpointId: id, projectId, isDefaultBranch }));
    }
    await this.#arriving.get(id);
    this.#arriving.delete(id);
  }

  /** Like `awaitTurn`, for a client whose endpoint must first be created. It counts as waking meanwhile. */
  async createInTurn<T>(projectId: string, create: () => Promise<T>): Promise<T> {
    this.#assertRoom();
    this.#creatingCount++;
    try {
      await this.wakes.arrive({ projectId });
      if (this.#isClosed) throw new StrataError('unavailable', 'the platform is stopping');
      return await create();
    } finally {
      this.#creatingCount--;
    }
  }

  #assertRoom(): void {
    this.#queueLimit.assertRoom(this.#starting.size + this.#arriving.size + this.#creatingCount);
  }

  async wake(endpointId: string, signal?: AbortSignal): Promise<RunningCompute> {
    const row = this.#records.find(endpointId);
    if (row === undefined) throw new StrataError('not-found', `endpoint ${endpointId} does not exist`);
    const running = this.#running(endpointId);
    if (running !== undefined) return running;
    try {
      return await (this.#starting.get(endpointId) ?? this.#beginStart(row, 'wake')).wait(signal);
    } catch (error) {
      if (!(error instanceof WakeAbandoned)) throw error;
      // A suspend, a restore or a deletion cancelled the wake while it was queued. This caller still needs
      // the compute, so request a new wake.
      return this.wake(endpointId, signal);
    }
  }

  /**
   * Wakes the endpoint for a connecting client, like `wake()`. It also registers the client as connecting, so that the
   * compute is not suspended before the client reaches it.
   */
  async admit(endpointId: string, signal?: AbortSignal): Promise<Admission> {
    this.wakes.noteNeed(endpointId);
    for (;;) {
      const compute = await this.wake(endpointId, signal);
      this.wakes.noteUse(endpointId);
      if (this.#entering.mayEnter(endpointId)) return { ...compute, ...this.#entering.enter(endpointId) };
    }
  }

  /**
   * Returns a read replica's replay lag, in bytes of WAL. Undefined if the endpoint is not a running read replica or
   * does not respond.
   */
  async lagBytes({ id, type, state }: EndpointRow): Promise<number | undefined> {
    if (type !== 'read_only' || state !== 'active') return undefined;
    const lag = this.#context.computes.replicaLagBytes(id);
    return within(LAG_TIMEOUT_MS, lag).catch(() => undefined);
  }

  /**
   * Hides the endpoint from users and stops its compute in the background. The row is deleted afterwards. If the caller
   * has stopped the compute (`isStopped`), the branch's next primary need not wait until its files are deleted.
   */
  remove(row: EndpointRow, { isStopped = false, keepsBranch = false } = {}) {
    const { metadata, operations, now } = this.#context;
    const keepsUnlogged =
      keepsBranch && row.type === 'read_write' && metadata.byId('branches', row.branch_id)?.kind === 'branch';
    const change = { deleted_at: row.deleted_at ?? now(), pending_state: 'idle' } as const;
    const operationId = this.#begin('suspend_compute', row, change);
    const done = operations.run(operationId, () => this.destroyCompute(row.id, keepsUnlogged), {
      retry: true,
      onFinished: () => metadata.run(db.deleteFrom('endpoints').where('id', '=', row.id)),
    });
    // Make the start of the branch's next primary wait until this endpoint's removal has ended, even in failure. The
    // error is ignored here, because the caller gets it through `done`.
    const ended = done.catch(() => {});
    if (row.type === 'read_write' && !isStopped) void this.#removals.run(row.branch_id, () => ended);
    operations.inBackground(`removal of endpoint ${row.id}`, done);
    return { endpoint: { ...row, ...change }, operationId, done };
  }

  /** Kills the compute and deletes its files. The caller must delete the endpoint's row. */
  destroyCompute(endpointId: string, keepsUnlogged = false): Promise<void> {
    this.#starting.delete(endpointId);
    this.#stops.note(endpointId, 'command');
    const killed = this.#locks.run(endpointId, () => this.#context.computes.kill(endpointId, true, keepsUnlogged));
    return killed.then(() => this.shardStarts.forget(endpointId));
  }

  /** Wakes the branch's primary and calls `use`. Uses a temporary endpoint if the branch has none. */
  withCompute<T>(branch: BranchRow, use: (endpoint: EndpointRow) => Promise<T>): Promise<T> {
    return this.temporary.withWriter(branch, async (endpoint) => {
      const admission = await this.admit(endpoint.id);
      return this.#stops.explaining(branch, endpoint.id, () => use(endpoint)).finally(() => admission.settled());
    });
  }

  /** Like `withCompute()`, for work that may leave the compute idle for longer than its suspend timeout. */
  withAwakeCompute<T>(branch: BranchRow, use: (endpoint: EndpointRow) => Promise<T>, signal?: AbortSignal): Promise<T> {
    return this.temporary.withWriter(branch, async (endpoint) => {
      const admission = await this.admit(endpoint.id, signal);
      admission.keepAwake?.();
      return this.#stops.explaining(branch, endpoint.id, () => use(endpoint)).finally(() => admission.settled());
    });
  }

  /**
   * Runs `work` under the endpoint's mutex, so its compute cannot start or stop. Clients that arrive meanwhile wait.
   */
  withLock<T>(endpointId: string, work: () => Promise<T>): Promise<T> {
    return this.#locks.run(endpointId, () => this.#withGatewayHeld(endpointId, false, work));
  }

  /**
   * Prepares a branch for a read replica. A replica can only replay WAL that a primary has written, so this starts the
   * primary if the branch needs such WAL first, for example to apply pending roles or passwords. Do not call it while
   * holding the mutex of the replica's endpoint: the holder of the primary's mutex may be waiting for that mutex.
   */
  async makeFollowable(branchId: string): Promise<void> {
    const { metadata, storage, log } = this.#context;
    const branch = metadata.byId('branches', branchId);
    // Do nothing for a branch that is deleted or not ready: the replica's start reports that error.
    if (branch?.state !== 'ready' || branch.deleted_at !== null) return;
    try {
      // Always start a shard's primary before its replica. The shard may have prepared transactions, and only the
      // primary's start resolves them.
      const isSettled = this.#catalog.isInSync(branch) && !isShard(branch);
      if (isSettled && (await storage.canBeFollowed(branch.timeline_id))) return;
      await this.withCompute(branch, async () => {
        // Ensure that storage has the changes that the primary applied at its start, such as new passwords or resolved
        // prepared transactions.
        await storage.headLsn(branch.timeline_id);
        const deadlineMs = performance.now() + FOLLOWABLE_TIMEOUT_MS;
        while (!(await storage.canBeFollowed(branch.timeline_id)) && performance.now() < deadlineMs) {
          await sleep(FOLLOWABLE_POLL_MS);
        }
      });
    } catch (error) {
      log.warn({ branchId, err: error }, 'could not prepare a branch for read replicas');
    }
  }

  /**
   * Sets each endpoint's stored state to match whether its compute is running. Called after a crash of the platform.
   */
  reconcile(): void {
    const { metadata, computes, now } = this.#context;
    metadata.transaction(() => {
      for (const row of metadata.all(db.selectFrom('endpoints').selectAll().where('deleted_at', 'is', null))) {
        const actual = computes.running(row.id) === undefined ? 'idle' : 'active';
        if (row.state === actual && row.pending_state === null) continue;
        metadata.update('endpoints', row.id, { state: actual, pending_state: null, updated_at: now() });
      }
    });
  }

  /**
   * Decides what to do with a running compute after the control plane has regained contact with it. Returns true, and
   * marks the endpoint active, if the compute can keep running. That requires that the endpoint should still be active,
   * and that no pending change needs a restart.
   */
  adopt(endpointId: string, timelineId: string): boolean {
    const { metadata, operations, now } = this.#context;
    const row = this.#records.find(endpointId);
    if (row === undefined || row.suspended_by_user === 1 || this.#locks.isBusy(endpointId)) return false;
    if (!this.#specs.matchesRunning(endpointId, timelineId)) return false;
    if (row.state !== 'active') metadata.update('endpoints', endpointId, { state: 'active', updated_at: now() });
    const configured = this.resize(endpointId).then(() => this.configure(endpointId));
    operations.inBackground(`adoption of endpoint ${endpointId}`, configured);
    return true;
  }

  /** Marks the endpoint as idle after its compute stopped unexpectedly. */
  noteStopped(endpointId: string): void {
    const { metadata, computes, now } = this.#context;
    if (this.#locks.isBusy(endpointId) || computes.running(endpointId) !== undefined) return;
    metadata.update('endpoints', endpointId, { state: 'idle', updated_at: now() });
  }

  /**
   * Waits for the clients that are connecting to the endpoint, and admits no others until `work` is done. The caller
   * must hold the endpoint's mutex.
   */
  #withGatewayClosed<T>(endpointId: string, work: () => Promise<T>): Promise<T> {
    return this.#entering.withGatewayClosed(endpointId, () => this.#withGatewayHeld(endpointId, true, work));
  }

  /**
   * Runs `work` while the agent's gateway admits no new clients to the endpoint. They are sent to the control plane,
   * and wait there for the endpoint's mutex. The caller must hold that mutex.
   */
  async #withGatewayHeld<T>(endpointId: string, waitsForClients: boolean, work: () => Promise<T>): Promise<T> {
    if (this.gateways === undefined) return work();
    const held = await this.gateways.hold(endpointId, waitsForClients);
    this.#heldGateways.set(endpointId, held);
    try {
      return await work();
    } finally {
      this.#heldGateways.delete(endpointId);
      await held.release();
    }
  }

  /** Returns the endpoint's compute if clients can be sent to it: it is running, and no pending work might stop it. */
  #running(endpointId: string): RunningCompute | undefined {
    return this.#locks.isBusy(endpointId) ? undefined : this.#context.computes.running(endpointId);
  }

  /**
   * Returns true if the endpoint is eligible to be suspended before its timeout, to free memory. An endpoint that is
   * set to never suspend is normally not eligible. The exception is an internal endpoint that takes no client
   * connections, such as one that is cached for the next diff.
   */
  #maySuspendEarly(row: EndpointRow): boolean {
    if (this.#locks.isBusy(row.id) || this.#entering.hasAny(row.id)) return false;
    const timeout = effectiveSuspendTimeout(row.suspend_timeout_seconds, this.#context.config.suspendTimeoutSeconds);
    return timeout !== NEVER_SUSPEND || !this.#records.hasClients(row);
  }

  async #suspendIfIdle(endpointId: string): Promise<boolean> {
    const isIdle = async (): Promise<boolean> => {
      const sample = await this.#context.computes.activity(endpointId).catch(() => undefined);
      if (sample?.isRunningQuery === true) this.wakes.noteQuery(endpointId);
      const hasClients = this.#entering.hasAny(endpointId) || this.isKeptAwake(endpointId);
      return sample !== undefined && isIdleNow(sample) && !hasClients;
    };
    // Check for idleness once before taking the endpoint's mutex, so that the clients of a busy endpoint are not
    // blocked. `suspendIf` checks again under the mutex.
    return (await isIdle()) && !this.#isClosed && this.suspendIf(endpointId, isIdle);
  }

  #isProduction({ branch_id: branchId }: EndpointRow): boolean {
    const { metadata } = this.#context;
    const branch = metadata.byId('branches', branchId);
    return branch !== undefined && isProduction(metadata, branch);
  }

  #mayEvict(endpointId: string): boolean {
    const row = this.#records.row(endpointId);
    return row?.state === 'active' && !this.#isProduction(row) && !this.temporary.isInUse(endpointId);
  }

  #evict(endpointId: string, isNeeded: () => boolean): Promise<boolean> {
    return this.suspendIf(endpointId, async () => {
      if (this.#isClosed || !isNeeded() || !this.#mayEvict(endpointId)) return false;
      await this.#context.computes.prepareEviction(endpointId);
      return true;
    });
  }

  #beginStart(row: EndpointRow, what: 'start' | 'wake', early?: EarlyStart): PendingStart {
    const { operations, disk, ownership, config, now } = this.#context;
    if (ownership?.replaced !== undefined) throw ownership.replaced;
    refuseDisabled(row);
    // Reject the start if the control plane's disk is full. Skip this check if there are standby control planes,
    // because in such a cluster a wake writes nothing to that disk.
    if (config.hasStandbys !== true && disk?.level === 'exhausted') throw disk.error();
    const change = { pending_state: 'active', suspended_by_user: 0, updated_at: now() } as const;
    const operationId = this.#begin('start_compute', row, change);
    const isWanted = (): boolean => this.#starting.get(row.id) === pending && pending.isWanted;
    const start = () =>
      this.computeQuotas.admit(row, (refusal) =>
        this.#locks.run(row.id, () => this.#startNow(operationId, row, isWanted, refusal, early)),
      );
    const done = this.#beforeStart(row)?.then(start) ?? start();
    const pending = new PendingStart(operationId, done);
    this.#starting.set(row.id, pending);
    const forget = () => {
      if (this.#starting.get(row.id) === pending) this.#starting.delete(row.id);
    };
    done.then(forget, forget);
    const unlessAbandoned = (error: unknown): void => {
      if (!(error instanceof WakeAbandoned)) throw error;
    };
    operations.inBackground(`${what} of endpoint ${row.id}`, done.catch(unlessAbandoned));
    return pending;
  }

  /**
   * Returns a promise for the precondition of a compute start, or undefined if there is nothing to wait for. The caller
   * must await it before taking the endpoint's mutex.
   * - A read replica waits until a primary has written the WAL from which a standby can start.
   * - A primary waits until any deleted primary of the branch has stopped.
   */
  #beforeStart({ type, branch_id: branchId }: EndpointRow): Promise<void> | undefined {
    if (type === 'read_only') return this.makeFollowable(branchId);
    return this.#removals.isBusy(branchId) ? this.#removals.run(branchId, () => Promise.resolve()) : undefined;
  }

  #startNow(
    operationId: string,
    row: EndpointRow,
    isWanted: () => boolean,
    refusal?: StrataError,
    early?: EarlyStart,
  ): Promise<StartedCompute> {
    const { metadata, operations, computes, now } = this.#context;
    const { id: endpointId, project_id: projectId } = row;
    let spec: ComputeSpec;
    const start = async () => {
      const measuring = this.storageQuotas.refusalAtStart(row);
      const writeRefusal = measuring && (await measuring);
      const current = this.#records.row(endpointId);
      if (current !== undefined) this.#records.limitSize(current);
      spec = { ...(early?.spec ?? this.#specs.ofEndpoint(endpointId)), ...(writeRefusal && { writeRefusal }) };
      if (early !== undefined && writeRefusal !== undefined) await computes.refuseWrites(endpointId, writeRefusal);
      const started = spec.shard === undefined ? computes.start(spec) : this.shardStarts.start(spec);
      const running = await started.catch((error: unknown) => {
        const { disk } = this.#context;
        throw disk !== undefined && (isDiskFull(error) || disk.level === 'exhausted') ? disk.error(error) : error;
      });
      const compute = { ...early?.compute, ...running };
      if (compute.catalog === undefined || spec.catalog === undefined) return compute;
      try {
        if (!(await this.#catalog.replaceWithdrawn(spec.branchId, compute.catalog, spec.catalog))) return compute;
        const catalog = this.#catalog.spec(spec.branchId);
        spec = { ...spec, catalog };
        return { ...compute, catalog: await this.#context.computeAdmin.applyCatalog(endpointId, catalog) };
      } catch (error) {
        await computes.kill(endpointId, false, true);
        throw error;
      }
    };
    const branch = metadata.byId('branches', row.branch_id);
    const primaryOf = row.type === 'read_write' ? row.branch_id : undefined;
    // The new shard of a split starts at once, because writes are paused until it runs.
    const takesSlot = branch === undefined || !this.shardStarts.isBeingAdded(branch);
    const request = {
      endpointId,
      projectId,
      isDefaultBranch: branch?.is_default === 1,
      isProduction: branch !== undefined && isProduction(metadata, branch),
      isWanted,
      primaryOf,
      takesSlot,
    };
    const work = () => (refusal === undefined ? this.wakes.withMemory(request, start) : Promise.reject(refusal));
    return operations.run(operationId, work, {
      onFinished: ({ catalog, adoption, disabledSubscriptions, hasOwnSlots, isCold }) => {
        const { branchId } = spec;
        const at = now();
        metadata.update('endpoints', endpointId, { state: 'active', started_at: at, last_active: at, updated_at: at });
        this.#clearPending(endpointId, 'active');
        this.#records.forgetNextJob(endpointId);
        if (catalog !== undefined) this.#observer.store(branchId, catalog, spec.catalog);
        if (spec.sequenceSteps !== undefined) {
          metadata.run(
            db
              .updateTable('branches')
              .set('ids_ahead', (eb) => eb.ref('ids_apart'))
              .where('id', '=', branchId),
          );
        }
        if (disabledSubscriptions !== undefined) {
          const names = JSON.stringify(disabledSubscriptions);
          const left = spec.ownSlots === undefined || hasOwnSlots ? 0 : 2;
          metadata.update('branches', branchId, { copies_subscriptions: left, disabled_subscriptions: names });
        } else if (hasOwnSlots) {
          metadata.update('branches', branchId, { copies_subscriptions: 0 });
        }
        if (adoption !== undefined) noteAdoption(this.#context, branchId, adoption);
        const started = this.#records.row(endpointId);
        if (started === undefined) return;
        this.#nodes.noteStart(started);
        // Resize the compute in the background, so that its first client does not wait.
        void this.#applySize(endpointId);
        if (isCold === true) void inheritHotPages(this.#context, this.#records, started);
      },
      onFailed: () => this.#clearPending(endpointId, 'active'),
    });
  }

  /** Suspends the endpoint if it is active, and resolves to true if it was. Requires the endpoint's mutex. */
  async #suspendActive(endpointId: string): Promise<boolean> {
    const row = this.#records.row(endpointId);
    if (row?.state !== 'active') return false;
    const operationId = this.#begin('suspend_compute', row, { pending_state: 'idle', updated_at: this.#context.now() });
    await this.#suspendNow(operationId, endpointId);
    return true;
  }

  /** Stores the endpoint's pending change together with its operation, and returns the operation's ID. */
  #begin(kind: 'start_compute' | 'suspend_compute', row: EndpointRow, change: Partial<EndpointRow>): string {
    const { metadata, operations } = this.#context;
    return metadata.transaction(() => {
      metadata.update('endpoints', row.id, change);
      return operations.begin(kind, refsOf(row));
    });
  }

  /** Returns no column if the jobs cannot be read, so that their time stays unknown. */
  async #readNextJob(endpoint: EndpointRow): Promise<Partial<Pick<EndpointRow, 'next_job_at'>>> {
    const { computes, now } = this.#context;
    const sample = await computes.activity(endpoint.id, ownSettingsOf(endpoint)[JOBS_DATABASE]).catch(() => undefined);
    if (sample?.jobs === undefined) return {};
    const inMs = sample.jobs.hasInterval === true ? 0 : sample.jobs.nextInMs;
    return { next_job_at: inMs === undefined ? null : now() + inMs };
  }

  async #suspendNow(operationId: string, endpointId: string): Promise<void> {
    const { operations, computes, metadata, now } = this.#context;
    const work = async () => {
      const endpoint = this.#records.row(endpointId);
      // Copy the branch's roles and databases from Postgres to the metadata one last time before the suspend. No new
      // client can connect and change them now.
      if (endpoint?.type === 'read_write') await this.#observer.refresh(endpoint.branch_id);
      const nextJob = endpoint !== undefined && runsJobs(endpoint) ? await this.#readNextJob(endpoint) : {};
      this.#stops.note(endpointId, 'command');
      await computes.suspend(endpointId);
      return nextJob;
    };
    await operations.run(operationId, work, {
      onFinished: (nextJob) => {
        const at = now();
        metadata.update('endpoints', endpointId, { state: 'idle', suspended_at: at, updated_at: at, ...nextJob });
        this.#clearPending(endpointId, 'idle');
      },
      onFailed: () => this.#clearPending(endpointId, 'idle'),
    });
  }

  /**
   * Clears the endpoint's `pending_state`, which names the state (active or idle) that the endpoint is changing to. The
   * column is cleared only if it still equals `pending`, because a different change might have been requested
   * meanwhile.
   */
  #clearPending(endpointId: string, pending: 'active' | 'idle'): void {
    this.#context.metadata.run(
      db
        .updateTable('endpoints')
        .set({ pending_state: null })
        .where('id', '=', endpointId)
        .where('pending_state', '=', pending),
      endpointId,
    );
  }

  #onExit(endpointId: string, reason: string): void {
    if (this.#isClosed) return;
    this.#context.log.warn({ endpointId, reason }, 'compute exited unexpectedly; the next connection restarts it');
    this.#stops.note(endpointId, 'exit');
    this.hangs.noteExit(endpointId, reason);
    if (!reason.startsWith(MEMORY_REASON)) this.wakes.noteInterruption(endpointId);
    try {
      this.noteStopped(endpointId);
    } catch (error) {
      // If the endpoint cannot be marked as idle in the metadata, only log the error. The idle monitor retries later.
      this.#context.log.error({ endpointId, err: error }, 'could not record that a compute has stopped');
    }
  }
}
