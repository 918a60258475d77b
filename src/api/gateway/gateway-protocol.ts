/**
 * The protocol between a proxy and an agent's gateway, through which clients reach the computes of another host.
 *
 * Calls, with a token of scope `door`:
 *
 *   enter {endpointId, clientAddress} → Entered      postpones a suspend until `leave`, for a bounded time
 *   leave {ticketId}
 *   isTaken {ticketId} → boolean                     whether Postgres has accepted a spliced connection
 *   outcome {ticketId} → HandoffOutcome              how its authentication ended
 *   roleLogin {endpointId, user, database} → RoleLogin
 *   poolSignals {endpointId, known} → PoolSignals    waits for a few seconds while they equal `known`
 *   shardState {endpointId, knownSchemaId} → ShardState
 *   sendWal {endpointId}
 *   isCutOff {} → boolean                            whether the agent has lost control and the safekeepers
 *   cancel {endpointId}, with the cancel request as the attachment
 *
 * A ticket is 32 random bytes, and opens one connection. Its ID is its SHA-256 hash. A connection begins unencrypted,
 * so the gateway rejects a peer without a ticket before any TLS handshake:
 *
 *   u8        1 for a tunnel, 2 for a spliced connection
 *   32 bytes  ticket ID
 *
 * A tunnel continues with TLS. In it, the proxy sends the ticket and then what it would send on Postgres' Unix socket.
 * A network observer learns only the ID, and cannot open a tunnel. The ClientHello offers the ticket as a pre-shared
 * key, with the ID in hex as its identity. The server is either the agent, which ignores that key and presents its
 * certificate, or a backend to which the agent has given the socket and the ticket (compute/shim/sessions/tunnel.c).
 *
 * A spliced connection continues with the beginning of the client's own TLS, and then belongs to Postgres:
 *
 *   u16       the client's port, big-endian
 *   u16       length of the rest, big-endian
 *   bytes     the SSLRequest, to which the proxy has responded, and the ClientHello
 *
 * If Postgres returns the client (compute/shim/sessions/handback.c), the same ticket opens a tunnel to the handoff
 * connection.
 */
import { hash } from 'node:crypto';
import type { TlsClients } from '../wake.ts';

export const TICKET_BYTES = 32;
export const CONNECTION_KIND = { tunnel: 1, splice: 2 } as const;
/**
 * Ping settings for the connection between a proxy and a gateway. Either end gives up on the other after five seconds
 * without a response, and then ends the sessions that run through it.
 */
export const GATEWAY_PINGS = { intervalMs: 1000, missesMax: 5 } as const;
/**
 * The idle time before TCP keepalive probes begin on a gateway connection. Keepalive detects a dead peer even after the
 * socket has been handed off to Postgres. Node sends ten probes, one second apart.
 */
export const GATEWAY_KEEP_ALIVE_MS = 10_000;

export interface Entered {
  /** The secret that lets the proxy open one connection through the gateway, in hex. */
  readonly ticket: string;
  readonly tlsClients: TlsClients;
}

export type HandoffOutcome =
  /** `cancelKey` is what a Postgres cancel request must present: the backend's process ID and secret key, in hex. */
  | { readonly kind: 'authenticated'; readonly cancelKey: string }
  | { readonly kind: 'wrong-password' | 'returned' | 'ended' };

export interface PoolSignals {
  /**
   * OIDs of the databases from which the connection pool must disconnect, because a running statement such as DROP
   * DATABASE needs exclusive access to them.
   */
  readonly claimedDatabases: readonly number[];
  /** The number of proxies whose pools have connections to the compute. */
  readonly proxyCount: number;
}

/** Returns the ticket's ID, its SHA-256 hash, in hex. */
export function ticketIdOf(ticket: Buffer): string {
  return hash('sha256', ticket);
}

export function encodeOpening(kind: keyof typeof CONNECTION_KIND, ticketId: string): Buffer {
  return Buffer.concat([Buffer.of(CONNECTION_KIND[kind]), Buffer.from(ticketId, 'hex')]);
}
