/**
 * The gateway's listener. It accepts connections from proxies, and checks their tickets
 * (api/gateway/gateway-protocol.ts). A peer without a ticket gets no TLS handshake, and is disconnected after 33 bytes
 * or a few seconds.
 */
import { type AddressInfo, createServer, type Server, type Socket } from 'node:net';
import { CONNECTION_KIND, GATEWAY_KEEP_ALIVE_MS, TICKET_BYTES } from '../../api/gateway/gateway-protocol.ts';
import type { SocketHandoff } from '../../api/gateway/handoff.ts';
import type { Logger } from '../../base/log.ts';
import { readBytes } from '../../base/net/read-bytes.ts';
import { listen } from '../../base/net/rpc.ts';
import type { Identity } from '../../base/trust/identity.ts';
import { serveSplice } from './splice.ts';
import { serveTunnel } from './tunnel.ts';
import { offerTunnel } from './tunnel-handoff.ts';
import type { Ticket, Tickets } from './tickets.ts';

const OPENING_TIMEOUT_MS = 10_000;
const STRANGERS_MAX = 512;

export interface GatewayServerOptions {
  readonly visits: Tickets;
  readonly identity: Identity;
  readonly sockets: SocketHandoff;
  readonly log: Logger;
}

export class GatewayServer {
  readonly #options: GatewayServerOptions;
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  /** Connections that have not presented a ticket yet, by peer address, oldest first. */
  readonly #strangers = new Map<string, Set<Socket>>();
  #strangerCount = 0;

  constructor(options: GatewayServerOptions) {
    this.#options = options;
    const keepAlive = { keepAlive: true, keepAliveInitialDelay: GATEWAY_KEEP_ALIVE_MS };
    this.#server = createServer({ noDelay: true, allowHalfOpen: true, ...keepAlive }, (socket) => {
      this.#sockets.add(socket);
      socket.once('close', () => this.#sockets.delete(socket));
      socket.on('error', () => socket.destroy());
      void this.#serve(socket);
    });
  }

  /** Starts listening, and resolves to the port. */
  async listen(host: string, port: number): Promise<number> {
    await listen(this.#server, host, port);
    return (this.#server.address() as AddressInfo).port;
  }

  async close(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    await new Promise((resolve) => this.#server.close(resolve));
  }

  async #serve(accepted: Socket): Promise<void> {
    let socket = accepted;
    const { visits: tickets, identity, sockets, log } = this.#options;
    const timer = setTimeout(() => socket.destroy(), OPENING_TIMEOUT_MS);
    let ticket: Ticket | undefined;
    try {
      const opening = await this.#readOpening(socket);
      ticket = opening && tickets.find(opening.toString('hex', 1));
      if (ticket?.redeem(socket) !== true) return void socket.destroy();
      const kind = opening![0];
      if (kind === CONNECTION_KIND.splice && !ticket.isReturned) return await serveSplice(socket, ticket, sockets);
      if (kind !== CONNECTION_KIND.tunnel) throw new Error(`unexpected kind of connection ${kind}`);
      const declined = await offerTunnel(socket, ticket, sockets);
      if (declined === undefined) return;
      socket = declined;
      timer.refresh();
      await serveTunnel(socket, ticket, identity);
    } catch (error) {
      log.debug({ err: error, endpoint: ticket?.admission.endpointId }, 'could not pass a connection to a compute');
      socket.destroy();
      ticket?.handoff?.destroy();
      ticket?.leave();
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * Reads the first bytes of a new gateway connection, which identify its ticket. Also limits the number of connections
   * that have not presented a ticket, so that one peer cannot lock out the proxies. Above the limit, it finds the peer
   * address with the most such connections, and closes that peer's oldest one.
   */
  async #readOpening(socket: Socket): Promise<Buffer | undefined> {
    const address = socket.remoteAddress ?? '';
    const own = this.#strangers.get(address) ?? new Set();
    this.#strangers.set(address, own.add(socket));
    if (++this.#strangerCount > STRANGERS_MAX) {
      const most = [...this.#strangers.values()].reduce((left, right) => (right.size > left.size ? right : left));
      for (const oldest of most) {
        if (oldest.destroyed) continue;
        oldest.destroy();
        break;
      }
    }
    const opening = await readBytes(socket, 1 + TICKET_BYTES);
    this.#strangerCount--;
    own.delete(socket);
    if (own.size === 0) this.#strangers.delete(address);
    return opening;
  }
}
