/**
 * Serves the proxies' long polls for `PoolSignals`, which tell a connection pool the databases that it must vacate and
 * how many proxies share the compute. A proxy counts as using the compute for as long as it keeps polling.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { PoolSignals } from '../../api/gateway/gateway-protocol.ts';
import { readCatalogSignals } from '../../api/files/catalog-signals.ts';
import type { RunningCompute } from '../../api/wake.ts';

/**
 * How often the gateway checks whether a compute's `PoolSignals` have changed. These signals tell a proxy's pool which
 * databases to disconnect from. The interval matches how often a statement such as DROP DATABASE checks whether other
 * sessions have left.
 */
const POLL_MS = 100;
const POLLS_MAX = 30;
/**
 * A proxy counts as using a compute while it polls for that compute's `PoolSignals`. This is how long it still counts
 * after its last poll has returned.
 */
const GRACE_MS = 2000;

export class PoolWatchers {
  /**
   * Counts each proxy's long polls for `PoolSignals` that are in progress or returned recently. The outer key is the
   * endpoint ID. The inner key identifies the proxy, by the abort signal of its RPC connection.
   */
  readonly #proxies = new Map<string, Map<AbortSignal, number>>();

  /**
   * Serves a proxy's long poll for changes that affect its connection pool on a compute, such as a database from which
   * the pool must disconnect. Resolves when the compute's `PoolSignals` differ from `known`, or after a few seconds.
   */
  async watch(
    { endpointId, socketPath }: RunningCompute,
    known: PoolSignals,
    proxy: AbortSignal,
  ): Promise<PoolSignals> {
    const proxies = this.#proxies.get(endpointId) ?? new Map<AbortSignal, number>();
    this.#proxies.set(endpointId, proxies.set(proxy, (proxies.get(proxy) ?? 0) + 1));
    const forget = (): void => {
      const count = proxies.get(proxy)! - 1;
      if (count > 0) proxies.set(proxy, count);
      else proxies.delete(proxy);
      if (proxies.size === 0) this.#proxies.delete(endpointId);
    };
    for (let poll = 1; ; poll++) {
      const claimedDatabases = readCatalogSignals(socketPath)?.claimedDatabases ?? [];
      const signals = { claimedDatabases, proxyCount: proxies.size };
      if (poll === POLLS_MAX || proxy.aborted || !isDeepStrictEqual(signals, known)) {
        setTimeout(forget, GRACE_MS).unref();
        return signals;
      }
      await sleep(POLL_MS);
    }
  }
}
