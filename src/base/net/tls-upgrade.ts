/**
 * Upgrades an open plaintext connection between two of Strata's services to TLS 1.3. Peers are verified as in
 * transport.ts.
 */
import type { Socket } from 'node:net';
import { connect, createSecureContext, type SecureContext, TLSSocket } from 'node:tls';
import { StrataError } from '../errors.ts';
import { certifiedName } from '../trust/credentials.ts';
import type { Identity } from '../trust/identity.ts';
import type { Role } from '../trust/scopes.ts';

const MIN_VERSION = 'TLSv1.3';

/** A secret for one TLS connection (RFC 8446, section 2.2). Its `identity` is sent unencrypted. */
export interface PreSharedKey {
  readonly identity: string;
  readonly psk: Buffer;
}

let server: { readonly cert: string; readonly context: SecureContext } | undefined;
let client: { readonly roots: string; readonly context: SecureContext } | undefined;

/**
 * Starts the server's side of a TLS handshake on `socket`. The caller must handle the returned socket's 'error' event.
 */
export function acceptTls(socket: Socket, { certificate }: Identity): TLSSocket {
  if (certificate === undefined) throw new StrataError('internal', 'this role has no certificate');
  if (server?.cert !== certificate.cert) {
    server = { cert: certificate.cert, context: createSecureContext({ ...certificate, minVersion: MIN_VERSION }) };
  }
  return new TLSSocket(socket, { isServer: true, secureContext: server.context });
}

/**
 * Starts the client's side of TLS on `socket`. The server must either have a certificate that names the given service
 * `role` and `node`, or know `key`. The caller can write without waiting for the handshake, and must handle 'error'.
 */
export function startTls(socket: Socket, role: Role, node: string, { roots }: Identity, key: PreSharedKey): TLSSocket {
  if (roots === undefined) throw new StrataError('internal', 'this role has no certificate authority');
  if (client?.roots !== roots) client = { roots, context: createSecureContext({ ca: roots, minVersion: MIN_VERSION }) };
  const servername = certifiedName(role, node);
  return connect({
    socket,
    servername,
    secureContext: client.context,
    rejectUnauthorized: true,
    pskCallback: () => key,
  });
}
