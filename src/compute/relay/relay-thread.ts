/** The thread of the storage relay (storage-relay.ts). It joins each connection to a loopback port with one to a role. */
import { type AddressInfo, createServer, type Socket } from 'node:net';
import { parentPort, workerData } from 'node:worker_threads';
import { LOOPBACK } from '../../base/net/addresses.ts';
import { listen } from '../../base/net/rpc.ts';
import { certificateProblem, dial, onceEstablished, type RoleAddress } from '../../base/net/transport.ts';
import { encodeErrorResponse } from '../../postgres/wire.ts';
import { flushGathered, forwardTo } from './gathered-writes.ts';

export interface RelayPort {
  readonly role: 'pageserver' | 'safekeeper';
  /** 0: any free port. */
  readonly port: number;
  /** Undefined: the port is not in use. */
  readonly target: RoleAddress | undefined;
}

/** The thread's first data, and each later message to it. The number and order of the ports never change. */
export interface RelayPlan {
  readonly roots: string | undefined;
  readonly ports: readonly RelayPort[];
}

export type RelayEvent =
  | { readonly kind: 'listening'; readonly ports: readonly number[] }
  | { readonly kind: 'unreachable'; readonly reason: string };

const CONNECT_TIMEOUT_MS = 3_000;
/** cannot_connect_now. libpq tries the next host after this error, but not after a connection that only closes. */
const TRY_NEXT_HOST = '57P03';

class Listener {
  readonly #clients = new Set<Socket>();
  #plan: RelayPort;
  #roots: string | undefined;
  #lastFailure: string | undefined;

  constructor(plan: RelayPort, roots: string | undefined) {
    this.#plan = plan;
    this.#roots = roots;
  }

  async listen(): Promise<number> {
    const server = createServer({ noDelay: true }, (client) => this.#serve(client));
    await listen(server, LOOPBACK, this.#plan.port);
    return (server.address() as AddressInfo).port;
  }

  update(plan: RelayPort, roots: string | undefined): void {
    const hasMoved = JSON.stringify(plan.target) !== JSON.stringify(this.#plan.target);
    this.#plan = plan;
    this.#roots = roots;
    if (hasMoved) for (const client of this.#clients) client.destroy();
  }

  #serve(client: Socket): void {
    const { role, target } = this.#plan;
    this.#clients.add(client);
    client.on('error', () => client.destroy());
    client.once('close', () => this.#clients.delete(client));
    if (target === undefined) return this.#refuse(client, `no ${role} is assigned to this port`);
    const server = dial(target, role, { roots: this.#roots }, forwardTo(client));
    let failure: string | undefined = `no answer in ${CONNECT_TIMEOUT_MS} ms`;
    const timer = setTimeout(() => server.destroy(), CONNECT_TIMEOUT_MS);
    client.once('close', () => server.destroy());
    onceEstablished(server, () => {
      clearTimeout(timer);
      failure = this.#lastFailure = undefined;
      client.on('drain', () => server.resume()).pipe(server);
    });
    server.on('error', (error) => {
      if (failure !== undefined) failure = certificateProblem(server, error) ?? error.message;
    });
    server.once('close', () => {
      clearTimeout(timer);
      flushGathered();
      if (client.destroyed) return;
      if (failure === undefined) client.destroySoon();
      else this.#refuse(client, `could not connect to the ${role} at ${target.host}:${target.port}: ${failure}`);
    });
  }

  /** The shim keeps retrying for a minute after a closed connection, but only for seconds after an error. */
  #refuse(client: Socket, reason: string): void {
    if (reason !== this.#lastFailure) tell({ kind: 'unreachable', reason });
    this.#lastFailure = reason;
    if (this.#plan.role === 'pageserver') return void client.destroy();
    client.resume().end(encodeErrorResponse({ severity: 'FATAL', code: TRY_NEXT_HOST, message: reason }));
  }
}

function tell(event: RelayEvent): void {
  parentPort?.postMessage(event);
}

const first = workerData as RelayPlan;
const listeners = first.ports.map((port) => new Listener(port, first.roots));
parentPort?.on('message', ({ ports, roots }: RelayPlan) => {
  listeners.forEach((listener, index) => listener.update(ports[index]!, roots));
});
tell({ kind: 'listening', ports: await Promise.all(listeners.map((listener) => listener.listen())) });
