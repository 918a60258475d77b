/** Tracks the gateway's tickets. Each ticket lives from a proxy's `enter` call to its `leave` call. */
import { randomBytes } from 'node:crypto';
import type { Socket } from 'node:net';
import { type HandoffOutcome, TICKET_BYTES, ticketIdOf } from '../../api/gateway/gateway-protocol.ts';
import type { Admission } from '../../api/wake.ts';

const TICKET_LIFETIME_MS = 10_000;

/** The state that belongs to one RPC connection of a proxy, and ends with that connection. */
interface ProxyState {
  readonly signal: AbortSignal;
  readonly visits: Set<Ticket>;
  readonly sockets: Set<Socket>;
}

export class Tickets {
  /** The active tickets, by ID. */
  readonly #tickets = new Map<string, Ticket>();
  readonly #proxies = new WeakMap<AbortSignal, ProxyState>();

  /**
   * Issues a ticket that lets a proxy open one connection through the gateway, and returns its secret in hex.
   * `proxySignal` must abort when the proxy's RPC connection is lost, which ends the ticket.
   */
  begin(admission: Admission, clientAddress: string, proxySignal: AbortSignal): string {
    const secret = randomBytes(TICKET_BYTES);
    const proxy = this.#proxyOf(proxySignal);
    const ticket: Ticket = new Ticket(secret, admission, clientAddress, proxy, () => {
      this.#tickets.delete(ticket.id);
      proxy.visits.delete(ticket);
    });
    this.#tickets.set(ticket.id, ticket);
    proxy.visits.add(ticket);
    if (proxySignal.aborted) ticket.leave();
    return secret.toString('hex');
  }

  find(ticketId: string): Ticket | undefined {
    return this.#tickets.get(ticketId);
  }

  #proxyOf(signal: AbortSignal): ProxyState {
    const known = this.#proxies.get(signal);
    if (known !== undefined) return known;
    const proxy: ProxyState = { signal, visits: new Set(), sockets: new Set() };
    this.#proxies.set(signal, proxy);
    signal.addEventListener('abort', () => {
      for (const ticket of proxy.visits) ticket.leave();
      // Close the lost proxy's connections, so that their sessions release their locks.
      for (const socket of proxy.sockets) socket.destroy();
    });
    return proxy;
  }
}

export class Ticket {
  readonly secret: Buffer;
  readonly id: string;
  readonly admission: Admission;
  readonly clientAddress: string;
  readonly isTaken = Promise.withResolvers<boolean>();
  readonly outcome = Promise.withResolvers<HandoffOutcome>();
  /**
   * The Unix socket connection over which the gateway passed the client's socket to Postgres. When it closes, the
   * client no longer counts as logging in.
   */
  handoff: Socket | undefined;
  /**
   * True if Postgres has passed the client back after a socket handoff, because the proxy must serve this client.
   * Postgres still terminates the client's TLS, and relays the decrypted bytes over the `handoff` connection.
   */
  isReturned = false;
  readonly #proxy: ProxyState;
  readonly #forget: () => void;
  /** The ticket's expiry timer. Defined only while the ticket can be redeemed. */
  #expiry: NodeJS.Timeout | undefined;

  constructor(secret: Buffer, admission: Admission, clientAddress: string, proxy: ProxyState, forget: () => void) {
    this.secret = secret;
    this.id = ticketIdOf(secret);
    this.admission = admission;
    this.clientAddress = clientAddress;
    this.#proxy = proxy;
    this.#forget = forget;
    this.#offer();
  }

  /** Uses up the ticket for this socket, which it then owns. Returns false if the ticket is no longer valid. */
  redeem(socket: Socket): boolean {
    if (this.#expiry === undefined) return false;
    clearTimeout(this.#expiry);
    this.#expiry = undefined;
    this.own(socket);
    return true;
  }

  /** Destroys the socket when it fails, or when the proxy that obtained the ticket has lost its RPC connection. */
  own(socket: Socket): Socket {
    const { signal, sockets } = this.#proxy;
    sockets.add(socket);
    socket.once('close', () => sockets.delete(socket)).on('error', () => socket.destroy());
    return signal.aborted ? socket.destroy() : socket;
  }

  /**
   * Makes the ticket valid again, so that the proxy can reconnect to its client through the gateway. Call it when
   * Postgres has passed the client back after a socket handoff, because the proxy must serve that client. Postgres
   * keeps the socket, and relays the client's bytes over the `handoff` connection.
   */
  noteReturned(): void {
    this.isReturned = true;
    this.admission.keepAwake?.();
    this.#offer();
  }

  leave(): void {
    if (this.#expiry !== undefined) this.handoff?.destroy();
    clearTimeout(this.#expiry);
    this.#expiry = undefined;
    this.#forget();
    this.isTaken.resolve(false);
    this.outcome.resolve({ kind: 'ended' });
    if (this.handoff === undefined) this.admission.settled();
  }

  #offer(): void {
    this.#expiry = setTimeout(() => this.leave(), TICKET_LIFETIME_MS).unref();
  }
}
