/**
 * Implements the compute sizes of api/settings/compute-sizes.ts for this host, with compute/cgroups/cgroups.ts.
 */
import { appendFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { ComputeLoad, ComputeSizes } from '../api/settings/compute-sizes.ts';
import { type Cgroups, countMemoryKills } from '../compute/cgroups/cgroups.ts';
import type { AnyCompute } from './computes.ts';
import { inTime } from './optional-timeout.ts';

export class LocalComputeSizes implements ComputeSizes {
  readonly #computes: ReadonlyMap<string, AnyCompute>;
  readonly #groups: Cgroups;
  readonly #logsDir: string;
  #memoryKillCount = 0;

  /** `computes` has the running computes, by endpoint ID. */
  constructor(computes: ReadonlyMap<string, AnyCompute>, groups: Cgroups, logsDir: string) {
    this.#computes = computes;
    this.#groups = groups;
    this.#logsDir = logsDir;
  }

  get refusal(): string | undefined {
    return this.#groups.refusal;
  }

  async resize(
    endpointId: string,
    sizeCu: number | undefined,
    reason?: string,
    greatestCu?: number,
    leastCu?: number,
  ): Promise<void> {
    const compute = this.#computes.get(endpointId);
    if (compute?.processId === undefined || compute.isStopping) return;
    const isHeld = await this.#groups.hold(endpointId, compute.processId, compute.buffersBytes, sizeCu, greatestCu);
    await compute.resize(leastCu, greatestCu);
    if (isHeld && reason !== undefined) await this.#log(endpointId, `size ${sizeCu} CU: ${reason}`);
  }

  /**
   * Returns true if the kernel has killed a process in this agent's pod for lack of memory since the last call, and
   * then writes that to the compute's log. Call it after the endpoint's compute has failed.
   */
  async wasKilledForMemory(endpointId: string): Promise<boolean> {
    const count = await countMemoryKills();
    if (count <= this.#memoryKillCount) return false;
    this.#memoryKillCount = count;
    await this.#log(endpointId, 'the kernel killed a process, because the pod ran out of memory');
    return true;
  }

  async load(endpointId: string): Promise<ComputeLoad | undefined> {
    const compute = this.#computes.get(endpointId);
    const usage = await this.#groups.usage(endpointId);
    if (compute === undefined || usage === undefined) return undefined;
    const sessions = await inTime(compute.statistics());
    if (sessions === undefined) return { ...usage, sessionCount: undefined };
    return { ...usage, sessionCount: sessions.active + sessions.idle + sessions.idleInTransaction };
  }

  async #log(endpointId: string, message: string): Promise<void> {
    const time = new Date().toISOString().replace('T', ' ').replace('Z', ' UTC');
    // Ignore a failure to append to the compute's log file, which can happen on a full disk.
    await appendFile(join(this.#logsDir, `${endpointId}.log`), `${time} [strata] LOG:  ${message}\n`).catch(() => {});
  }
}
