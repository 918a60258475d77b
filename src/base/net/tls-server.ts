/**
 * TLS for servers that clients reach by many names. Each client gets a certificate for the address and the server name
 * that it used.
 */
import type { Duplex } from 'node:stream';
import { createSecureContext, type SecureContext, TLSSocket } from 'node:tls';
import { callbackify } from 'node:util';
import { LRUCache } from 'lru-cache';
import type { Certificate } from '../trust/certificate.ts';
import { StrataError } from '../errors.ts';

/** How long a cached certificate is served before it is requested again, in case it has been renewed. */
const FRESH_MS = 1000;
const HANDSHAKE_TIMEOUT_MS = 60_000;
const RETAINED_MAX = 1000;

/** Returns a certificate that covers the given names and addresses. */
export type CertificateFor = (names: readonly string[]) => Promise<Certificate>;

interface Shown {
  readonly certificate: Certificate;
  readonly context: SecureContext;
}

export interface Accepted {
  readonly socket: TLSSocket;
  readonly serverName: string | undefined;
}

export class TlsServer {
  readonly #certificateFor: CertificateFor;
  /** The cached certificates, keyed by the host names and addresses that they cover. */
  readonly #shown = new LRUCache<string, { readonly shown: Promise<Shown>; readonly askedAtMs: number }>({
    max: RETAINED_MAX,
  });

  constructor(certificateFor: CertificateFor) {
    this.#certificateFor = certificateFor;
  }

  /**
   * Performs the handshake with a client that connected to `address`. Resolves to the TLS socket and the client's
   * server name. Throws `bad-request` if the handshake fails.
   */
  async accept(plain: Duplex, address: string, applicationProtocols?: string[]): Promise<Accepted> {
    const secureContext = await this.#contextFor([address]);
    if (plain.destroyed) throw new StrataError('bad-request', 'the client disconnected');
    const socket = new TLSSocket(plain, {
      isServer: true,
      secureContext,
      SNICallback: callbackify((serverName: string) => this.#contextFor([serverName, address])),
      ...(applicationProtocols === undefined ? {} : { ALPNProtocols: applicationProtocols }),
    });
    socket.on('error', () => socket.destroy());
    const timer = setTimeout(() => socket.destroy(), HANDSHAKE_TIMEOUT_MS);
    try {
      await new Promise<void>((resolve, reject) => {
        socket.once('secure', resolve);
        socket.once('close', () => reject(new StrataError('bad-request', 'the TLS handshake failed')));
      });
    } finally {
      clearTimeout(timer);
    }
    // The cast is needed because Node's types declare `servername` only for a client's socket.
    const { servername } = socket as TLSSocket & { servername?: string | false };
    return { socket, serverName: typeof servername === 'string' ? servername : undefined };
  }

  async #contextFor(names: readonly string[]): Promise<SecureContext> {
    const id = names.join(' ');
    let known = this.#shown.get(id);
    if (known === undefined || Date.now() - known.askedAtMs >= FRESH_MS) {
      known = { shown: this.#ask(names, known?.shown), askedAtMs: Date.now() };
      this.#shown.set(id, known);
    }
    return (await known.shown).context;
  }

  /** Requests a certificate, and falls back to the previous one if that fails. */
  async #ask(names: readonly string[], before: Promise<Shown> | undefined): Promise<Shown> {
    const last = await before?.catch(() => undefined);
    try {
      const certificate = await this.#certificateFor(names);
      if (last?.certificate.cert === certificate.cert && last.certificate.key === certificate.key) return last;
      return { certificate, context: createSecureContext({ ...certificate, minVersion: 'TLSv1.2' }) };
    } catch (error) {
      if (last === undefined) throw error;
      return last;
    }
  }
}
