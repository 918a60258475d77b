/**
 * Generations of pageservers, as the supervisor tells of them (base/net/rpc.ts). What two pageservers write to one object store is kept apart by them: each
 * start of a pageserver gets a generation of its own, higher than all before.
 */
import { RpcClient } from '../base/net/rpc.ts';
import type { Token } from '../base/trust/credentials.ts';

export interface Generations {
  /** A new generation, higher than all that were given out and than `above`. */
  next(above: number): Promise<number>;
  /** Whether none was given out after this one. Asked for to know it *now*: an answer is not to be kept. A cluster also checks that it is the project's. */
  isLatest(generation: number, tenantId?: string): Promise<boolean>;
}

export interface GenerationsClientOptions {
  readonly host: string;
  readonly port: number;
  readonly token: Token;
}

const TIMEOUT_MS = 10_000;

/** Each call may reject with `unavailable` or `timeout`. */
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

/** Over a connection of its own. */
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
