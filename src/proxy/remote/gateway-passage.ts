/**
 * One client's connection from the proxy to a compute, through the gateway of the compute's agent. It presents a ticket
 * from the gateway in order to open the connection (api/gateway/gateway-protocol.ts).
 */
import { connect, type Socket } from 'node:net';
import {
  GATEWAY_KEEP_ALIVE_MS,
  encodeOpening,
  type Entered,
  type HandoffOutcome,
  ticketIdOf,
} from '../../api/gateway/gateway-protocol.ts';
import type { Destination } from '../../api/gateway/routes.ts';
import type { TlsClients } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';
import type { Joiner } from '../native/joiner.ts';
import type { ComputeHandle, Handoff, Passage } from '../session/compute-access.ts';
import { serveReturned } from '../session/handoff.ts';
import { STARTUP_TIMEOUT_MS } from '../session/packets.ts';
import { directSessions } from '../session/session-metrics.ts';
import type { GatewayClient } from './gateway-client.ts';
import type { GatewaySession, GatewaySessions } from './sessions.ts';

const CONNECT_TIMEOUT_MS = 10_000;

export interface PassageParts {
  readonly door: GatewayClient;
  readonly sessions: GatewaySessions;
  readonly joiner: Joiner;
}

export class GatewayPassage implements Passage {
  readonly compute: ComputeHandle;
  readonly tlsClients: TlsClients;
  readonly isStandIn: boolean;
  readonly defaultEndpointId: string | undefined;
  readonly #parts: PassageParts;
  readonly #ticket: Buffer;
  readonly #ticketId: string;
  #session: GatewaySession | undefined;
  #isSettled = false;

  constructor(parts: PassageParts, destination: Destination, { ticket, tlsClients }: Entered) {
    this.#parts = parts;
    this.compute = parts.door.handleOf(destination.endpointId);
    this.tlsClients = tlsClients;
    this.isStandIn = destination.isStandIn;
    this.defaultEndpointId = destination.defaultEndpointId;
    this.#ticket = Buffer.from(ticket, 'hex');
    this.#ticketId = ticketIdOf(this.#ticket);
  }

  async connect(): Promise<Socket> {
    const socket = await this.#dial(encodeOpening('tunnel', this.#ticketId));
    const tunnel = this.#parts.door.secure(socket, this.#ticket);
    tunnel.on('error', () => tunnel.destroy());
    tunnel.write(this.#ticket);
    return tunnel;
  }

  noteCancelKey(key: Buffer): void {
    if (this.#session !== undefined) this.#parts.sessions.noteCancelKey(this.#session, key.toString('hex'));
  }

  async handOver(client: Socket, handoff: Handoff): Promise<true | undefined> {
    const { door: gateway, sessions, joiner } = this.#parts;
    const header = Buffer.alloc(4);
    header.writeUInt16BE(client.remotePort ?? 0);
    header.writeUInt16BE(handoff.read.length, 2);
    const socket = await this.#dial(Buffer.concat([encodeOpening('splice', this.#ticketId), header, handoff.read]));
    const isTaken = await gateway.call('isTaken', { ticketId: this.#ticketId }).catch(() => false);
    if (isTaken !== true || socket.destroyed) return void socket.destroy();
    const session: GatewaySession = {
      door: gateway,
      compute: this.compute,
      cut: joiner.join(client, socket, () => sessions.remove(session)),
    };
    sessions.add((this.#session = session));
    directSessions.value++;
    this.#follow(handoff)
      .catch(() => {
        handoff.passwordTried(false);
        session.cut();
      })
      .finally(() => this.settled());
    return true;
  }

  settled(): void {
    if (this.#isSettled) return;
    this.#isSettled = true;
    // Ignore a failure, because the gateway also releases the ticket when the RPC connection is lost.
    this.#parts.door.call('leave', { ticketId: this.#ticketId }).catch(() => {});
  }

  async #follow({ passwordTried, tls }: Handoff): Promise<void> {
    // Wait for twice the startup timeout, because Postgres allows that timeout once for the TLS handshake and once more
    // for the login.
    const options = { timeoutMs: 2 * STARTUP_TIMEOUT_MS };
    const outcome = await this.#parts.door.call<HandoffOutcome>('outcome', { ticketId: this.#ticketId }, options);
    passwordTried(outcome.kind === 'wrong-password');
    if (outcome.kind === 'authenticated') this.noteCancelKey(Buffer.from(outcome.cancelKey, 'hex'));
    if (outcome.kind === 'returned') await serveReturned(await this.connect(), tls!.returned);
  }

  /**
   * Connects to the agent's gateway. The connection is added to `sessions` before it is established, so that the proxy
   * can also close it while it is still connecting.
   */
  async #dial(opening: Buffer): Promise<Socket> {
    const { door: gateway, sessions } = this.#parts;
    const { name, host, port } = gateway.contact;
    const socket = connect({
      host,
      port,
      noDelay: true,
      keepAlive: true,
      keepAliveInitialDelay: GATEWAY_KEEP_ALIVE_MS,
    });
    const session = (this.#session = { door: gateway, compute: this.compute, cut: () => void socket.destroy() });
    const timer = setTimeout(session.cut, CONNECT_TIMEOUT_MS);
    sessions.add(session);
    socket.on('error', session.cut);
    socket.once('close', () => sessions.remove(session));
    const error = await new Promise((resolve) => socket.write(opening, resolve));
    clearTimeout(timer);
    if (socket.destroyed || error instanceof Error) {
      throw new StrataError('unavailable', `could not connect to ${name}`, { cause: error });
    }
    return socket;
  }
}
