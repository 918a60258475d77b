/**
 * A load balancer can send a cancel request to a different proxy than the one with the session. A proxy that does not
 * know the key therefore forwards the request to all others:
 *
 *   cancel {} → whether the proxy had the session, with the cancel request as the attachment
 */
import type { ProxyAddress } from '../../api/gateway/routes.ts';
import { RpcClient } from '../../base/net/rpc.ts';
import type { Identity } from '../../base/trust/identity.ts';

const TIMEOUT_MS = 5000;

export class OtherProxies {
  readonly #identity: Identity;
  /** RPC clients for the other proxies, by address. */
  #clients = new Map<string, RpcClient>();

  constructor(identity: Identity) {
    this.#identity = identity;
  }

  update(addresses: readonly ProxyAddress[]): void {
    const former = this.#clients;
    this.#clients = new Map();
    for (const { host, rpcPort: port } of addresses) {
      const key = `${host} ${port}`;
      this.#clients.set(key, former.get(key) ?? new RpcClient({ host, port, token: this.#identity, role: 'proxy' }));
    }
    for (const [key, client] of former) if (!this.#clients.has(key)) void client.close();
  }

  /** Resolves when the session's proxy has delivered the request, or when no reachable proxy has the session. */
  async cancel(attachment: Buffer): Promise<void> {
    const asked = Array.from(this.#clients.values(), async (client) => {
      const { result } = await client.call('cancel', {}, { attachment, timeoutMs: TIMEOUT_MS });
      if (result !== true) throw new Error('the proxy does not have the session');
    });
    await Promise.any(asked).catch(() => {});
  }

  async close(): Promise<void> {
    await Promise.all(Array.from(this.#clients.values(), (client) => client.close()));
  }
}
