/**
 * Decides which clients the gateway admits. A compute admits clients only while the control plane has given it an
 * admission rule (`AdmissionRule`), so a stale route cannot reach a compute that is disabled, deleted or replaced. The
 * rules stay in force while the control plane is down.
 */
import type { ComputeLifecycle } from '../../api/agent.ts';
import { EnteringClients } from '../../api/gateway/entering-clients.ts';
import type { AdmissionRule, AdmissionRuleUpdate } from '../../api/gateway/routes.ts';
import { assertAllowedAddress } from '../../api/settings/allowed-ips.ts';
import type { Admission, RunningCompute } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';

export class AdmissionRules {
  readonly #computes: Pick<ComputeLifecycle, 'running'>;
  readonly #admissionRules = new Map<string, AdmissionRule>();
  /**
   * The endpoints that currently admit no new clients. Each value is the abort signal of the control plane connection
   * that requested the block.
   */
  readonly #holds = new Map<string, AbortSignal>();
  readonly #entering = new EnteringClients();

  constructor(computes: Pick<ComputeLifecycle, 'running'>) {
    this.#computes = computes;
  }

  update({ isComplete, gates: admissionRules, removedEndpointIds }: AdmissionRuleUpdate): void {
    if (isComplete) this.#admissionRules.clear();
    for (const endpointId of removedEndpointIds) this.#admissionRules.delete(endpointId);
    for (const admissionRule of admissionRules) this.#admissionRules.set(admissionRule.endpointId, admissionRule);
    for (const [endpointId, link] of this.#holds) if (link.aborted) this.#holds.delete(endpointId);
  }

  /**
   * Admits a client to the endpoint's compute. Throws `forbidden` if the client's address is not allowed. Throws
   * `unavailable` if the compute is not running or admits no clients now, in which case the proxy must ask the control
   * plane for a wake.
   */
  admit(endpointId: string, clientAddress: string): Admission {
    const compute = this.require(endpointId);
    const admissionRule = this.#admissionRules.get(endpointId);
    if (admissionRule === undefined || this.#holds.get(endpointId)?.aborted === false) {
      throw new StrataError('unavailable', `endpoint "${endpointId}" does not accept connections now`);
    }
    assertAllowedAddress(admissionRule, clientAddress);
    return { ...compute, ...this.#entering.enter(endpointId) };
  }

  require(endpointId: string): RunningCompute {
    const compute = this.#computes.running(endpointId);
    if (compute === undefined) throw new StrataError('unavailable', `endpoint "${endpointId}" is not running`);
    return compute;
  }

  /**
   * Stops admitting new clients to the endpoint's compute, until `release` is called or the `link` to the control plane
   * is lost. Resolves to true if the compute must stay awake because it relays a client's TLS connection to another
   * compute.
   */
  async hold(endpointId: string, waitsForClients: boolean, link: AbortSignal): Promise<boolean> {
    this.#holds.set(endpointId, link);
    if (waitsForClients) await this.#entering.waitFor(endpointId);
    return this.#entering.isKeptAwake(endpointId);
  }

  release(endpointId: string): void {
    this.#holds.delete(endpointId);
  }
}
