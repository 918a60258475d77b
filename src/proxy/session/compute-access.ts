/**
 * How the proxy reaches a compute. Direct, relayed and pooled clients, forwarded writes and cancel requests all use
 * this interface, so they do not depend on where the compute runs. local-access.ts implements it for one machine, and
 * remote/ for a cluster.
 */
import type { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import type { PoolSignals } from '../../api/gateway/gateway-protocol.ts';
import type { ShardState } from '../../api/shards/layout.ts';
import type { EndpointRequest, RoleLogin, TlsClients, WakeService } from '../../api/wake.ts';
import type { PasswordTried } from './password-guard.ts';

export interface ComputeAccess extends Pick<WakeService, 'personalLogin'> {
  /**
   * Which clients' sockets can be handed off to Postgres: none, only those that use TLS, or all. The proxy relays the
   * connections of the remaining clients.
   */
  readonly handsOver: 'none' | 'tls' | 'all';
  /** Finds the client's compute, and wakes it if necessary. Throws what `WakeService.wake` throws. */
  admit(request: EndpointRequest, signal: AbortSignal): Promise<Passage>;
  /**
   * Delivers a cancel request for a session that is not pooled. Resolves once it is certain that the request cannot
   * cancel a later query. Also resolves if no session has the request's key.
   */
  cancel(request: Buffer): Promise<void>;
}

/** A handle to the compute that a client was admitted to. The compute may have stopped since. */
export interface ComputeHandle {
  readonly endpointId: string;
  /** Looks up a role's login to a database. Throws `unavailable` if the compute has stopped. */
  roleLogin(user: string, database: string): Promise<RoleLogin>;
  /** Returns the layout and schema of a sharded branch (api/shards/service.ts). */
  shardState(knownSchemaId: number | null): Promise<ShardState>;
  /** Sends the committed WAL to the read replicas now. */
  sendWal(): Promise<void>;
  /** Delivers a cancel request. Resolves when Postgres has processed it, or is unreachable. */
  cancel(request: Buffer): Promise<void>;
  /**
   * Returns the version number of the compute's catalog, which the compute publishes in a file
   * (api/files/catalog-signals.ts). Returns undefined if the number is not available synchronously.
   */
  catalogVersion(): bigint | undefined;
  /**
   * Returns the compute's latest signals to the connection pool. The pool polls them for as long as it has connections
   * to the compute.
   */
  poolSignals(): PoolSignals;
}

/** Permission for one connection to a compute. It postpones a suspend until `settled` is called, or until a timeout. */
export interface Passage {
  readonly compute: ComputeHandle;
  /** Which clients' TLS connections may be handed off to Postgres: none, only those from this machine, or all. */
  readonly tlsClients: TlsClients;
  /** True if the client asked for a read-only endpoint, but is sent to the primary as a fallback. */
  readonly isStandIn: boolean;
  /** The endpoint that was chosen by default, if the client did not name one. */
  readonly defaultEndpointId: string | undefined;
  /** Opens a connection to Postgres' Unix socket, without sending anything. */
  connect(): Promise<Socket>;
  /**
   * Hands the client's socket off to Postgres, and later calls this object's `settled` method. Resolves to undefined if
   * no Postgres accepts the socket. The client's socket must be paused, and stays paused.
   */
  handOver(client: Socket, handoff: Handoff): Promise<true | undefined>;
  /**
   * Records the cancel key (BackendKeyData) of the session that `connect` opened. Implemented only where the proxy
   * needs that key to find the compute for a cancel request.
   */
  noteCancelKey?(key: Buffer): void;
  /** Call when the session is ready, rejected or closed. Further calls have no effect. */
  settled(): void;
}

export interface Handoff {
  readonly passwordTried: PasswordTried;
  /** The bytes that the proxy has already read from the client. */
  readonly read: Buffer;
  /** True if the client has named no endpoint. The error for a wrong password then says so. */
  readonly lacksEndpoint?: boolean;
  /** The details of the handoff that apply only if the client has begun a TLS handshake. */
  readonly tls?: {
    /** The number of leading bytes of `read` that the proxy has already responded to. */
    readonly answeredBytes: number;
    /** Serves the client from its first packet if Postgres passes it back to the proxy after a socket handoff. */
    readonly returned: (client: Duplex) => void;
  };
}
