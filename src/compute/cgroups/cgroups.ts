/**
 * Enforces the CPU and memory sizes of computes. Each Postgres that has a size runs in its own cgroup, whose limits can
 * change while it runs. No cgroup is created until a compute has a size. cgroups-v1.ts and cgroups-v2.ts choose where
 * the cgroups are created.
 *
 * A compute that exceeds its CPU quota waits for the next scheduling period. The quota applies only once Postgres has
 * started, so that a small compute wakes as fast as a large one. The shim fails a query that would need more memory
 * than the compute's maximum size (shim/memory-limit.c). Shared buffers cannot be resized while Postgres runs, so they
 * raise the memory limit of a size that has become too small for them.
 */
import { rmSync } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { memoryBytesOf } from '../../api/settings/shared-buffers.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import type { Logger } from '../../base/log.ts';
import {
  type GroupUsage,
  moveWithChildren,
  type CgroupHierarchy,
  read,
  remove,
  statistic,
} from './cgroup-hierarchy.ts';
import { findContainerV1, findPlaceV1, ownMemoryGroupV1 } from './cgroups-v1.ts';
import { findContainerV2, findPlaceV2, ownGroupV2 } from './cgroups-v2.ts';
import { makePublicDirectory, publish, removeEndedSessions } from './shim-files.ts';

/** The cgroup and memory limit settings with which a Postgres is started. */
export interface ComputeGroup {
  /** The files through which Postgres joins its cgroups. Empty if the compute starts without a cgroup. */
  readonly entrances: readonly string[];
  /** The file from which the shim reads the compute's memory limit. It exists only while there is a limit. */
  readonly memoryLimitFile: string;
}

interface HeldGroup {
  readonly place: CgroupHierarchy;
  /**
   * The timer that retries lowering the cgroup's hard memory limit. Set only until the limit is down to the compute's
   * size.
   */
  capRetry?: NodeJS.Timeout;
}

const CAP_RETRY_MS = 1_000;

export class Cgroups {
  readonly #findPlace: () => Promise<CgroupHierarchy>;
  readonly #limitsDir: string;
  readonly #log: Logger;
  #place: Promise<CgroupHierarchy> | undefined;
  /**
   * The cgroup of each compute. The value is undefined for a compute that is starting, or that runs without a cgroup.
   */
  readonly #groups = new Map<string, HeldGroup | undefined>();
  #refusal: string | undefined;
  readonly #locks = new KeyedMutex();
  readonly #changes = new Set<Promise<void>>();

  /**
   * The last component of `runDir` must be unique on this machine, because the cgroup names derive from it. With
   * `isInPod`, Kubernetes enforces compute sizes, and this class only measures usage.
   */
  constructor(runDir: string, log: Logger, isInPod = false) {
    const name = basename(runDir).replace('strata-', '');
    this.#findPlace = async () =>
      isInPod ? ((await findContainerV1()) ?? findContainerV2()) : ((await findPlaceV1(name)) ?? findPlaceV2(name));
    this.#limitsDir = join(runDir, 'memory-limits');
    this.#log = log;
    // Remove the memory limit files that a killed platform left behind.
    rmSync(this.#limitsDir, { recursive: true, force: true });
  }

  /**
   * The reason why the CPU and memory limits of computes cannot be enforced. It is known only after a compute has been
   * given a size.
   */
  get refusal(): string | undefined {
    return this.#refusal;
  }

  /**
   * Call before a Postgres starts. Creates its cgroup if the compute has a CPU and memory size. Must be followed by
   * `release`.
   */
  async prepare(group: string, greatestCu: number | undefined): Promise<ComputeGroup> {
    let entrances: readonly string[] = [];
    // A confined Postgres sees a later limit only if the directory existed at its start.
    makePublicDirectory(this.#limitsDir);
    await this.#enforce(group, async () => {
      this.#groups.set(group, undefined);
      if (greatestCu === undefined) return;
      const held = await this.#create(group);
      await this.#limitMemory(group, held, greatestCu, 0);
      entrances = held.place.entrances(group);
    });
    return { entrances, memoryLimitFile: join(this.#limitsDir, group) };
  }

  /**
   * Changes the size of a running Postgres, and moves it to its cgroup if it started without one. An undefined size
   * means unlimited. Resolves to whether the compute now has a cgroup.
   */
  async hold(
    group: string,
    postmasterPid: number,
    buffersBytes: number,
    sizeCu?: number,
    greatestCu?: number,
  ): Promise<boolean> {
    await this.#enforce(group, async () => {
      if (!this.#groups.has(group) || (this.#groups.get(group) === undefined && sizeCu === undefined)) return;
      const held = this.#groups.get(group) ?? (await this.#create(group));
      await held.place.limit(group, sizeCu, greatestCu, memoryBytesOf(sizeCu ?? Infinity, buffersBytes));
      await this.#limitMemory(group, held, greatestCu, buffersBytes);
      for (const directory of held.place.directories(group)) await moveWithChildren(postmasterPid, directory);
      this.#refusal = undefined;
    });
    return this.has(group);
  }

  has(group: string): boolean {
    return this.#groups.get(group) !== undefined;
  }

  /** Returns the resource usage of a compute's cgroup, or undefined if there is no such cgroup. */
  async usage(group: string): Promise<GroupUsage | undefined> {
    return this.#groups.get(group)?.place.usage(group);
  }

  /** Releases a compute's cgroup. Call after its Postgres has exited, or has failed to start. */
  release(group: string): Promise<void> {
    const release = async (): Promise<void> => {
      const held = this.#groups.get(group);
      this.#groups.delete(group);
      removeEndedSessions(join(this.#limitsDir, group));
      if (held === undefined) return;
      clearTimeout(held.capRetry);
      rmSync(join(this.#limitsDir, group), { force: true });
      for (const directory of held.place.directories(group)) await remove(directory);
    };
    return this.#change(group, release, (reason) => this.#notRemoved(reason));
  }

  /** Restores the machine's original cgroups. Call after all Postgres servers have exited. */
  async close(): Promise<void> {
    await Promise.all(this.#changes);
    const place = await this.#place;
    this.#place = undefined;
    await place?.leave().catch((error: unknown) => this.#notRemoved(reasonOf(error)));
  }

  async #create(group: string): Promise<HeldGroup> {
    this.#place ??= this.#findPlace().catch((error: unknown) => {
      this.#place = undefined;
      throw error;
    });
    const held = { place: await this.#place };
    await Promise.all(held.place.directories(group).map((directory) => mkdir(directory, { recursive: true })));
    this.#groups.set(group, held);
    return held;
  }

  /**
   * Applies a compute's memory limit, first in the shim and then as the cgroup's hard limit. The hard limit must not be
   * below the memory in use, so that usage is measured before it is set. The shim's limit comes first because it keeps
   * the usage from growing after the measurement.
   */
  async #limitMemory(
    group: string,
    held: HeldGroup,
    greatestCu: number | undefined,
    buffersBytes: number,
  ): Promise<void> {
    const statistics = held.place.memoryStatistics(group);
    if (statistics === undefined) return;
    const limitBytes = greatestCu === undefined ? undefined : memoryBytesOf(greatestCu, buffersBytes);
    const file = join(this.#limitsDir, group);
    if (limitBytes === undefined) rmSync(file, { force: true });
    else publish(file, `${limitBytes} ${statistics}`);
    await this.#capMemory(group, held, limitBytes);
  }

  /**
   * Sets the cgroup's hard memory limit to `limitBytes`. A limit below the memory in use would kill a process, so in
   * that case the limit is lowered step by step as usage falls.
   */
  async #capMemory(group: string, held: HeldGroup, limitBytes: number | undefined): Promise<void> {
    clearTimeout(held.capRetry);
    delete held.capRetry;
    if (await held.place.capMemory(group, limitBytes)) return;
    const retry = async (): Promise<void> => {
      if (this.#groups.get(group)?.capRetry === timer) await this.#capMemory(group, held, limitBytes);
    };
    const timer = setTimeout(() => void this.#enforce(group, retry), CAP_RETRY_MS).unref();
    held.capRetry = timer;
  }

  #enforce(group: string, work: () => Promise<void>): Promise<void> {
    return this.#change(group, work, (reason) => {
      if (reason !== this.#refusal) {
        const message = 'compute sizes are not enforced: computes can use all CPU and memory of the machine';
        this.#log.warn({ reason }, message);
      }
      this.#refusal = reason;
    });
  }

  #change(group: string, work: () => Promise<void>, failed: (reason: string) => void): Promise<void> {
    const change = this.#locks
      .run(group, work)
      .catch((error: unknown) => failed(reasonOf(error)))
      .finally(() => this.#changes.delete(change));
    this.#changes.add(change);
    return change;
  }

  #notRemoved(reason: string): void {
    this.#log.warn({ reason }, 'could not remove a cgroup');
  }
}

/** Counts the processes in this process's own cgroup that the kernel has killed for lack of memory. */
export async function countMemoryKills(): Promise<number> {
  const v1 = await ownMemoryGroupV1();
  const file = v1 === undefined ? join(await ownGroupV2(), 'memory.events') : join(v1, 'memory.oom_control');
  return statistic(await read(file), 'oom_kill');
}

function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
