/**
 * Makes room for production wakes by *evicting* non-production computes: suspending them although they have clients.
 * The wake queue calls it at each check while such a wake waits. eviction-decision.ts chooses the computes.
 */
import type { ActivitySample } from '../../api/control.ts';
import type { HostMemory, MemoryStops } from '../../api/settings/host-resources.ts';
import { counters } from '../../base/metrics.ts';
import { within } from '../../base/time-limit.ts';
import type { ControlContext } from '../core/context.ts';
import { chooseEvictions } from './eviction-decision.ts';

export interface EvictableEndpoints {
  /** Whether the endpoint is not production, and no operation is using it. */
  mayEvict(endpointId: string): boolean;
  isSuspending(endpointId: string): boolean;
  /** Suspends the endpoint. Resolves to false if it may no longer be evicted, or `isNeeded` returns false by then. */
  evict(endpointId: string, isNeeded: () => boolean): Promise<boolean>;
}

const SAMPLE_TIMEOUT_MS = 1_000;
/** How long the samples of the computes' activity are used. */
const SAMPLE_AGE_MS = 2_000;
/** If a suspend takes longer than this, other computes are evicted too. */
const SLOW_SUSPEND_MS = 5_000;
const EVICTIONS_MAX = 8;

const evictionCount = counters(
  'strata_memory_evictions_total',
  'Non-production endpoints suspended so that production could wake',
).of();

export class Evictions {
  readonly #context: Pick<ControlContext, 'computes' | 'now' | 'log'>;
  readonly #endpoints: EvictableEndpoints;
  readonly #isNeeded: () => boolean;
  readonly #evictingIds = new Set<string>();
  /** When each suspend that is in progress was first seen, by endpoint ID. */
  #leavingSinceMs = new Map<string, number>();
  #samples = { byId: new Map<string, ActivitySample | undefined>(), atMs: -Infinity };
  #isSampling = false;
  #stops: MemoryStops | undefined;

  /** `isNeeded` returns whether a production wake is still waiting. */
  constructor(
    context: Pick<ControlContext, 'computes' | 'now' | 'log'>,
    endpoints: EvictableEndpoints,
    isNeeded: () => boolean,
  ) {
    this.#context = context;
    this.#endpoints = endpoints;
    this.#isNeeded = isNeeded;
  }

  /** The evictions since the platform started. */
  get stops(): MemoryStops | undefined {
    return this.#stops;
  }

  /** `wakeCount` production wakes need room, and `startingCount` admitted wakes are not in `memory` yet. */
  makeRoom(memory: HostMemory, startingCount: number, wakeCount: number): void {
    if (this.#isSampling) return;
    const candidateIds = memory.computes
      .filter(({ endpointId, isProduction }) => isProduction !== true && !this.#evictingIds.has(endpointId))
      .flatMap(({ endpointId }) => (this.#endpoints.mayEvict(endpointId) ? endpointId : []));
    if (candidateIds.length === 0) return;
    const chosenIds = chooseEvictions({
      ...{ hosts: memory.hosts ?? [memory], startingCount, wakeCount, leavingIds: this.#leavingIds(memory) },
      candidates: new Map(candidateIds.map((id) => [id, this.#samples.byId.get(id)])),
    });
    if (chosenIds.length === 0) return;
    if (this.#context.now() - this.#samples.atMs > SAMPLE_AGE_MS) void this.#sample(candidateIds);
    else for (const id of chosenIds.slice(0, EVICTIONS_MAX - this.#evictingIds.size)) void this.#evict(id);
  }

  /** Call while no production wake needs room. */
  rest(): void {
    this.#leavingSinceMs.clear();
  }

  #leavingIds({ computes }: HostMemory): Set<string> {
    const nowMs = this.#context.now();
    const ids = computes
      .map(({ endpointId }) => endpointId)
      .filter((id) => this.#evictingIds.has(id) || this.#endpoints.isSuspending(id));
    this.#leavingSinceMs = new Map(ids.map((id) => [id, this.#leavingSinceMs.get(id) ?? nowMs]));
    return new Set(ids.filter((id) => nowMs - this.#leavingSinceMs.get(id)! < SLOW_SUSPEND_MS));
  }

  async #sample(endpointIds: readonly string[]): Promise<void> {
    const { computes, now } = this.#context;
    const sampleOf = async (id: string) =>
      [id, await within(SAMPLE_TIMEOUT_MS, computes.activity(id)).catch(() => undefined)] as const;
    this.#isSampling = true;
    this.#samples = { byId: new Map(await Promise.all(endpointIds.map(sampleOf))), atMs: now() };
    this.#isSampling = false;
  }

  async #evict(endpointId: string): Promise<void> {
    const { log, now } = this.#context;
    this.#evictingIds.add(endpointId);
    try {
      if (!(await this.#endpoints.evict(endpointId, this.#isNeeded))) return;
      evictionCount.value++;
      this.#stops = { count: (this.#stops?.count ?? 0) + 1, lastEndpointId: endpointId, lastAtMs: now() };
      log.warn({ endpointId }, 'non-production endpoint suspended so that production can wake');
    } catch (error) {
      log.warn({ endpointId, err: error }, 'could not suspend an endpoint to free memory');
    } finally {
      this.#evictingIds.delete(endpointId);
    }
  }
}
