/**
 * Pageserver generations, which the supervisor issues over RPC (base/net/rpc.ts). Each pageserver start gets a new
 * generation, higher than all earlier ones. Generations keep the writes of two pageservers to one object store apart.
 */
import { RpcClient } from '../base/net/rpc.ts';
import type { Token } from '../base/trust/credentials.ts';

export interface Generations {
  /** Issues a new pageserver generation number. It is higher than all earlier ones, and higher than `above`. */
  next(above: number): Promise<number>;
  /**
   * Returns whether `generation` is still the latest pageserver generation that has been issued. The result must not be
   * cached. In a multi-host cluster, the generation must also belong to the project `tenantId`.
   */
  isLatest(generation: number, tenantId?: string): Promise<boolean>;
}

export interface GenerationsClientOptions {
  readonly host: string;
  readonly port: number;
  readonly token: Token;
}

const TIMEOUT_MS = 10_000;

/** A client for issuing and confirming pageserver generations. Each call may reject with `unavailable` or `timeout`. */
export function generationsOver(rpc: Pick<RpcClient, 'call'>): Generations {
  return {
    next: async (above) => {
      const { result } = await rpc.call('nextGeneration', { above }, { timeoutMs: TIMEOUT_MS });
      return (result as { generation: number }).generation;
    },
    isLatest: async (generation, tenantId) => {
      const { result } = await rpc.call('isLatestGeneration', { generation, tenantId }, { timeoutMs: TIMEOUT_MS });
      return (result as { isLatest: boolean }).isLatest;
    },
  };
}

/** Requests and confirms pageserver generation numbers, over its own RPC connection to the supervisor. */
export class GenerationsClient implements Generations {
  readonly #rpc: RpcClient;

  constructor(options: GenerationsClientOptions) {
    this.#rpc = new RpcClient({ ...options, role: 'control', service: 'supervisor' });
  }

  next(above: number): Promise<number> {
    return generationsOver(this.#rpc).next(above);
  }

  isLatest(generation: number): Promise<boolean> {
    return generationsOver(this.#rpc).isLatest(generation);
  }

  async close(): Promise<void> {
    await this.#rpc.close();
  }
}
