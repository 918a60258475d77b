/** What the proxy knows about a client connection before it reads the startup packet. */
import type { Duplex } from 'node:stream';
import type { EndpointRequest } from '../../api/wake.ts';

/** How a client reached the proxy. */
export interface Arrival extends Pick<EndpointRequest, 'serverAddress' | 'clientAddress'> {
  /** True if the transport is already encrypted, as a tunnel through HTTPS is. */
  readonly isEncrypted: boolean;
  /** True if the client connected to the pooled port. */
  readonly isPooled?: boolean;
  /** For a tunnelled client, the host name that it would have used over TCP. */
  readonly serverName?: string;
  /** True if the client sends its password before it is asked for it (password.ts). */
  readonly isPasswordAhead?: boolean;
}

/**
 * Serves the Postgres protocol on `stream`, from its first byte. Resolves when the session has started or been
 * rejected.
 */
export type ServeClient = (stream: Duplex, arrival: Arrival) => Promise<void>;
