/**
 * Remote calls between roles: the server, and two kinds of client. The protocol is in rpc-connection.ts.
 *
 * A lost connection fails the calls in flight as `unavailable`, so methods must be idempotent.
 */
import type { Server } from 'node:net';
import { StrataError } from '../errors.ts';
import type { Scopes } from '../trust/scopes.ts';
import {
  type AcceptOptions,
  type CallOptions,
  DEFAULT_TIMEOUT_MS,
  type OpenOptions,
  RpcConnection,
  type RpcHandler,
  type RpcMethod,
  type RpcReply,
} from './rpc-connection.ts';
import { createRoleServer } from './transport.ts';

export type { CallOptions, RpcContext, RpcHandler, RpcMethod, RpcReply } from './rpc-connection.ts';

const RECONNECT_DELAY_MS = 50;

export interface RpcServerOptions extends AcceptOptions {
  readonly host: string;
  readonly port: number;
  readonly methods: Readonly<Record<string, RpcMethod>>;
}

export interface RpcServer {
  readonly port: number;
  close(): Promise<void>;
}

/** Defines an RPC method that can be called only with a token that has one of `scopes`. */
export function allow(scopes: Scopes, handle: RpcHandler): RpcMethod {
  return { scopes, handle };
}

export async function serveRpc(options: RpcServerOptions): Promise<RpcServer> {
  const connections = new Set<RpcConnection>();
  const server = createRoleServer(options.identity, (socket) => {
    // Drop a connection whose TLS handshake finished after the server was closed.
    if (!server.listening) return void socket.destroy();
    const connection = RpcConnection.accept(socket, options);
    connections.add(connection);
    void connection.closed.then(() => connections.delete(connection));
  });
  await listen(server, options.host, options.port);
  const address = server.address();
  return {
    port: typeof address === 'object' && address !== null ? address.port : options.port,
    close: async () => {
      for (const connection of connections) connection.close();
      await new Promise<void>((resolve) => server.close(() => resolve()));
    },
  };
}

/**
 * How many connections may wait to be accepted. The kernel caps this at `net.core.somaxconn`. Node accepts only one per
 * iteration of the event loop, so its default of 511 overflows if many clients connect to a busy process at once.
 */
export const LISTEN_BACKLOG = 65_535;

/** `server.listen` as a promise; rejects with the bind error. */
export async function listen(server: Server, host: string, port: number): Promise<void> {
  await new Promise<void>((resolve, reject) => {
    server.once('error', reject);
    server.listen(port, host, LISTEN_BACKLOG, () => {
      server.off('error', reject);
      resolve();
    });
  });
}

/**
 * Makes one connection attempt. Resolves when the server has accepted the token, and otherwise rejects with the reason.
 */
export async function connectRpc(options: OpenOptions): Promise<RpcConnection> {
  const connection = RpcConnection.open(options);
  await connection.greeted;
  return connection;
}

export type RpcClientOptions = OpenOptions;

/** An RPC client that connects on demand, and retries until the call's deadline. */
export class RpcClient {
  readonly #options: RpcClientOptions;
  #connection: RpcConnection | undefined;
  #isClosed = false;

  constructor(options: RpcClientOptions) {
    this.#options = options;
  }

  /** Calls a remote method. Rejects with the callee's coded error, `timeout`, or `unavailable`. */
  async call(method: string, params: unknown, options: CallOptions = {}): Promise<RpcReply> {
    const { host, port, role, service = role } = this.#options;
    const deadlineMs = performance.now() + (options.timeoutMs ?? DEFAULT_TIMEOUT_MS);
    for (;;) {
      if (this.#isClosed) throw new StrataError('unavailable', `the client of ${service} is closed`);
      options.signal?.throwIfAborted();
      if (this.#connection?.signal.aborted !== false) this.#connection = RpcConnection.open(this.#options);
      const connection = this.#connection;
      try {
        return await connection.call(method, params, options, deadlineMs);
      } catch (error) {
        if (connection.hasReachedPeer) throw error;
        options.signal?.throwIfAborted();
        if (performance.now() + RECONNECT_DELAY_MS >= deadlineMs) {
          throw new StrataError('unavailable', `could not connect to ${service} at ${host}:${port}`, { cause: error });
        }
        if (!connection.signal.aborted) throw error;
        await new Promise((resolve) => setTimeout(resolve, RECONNECT_DELAY_MS));
      }
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#connection?.close();
  }
}
