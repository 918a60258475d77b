/**
 * Lowers the CPU priority of users' queries while they overload the host, and restores it afterwards. Strata's own
 * processes, starting computes and lightly used computes then go first. Other branches also yield to production.
 * priority-decision.ts chooses the amounts.
 *
 * Linux has two nice values (sched(7)). Which one counts depends on the host, so both are set:
 *
 * - In the root CPU cgroup, the nice value of a process's autogroup counts. Each Postgres process normally has its own
 *   autogroup (compute/shim/autogroup.c). Any user can restore this value, but can change only ten per second.
 * - In other cgroups, such as a container's, the process's own nice value counts. Restoring it requires CAP_SYS_NICE or
 *   a sufficient RLIMIT_NICE. Without them, a backend keeps its lower priority until it exits.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { availableParallelism, getPriority, setPriority } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';
import { childrenOf, readProcessTitle } from '../../base/busy-process.ts';
import type { Logger } from '../../base/log.ts';
import { readCacheUse } from '../../compute/pgdata/page-map.ts';
import { ADMIN_ROLE } from '../../compute/process/settings.ts';
import {
  GRACE_MS,
  isBusy,
  NICE_MAX,
  niceIncrements,
  NO_LOAD,
  overloadCount,
  SAMPLE_MS,
  shouldLimitWal,
  spendGrace,
  withSample,
  yieldingIncrements,
} from './priority-decision.ts';
import { readScheduling, type Scheduling } from './process-usage.ts';

/** Read once, because the agent may later pin itself to one CPU. */
const CPU_COUNT = availableParallelism();
/** How often to wait for the kernel's limit on autogroup changes before the next sample, which may reorder them. */
const WAITS_PER_SAMPLE = 20;
/** The kernel accepts one change of an autogroup per 100 ms from all unprivileged processes together. */
const AUTOGROUP_RETRY_MS = 105;
/**
 * How urgent the change of an autogroup is, per nice level: that of an idle backend, of a runnable one, and of a
 * postmaster that starts parallel workers.
 */
const RANKS = { idle: 1, runnable: 20, postmaster: 40 };
/** The nice increment of a process whose priority cannot be restored. It leaves a ninth of the normal weight. */
const PERMANENT_INCREMENT = 10;
/** A compute has filled its cache once it has neither fetched nor borrowed a page for this long. */
const FILLING_PAUSE_MS = 1_000;
/** How often the agent looks for a first compute. */
const IDLE_SAMPLE_MS = 1_000;
const CAP_SYS_NICE = 1n << 23n;

/** The titles of the processes that keep their priority: Strata's own sessions, and Postgres' server processes. */
const ADMIN_TITLE = new RegExp(`^postgres: (walsender )?${ADMIN_ROLE} `);
const SERVER_TITLE = new RegExp(
  '^postgres: (checkpointer|background writer|walwriter|walreceiver|startup|io worker|' +
    '(autovacuum|logical replication) launcher)( |$)',
);
/** Matches the client's address in a title. The title of a backend begins with its role, which may be `startup`. */
const CLIENT_ADDRESS = / (\[local\]|\S+\(\d+\))( |$)/;

type ProcessKind = 'platform' | 'parallel worker' | 'backend';

interface QueryProcess extends Scheduling {
  readonly pid: number;
  readonly kind: ProcessKind;
}

export interface Postmaster {
  readonly pid: number;
  readonly isProduction: boolean;
  /** The path of the compute's page map. */
  readonly pageMap: string;
}

interface AutogroupChange {
  readonly compute: ComputePriority;
  /** The ID of the Unix session that the autogroup belongs to, which is the PID of the session's leader. */
  readonly sessionId: number;
  readonly nice: number;
  /** Changes with a higher urgency are made first. */
  readonly urgency: number;
}

/**
 * Adjusts the priorities of the computes that `postmasters` returns, until `signal` is aborted. The
 * work runs in a thread of its own, because during an overload each iteration of the agent's event loop takes seconds.
 * The thread starts with the second compute. The returned function tells whether other branches' WAL should yield to
 * production.
 */
export function adjustQueryPriority(
  postmasters: () => readonly Postmaster[],
  log: Logger,
  signal: AbortSignal,
): () => boolean {
  let thread: Worker | undefined;
  let limitsWal = false;
  let previousCount = 0;
  const report = (): void => {
    const current = postmasters();
    timer = setTimeout(report, current.length > 0 ? SAMPLE_MS : IDLE_SAMPLE_MS).unref();
    if (current.length === 0 && previousCount === 0) return;
    previousCount = current.length;
    if (thread === undefined && current.length > 1) {
      thread = new Worker(new URL('priority-thread.ts', import.meta.url));
      thread.on('error', (error) => log.warn({ err: error }, 'the CPU priority of queries is no longer adjusted'));
      thread.on('message', (value: boolean) => (limitsWal = value)).on('exit', () => (limitsWal = false));
      thread.unref();
    }
    thread?.postMessage(current, []);
  };
  let timer = setTimeout(report, SAMPLE_MS).unref();
  signal.addEventListener('abort', () => {
    clearTimeout(timer);
    void thread?.terminate();
  });
  return () => limitsWal;
}

/**
 * Whether the host has so many computes that one busy backend in each would overload it. A further compute then keeps
 * all its processes in one autogroup, which takes only one change to lower.
 */
export function isCrowded(computeCount: number): boolean {
  return computeCount >= overloadCount(CPU_COUNT, false);
}

/** Whether this process may restore a child's priority. RLIMIT_NICE allows nice values from 20 - limit up. */
export function canRestorePriority(): boolean {
  const capabilities = /^CapEff:\s+(\w+)/m.exec(readOrEmpty('/proc/self/status'))?.[1] ?? '0';
  const limit = /^Max nice priority\s+(\w+)/m.exec(readOrEmpty('/proc/self/limits'))?.[1] ?? '0';
  const isCapable = (BigInt(`0x${capabilities}`) & CAP_SYS_NICE) !== 0n;
  return isCapable || limit === 'unlimited' || 20 - Number(limit) <= getPriority();
}

export class HostPriority {
  readonly #canRestore = canRestorePriority();
  /** The sampled computes, by the PID of their postmaster. */
  #computes = new Map<number, ComputePriority>();
  #sampledAtMs = performance.now();
  /** Whether any priority is lowered because of an overload, or still has to be restored. */
  #isAdjusting = false;
  #excess = NO_LOAD;
  #graceAllowanceMs = GRACE_MS;

  get limitsWal(): boolean {
    return shouldLimitWal([...this.#computes.values()], this.#excess);
  }

  /** Samples the computes and changes their priorities. Resolves when the next sample is due. */
  async update(postmasters: readonly Postmaster[]): Promise<void> {
    this.#computes = new Map(
      postmasters.map(({ pid, pageMap }) => [pid, this.#computes.get(pid) ?? new ComputePriority(pid, pageMap)]),
    );
    for (const { pid, isProduction } of postmasters) this.#computes.get(pid)!.isProduction = isProduction;
    const computes = [...this.#computes.values()];
    const elapsedMs = performance.now() - this.#sampledAtMs;
    this.#sampledAtMs += elapsedMs;
    const runnableCount = computes.length > 1 ? machineRunnableCount() : 0;
    this.#excess = withSample(this.#excess, Math.max(0, runnableCount - CPU_COUNT), elapsedMs);
    const { allowanceMs, gracesMs } = spendGrace(computes, this.#graceAllowanceMs, elapsedMs);
    this.#graceAllowanceMs = allowanceMs;
    computes.forEach((compute, index) => (compute.graceMs = gracesMs[index]!));
    if (this.#isAdjusting || this.#mayBeOverloaded(computes, runnableCount)) await this.#adjust(computes, elapsedMs);
    else for (const compute of computes) compute.load = withSample(compute.load, 0, elapsedMs);
    await sleep(SAMPLE_MS);
  }

  /** A cheap check of the whole machine, which avoids reading the state of every backend on a host with idle CPUs. */
  #mayBeOverloaded(computes: readonly ComputePriority[], runnableCount: number): boolean {
    const isAnyLowered = computes.some(({ isLowered }) => isLowered);
    const isMixed = new Set(computes.map(({ isProduction }) => isProduction)).size > 1;
    return runnableCount > overloadCount(CPU_COUNT, isAnyLowered || isMixed);
  }

  async #adjust(computes: readonly ComputePriority[], elapsedMs: number): Promise<void> {
    for (const compute of computes) compute.sample(elapsedMs);
    const isAnyLowered = computes.some(({ isLowered, load }) => isLowered && isBusy(load));
    const loads = computes.map(({ load }) => load);
    const ofOverload = niceIncrements(loads, CPU_COUNT, isAnyLowered);
    const increments = yieldingIncrements(computes).map((each, index) => Math.max(each, ofOverload[index]!));
    computes.forEach((compute, index) => {
      compute.isOnlyYielding = this.#canRestore && ofOverload[index] === 0;
      // A priority that cannot be restored is lowered only in an overload.
      compute.renice((this.#canRestore ? increments : ofOverload)[index]!, this.#canRestore);
    });
    const changes = computes
      .flatMap((compute, index) => compute.autogroupChanges(increments[index]!))
      .sort((a, b) => b.urgency - a.urgency);
    this.#isAdjusting = changes.length > 0 || increments.some((increment) => increment > 0);
    let waitCount = 0;
    for (const change of changes) {
      while (!change.compute.tryChangeAutogroup(change)) {
        if (++waitCount > WAITS_PER_SAMPLE) return;
        await sleep(AUTOGROUP_RETRY_MS);
      }
    }
  }
}

/** The load of one compute, and the priorities that its processes were given. */
class ComputePriority {
  load = NO_LOAD;
  isProduction = true;
  graceMs = GRACE_MS;
  /** True if no overload is the reason for a lowered priority. */
  isOnlyYielding = false;
  readonly #postmaster: number;
  /** The kind of each child of the postmaster, by PID. */
  readonly #kinds = new Map<number, ProcessKind>();
  /** The nice increments of the lowered processes, by PID. */
  readonly #increments = new Map<number, number>();
  /** The nice values of the lowered autogroups, by session ID. */
  readonly #autogroups = new Map<number, number>();
  #processes: readonly QueryProcess[] = [];
  readonly #pageMap: string;
  /** The number of pages that the compute has fetched or borrowed, and when it last grew. */
  #coldReads = { count: 0, atMs: -Infinity };

  constructor(postmaster: number, pageMap: string) {
    this.#postmaster = postmaster;
    this.#pageMap = pageMap;
  }

  get isFillingCache(): boolean {
    return performance.now() - this.#coldReads.atMs < FILLING_PAUSE_MS;
  }

  get isLowered(): boolean {
    return this.#increments.size > 0 && !this.isOnlyYielding;
  }

  sample(elapsedMs: number): void {
    const count = this.isProduction || this.graceMs === 0 ? 0 : coldReadsOf(this.#pageMap);
    if (count > this.#coldReads.count) this.#coldReads = { count, atMs: performance.now() };
    const children = new Set(childrenOf(this.#postmaster));
    for (const byPid of [this.#kinds, this.#increments, this.#autogroups]) {
      for (const pid of byPid.keys()) if (pid !== this.#postmaster && !children.has(pid)) byPid.delete(pid);
    }
    this.#processes = [...children].flatMap((pid) => {
      const kind = this.#kinds.get(pid) ?? kindOf(pid);
      if (kind === undefined) return [];
      this.#kinds.set(pid, kind);
      const scheduling = kind === 'platform' ? undefined : readScheduling(pid);
      return scheduling === undefined ? [] : [{ ...scheduling, pid, kind }];
    });
    this.load = withSample(this.load, this.#processes.filter(({ isRunnable }) => isRunnable).length, elapsedMs);
  }

  /** Gives all backends the same nice value, idle ones too, because they wait for each other's locks. */
  renice(increment: number, canRestore: boolean): void {
    if (increment === 0 && !canRestore) return;
    const wanted = canRestore ? increment : PERMANENT_INCREMENT;
    for (const { pid } of this.#processes) {
      if (wanted === (this.#increments.get(pid) ?? 0)) continue;
      remember(this.#increments, pid, wanted);
      try {
        setPriority(pid, Math.min(NICE_MAX, getPriority(this.#postmaster) + wanted));
      } catch {
        // The process has exited, or the host forbids the change. Priorities do not affect correctness.
      }
    }
  }

  /** Lists the autogroups that do not have the value `nice` yet. */
  autogroupChanges(nice: number): AutogroupChange[] {
    const ranks = new Map<number, number>();
    const add = (sessionId: number, rank: number) => ranks.set(sessionId, Math.max(rank, ranks.get(sessionId) ?? 0));
    if (this.#autogroups.has(this.#postmaster)) add(this.#postmaster, RANKS.runnable);
    for (const { sessionId, isRunnable, kind } of this.#processes) {
      // Parallel workers often exit before their turn. Later workers inherit the postmaster's autogroup.
      if (kind === 'parallel worker') add(this.#postmaster, RANKS.postmaster);
      add(sessionId, isRunnable ? RANKS.runnable : RANKS.idle);
    }
    return Array.from(ranks).flatMap(([sessionId, rank]) => {
      const distance = Math.abs(nice - (this.#autogroups.get(sessionId) ?? 0));
      return distance === 0 ? [] : [{ compute: this, sessionId, nice, urgency: distance * rank }];
    });
  }

  /** Returns false if the kernel's rate limit has rejected the change, so that it must be repeated. */
  tryChangeAutogroup({ sessionId, nice }: AutogroupChange): boolean {
    try {
      writeFileSync(`/proc/${sessionId}/autogroup`, String(nice), { flag: 'r+' });
    } catch (error) {
      // Other errors mean that the process has exited, or that the host has no autogroups or forbids the change.
      if ((error as NodeJS.ErrnoException).code === 'EAGAIN') return false;
    }
    remember(this.#autogroups, sessionId, nice);
    return true;
  }
}

/** Returns undefined for a process that has not set its title yet, or has exited. */
export function kindOf(pid: number): ProcessKind | undefined {
  const title = readProcessTitle(pid);
  if (!title.startsWith('postgres: ')) return undefined;
  if (ADMIN_TITLE.test(title) || (SERVER_TITLE.test(title) && !CLIENT_ADDRESS.test(title))) return 'platform';
  return title.startsWith('postgres: parallel worker') ? 'parallel worker' : 'backend';
}

function coldReadsOf(pageMap: string): number {
  try {
    const { misses = 0, borrowed = 0 } = readCacheUse(pageMap) ?? {};
    return misses + borrowed;
  } catch {
    return 0; // The compute can write its page map, and must not be able to end the sampling.
  }
}

function remember(byPid: Map<number, number>, pid: number, nice: number): void {
  if (nice === 0) byPid.delete(pid);
  else byPid.set(pid, nice);
}

/** The number of runnable threads on the machine, including those outside this container. */
function machineRunnableCount(): number {
  return Number(/ (\d+)\//.exec(readOrEmpty('/proc/loadavg'))?.[1] ?? 0);
}

function readOrEmpty(path: string): string {
  try {
    return readFileSync(path, 'latin1');
  } catch {
    return '';
  }
}
