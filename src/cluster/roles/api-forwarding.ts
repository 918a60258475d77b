/**
 * Forwards API requests from a control plane that has resigned to the API port of the next leader.
 *
 * Each request has its own connection, on which the leader shows the certificate of its role. The request keeps its own
 * credentials. The header `strata-forwarded: ADDRESS SIGNATURE` has the client's address, for the audit log and the
 * limits on sign-ins. Only control planes have the secret that signs it.
 */
import { createHmac, timingSafeEqual } from 'node:crypto';
import { once } from 'node:events';
import { type IncomingMessage, request as send, type ServerResponse } from 'node:http';
import type { Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ServiceAddress } from '../../api/process-config.ts';
import { StrataError } from '../../base/errors.ts';
import { dial } from '../../base/net/transport.ts';
import { within } from '../../base/time-limit.ts';
import type { Certificate } from '../../base/trust/certificate.ts';
import { certifiedName } from '../../base/trust/credentials.ts';
import type { Identity } from '../../base/trust/identity.ts';

const HEADER = 'strata-forwarded';
const CONNECT_TIMEOUT_MS = 3_000;
const RETRY_MS = 100;

export class ApiForwarding {
  readonly #identity: Identity;
  readonly #secret: Buffer;

  constructor(identity: Identity, platformSecret: Buffer) {
    this.#identity = identity;
    this.#secret = platformSecret;
  }

  /** Returns the role's certificate if a TLS client has asked for it by name. */
  certificateFor(names: readonly string[]): Certificate | undefined {
    return names.includes(certifiedName('control')) ? this.#identity.certificate : undefined;
  }

  /** Connects to the first of the standbys that opens its API port, which it does once it leads. */
  async connect(standbys: readonly ServiceAddress[], signal: AbortSignal): Promise<Socket> {
    if (standbys.length === 0) throw new StrataError('unavailable', 'there is no standby control plane');
    for (; ; await sleep(RETRY_MS, undefined, { signal })) {
      const sockets = standbys.map((address) => dial(address, 'control', this.#identity).on('error', () => {}));
      const first = Promise.any(sockets.map((socket) => once(socket, 'secureConnect', { signal }).then(() => socket)));
      const leader = await within(CONNECT_TIMEOUT_MS, first).catch(() => undefined);
      for (const socket of sockets) if (socket !== leader) socket.destroy();
      if (leader !== undefined) return leader;
    }
  }

  /**
   * Relays one request and its response. If the leader fails, the request may have run, so the client loses its
   * connection: it would take status 503 as permission to repeat the request.
   */
  forward(request: IncomingMessage, response: ServerResponse, leader: Socket): void {
    response.once('close', () => leader.destroy());
    const { method, url: path, socket } = request;
    const headers = { ...request.headers, connection: 'close', [HEADER]: this.#sign(socket.remoteAddress ?? '') };
    const sent = send({ method, path, headers, setHost: false, createConnection: () => leader }, (answer) => {
      // Close the client's connection too, so that its next request goes through the load balancer again.
      response.writeHead(answer.statusCode!, { ...answer.headers, connection: 'close' });
      answer.on('error', () => response.destroy()).pipe(response);
    });
    sent.on('error', () => response.headersSent || response.destroy());
    request.pipe(sent);
  }

  /** Gives a forwarded request the address of its client. */
  restoreClient({ headers, socket }: IncomingMessage): void {
    const header = headers[HEADER];
    if (typeof header !== 'string') return;
    const address = header.split(' ')[0]!;
    const [given, expected] = [Buffer.from(header), Buffer.from(this.#sign(address))];
    if (given.length === expected.length && timingSafeEqual(given, expected))
      Object.defineProperty(socket, 'remoteAddress', { value: address, configurable: true });
  }

  #sign(address: string): string {
    return `${address} ${createHmac('sha256', this.#secret).update(`${HEADER} ${address}`).digest('hex')}`;
  }
}
