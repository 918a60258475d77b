/**
 * On machines with few CPUs, pins the processes on the commit path to one CPU: the supervisor with its proposers, the
 * safekeepers, and the walsender of each Postgres. Other Postgres processes, the pageserver and the proxy are not
 * pinned.
 *
 * Pinning lowers commit latency. Each of these processes works for tens of microseconds, wakes the next one, and
 * sleeps. Waking a process on another CPU costs several times as much as on the same CPU, especially in a virtual
 * machine. Yet the scheduler prefers an idle CPU to a near one.
 *
 * Nothing is pinned on a machine with many CPUs, where a single CPU would limit bulk writes. See
 * docs/internals/decisions/commit-path.md.
 */
import { type ChildProcess, execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { promisify } from 'node:util';
import type { Logger } from '../log.ts';

const MOST_CPUS = 4;
/**
 * More new walsenders than this, without a pause of `BURST_PAUSE_MS`, are a burst of wakes. Nothing is pinned during a
 * burst, because the supervisor then needs a CPU of its own, and each pinning spawns a process.
 */
const BURST_COUNT = 4;
const BURST_PAUSE_MS = 2_000;

/** CPU lists in the kernel's format, such as `0-1,4`. */
export interface Cpus {
  /** All CPUs that this process was allowed at its start. */
  readonly all: string;
  /** The one CPU to which the supervisor, the safekeepers and the walsenders are all pinned. */
  readonly shared: string;
}

/**
 * Pins the supervisor, the safekeepers and the walsenders to one shared CPU, but only while some Postgres has commits
 * that wait for safekeepers. They are not pinned otherwise, because pinning slows down other work: starting a Postgres
 * takes 50% longer.
 */
export class SharedCpu implements Cpus {
  readonly all: string;
  readonly shared: string;
  readonly #log: Logger;
  readonly #sharing = new Set([process.pid]);
  /** The walsenders that have arrived during a burst, and are not pinned yet. */
  readonly #postponed = new Set<number>();
  #senderCount = 0;
  #recentCount = 0;
  #pause: NodeJS.Timeout | undefined;
  #isPinned = false;
  #moved: Promise<void> = Promise.resolve();

  constructor({ all, shared }: Cpus, log: Logger) {
    this.all = all;
    this.shared = shared;
    this.#log = log;
  }

  /**
   * Sets the CPU affinity of a new child process, replacing the affinity that it inherited. `isSharing` is true for a
   * child that handles commits, such as a safekeeper. Whenever this process is pinned to one CPU, such a child is
   * pinned to the same CPU. Any other child may use all CPUs.
   */
  place(child: ChildProcess, isSharing: boolean): void {
    const pid = child.pid!;
    if (isSharing) {
      this.#sharing.add(pid);
      child.once('exit', () => this.#sharing.delete(pid));
    }
    this.#move(isSharing && this.#isPinned ? this.shared : this.all, [pid]);
  }

  /**
   * Pins a walsender to the one CPU that the processes handling commits share, and returns a release function. The
   * supervisor and the safekeepers are pinned to that CPU too, until every walsender has been released.
   */
  pinSender(pid: number): () => void {
    if (++this.#recentCount > BURST_COUNT) this.#postponed.add(pid);
    else void pinToCpus(this.shared, pid, this.#log);
    clearTimeout(this.#pause);
    this.#pause = setTimeout(() => void this.#endBurst(), BURST_PAUSE_MS).unref();
    this.#senderCount++;
    this.#update();
    let isThere = true;
    return () => {
      if (isThere) this.#senderCount--;
      isThere = false;
      this.#postponed.delete(pid);
      this.#update();
    };
  }

  async #endBurst(): Promise<void> {
    this.#recentCount = 0;
    this.#update();
    for (const pid of this.#postponed) {
      if (!this.#isPinned) return;
      this.#postponed.delete(pid);
      await pinToCpus(this.shared, pid, this.#log);
    }
  }

  #update(): void {
    const isPinned = this.#senderCount > 0 && this.#recentCount <= BURST_COUNT;
    if (isPinned !== this.#isPinned) this.#move(isPinned ? this.shared : this.all);
    this.#isPinned = isPinned;
  }

  /**
   * Pins the processes `pids` to `cpus`. Calls run one after another, so the latest call determines the final CPU
   * affinity.
   */
  #move(cpus: string, pids: Iterable<number> = this.#sharing): void {
    this.#moved = this.#moved.then(async () => {
      for (const pid of pids) await pinToCpus(cpus, pid, this.#log);
    });
  }
}

/**
 * Returns the CPUs that this process is allowed to use, and the one CPU chosen for the processes that handle commits.
 * Returns undefined if no process should be pinned. Must be called before this process is pinned.
 */
export function findCpus(): Cpus | undefined {
  try {
    const status = readFileSync('/proc/self/status', 'latin1');
    return shareOf(/^Cpus_allowed_list:\s*(\S+)$/m.exec(status)?.[1] ?? '');
  } catch {
    return undefined; // Without /proc/self/status, which exists only on Linux, no process is pinned.
  }
}

/**
 * Chooses the last CPU for the processes that handle commits, because interrupts and other CPU-bound work usually go to
 * the first.
 */
export function shareOf(all: string): Cpus | undefined {
  const ranges = all.split(',').map((range) => range.split('-').map(Number));
  const count = ranges.reduce((sum, [first = Number.NaN, last = first]) => sum + last - first + 1, 0);
  return count >= 2 && count <= MOST_CPUS ? { all, shared: String(ranges.at(-1)!.at(-1)) } : undefined;
}

/**
 * Pins all threads of a process, and its future children, to a list of CPUs. A failure, for example without `taskset`,
 * only costs performance.
 */
export async function pinToCpus(cpus: string, pid: number, log?: Logger): Promise<void> {
  try {
    await promisify(execFile)('taskset', ['-a', '-c', '-p', cpus, String(pid)]);
  } catch (error) {
    log?.debug({ pid, processors: cpus, err: error }, 'could not set the CPU affinity of a process');
  }
}
