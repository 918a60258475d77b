/**
 * Builds connection strings. For local clients, the loopback address identifies the endpoint. The string then needs no
 * parameters, and works unquoted in shells, `.env` files and every driver. For remote clients, `options` names the
 * endpoint, which needs no DNS, and `sslmode=require` accepts Strata's self-signed certificate.
 *
 * `options` is the first parameter, because a shell cuts an unquoted string at `&`.
 */
import type { ControlConfig } from '../core/context.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

export interface ConnectionParts {
  readonly host: string;
  readonly port: number;
  /** The role, with its suffixes (api/access/login-names.ts). */
  readonly user: string;
  /** If undefined, the connection string has none and the client prompts for it. */
  readonly password: string | undefined;
  readonly database: string;
  /**
   * The endpoint to name in the connection string. Undefined if `host` is the endpoint's own address and already
   * identifies it.
   */
  readonly endpointName: string | undefined;
}

export function connectionUri(parts: ConnectionParts): string {
  const password = parts.password === undefined ? '' : `:${encode(parts.password)}`;
  const user = `${encode(parts.user)}${password}`;
  const host = parts.host.includes(':') ? `[${parts.host}]` : parts.host;
  const database = encode(parts.database);
  const options = parts.endpointName === undefined ? '' : `?options=endpoint%3D${parts.endpointName}&sslmode=require`;
  return `postgresql://${user}@${host}:${parts.port}/${database}${options}`;
}

/** Returns the loopback address and port that identify the endpoint on this machine, or undefined if it has none. */
export function ownPlace(
  { address }: EndpointRow,
  isPooled: boolean,
  { hasEndpointAddresses, proxyPort, pooledPort }: ControlConfig,
): Pick<ConnectionParts, 'host' | 'port'> | undefined {
  const port = isPooled ? pooledPort : proxyPort;
  return hasEndpointAddresses && address !== null && port !== undefined ? { host: address, port } : undefined;
}

/** Percent-encodes text, including the characters that `encodeURIComponent` skips but a shell interprets. */
function encode(text: string): string {
  return encodeURIComponent(text).replace(/[!'()*]/g, (character) => `%${character.charCodeAt(0).toString(16)}`);
}
