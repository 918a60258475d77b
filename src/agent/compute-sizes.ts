/**
 * Implements the compute sizes of api/settings/compute-sizes.ts for this host, with compute/cgroups/cgroups.ts.
 */
import { appendFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { ComputeLoad, ComputeSizes } from '../api/settings/compute-sizes.ts';
import type { Cgroups } from '../compute/cgroups/cgroups.ts';
import type { AnyCompute } from './computes.ts';
import { inTime } from './optional-timeout.ts';

export class LocalComputeSizes implements ComputeSizes {
  readonly #computes: ReadonlyMap<string, AnyCompute>;
  readonly #groups: Cgroups;
  readonly #logsDir: string;

  /** `computes` has the running computes, by endpoint ID. */
  constructor(computes: ReadonlyMap<string, AnyCompute>, groups: Cgroups, logsDir: string) {
    this.#computes = computes;
    this.#groups = groups;
    this.#logsDir = logsDir;
  }

  get refusal(): string | undefined {
    return this.#groups.refusal;
  }

  async resize(endpointId: string, sizeCu: number | undefined, reason?: string, greatestCu?: number): Promise<void> {
    const compute = this.#computes.get(endpointId);
    if (compute?.processId === undefined || compute.isStopping) return;
    if (!(await this.#groups.hold(endpointId, compute.processId, sizeCu, greatestCu))) return;
    if (reason === undefined) return;
    const time = new Date().toISOString().replace('T', ' ').replace('Z', ' UTC');
    const line = `${time} [strata] LOG:  size ${sizeCu} CU: ${reason}\n`;
    // Ignore a failure to append to the compute's log file, which can happen on a full disk.
    await appendFile(join(this.#logsDir, `${endpointId}.log`), line).catch(() => {});
  }

  async load(endpointId: string): Promise<ComputeLoad | undefined> {
    const compute = this.#computes.get(endpointId);
    const usage = await this.#groups.usage(endpointId);
    if (compute === undefined || usage === undefined) return undefined;
    const sessions = await inTime(compute.statistics());
    if (sessions === undefined) return { ...usage, sessionCount: undefined };
    return { ...usage, sessionCount: sessions.active + sessions.idle + sessions.idleInTransaction };
  }
}
