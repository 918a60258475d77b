/**
 * Decides whether a proxy is cut off from the computes, so that its load balancer sends clients elsewhere.
 *
 * The proxy needs one agent that answers, and that itself reaches the control plane or a majority of safekeepers. An
 * agent on the far side of a partition does not count, because its primaries are about to be replaced. An outage of the
 * control plane changes nothing. A proxy that knows no agent is not cut off, because no other proxy would do better.
 *
 * Failed rounds are counted, not timed, so that a pause of this process is not blamed on the network.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { AgentContact } from '../../api/gateway/routes.ts';
import { within } from '../../base/time-limit.ts';
import type { GatewayClient } from './gateway-client.ts';

const ROUND_MS = 1_000;
const ANSWER_TIMEOUT_MS = 3_000;
const FAILED_ROUNDS_MAX = 3;
/**
 * The most compute agents that one connectivity check asks, when no agent is known to be reachable. A limit is needed
 * because on Kubernetes every compute has its own agent.
 */
const TRIED_MAX = 8;

export class Reach {
  readonly #agents: () => readonly AgentContact[];
  readonly #gatewayOf: (agent: AgentContact) => Pick<GatewayClient, 'call'>;
  readonly #closing = new AbortController();
  /**
   * The name of the compute agent that the last periodic check found reachable and connected to the cluster. As long as
   * that holds, the checks ask no other agent.
   */
  #witness: string | undefined;
  #failedRounds = 0;

  constructor(agents: () => readonly AgentContact[], gatewayOf: (agent: AgentContact) => Pick<GatewayClient, 'call'>) {
    this.#agents = agents;
    this.#gatewayOf = gatewayOf;
    void this.#run();
  }

  get isCutOff(): boolean {
    return this.#failedRounds >= FAILED_ROUNDS_MAX;
  }

  close(): void {
    this.#closing.abort();
  }

  async #run(): Promise<void> {
    while (await sleep(ROUND_MS, true, { signal: this.#closing.signal, ref: false }).catch(() => false)) {
      const agents = this.#agents();
      const witness = agents.find(({ name }) => name === this.#witness);
      const tried = witness === undefined ? sample(agents) : [witness];
      this.#witness = await Promise.any(tried.map((agent) => this.#ask(agent))).catch(() => undefined);
      this.#failedRounds = this.#witness === undefined && agents.length > 0 ? this.#failedRounds + 1 : 0;
    }
  }

  /**
   * Checks that the compute agent is reachable, and is not itself cut off from the cluster. Resolves to the agent's
   * name if so, and rejects otherwise.
   */
  async #ask(agent: AgentContact): Promise<string> {
    const asking = this.#gatewayOf(agent).call<unknown>('isCutOff', {});
    const isCutOff = await within(ANSWER_TIMEOUT_MS, asking).catch(() => true);
    if (isCutOff !== false) throw new Error(`${agent.name} is unreachable or cut off`);
    return agent.name;
  }
}

function sample(agents: readonly AgentContact[]): AgentContact[] {
  const rest = [...agents];
  const count = Math.min(TRIED_MAX, rest.length);
  return Array.from({ length: count }, () => rest.splice(Math.floor(Math.random() * rest.length), 1)[0]!);
}
