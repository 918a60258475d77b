/** The agent's gateway, through which the proxies of a cluster reach its computes. api/door/ has the protocols. */
import type { ComputeAdmin, ComputeLifecycle } from '../../api/agent.ts';
import { sendCancel } from '../../api/door/cancel.ts';
import { DOOR_PINGS, type Entered, type PoolSignals } from '../../api/door/door-protocol.ts';
import type { SocketHandoff } from '../../api/door/handoff.ts';
import { Logins } from '../../api/door/logins.ts';
import type { GateUpdate } from '../../api/door/routes.ts';
import { readCatalogSignals } from '../../api/files/catalog-signals.ts';
import type { ComputeShards } from '../../api/shards/service.ts';
import type { RoleLogin } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { allow, type RpcContext, type RpcMethod, serveRpc } from '../../base/net/rpc.ts';
import type { Identity } from '../../base/trust/identity.ts';
import { decodeStartupPacket } from '../../postgres/wire.ts';
import { DoorServer } from './door-server.ts';
import { Gates } from './gates.ts';
import { PoolWatchers } from './pool-watchers.ts';
import { Visits } from './visits.ts';

export interface DoorOptions {
  /** The agent's name in the cluster. */
  readonly name: string;
  readonly host: string;
  readonly port: number;
  readonly rpcPort: number;
  readonly identity: Identity;
  readonly agent: {
    readonly computes: Pick<ComputeLifecycle, 'running' | 'sendWal'>;
    readonly computeAdmin: Pick<ComputeAdmin, 'roleLogin'>;
    readonly computeShards: Pick<ComputeShards, 'state'>;
  };
  readonly sockets: SocketHandoff;
  readonly log: Logger;
}

export interface Door {
  readonly port: number;
  readonly rpcPort: number;
  /** The RPC methods that the control plane calls over the link. */
  readonly methods: Readonly<Record<string, RpcMethod>>;
  close(): Promise<void>;
}

interface OfEndpoint {
  readonly endpointId: string;
}

export async function openDoor(options: DoorOptions): Promise<Door> {
  const { host, identity, agent, log } = options;
  const gates = new Gates(agent.computes);
  const visits = new Visits();
  const server = new DoorServer({ visits, identity, sockets: options.sockets, log });
  const port = await server.listen(host, options.port);
  const methods = proxyMethods(options, gates, visits);
  const rpc = await serveRpc({ host, port: options.rpcPort, identity, methods, pings: DOOR_PINGS }).catch(
    async (error: unknown) => {
      await server.close();
      throw error;
    },
  );
  return {
    port,
    rpcPort: rpc.port,
    methods: controlMethods(gates),
    close: async () => void (await Promise.all([rpc.close(), server.close()])),
  };
}

function controlMethods(gates: Gates): Record<string, RpcMethod> {
  type Hold = OfEndpoint & { readonly waitsForClients: boolean };
  return {
    updateGates: allow(['control'], (update: GateUpdate) => {
      gates.update(update);
      return { result: null };
    }),
    holdDoor: allow(['control'], async ({ endpointId, waitsForClients }: Hold, { signal }) => ({
      result: { isKeptAwake: await gates.hold(endpointId, waitsForClients, signal) },
    })),
    releaseDoor: allow(['control'], ({ endpointId }: OfEndpoint) => {
      gates.release(endpointId);
      return { result: null };
    }),
  };
}

function proxyMethods({ name, agent }: DoorOptions, gates: Gates, visits: Visits): Record<string, RpcMethod> {
  type OfTicket = { readonly ticketId: string };
  const logins = new Logins();
  const watchers = new PoolWatchers();
  const method = <Params>(answer: (params: Params, context: RpcContext) => unknown): RpcMethod =>
    allow(['door'], async (params: Params, context) => {
      const { claims } = context;
      if (claims.scope !== 'door' || claims.node !== name) {
        throw new StrataError('forbidden', `the token is for another agent than ${name}`);
      }
      return { result: (await answer(params, context)) ?? null };
    });
  return {
    enter: method(({ endpointId, clientAddress }: OfEndpoint & { clientAddress: string }, { signal }): Entered => {
      const admission = gates.admit(endpointId, clientAddress);
      return { ticket: visits.begin(admission, clientAddress, signal), tlsClients: admission.tlsClients };
    }),
    leave: method(({ ticketId }: OfTicket) => visits.find(ticketId)?.leave()),
    isTaken: method(({ ticketId }: OfTicket) => visits.find(ticketId)?.isTaken.promise ?? false),
    outcome: method(({ ticketId }: OfTicket) => visits.find(ticketId)?.outcome.promise ?? { kind: 'ended' }),
    roleLogin: method(async (request: OfEndpoint & { user: string; database: string }): Promise<RoleLogin> => {
      const { endpointId, socketPath } = gates.require(request.endpointId);
      const version = readCatalogSignals(socketPath)?.version;
      const roleLogin = (user: string, database: string) => agent.computeAdmin.roleLogin(endpointId, user, database);
      logins.tend();
      const login = await logins.ask({ endpointId, catalogVersion: () => version, roleLogin }, request);
      return { ...login, catalogVersion: String(version) };
    }),
    poolSignals: method(({ endpointId, known }: OfEndpoint & { known: PoolSignals }, { signal }) =>
      watchers.watch(gates.require(endpointId), known, signal),
    ),
    shardState: method(({ endpointId, knownSchemaId }: OfEndpoint & { knownSchemaId: number | null }) =>
      agent.computeShards.state(gates.require(endpointId).endpointId, knownSchemaId),
    ),
    sendWal: method(({ endpointId }: OfEndpoint) => agent.computes.sendWal(endpointId)),
    cancel: method(async ({ endpointId }: OfEndpoint, { attachment }) => {
      const compute = agent.computes.running(endpointId);
      if (decodeStartupPacket(attachment).kind !== 'cancel')
        throw new StrataError('bad-request', 'not a cancel request');
      if (compute !== undefined) await sendCancel(compute.socketPath, attachment);
    }),
  };
}
