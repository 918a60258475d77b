/**
 * The thread of the storage relay (storage-relay.ts). It pairs each connection from Postgres with a connection to the
 * storage of its timeline.
 */
import { type AddressInfo, createServer, type Socket } from 'node:net';
import { parentPort, workerData } from 'node:worker_threads';
import { decodePageHello } from '../../api/pages.ts';
import { LOOPBACK } from '../../base/net/addresses.ts';
import { listen } from '../../base/net/rpc.ts';
import { certificateProblem, dial, onceEstablished, type RoleAddress } from '../../base/net/transport.ts';
import { decodeStartupPacket, encodeErrorResponse, startupPacketLength } from '../../postgres/wire.ts';
import { flushGathered, forwardTo } from './gathered-writes.ts';

/** For one timeline, the storage address behind each relay port: the pageserver first, and then the safekeepers. */
export type RelayTargets = readonly RoleAddress[];

/** The relay thread's initial data. Each later message is a RelayUpdate. */
export interface RelayPlan extends RelayUpdate {
  /** The ports on which the storage relay listens, starting with the one for page requests. 0 means any free port. */
  readonly ports: readonly number[];
}

export interface RelayUpdate {
  readonly roots: string | undefined;
  /** The pageserver and safekeeper addresses of each timeline. An empty list removes the timeline from the relay. */
  readonly targets: ReadonlyMap<string, RelayTargets>;
}

export type RelayEvent =
  | { readonly kind: 'listening'; readonly ports: readonly number[] }
  | { readonly kind: 'unreachable'; readonly reason: string };

const CONNECT_TIMEOUT_MS = 3_000;
const HELLO_TIMEOUT_MS = 10_000;
/**
 * The SQLSTATE cannot_connect_now. The relay sends it because libpq then tries the next host, which it does not do if
 * the connection is just closed.
 */
const TRY_NEXT_HOST = '57P03';

const plan = workerData as RelayPlan;
const targets = new Map(plan.targets);
let { roots } = plan;

class Listener {
  readonly #index: number;
  readonly #role: 'pageserver' | 'safekeeper';
  readonly #clients = new Map<Socket, { readonly timelineId: string; readonly target: RoleAddress }>();
  #lastFailure: string | undefined;

  constructor(index: number) {
    this.#index = index;
    this.#role = index === 0 ? 'pageserver' : 'safekeeper';
  }

  async listen(): Promise<number> {
    const server = createServer({ noDelay: true }, (client) => this.#readHello(client));
    await listen(server, LOOPBACK, plan.ports[this.#index]!);
    return (server.address() as AddressInfo).port;
  }

  /**
   * Closes the relayed connections whose pageserver or safekeeper address has changed. Postgres then reconnects, and
   * repeats its request.
   */
  cutMovedClients(): void {
    for (const [client, { timelineId, target }] of this.#clients) {
      const next = targets.get(timelineId)?.[this.#index];
      if (next?.host !== target.host || next.port !== target.port) client.destroy();
    }
  }

  #readHello(client: Socket): void {
    let hello: Buffer = Buffer.alloc(0);
    const read = (chunk: Buffer): void => {
      hello = Buffer.concat([hello, chunk]);
      try {
        const timelineId = this.#role === 'pageserver' ? decodePageHello(hello)?.value.timelineId : userOf(hello);
        if (timelineId === undefined) return;
        client.setTimeout(0).off('data', read).pause().unshift(hello);
        this.#serve(client, timelineId);
      } catch {
        // Disconnect a client of the storage relay whose first message is not in the expected protocol.
        client.destroy();
      }
    };
    client.on('data', read).on('error', () => client.destroy());
    client.setTimeout(HELLO_TIMEOUT_MS, () => client.destroy());
  }

  #serve(client: Socket, timelineId: string): void {
    const role = this.#role;
    const target = targets.get(timelineId)?.[this.#index];
    if (target === undefined) return this.#refuse(client, `no ${role} is assigned to this port and timeline`);
    this.#clients.set(client, { timelineId, target });
    client.once('close', () => this.#clients.delete(client));
    const server = dial(target, role, { roots }, forwardTo(client));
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

  /**
   * Rejects a connection to the storage relay. A standby gets an error message. The shim's connection is closed without
   * one, so that the shim keeps trying: it retries for a minute after a closed connection, but only for seconds after
   * an error.
   */
  #refuse(client: Socket, reason: string): void {
    if (reason !== this.#lastFailure) tell({ kind: 'unreachable', reason });
    this.#lastFailure = reason;
    if (this.#role === 'pageserver') return void client.destroy();
    client.resume().end(encodeErrorResponse({ severity: 'FATAL', code: TRY_NEXT_HOST, message: reason }));
  }
}

function tell(event: RelayEvent): void {
  parentPort?.postMessage(event);
}

/**
 * Returns the user in a startup packet, which for a standby is its timeline ID. Returns undefined if the packet is
 * incomplete.
 */
function userOf(bytes: Buffer): string | undefined {
  const length = startupPacketLength(bytes);
  if (length === undefined || bytes.length < length) return undefined;
  const packet = decodeStartupPacket(bytes.subarray(0, length));
  return packet.kind === 'startup' ? (packet.parameters.get('user') ?? '') : '';
}

const listeners = plan.ports.map((_port, index) => new Listener(index));
parentPort?.on('message', (update: RelayUpdate) => {
  ({ roots } = update);
  for (const [timelineId, next] of update.targets) {
    if (next.length === 0) targets.delete(timelineId);
    else targets.set(timelineId, next);
  }
  for (const listener of listeners) listener.cutMovedClients();
});
tell({ kind: 'listening', ports: await Promise.all(listeners.map((listener) => listener.listen())) });
