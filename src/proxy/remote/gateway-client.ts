/**
 * The proxy's RPC client for one compute agent's gateway. It connects on demand, and treats a lost connection as a dead
 * or unresponsive agent. It validates all responses, because the agent's host runs user code and is not trusted.
 */
import type { Socket } from 'node:net';
import { GATEWAY_PINGS, type Entered, type PoolSignals, ticketIdOf } from '../../api/gateway/gateway-protocol.ts';
import type { AgentContact } from '../../api/gateway/routes.ts';
import type { RoleLogin } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';
import { connectRpc } from '../../base/net/rpc.ts';
import type { CallOptions, RpcConnection } from '../../base/net/rpc-connection.ts';
import { startTls } from '../../base/net/tls-upgrade.ts';
import type { Identity } from '../../base/trust/identity.ts';
import type { ComputeHandle } from '../session/compute-access.ts';

const CALL_TIMEOUT_MS = 30_000;
const ALONE: PoolSignals = { claimedDatabases: [], proxyCount: 1 };
/**
 * How long the `PoolSignals` received from a compute stay cached when the connection pool does not read them. Also the
 * delay before a failed request for them is retried.
 */
const SIGNALS_RETAINED_MS = 1000;

interface Watched {
  signals: PoolSignals;
  /**
   * The timer that removes this cache entry if the connection pool stops reading it. It is not running while a request
   * to the gateway for new signals is pending.
   */
  expiry: NodeJS.Timeout | undefined;
  isCalling: boolean;
}

export class GatewayClient {
  /** The agent's address and token. Replaced when the token is renewed. */
  contact: AgentContact;
  lastCallMs = performance.now();
  readonly #identity: Identity;
  readonly #onLost: () => void;
  /** The cached `PoolSignals` of each compute, by endpoint ID. A compute sends these signals to the connection pool. */
  readonly #watched = new Map<string, Watched>();
  #connection: Promise<RpcConnection> | undefined;
  #isClosed = false;

  constructor(contact: AgentContact, identity: Identity, onLost: () => void) {
    this.contact = contact;
    this.#identity = identity;
    this.#onLost = onLost;
  }

  /**
   * Starts TLS on a tunnel's socket. The peer must be this agent, or know the tunnel's ticket, which this agent has
   * sent over its verified RPC connection.
   */
  secure(socket: Socket, ticket: Buffer): Socket {
    return startTls(socket, 'agent', this.contact.name, this.#identity, { identity: ticketIdOf(ticket), psk: ticket });
  }

  async enter(endpointId: string, clientAddress: string): Promise<Entered> {
    const entered = await this.call<Partial<Entered> | null>('enter', { endpointId, clientAddress });
    if (typeof entered?.ticket !== 'string') throw this.#malformed('enter');
    return { ticket: entered.ticket, tlsClients: entered.tlsClients === 'all' ? 'all' : 'none' };
  }

  handleOf(endpointId: string): ComputeHandle {
    return {
      endpointId,
      roleLogin: async (user, database) => {
        const login = await this.call<RoleLogin | null>('roleLogin', { endpointId, user, database });
        if (typeof login?.maxConnections !== 'number') throw this.#malformed('roleLogin');
        return login;
      },
      shardState: (knownSchemaId) => this.call('shardState', { endpointId, knownSchemaId }),
      sendWal: () => this.call('sendWal', { endpointId }),
      cancel: (attachment) => this.call<void>('cancel', { endpointId }, { attachment }).catch(() => {}),
      catalogVersion: () => undefined,
      poolSignals: () => this.#poolSignals(endpointId),
    };
  }

  async call<Result>(method: string, params: unknown, options: CallOptions = {}): Promise<Result> {
    if (this.#isClosed) throw new StrataError('unavailable', `the connection to ${this.contact.name} is closed`);
    this.lastCallMs = performance.now();
    const connection = await (this.#connection ??= this.#connect());
    return (await connection.call(method, params, { timeoutMs: CALL_TIMEOUT_MS, ...options })).result as Result;
  }

  close(): void {
    this.#isClosed = true;
    this.#connection?.then(
      (connection) => connection.close(),
      () => {},
    );
  }

  async #connect(): Promise<RpcConnection> {
    const { name, host, rpcPort: port } = this.contact;
    const token = { token: this.contact.token, roots: this.#identity.roots };
    try {
      const connection = await connectRpc({ host, port, node: name, token, role: 'agent', pings: GATEWAY_PINGS });
      void connection.closed.then(() => {
        this.#connection = undefined;
        this.#onLost();
      });
      return connection;
    } catch (error) {
      this.#connection = undefined;
      throw new StrataError('unavailable', `could not connect to ${name}`, { cause: error });
    }
  }

  /**
   * Returns the cached `PoolSignals` of the endpoint's compute. Also starts a long poll of the gateway to update them,
   * unless one is already pending.
   */
  #poolSignals(endpointId: string): PoolSignals {
    const watched = this.#watched.get(endpointId) ?? { signals: ALONE, expiry: undefined, isCalling: false };
    this.#watched.set(endpointId, watched);
    if (watched.isCalling) return watched.signals;
    watched.isCalling = true;
    clearTimeout(watched.expiry);
    const finish = (signals: PoolSignals): void => {
      watched.signals = signals;
      watched.isCalling = false;
      watched.expiry = setTimeout(() => this.#watched.delete(endpointId), SIGNALS_RETAINED_MS).unref();
    };
    this.call<PoolSignals>('poolSignals', { endpointId, known: watched.signals })
      .then(({ claimedDatabases, proxyCount }) => {
        if (!Array.isArray(claimedDatabases) || !(proxyCount >= 1)) throw this.#malformed('poolSignals');
        finish({ claimedDatabases, proxyCount });
      })
      .catch(() => setTimeout(finish, SIGNALS_RETAINED_MS, { ...watched.signals, claimedDatabases: [] }).unref());
    return watched.signals;
  }

  #malformed(method: string): StrataError {
    return new StrataError('internal', `${this.contact.name} sent a malformed response to ${method}`);
  }
}
