/**
 * Starts a proxy in a multi-host cluster. It gets its routes to computes and its TLS certificate from the control plane
 * (api/gateway/routes.ts).
 */
import type { Peer, RouteUpdate } from '../../api/gateway/routes.ts';
import type { Logger } from '../../base/log.ts';
import type { Metric } from '../../base/metrics.ts';
import type { Certificate } from '../../base/trust/certificate.ts';
import { allow, type RpcMethod, serveRpc } from '../../base/net/rpc.ts';
import type { Identity } from '../../base/trust/identity.ts';
import { Connections } from '../native/connections.ts';
import { Joiner } from '../native/joiner.ts';
import { loadNativeSockets } from '../native/native.ts';
import { serveClients } from '../proxy.ts';
import { RemoteAccess } from './remote-access.ts';

export interface ClusterProxyOptions {
  /** The address on which clients connect. */
  readonly host: string;
  readonly port: number;
  readonly pooledPort?: number | undefined;
  /** The address on which other proxies call this one. */
  readonly rpcHost: string;
  readonly rpcPort: number;
  readonly identity: Identity;
  /** The directories in which the proxy's native library may be built. */
  readonly libraryDirs: readonly string[];
  readonly refusedRoles: readonly string[];
  readonly log: Logger;
}

export interface ClusterProxy {
  readonly port: number;
  readonly rpcPort: number;
  /** The RPC methods that the control plane calls over the link. */
  readonly methods: Readonly<Record<string, RpcMethod>>;
  /** Resolves when the proxy has received its routes to the computes. Clients that connect before then have to wait. */
  readonly ready: Promise<void>;
  /**
   * Gives the proxy its connection to the control plane. Must be called each time that this connection is established.
   */
  linked(control: Peer): void;
  /**
   * Returns true if the proxy is cut off from the computes: it reaches no compute agent that is itself still connected
   * to the cluster (reach.ts).
   */
  isCutOff(): boolean;
  metrics(): readonly Metric[];
  /**
   * Returns whether any client is connected. The pool's idle connections to computes count too, until they time out.
   */
  hasClients(): boolean;
  /** When a client last asked for a compute, by the clock of `performance.now()`. */
  lastAdmissionAtMs(): number;
  close(): Promise<void>;
}

export async function startClusterProxy(options: ClusterProxyOptions): Promise<ClusterProxy> {
  const { identity } = options;
  const sockets = await loadNativeSockets(options.libraryDirs);
  const joiner = new Joiner(sockets);
  const access = new RemoteAccess(identity, joiner);
  const ready = Promise.withResolvers<void>();
  let certificate: Certificate | undefined;
  const proxy = await serveClients({
    ...options,
    libraryDirs: undefined,
    isHostOnly: true,
    access,
    connections: new Connections(sockets),
    certificateFor: () => ready.promise.then(() => certificate!),
  });
  const cancel = allow(['proxy'], async (_: unknown, { attachment }) => {
    const cancelling = proxy.cancelPooled(attachment) || access.sessions.cancel(attachment);
    return { result: (await cancelling) !== false };
  });
  const rpc = await serveRpc({ host: options.rpcHost, port: options.rpcPort, identity, methods: { cancel } }).catch(
    async (error: unknown) => {
      await proxy.close();
      throw error;
    },
  );
  const updateRoutes = allow(['control'], (update: RouteUpdate) => {
    certificate = update.tls?.certificate ?? certificate;
    access.update(update);
    if (update.isComplete === true) ready.resolve();
    return { result: null };
  });
  return {
    port: proxy.port,
    rpcPort: rpc.port,
    methods: { updateRoutes },
    ready: ready.promise,
    linked: (control) => void (access.control = control),
    isCutOff: () => access.reach.isCutOff,
    metrics: () => proxy.metrics(),
    hasClients: () => proxy.hasClients() || access.sessions.all().next().done !== true,
    lastAdmissionAtMs: () => access.lastAdmissionAtMs,
    close: async () => {
      await Promise.all([proxy.close(), access.close(), rpc.close()]);
      joiner.close();
    },
  };
}
