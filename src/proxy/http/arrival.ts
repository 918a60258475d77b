/**
 * Determines which Postgres address an HTTP client wants to reach. The HTTP port that the client connected to does not
 * show this. Instead, its connection string or WebSocket URL names the host that it would use over TCP: the endpoint's
 * own address, or a name that begins with the endpoint's ID.
 */
import { isIP } from 'node:net';
import { isLoopback } from '../../base/net/addresses.ts';
import type { Arrival } from '../session/arrival.ts';

const LOOPBACK = '127.0.0.1';

export interface NamedArrival extends Arrival {
  /** The host name that the client would have used over TCP. */
  readonly serverName?: string;
  /** True if the client sends its password before it is asked for it (password.ts). */
  readonly isPasswordAhead?: boolean;
}

export function arrivalAt(host: string, arrival: Arrival): NamedArrival {
  if (isIP(host) === 0) return { ...arrival, serverName: host };
  return isLoopback(host) && host !== LOOPBACK ? { ...arrival, serverAddress: host } : arrival;
}
