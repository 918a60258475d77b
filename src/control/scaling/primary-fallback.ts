/**
 * With `strata.fall_back_to_primary`, a read-only endpoint sends its clients to the branch's primary if its own compute
 * fails to start or starts too slowly. The start continues, or is retried with each new client. Once it succeeds, new
 * clients reach the replica again. Existing connections are not moved.
 */
import { FALL_BACK } from '../../api/settings/read-only-settings.ts';
import type { Admission } from '../../api/wake.ts';
import { counters } from '../../base/metrics.ts';
import type { ControlContext } from '../core/context.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { pgSettingsOf } from '../endpoints/pg-settings.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

/**
 * How long a client waits for a read replica to start before it is sent to the primary. This is many times the duration
 * of a normal wake.
 */
const FALLBACK_AFTER_MS = 2000;

const fallbacks = counters(
  'strata_replica_fallbacks_total',
  'Read replica connections that fell back to the primary',
).of();

export class PrimaryFallback {
  readonly #context: ControlContext;
  readonly #endpoints: Endpoints;
  /**
   * The read-only endpoints that have failed to start in time for a client since they last ran. Further clients go to
   * the primary without waiting.
   */
  readonly #late = new Set<string>();

  constructor(context: ControlContext, endpoints: Endpoints) {
    this.#context = context;
    this.#endpoints = endpoints;
  }

  /** Like `EndpointLifecycle.admit()`, but falls back to the primary if the endpoint is configured to. */
  async admit(endpoint: EndpointRow, signal: AbortSignal): Promise<Admission> {
    const primary = this.#primaryFor(endpoint);
    if (primary === undefined) return this.#endpoints.lifecycle.admit(endpoint.id, signal);
    const own = await this.#admitSoon(endpoint.id, signal);
    if (own !== undefined) return own;
    const admission = await this.#endpoints.lifecycle.admit(primary.id, signal);
    fallbacks.value++;
    return { ...admission, isStandIn: true };
  }

  /** Returns the primary to fall back to. Undefined if fallback is disabled or the branch has no enabled primary. */
  #primaryFor(endpoint: EndpointRow): EndpointRow | undefined {
    if (endpoint.type !== 'read_only') return undefined;
    const project = this.#context.metadata.byId('projects', endpoint.project_id)!;
    if (pgSettingsOf(project, endpoint)[FALL_BACK] !== 'on') return undefined;
    return this.#endpoints.records
      .ofBranch(endpoint.branch_id)
      .find(({ type, disabled }) => type === 'read_write' && !disabled);
  }

  async #admitSoon(endpointId: string, signal: AbortSignal): Promise<Admission | undefined> {
    this.#endpoints.lifecycle.wake(endpointId).then(
      () => this.#late.delete(endpointId),
      () => {}, // Ignore a failed wake here, because the start's operation records the error.
    );
    if (this.#late.has(endpointId) && this.#context.computes.running(endpointId) === undefined) return undefined;
    const patience = new AbortController();
    const timer = setTimeout(
      () => patience.abort(new Error(`the read replica did not start within ${FALLBACK_AFTER_MS} ms`)),
      FALLBACK_AFTER_MS,
    );
    try {
      return await this.#endpoints.lifecycle.admit(endpointId, AbortSignal.any([signal, patience.signal]));
    } catch (error) {
      signal.throwIfAborted();
      this.#context.log.warn(
        { endpointId, err: error },
        'read replica is unavailable; its clients fall back to the primary',
      );
      for (const id of this.#late) if (!this.#endpoints.records.exists(id)) this.#late.delete(id);
      this.#late.add(endpointId);
      return undefined;
    } finally {
      clearTimeout(timer);
    }
  }
}
