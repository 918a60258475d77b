/**
 * Routes each call to the pageserver of its project. The control plane and each agent have such a table.
 *
 * When a route changes, its in-flight calls are retried on the new route, and their first results are ignored. The
 * control plane therefore never records a branch that only a fenced pageserver has created.
 */
import { once, setMaxListeners } from 'node:events';
import { isNotAttached, type StorageRoute } from '../../api/cluster/attachments.ts';
import type { ServiceAddress } from '../../api/process-config.ts';
import { StrataError } from '../../base/errors.ts';
import { type CallOptions, RpcClient, type RpcReply } from '../../base/net/rpc.ts';
import { DEFAULT_TIMEOUT_MS } from '../../base/net/rpc-connection.ts';
import type { Token } from '../../base/trust/credentials.ts';
import { formatAddress } from '../link/protocol.ts';

interface Entry {
  readonly route: StorageRoute | undefined;
  readonly replaced: AbortController;
}

export type RoutedCall = (method: string, params: object, options?: CallOptions) => Promise<RpcReply>;

export class PageserverRoutes {
  readonly #token: Token;
  /** The route to each project's pageserver, by tenant ID. */
  readonly #entries = new Map<string, Entry>();
  readonly #clients = new Map<string, RpcClient>();
  #isClosed = false;

  constructor(token: Token) {
    this.#token = token;
  }

  get(tenantId: string): StorageRoute | undefined {
    return this.#entries.get(tenantId)?.route;
  }

  /**
   * Stores the route to a project's pageserver if its generation is newer than the current route's. Otherwise returns
   * false.
   */
  set(route: StorageRoute): boolean {
    if (route.generation <= (this.get(route.tenantId)?.generation ?? 0)) return false;
    this.#replace(route.tenantId, route);
    return true;
  }

  /** Removes the route to a tenant's pageserver. Later calls for the tenant wait for a new route. */
  clear(tenantId: string): void {
    this.#entries.get(tenantId)?.replaced.abort();
    this.#entries.delete(tenantId);
  }

  /** Waits until the project has a pageserver. */
  route(tenantId: string): Promise<StorageRoute> {
    return this.run(tenantId, {}, async (_call, route) => route);
  }

  call(tenantId: string, method: string, params: object, options: CallOptions = {}): Promise<RpcReply> {
    return this.run(tenantId, options, (call) => call(method, params, options));
  }

  /**
   * Runs `work` against the project's pageserver. If the project's pageserver or generation changes meanwhile, runs
   * `work` again from the start, so that the result never mixes responses from before and after the change.
   */
  async run<T>(
    tenantId: string,
    options: Pick<CallOptions, 'signal' | 'timeoutMs'>,
    work: (call: RoutedCall, route: StorageRoute) => Promise<T>,
  ): Promise<T> {
    while (!this.#isClosed) {
      const { route, replaced } = this.#entries.get(tenantId) ?? this.#replace(tenantId, undefined);
      const signal =
        options.signal === undefined ? replaced.signal : AbortSignal.any([options.signal, replaced.signal]);
      try {
        const done = route && { result: await work(this.#callsOn(route, signal), route) };
        if (done !== undefined && !replaced.signal.aborted) return done.result;
      } catch (error) {
        if (!replaced.signal.aborted && !isNotAttached(error)) throw error;
      }
      if (!signal.aborted) await awaitRoute(signal, Math.min(options.timeoutMs ?? Infinity, DEFAULT_TIMEOUT_MS));
      options.signal?.throwIfAborted();
    }
    throw closed();
  }

  /** Returns a client for calls that are not specific to a project. */
  clientOf(address: ServiceAddress): RpcClient {
    if (this.#isClosed) throw closed();
    const { host, port } = address;
    const key = formatAddress(address);
    if (!this.#clients.has(key))
      this.#clients.set(key, new RpcClient({ host, port, token: this.#token, role: 'pageserver' }));
    return this.#clients.get(key)!;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    for (const tenantId of this.#entries.keys()) this.clear(tenantId);
    await Promise.all(Array.from(this.#clients.values(), (client) => client.close()));
  }

  #callsOn({ tenantId, generation, pageserver }: StorageRoute, signal: AbortSignal): RoutedCall {
    return (method, params, options) =>
      this.clientOf(pageserver).call(
        method,
        { ...params, attachment: { tenantId, generation } },
        { ...options, signal },
      );
  }

  #replace(tenantId: string, route: StorageRoute | undefined): Entry {
    this.clear(tenantId);
    const entry = { route, replaced: new AbortController() };
    setMaxListeners(0, entry.replaced.signal);
    this.#entries.set(tenantId, entry);
    return entry;
  }
}

async function awaitRoute(replaced: AbortSignal, timeoutMs: number): Promise<void> {
  await once(replaced, 'abort', { signal: AbortSignal.timeout(Math.ceil(timeoutMs)) }).catch(() => {
    throw new StrataError('unavailable', 'no pageserver has the project at the moment: "strata doctor" shows why');
  });
}

function closed(): StrataError {
  return new StrataError('unavailable', 'the client of the pageservers is closed');
}
