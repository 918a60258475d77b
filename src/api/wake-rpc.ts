/**
 * `WakeService` over RPC (base/net/rpc.ts). The proxy runs in its own process and calls the supervisor.
 *
 * - `admit {id, request}` returns `{endpointId, socketPath, tlsClients}`. The caller chooses a new ID for each client.
 * - `computeOf {processId}` returns `{endpointId, socketPath, tlsClients}` or null.
 * - `keepAwake {id}` prevents the compute from counting as idle until `leave`.
 * - `leave {id}` reports that the client has connected, was rejected or has disconnected. It cancels a pending `admit`.
 * - `role {endpointId, user, database}` returns a `RoleLogin`.
 * - `personalLogin PersonalRequest` returns a `PersonalLogin` or null.
 * - `shardState {endpointId, knownSchemaId}` returns a `ShardState`.
 * - `sendWal {endpointId}` returns nothing.
 *
 * Losing the RPC connection implies `leave` for all of its clients.
 */
import { randomUUID } from 'node:crypto';
import { allow, RpcClient, type RpcContext, type RpcMethod } from '../base/net/rpc.ts';
import { StrataError } from '../base/errors.ts';
import type { Token } from '../base/trust/credentials.ts';
import type { ShardState } from './shards/layout.ts';
import type {
  Admission,
  EndpointRequest,
  PersonalLogin,
  PersonalRequest,
  RoleLogin,
  RunningCompute,
  WakeService,
} from './wake.ts';

/** How long a wake request tries to connect to the supervisor. The supervisor limits the time of the wake itself. */
const CONNECT_TIMEOUT_MS = 600_000;
const ROLE_TIMEOUT_MS = 30_000;
const PROXY = ['proxy'] as const;

export interface WakeClientOptions {
  readonly host: string;
  readonly port: number;
  readonly token: Token;
}

export class WakeClient implements WakeService {
  readonly #rpc: RpcClient;

  constructor(options: WakeClientOptions) {
    this.#rpc = new RpcClient({ ...options, role: 'control', service: 'supervisor' });
  }

  async wake(request: EndpointRequest, signal: AbortSignal): Promise<Admission> {
    const id = randomUUID();
    let hasLeft = false;
    const leave = (): void => {
      if (hasLeft) return;
      hasLeft = true;
      // Ignore a failed `leave` call, which means that the RPC connection is lost. The supervisor then releases all of
      // this proxy's clients anyway, as if `leave` had been called for each.
      this.#rpc.call('leave', { id }).catch(() => {});
    };
    try {
      const options = { signal, timeoutMs: CONNECT_TIMEOUT_MS, hasOwnLimit: true };
      const { result } = await this.#rpc.call('admit', { id, request }, options);
      const keepAwake = (): void => void this.#rpc.call('keepAwake', { id }).catch(() => {});
      return { ...(result as Omit<Admission, 'settled'>), settled: leave, keepAwake };
    } catch (error) {
      leave();
      throw error;
    }
  }

  async roleLogin(endpointId: string, user: string, database: string): Promise<RoleLogin> {
    const { result } = await this.#rpc.call('role', { endpointId, user, database }, { timeoutMs: ROLE_TIMEOUT_MS });
    return result as RoleLogin;
  }

  async personalLogin(request: PersonalRequest): Promise<PersonalLogin | undefined> {
    const { result } = await this.#rpc.call('personalLogin', request, { timeoutMs: ROLE_TIMEOUT_MS });
    return (result as PersonalLogin | null) ?? undefined;
  }

  async shardState(endpointId: string, knownSchemaId: number | null): Promise<ShardState> {
    const { result } = await this.#rpc.call(
      'shardState',
      { endpointId, knownSchemaId },
      { timeoutMs: ROLE_TIMEOUT_MS },
    );
    return result as ShardState;
  }

  async computeOf(processId: number): Promise<RunningCompute | undefined> {
    const { result } = await this.#rpc.call('computeOf', { processId });
    return (result as RunningCompute | null) ?? undefined;
  }

  async sendWal(endpointId: string): Promise<void> {
    await this.#rpc.call('sendWal', { endpointId });
  }

  async close(): Promise<void> {
    await this.#rpc.close();
  }
}

interface Client {
  readonly gone: AbortController;
  admission: Admission | undefined;
}

/** The supervisor's RPC handlers for `WakeService`. Calls wait until `service` has resolved. */
export function wakeMethods(
  service: Promise<WakeService>,
): Readonly<
  Record<'admit' | 'keepAwake' | 'leave' | 'role' | 'personalLogin' | 'shardState' | 'computeOf' | 'sendWal', RpcMethod>
> {
  /**
   * The Postgres clients for which each proxy has requested a wake, keyed by the abort signal of that proxy's RPC
   * connection.
   */
  const connections = new WeakMap<AbortSignal, Map<string, Client>>();
  const clientsOf = ({ signal }: RpcContext): Map<string, Client> => {
    const known = connections.get(signal);
    if (known !== undefined) return known;
    const clients = new Map<string, Client>();
    connections.set(signal, clients);
    signal.addEventListener('abort', () => {
      for (const id of clients.keys()) leave(clients, id);
    });
    return clients;
  };
  const leave = (clients: Map<string, Client>, id: string): void => {
    const client = clients.get(id);
    clients.delete(id);
    client?.gone.abort();
    client?.admission?.settled();
  };
  return {
    admit: allow(PROXY, async ({ id, request }: { id: string; request: EndpointRequest }, context) => {
      const clients = clientsOf(context);
      const client: Client = { gone: new AbortController(), admission: undefined };
      clients.set(id, client);
      try {
        const admission = await (await service).wake(request, client.gone.signal);
        client.admission = admission;
        if (clients.get(id) !== client) {
          admission.settled();
          throw new StrataError('unavailable', 'the client disconnected');
        }
        const { endpointId, socketPath, tlsClients, isStandIn = false, defaultEndpointId } = admission;
        const result: Omit<Admission, 'settled'> = { endpointId, socketPath, tlsClients, isStandIn, defaultEndpointId };
        return { result };
      } catch (error) {
        clients.delete(id);
        throw error;
      }
    }),
    computeOf: allow(PROXY, async ({ processId }: { processId: number }) => ({
      result: (await (await service).computeOf(processId)) ?? null,
    })),
    keepAwake: allow(PROXY, ({ id }: { id: string }, context) => {
      clientsOf(context).get(id)?.admission?.keepAwake?.();
      return { result: null };
    }),
    leave: allow(PROXY, ({ id }: { id: string }, context) => {
      leave(clientsOf(context), id);
      return { result: null };
    }),
    role: allow(
      PROXY,
      async ({ endpointId, user, database }: { endpointId: string; user: string; database: string }) => ({
        result: await (await service).roleLogin(endpointId, user, database),
      }),
    ),
    personalLogin: allow(PROXY, async (request: PersonalRequest) => ({
      result: (await (await service).personalLogin(request)) ?? null,
    })),
    shardState: allow(PROXY, async (asked: { endpointId: string; knownSchemaId: number | null }) => ({
      result: await (await service).shardState(asked.endpointId, asked.knownSchemaId),
    })),
    sendWal: allow(PROXY, async ({ endpointId }: { endpointId: string }) => {
      await (await service).sendWal(endpointId);
      return { result: null };
    }),
  };
}
