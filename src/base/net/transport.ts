/**
 * Connections between Strata's service roles: plain TCP on one machine, or TLS 1.3 when the credentials have
 * certificates.
 *
 * The server proves its role with a certificate, and the client proves its scope with a token. Bytes that a client
 * writes during the TLS handshake are held back until the client has verified the server.
 */
import { connect, createServer, type OnReadOpts, type Server, type Socket } from 'node:net';
import { connect as connectTls, createSecureContext, createServer as createTlsServer } from 'node:tls';
import type { SecureContext, TLSSocket } from 'node:tls';
import type { Certificate } from '../trust/certificate.ts';
import { certifiedName, type Token } from '../trust/credentials.ts';
import type { Identity } from '../trust/identity.ts';
import { type Role, ROLES } from '../trust/scopes.ts';
import { lookUpHost } from './resolver.ts';

const MIN_VERSION = 'TLSv1.3';
const HANDSHAKE_TIMEOUT_MS = 10_000;
/** The idle time after which the kernel probes the peer. That detects a dead host, but not a paused process. */
const KEEPALIVE_MS = 20_000;

export interface RoleAddress {
  readonly host: string;
  readonly port: number;
  /** If set, a TLS connection is accepted only if the server's certificate names this node. */
  readonly node?: string | undefined;
}

let clientContext: { readonly roots: string; readonly context: SecureContext } | undefined;

/** If the identity has a certificate, the server accepts only TLS. Each handshake uses the current certificate. */
export function createRoleServer(identity: Identity, onSocket: (socket: Socket) => void): Server {
  const first = identity.certificate;
  if (first === undefined) return createServer(onSocket);
  let shown: Certificate = first;
  let context: SecureContext | undefined;
  const server = createTlsServer(
    {
      minVersion: MIN_VERSION,
      handshakeTimeout: HANDSHAKE_TIMEOUT_MS,
      noDelay: true,
      keepAlive: true,
      keepAliveInitialDelay: KEEPALIVE_MS,
      SNICallback: (_name, done) => {
        const current = identity.certificate ?? shown;
        if (current !== shown) context = undefined;
        shown = current;
        context ??= createSecureContext({ ...current, minVersion: MIN_VERSION });
        done(null, context);
      },
    },
    onSocket,
  );
  server.on('tlsClientError', (_error, socket) => socket.destroy());
  return server;
}

/**
 * Connects to one of Strata's services. Uses TLS if `token` comes with root certificates. The caller can write without
 * waiting for the connection, and must handle the socket's 'error' event.
 */
export function dial(
  { host, port, node }: RoleAddress,
  role: Role,
  token: Token | { readonly roots: string | undefined },
  onread?: OnReadOpts,
): Socket {
  const roots = typeof token === 'string' ? undefined : token.roots;
  if (roots === undefined) return connect({ host, port, noDelay: true, onread });
  if (clientContext?.roots !== roots) {
    clientContext = { roots, context: createSecureContext({ ca: roots, minVersion: MIN_VERSION }) };
  }
  const options = { host, port, onread, servername: certifiedName(role, node), secureContext: clientContext.context };
  // Set `rejectUnauthorized` explicitly, so that the environment variable NODE_TLS_REJECT_UNAUTHORIZED cannot disable
  // certificate verification.
  const socket = connectTls({ ...options, lookup: lookUpHost, rejectUnauthorized: true });
  return socket.setNoDelay(true).setKeepAlive(true, KEEPALIVE_MS);
}

/** Calls back when a socket from `dial` has connected and, with TLS, has verified its peer. */
export function onceEstablished(socket: Socket, callback: () => void): void {
  socket.once('encrypted' in socket ? 'secureConnect' : 'connect', callback);
}

/** Returns why `dial` rejected the peer's certificate, or undefined for any other socket error. */
export function certificateProblem(socket: Socket, error: Error): string | undefined {
  if (!(socket as Partial<TLSSocket>).authorizationError) return undefined;
  const { code, cert } = error as Error & { code?: string; cert?: { subjectaltname?: string } };
  if (code === 'ERR_TLS_CERT_ALTNAME_INVALID') {
    const role = ROLES.find((each) => cert?.subjectaltname?.includes(`DNS:${certifiedName(each)}`));
    const reason = `its certificate is for role ${role ?? 'none'}`;
    return `the peer is not the expected role or node: ${reason}; check the address`;
  }
  if (code === 'CERT_HAS_EXPIRED' || code === 'CERT_NOT_YET_VALID') {
    return `the peer's certificate is not valid now (${error.message}): check the clocks`;
  }
  return `the peer's certificate is not from this installation (${code}): check the address and the join token`;
}
