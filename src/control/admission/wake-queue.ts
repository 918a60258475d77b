/**
 * Keeps the computes of a host within its memory limit. A wake that does not fit is queued while idle endpoints are
 * suspended early. It fails once the queue has made no progress for 30 seconds. wake-decision.ts makes the decisions.
 * If idle endpoints free too little for a production wake, non-production endpoints are evicted (evictions.ts).
 *
 * A wake that has its memory then waits for a slot (slots.ts), so that only a few computes start at a time.
 */
import { AsyncLocalStorage } from 'node:async_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import type { HostMemory, MemoryStops } from '../../api/settings/host-resources.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { sharedTurn } from '../../base/concurrency/own-turn.ts';
import { StrataError } from '../../base/errors.ts';
import { formatBytes, formatCount } from '../../base/format.ts';
import { counters, histograms } from '../../base/metrics.ts';
import { inRequest } from '../../base/request-id.ts';
import type { ControlContext } from '../core/context.ts';
import { type EvictableEndpoints, Evictions } from './evictions.ts';
import { Pacer } from './pacer.ts';
import { Slots, SLOW_TASK_MS } from './slots.ts';
import { chooseSuspends, decideWakes, type WaitingWake, type WakeDecision } from './wake-decision.ts';

export const WAIT_LIMIT_MS = 30_000;
/**
 * For this long after a compute's start, its running queries count as progress of the wake queue. Computes that woke
 * together share the CPUs and finish together, so no queued wake may be admitted for minutes. An older compute that is
 * still busy is not expected to free its memory.
 */
export const RECENT_START_MS = 600_000;
export const MEMORY_ADVICE =
  'close unused connections, suspend endpoints with "strata endpoints suspend", ' +
  'or add memory (see --compute-memory of "strata start")';

/** The pause between arrivals while wakes wait for a slot. Queuing more of them sooner would only delay the starts. */
const ARRIVAL_GAP_MS = 20;
const RETRY_MS = 100;
/** A longer queue is checked only every `RETRY_MS`, and not at each event, because a check visits every queued wake. */
const LONG_QUEUE = 64;
/** The checks of a very long queue are further apart, so that they visit no more wakes than this per millisecond. */
const VISITS_PER_MS = 10;
/**
 * An endpoint must be unused for this long before it may be suspended to free memory. An endpoint that turns out to be
 * busy is checked again after the same time.
 */
const IDLE_AFTER_MS = 1_000;
/** How long a production wake waits for idle endpoints to be suspended, before others are evicted. */
const EVICT_AFTER_MS = 1_500;
/** If a suspend takes longer than this, queued wakes no longer expect it to free memory. */
const SLOW_SUSPEND_MS = 3_000;
/** Maximum number of endpoints that are suspended concurrently to free memory. Each suspend writes a checkpoint. */
const SUSPENDS_MAX = 8;
/**
 * After a restore or a crash stops an endpoint's compute, the endpoint has priority for this long among the wakes that
 * are waiting for memory.
 */
const RESTART_MS = 60_000;

const earlySuspends = counters('strata_early_suspends_total', 'Idle endpoints suspended early to free memory').of();
const rejections = counters('strata_wakes_rejected_total', 'Wakes that failed for lack of memory').of();
const waits = histograms('strata_wake_wait_duration_seconds', 'Time that queued wakes waited for memory').of();
const slotWaits = histograms('strata_start_wait_duration_seconds', 'Time that wakes waited for other starts').of();

export interface WakeRequest {
  readonly endpointId: string;
  readonly projectId: string;
  readonly isDefaultBranch?: boolean;
  readonly isProduction?: boolean;
  /** Polled while the wake is queued. The wake is cancelled if this returns false. */
  readonly isWanted?: () => boolean;
  /** The ID of the branch, if the endpoint is its primary. */
  readonly primaryOf?: string | undefined;
  /** Whether the start waits for a slot. Work that does more than start a compute takes none. */
  readonly takesSlot?: boolean;
}

/** A wake whose endpoint may not exist yet. */
type Arrival = Pick<WakeRequest, 'projectId' | 'isDefaultBranch'> & { readonly endpointId?: string };

/** The interface through which the wake queue finds and suspends idle endpoints to free memory. */
export interface IdleEndpoints extends EvictableEndpoints {
  /**
   * Returns the IDs of the endpoints that are eligible for an early suspend. Whether they are idle is checked later.
   */
  candidateIds(): readonly string[];
  /** Returns the IDs of the branches that have a running read replica. */
  replicatedBranchIds(): readonly string[];
  /** Suspends the endpoint if it is idle. Resolves to false if it is in use. */
  suspendIfIdle(endpointId: string): Promise<boolean>;
}

export interface WakeQueueStatus {
  readonly waitingCount: number;
  /** Number of endpoints suspended before their timeout to free memory, since the platform started. */
  readonly earlySuspendCount: number;
  readonly rejectedCount: number;
  readonly lastRejectedAtMs: number | undefined;
  readonly evictions: MemoryStops | undefined;
}

/** Thrown when a queued wake is cancelled because it is no longer needed. */
export class WakeAbandoned extends StrataError {
  constructor(endpointId: string) {
    super('unavailable', `the wake of endpoint ${endpointId} was cancelled while it was queued`);
  }
}

interface Waiter extends WakeRequest {
  readonly sinceMs: number;
  readonly turn: PromiseWithResolvers<void>;
  hasWaited: boolean;
  isRestart?: boolean;
}

/** The endpoints whose computes one operation, such as a diff or merge, needs at the same time. */
type Operation = Set<string>;

export class WakeQueue {
  readonly #context: Pick<ControlContext, 'computes' | 'now' | 'log'>;
  readonly #idle: IdleEndpoints;
  readonly #evictions: Evictions;
  readonly #waiting = new Set<Waiter>();
  readonly #starting = new Set<Waiter>();
  /** Lets one wake of each group wait for its arrival at a time, so that groups alternate. */
  readonly #arrivals = new KeyedMutex();
  #lastArrival: Promise<void> = Promise.resolve();
  readonly #slots = new Slots(Infinity);
  #slotCount = Infinity;
  readonly #pacer = new Pacer();
  /** The wakes of `#starting` that wait for a slot, each with the controller that ends its wait. */
  readonly #withoutSlot = new Map<Waiter, AbortController>();
  /** Start time of each suspend that is in progress to free memory, by endpoint ID. */
  readonly #suspending = new Map<string, number>();
  readonly #usedAtMs = new Map<string, number>();
  readonly #admittedAtMs = new Map<string, number>();
  /** When each endpoint's compute was stopped by a restart, a restore or a crash, by endpoint ID. */
  readonly #interruptedAtMs = new Map<string, number>();
  /** The running operations that need several computes at once, oldest first. */
  readonly #operations = new Set<Operation>();
  readonly #currentOperation = new AsyncLocalStorage<Operation>();
  #turns: readonly string[] = [];
  /** When a wake was last admitted in its turn, or a recently started compute was last seen running a query. */
  #progressAtMs = -Infinity;
  #isChecking = false;
  #isCheckDue = false;
  #timer: NodeJS.Timeout | undefined;
  #isClosed = false;
  #earlySuspendCount = 0;
  #rejectedCount = 0;
  #lastRejectedAtMs: number | undefined;

  constructor(context: Pick<ControlContext, 'computes' | 'now' | 'log'>, idle: IdleEndpoints) {
    this.#context = context;
    this.#idle = idle;
    this.#evictions = new Evictions(context, idle, () => [...this.#waiting].some((each) => each.isProduction));
  }

  /** Whether the wake queue has admitted the endpoint's wake, and its compute is starting. */
  isStarting(endpointId: string): boolean {
    return [...this.#starting].some((waiter) => waiter.endpointId === endpointId);
  }

  get status(): WakeQueueStatus {
    return {
      waitingCount: [...this.#waiting].filter(({ hasWaited }) => hasWaited).length,
      earlySuspendCount: this.#earlySuspendCount,
      rejectedCount: this.#rejectedCount,
      lastRejectedAtMs: this.#lastRejectedAtMs,
      evictions: this.#evictions.stops,
    };
  }

  /** Resolves when a client's wake may be recorded and queued. */
  arrive({ projectId, endpointId = projectId, isDefaultBranch }: Arrival): Promise<void> {
    const turn = async (): Promise<void> => {
      if (this.#withoutSlot.size > 0) await sleep(ARRIVAL_GAP_MS);
      await sharedTurn('wakes');
    };
    const group = isDefaultBranch || this.#interruptedAtMs.has(endpointId) ? endpointId : projectId;
    return this.#arrivals.run(group, () => (this.#lastArrival = this.#lastArrival.then(turn)));
  }

  /** Resolves to true if this many further computes would fit into memory, and no wake is queued. */
  async hasRoomFor(count: number): Promise<boolean> {
    const startingIds = Array.from(this.#starting, ({ endpointId }) => endpointId);
    const memory = await this.#context.computes.memory();
    const waiting = Array.from({ length: count }, () => ({ projectId: '' }));
    const isQueued = this.#waiting.size + this.#withoutSlot.size > 0;
    return !isQueued && decideWakes({ memory, startingIds, waiting, turns: [] }).admitted.length === count;
  }

  /** Calls `start` once the compute fits into memory. Throws `out-of-memory` or `WakeAbandoned`. */
  async withMemory<T>(request: WakeRequest, start: () => Promise<T>): Promise<T> {
    const { computes, now } = this.#context;
    if (computes.running(request.endpointId) !== undefined) return start();
    const waiter: Waiter = { ...request, sinceMs: now(), turn: Promise.withResolvers(), hasWaited: false };
    this.noteNeed(request.endpointId);
    this.#waiting.add(waiter);
    this.check();
    await waiter.turn.promise;
    try {
      return await (request.takesSlot ? this.#withSlot(waiter, start) : start());
    } finally {
      this.#starting.delete(waiter);
      this.noteUse(request.endpointId);
    }
  }

  /**
   * Runs an operation that needs several computes at once, such as a merge. Two such operations could deadlock, each
   * holding some computes while it waits for memory to start the rest. To prevent this, the oldest operation may start
   * computes beyond the host's memory limit.
   */
  async together<T>(work: () => Promise<T>): Promise<T> {
    const outer = this.#currentOperation.getStore();
    if (outer !== undefined && this.#operations.has(outer)) return work();
    const operation: Operation = new Set();
    this.#operations.add(operation);
    try {
      return await this.#currentOperation.run(operation, work);
    } finally {
      this.#operations.delete(operation);
    }
  }

  /**
   * Records that the current operation, such as a merge, needs this endpoint's compute. The endpoint's wake then counts
   * as part of that operation, even if another caller queued the wake first. Does nothing outside an operation that
   * needs several computes at once.
   */
  noteNeed(endpointId: string): void {
    this.#currentOperation.getStore()?.add(endpointId);
  }

  noteUse(endpointId: string, atMs = this.#context.now()): void {
    this.#usedAtMs.set(endpointId, Math.max(atMs, this.#usedAtMs.get(endpointId) ?? 0));
  }

  /** Records that the endpoint's compute is running a client's query. */
  noteQuery(endpointId: string): void {
    const nowMs = this.#context.now();
    if (nowMs - (this.#admittedAtMs.get(endpointId) ?? -Infinity) < RECENT_START_MS) this.#progressAtMs = nowMs;
  }

  /**
   * Records that the endpoint's compute is stopping because of a restart, a restore or a crash. Its next wake gets
   * priority, so that other wakes do not take the memory that it had.
   */
  noteInterruption(endpointId: string): void {
    this.#interruptedAtMs.set(endpointId, this.#context.now());
  }

  /**
   * Starts the queued wakes for which there is enough memory, and suspends idle computes if memory is short. Must be
   * called periodically, because the memory use of running computes grows.
   */
  check(): void {
    if (this.#waiting.size + this.#withoutSlot.size <= LONG_QUEUE) this.#checkNow();
  }

  /** Rejects all queued wakes. */
  close(): void {
    this.#isClosed = true;
    this.#checkNow();
  }

  #withSlot<T>(waiter: Waiter, start: () => Promise<T>): Promise<T> {
    const { now } = this.#context;
    const sinceMs = now();
    const unwanted = new AbortController();
    if (this.#slots.isFull) {
      this.#withoutSlot.set(waiter, unwanted);
      if (this.#withoutSlot.size === 1) this.check();
    }
    const isAlone = this.#slots.isIdle;
    const begin = async (): Promise<T> => {
      if (this.#withoutSlot.delete(waiter)) {
        this.#progressAtMs = now();
        await this.#pacer.next();
      }
      slotWaits.observe((now() - sinceMs) / 1000);
      if (!isAlone) await sharedTurn('starts');
      return start();
    };
    // A default branch or a restart has its own group, so that it does not wait for the other wakes of its project.
    const group = waiter.isDefaultBranch || waiter.isRestart ? waiter.endpointId : waiter.projectId;
    return this.#slots.run(group, begin, unwanted.signal);
  }

  #checkNow(): void {
    this.#isCheckDue = true;
    if (!this.#isChecking) void inRequest(undefined, () => this.#checkWhileDue());
  }

  async #checkWhileDue(): Promise<void> {
    this.#isChecking = true;
    clearTimeout(this.#timer);
    while (this.#isCheckDue) {
      this.#isCheckDue = false;
      try {
        await this.#check();
      } catch (error) {
        this.#context.log.warn({ err: error }, 'could not check the memory of computes; wakes proceed unchecked');
        for (const waiter of this.#waiting) this.#admit(waiter);
      }
    }
    this.#isChecking = false;
    const queuedCount = this.#waiting.size + this.#withoutSlot.size;
    const delayMs = Math.max(RETRY_MS, queuedCount / VISITS_PER_MS);
    if (queuedCount > 0) this.#timer = setTimeout(() => this.#checkNow(), delayMs);
    if (this.#waiting.size === 0) this.#turns = [];
  }

  async #check(): Promise<void> {
    // List the starting endpoints before calling `memory()`. A compute that finishes starting during that call could
    // otherwise be missing from both lists.
    const startingIds = Array.from(this.#starting, ({ endpointId }) => endpointId);
    const memory = await this.#context.computes.memory();
    for (const waiter of this.#waiting) if (waiter.hasWaited) this.#dropIfUnwanted(waiter);
    for (const waiter of this.#withoutSlot.keys()) this.#dropIfUnwanted(waiter);
    this.#slotCount = memory.isElastic === true ? Infinity : (memory.startsMax ?? Infinity);
    this.#slots.resize(this.#slotCount);
    for (const [id, atMs] of this.#interruptedAtMs) {
      if (this.#context.now() - atMs > RESTART_MS) this.#interruptedAtMs.delete(id);
    }
    const [oldest] = this.#operations;
    let replicated: ReadonlySet<string | undefined> | undefined;
    const waiting = Array.from(this.#waiting, (waiter): WaitingWake & { readonly waiter: Waiter } => {
      const { projectId, endpointId, isDefaultBranch, isProduction, hasWaited } = waiter;
      if (this.#interruptedAtMs.has(endpointId)) return { waiter, projectId, isProduction, isNeededBy: 'restart' };
      if (oldest?.has(endpointId) === true) return { waiter, projectId, isProduction, isNeededBy: 'operation' };
      if (hasWaited) replicated ??= new Set(this.#idle.replicatedBranchIds());
      const isNeededBy = hasWaited && replicated?.has(waiter.primaryOf) ? 'replica' : undefined;
      return { waiter, projectId, isDefaultBranch, isProduction, isNeededBy };
    });
    const runningIds = new Set([...startingIds, ...memory.computes.map(({ endpointId }) => endpointId)]);
    for (const times of [this.#usedAtMs, this.#admittedAtMs]) {
      for (const id of times.keys()) if (!runningIds.has(id)) times.delete(id);
    }
    if (memory.isElastic === true) return this.#waiting.forEach((waiter) => this.#admit(waiter));
    const decision = decideWakes({ memory, startingIds, waiting, turns: this.#turns });
    this.#turns = decision.turns;
    for (const { waiter } of decision.admitted) this.#admit(waiter);
    if (decision.admitted.some(({ isNeededBy }) => isNeededBy === undefined)) this.#progressAtMs = this.#context.now();
    for (const waiter of this.#waiting) this.#keepWaiting(waiter, memory, decision);
    for (const host of memory.hosts ?? []) {
      this.#free(host, decideWakes({ memory: host, startingIds: [], waiting: [], turns: [] }).missingBytes);
    }
    // In a multi-host cluster, the loop above has freed memory on each host that is short of it. Free more for the
    // cluster as a whole only if a wake is waiting. Otherwise it would not help, because a suspend on one host frees no
    // memory on another.
    if (memory.hosts === undefined || this.#waiting.size > 0) this.#free(memory, decision.missingBytes);
    this.#evict(memory);
  }

  #evict(memory: HostMemory): void {
    const dueMs = this.#context.now() - EVICT_AFTER_MS;
    const wakeCount = [...this.#waiting].filter(({ isProduction, sinceMs }) => isProduction && sinceMs <= dueMs).length;
    if (wakeCount === 0) return this.#evictions.rest();
    const runningIds = new Set(memory.computes.map(({ endpointId }) => endpointId));
    const startingCount = [...this.#starting].filter(({ endpointId }) => !runningIds.has(endpointId)).length;
    this.#evictions.makeRoom(memory, startingCount, wakeCount);
  }

  #admit(waiter: Waiter): void {
    this.#waiting.delete(waiter);
    this.#starting.add(waiter);
    this.#admittedAtMs.set(waiter.endpointId, this.#context.now());
    waiter.isRestart = this.#interruptedAtMs.delete(waiter.endpointId);
    if (waiter.hasWaited) waits.observe((this.#context.now() - waiter.sinceMs) / 1000);
    waiter.turn.resolve();
  }

  #reject(waiter: Waiter, error: StrataError): void {
    this.#waiting.delete(waiter);
    waiter.turn.reject(error);
    this.#withoutSlot.get(waiter)?.abort(error);
    this.#withoutSlot.delete(waiter);
  }

  #dropIfUnwanted(waiter: Waiter): void {
    if (this.#isClosed) this.#reject(waiter, new StrataError('unavailable', 'the platform is stopping'));
    else if (waiter.isWanted?.() === false) this.#reject(waiter, new WakeAbandoned(waiter.endpointId));
  }

  #keepWaiting(waiter: Waiter, memory: HostMemory, decision: WakeDecision<unknown>): void {
    const { now, log } = this.#context;
    const { endpointId, sinceMs, hasWaited } = waiter;
    const { reservedBytes, availableBytes } = decision;
    const { limitBytes, wakeBytes, computes } = memory;
    if (!hasWaited) log.info({ endpointId, limitBytes, reservedBytes, availableBytes }, 'a wake is waiting for memory');
    waiter.hasWaited = true;
    if (now() - Math.max(sinceMs, this.#progressAtMs) < WAIT_LIMIT_MS) return;
    rejections.value++;
    this.#rejectedCount++;
    this.#lastRejectedAtMs = now();
    const shortage =
      reservedBytes + wakeBytes > limitBytes
        ? `${formatBytes(reservedBytes)} of the limit of ${formatBytes(limitBytes)} is reserved`
        : `the host has only ${formatBytes(Math.max(0, availableBytes))} to spare`;
    const figures = `it needs ${formatBytes(wakeBytes)}, and ${shortage}`;
    const ids = new Set([...computes, ...this.#starting].map((each) => each.endpointId));
    const active = `${formatCount(ids.size, 'compute is', 'computes are')} in use or set never to suspend`;
    const waitedSeconds = Math.floor((now() - sinceMs) / 1000);
    const problem = `not enough memory to wake endpoint ${endpointId} after waiting ${waitedSeconds} s`;
    this.#reject(waiter, new StrataError('out-of-memory', `${problem} (${figures}; ${active}): ${MEMORY_ADVICE}`));
  }

  #free({ computes }: HostMemory, missingBytes: number): void {
    if (missingBytes === 0 || this.#isClosed) return;
    const nowMs = this.#context.now();
    const comingBytes = computes
      .filter(({ endpointId }) => nowMs - (this.#suspending.get(endpointId) ?? -Infinity) < SLOW_SUSPEND_MS)
      .reduce((sum, { reservedBytes }) => sum + reservedBytes, 0);
    if (comingBytes >= missingBytes) return;
    const ids = new Set(this.#idle.candidateIds());
    const candidates = computes
      .filter(({ endpointId }) => ids.has(endpointId) && !this.#suspending.has(endpointId))
      .map((compute) => ({ ...compute, usedAtMs: this.#usedAtMs.get(compute.endpointId) ?? 0 }))
      .filter(({ usedAtMs }) => nowMs - usedAtMs >= IDLE_AFTER_MS);
    const chosen = chooseSuspends(candidates, missingBytes - comingBytes);
    // Suspends compete with commits for the CPUs as starts do, so they have the same limit. Slow ones do not count.
    const recentCount = [...this.#suspending.values()].filter((atMs) => nowMs - atMs < SLOW_TASK_MS).length;
    const room = Math.min(SUSPENDS_MAX - this.#suspending.size, Math.max(0, this.#slotCount - recentCount));
    for (const { endpointId } of chosen.slice(0, room)) void this.#suspend(endpointId);
  }

  async #suspend(endpointId: string): Promise<void> {
    const { now, log } = this.#context;
    this.#suspending.set(endpointId, now());
    const isSuspended = await this.#idle.suspendIfIdle(endpointId).catch((error: unknown) => {
      log.warn({ endpointId, err: error }, 'could not suspend an endpoint to free memory');
      return false;
    });
    this.#suspending.delete(endpointId);
    if (isSuspended) {
      earlySuspends.value++;
      this.#earlySuspendCount++;
      log.info({ endpointId }, 'idle endpoint suspended early to free memory');
    } else {
      this.noteUse(endpointId);
    }
    this.check();
  }
}
