/**
 * How the proxies of a cluster find computes. The control plane pushes the routes of all awake endpoints, so a proxy asks
 * it only to wake an endpoint. These calls use the link between a role and the control plane.
 *
 *   control → proxy   updateRoutes RouteUpdate
 *   control → agent   updateGates GateUpdate
 *                     holdDoor {endpointId, waitsForClients} → {isKeptAwake}   admits no client until releaseDoor
 *                     releaseDoor {endpointId}                                 also implied by the loss of the link
 *   proxy → control   wake EndpointRequest → Destination, or null if the compute's agent has just left
 */
import type { Certificate } from '../../base/trust/certificate.ts';
import type { RpcConnection } from '../../base/net/rpc-connection.ts';
import type { BranchAccess } from '../settings/allowed-ips.ts';

/** One connection of the link. Its signal aborts when it is lost. */
export type Peer = Pick<RpcConnection, 'call' | 'signal'>;

export interface DoorAddress {
  readonly host: string;
  /** For the connections of clients. */
  readonly port: number;
  /** For the calls of proxies. */
  readonly rpcPort: number;
}

export interface ProxyAddress {
  readonly host: string;
  /** For cancel requests that another proxy has received. */
  readonly rpcPort: number;
}

export interface AgentContact extends DoorAddress {
  readonly name: string;
  /** Valid only at this agent's door, so an agent cannot use it elsewhere. */
  readonly token: string;
}

/** An enabled endpoint on a branch with at least one awake endpoint. */
export interface Route {
  readonly endpointId: string;
  /** The name of the agent that runs its compute. Absent while it is suspended. */
  readonly agent?: string | undefined;
  /** Present for a read-only endpoint. */
  readonly readOnly?: {
    /** The read-write endpoint of the branch. */
    readonly writerId: string | undefined;
    /** The endpoints that get its new clients in turns, including itself. */
    readonly balancedIds: readonly string[];
    /** The endpoints to which one of its pooled clients may return. */
    readonly keptIds: readonly string[];
  };
}

export interface RouteUpdate {
  /** Present in the first update on a link, which replaces all routes and agents, and when the certificate is renewed. */
  readonly tls?: {
    /** For all clients. The proxy cannot ask for one while the control plane is down. */
    readonly certificate: Certificate;
    /** Whether computes have certificates that clients accept. */
    readonly maySplice: boolean;
  };
  readonly isComplete?: boolean;
  readonly routes?: readonly Route[];
  readonly removedEndpointIds?: readonly string[];
  readonly agents?: readonly AgentContact[];
  readonly removedAgents?: readonly string[];
  /** For clients that name no endpoint. Null if they are rejected. */
  readonly defaultEndpointId?: string | null;
  /** All other proxies. */
  readonly proxies?: readonly ProxyAddress[];
}

/** Where a client goes. */
export interface Destination {
  readonly endpointId: string;
  readonly agent: AgentContact;
  readonly isStandIn: boolean;
  readonly defaultEndpointId: string | undefined;
}

/** Lets an agent's door admit clients to one compute. */
export interface Gate extends BranchAccess {
  readonly endpointId: string;
}

export interface GateUpdate {
  /** Replaces all gates. */
  readonly isComplete: boolean;
  readonly gates: readonly Gate[];
  readonly removedEndpointIds: readonly string[];
}
