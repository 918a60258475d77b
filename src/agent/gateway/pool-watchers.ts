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
 * How often the gateway checks for changes to a compute's `PoolSignals`, while a proxy waits to learn which databases
 * its pool must disconnect from. A statement such as DROP DATABASE uses the same interval to check whether other
 * sessions have left.
 */
const POLL_MS = 100;
const POLLS_MAX = 30;
/**
 * How long a proxy is still counted among those whose connection pools use the compute, after its last long poll for
 * `PoolSignals` has returned.
 */
const GRACE_MS = 2000;

export class PoolWatchers {
  /**
   * Counts each proxy's long polls for `PoolSignals` that are in progress or returned recently. The outer key is the
   * endpoint ID. The inner key identifies the proxy, by the abort signal of its RPC connection.
   */
  readonly #proxies = new Map<string, Map<AbortSignal, number>>();

  /**
   * A proxy's long poll for a compute's `PoolSignals`, such as the databases that its connection pool must vacate.
   * Resolves when they differ from `known`, or after a few seconds.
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
