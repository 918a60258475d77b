/** The proxy: one port for all endpoints. clients.ts serves each client that connects. */
import { createServer, type Server, type Socket } from 'node:net';
import type { WakeService } from '../api/wake.ts';
import { plainAddress } from '../base/net/addresses.ts';
import type { Metric } from '../base/metrics.ts';
import { type CertificateFor, TlsServer } from '../base/net/tls-server.ts';
import { Clients } from './clients.ts';
import { listenForClients, type ListenOptions } from './listener.ts';
import { Connections } from './native/connections.ts';
import { loadNativeSockets } from './native/native.ts';
import type { PoolOptions } from './pool/pool.ts';
import { measured } from './session/client-waits.ts';
import { LocalAccess } from './session/local-access.ts';

export interface ProxyOptions extends ListenOptions, PoolOptions {
  /** The port whose clients get pooled sessions. If undefined, there is no such port. */
  readonly pooledPort?: number | undefined;
  readonly certificateFor: CertificateFor;
  /** The Unix socket for HTTP requests that the API's port forwards, if any. */
  readonly httpSocketPath?: string;
}

export interface Proxy {
  readonly port: number;
  metrics(): readonly Metric[];
  /** Returns whether any client is connected. Clients whose sockets were handed off do not count. */
  hasClients(): boolean;
  /** Delivers a cancel request to a pooled client. Returns false if no client has its key. */
  cancelPooled(request: Buffer): false | Promise<void>;
  close(): Promise<void>;
}

/** The idle time after which TCP keepalive probes begin. */
const KEEP_ALIVE_MS = 60_000;

/** Starts the proxy for the computes of this machine. */
export async function startProxy(
  options: Omit<ProxyOptions, 'access'> & { readonly wakeService: WakeService },
): Promise<Proxy> {
  const { wakeService, libraryDirs } = options;
  const sockets = libraryDirs === undefined ? undefined : await loadNativeSockets(libraryDirs);
  const connections = sockets && new Connections(sockets);
  return serveClients({ connections, ...options, access: new LocalAccess(wakeService, sockets) });
}

/** Resolves when clients can connect. */
export async function serveClients(options: ProxyOptions): Promise<Proxy> {
  const { access, certificateFor, log } = options;
  const clients = new Clients({ ...options, access: measured(access, log), tls: new TlsServer(certificateFor) });
  const proxy = new RunningProxy(options, clients);
  await proxy.listen();
  return proxy;
}

class RunningProxy implements Proxy {
  readonly #options: ProxyOptions;
  readonly #clients: Clients;
  #servers: readonly Server[] = [];
  readonly #sockets = new Set<Socket>();

  constructor(options: ProxyOptions, clients: Clients) {
    this.#options = options;
    this.#clients = clients;
  }

  async listen(): Promise<void> {
    const keepAlive = { keepAlive: true, keepAliveInitialDelay: KEEP_ALIVE_MS };
    const newServer = (isPooled: boolean): Server =>
      createServer({ noDelay: true, pauseOnConnect: false, ...keepAlive }, (socket) => {
        this.#sockets.add(socket);
        socket.once('close', () => this.#sockets.delete(socket));
        socket.on('error', () => socket.destroy());
        void this.#clients.serve(socket, {
          serverAddress: plainAddress(socket.localAddress),
          clientAddress: plainAddress(socket.remoteAddress),
          isEncrypted: false,
          isPooled,
        });
      });
    const { pooledPort, httpSocketPath } = this.#options;
    this.#servers = await listenForClients(() => newServer(false), this.#options);
    if (pooledPort !== undefined) {
      const pooled = await listenForClients(() => newServer(true), { ...this.#options, port: pooledPort });
      this.#servers = [...this.#servers, ...pooled];
    }
    if (httpSocketPath !== undefined) await this.#clients.http.listen(httpSocketPath);
  }

  get port(): number {
    const address = this.#servers[0]?.address();
    return typeof address === 'object' && address !== null ? address.port : this.#options.port;
  }

  metrics(): readonly Metric[] {
    return this.#clients.pool.metrics();
  }

  hasClients(): boolean {
    return this.#sockets.size > 0 || this.#clients.pool.hasClients;
  }

  cancelPooled(request: Buffer): false | Promise<void> {
    return this.#clients.pool.cancel(request);
  }

  async close(): Promise<void> {
    this.#clients.http.close();
    for (const socket of this.#sockets) socket.destroy();
    this.#clients.pool.close();
    await Promise.all(this.#servers.map((server) => new Promise((resolve) => server.close(resolve))));
  }
}
