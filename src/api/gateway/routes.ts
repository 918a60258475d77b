/**
 * How the proxies of a cluster find computes. The control plane pushes the routes of all awake endpoints, so a proxy
 * calls it only to wake an endpoint, and for personal logins. These calls use the proxy's link to the control plane.
 *
 *   control → proxy   updateRoutes RouteUpdate
 *   control → agent   updateGates AdmissionRuleUpdate
 *                     holdDoor {endpointId, waitsForClients} → {isKeptAwake}   admits no client until releaseDoor
 *                     releaseDoor {endpointId}                                 also implied by the loss of the link
 *   proxy → control   wake EndpointRequest → Destination, or null if the compute's agent has just disconnected
 *                     personalLogin PersonalRequest → PersonalLogin or null
 */
import type { Certificate } from '../../base/trust/certificate.ts';
import type { RpcConnection } from '../../base/net/rpc-connection.ts';
import type { BranchAccess } from '../settings/allowed-ips.ts';

/**
 * The RPC connection between a cluster node and the control plane. Its signal is aborted when the connection is lost.
 */
export type Peer = Pick<RpcConnection, 'call' | 'signal'>;

export interface GatewayAddress {
  readonly host: string;
  /** The gateway's port for the client connections that proxies forward. */
  readonly port: number;
  /** The port for RPC calls from proxies. */
  readonly rpcPort: number;
}

export interface ProxyAddress {
  readonly host: string;
  /** The port on which the proxy accepts cancel requests that another proxy has received. */
  readonly rpcPort: number;
}

export interface AgentContact extends GatewayAddress {
  readonly name: string;
  /** A token that is valid only at this agent's gateway, so the agent cannot use it elsewhere. */
  readonly token: string;
}

/**
 * Tells a proxy how to reach one endpoint. While any endpoint of a branch is awake, all enabled endpoints of that
 * branch have a route.
 */
export interface Route {
  readonly endpointId: string;
  /** The name of the agent that runs the endpoint's compute. Absent while the endpoint is suspended. */
  readonly agent?: string | undefined;
  /** How the endpoint's clients are routed. Present only for a read-only endpoint. */
  readonly readOnly?: {
    /** The read-write endpoint of the branch. */
    readonly writerId: string | undefined;
    /** The endpoints among which this endpoint's new clients are balanced, including itself. */
    readonly balancedIds: readonly string[];
    /**
     * The endpoints on which a pooled client of this endpoint is allowed to stay. If the endpoint that last served the
     * client is listed here, the client is sent there again. Otherwise, it is sent to this endpoint.
     */
    readonly keptIds: readonly string[];
  };
}

export interface RouteUpdate {
  /**
   * The proxy's TLS settings. Present when the certificate has been renewed, and in the first update after a proxy
   * connects to the control plane. That first update also replaces all routes and agents.
   */
  readonly tls?: {
    /**
     * The single TLS certificate that the proxy presents to all clients. The proxy does not request a certificate per
     * host name, because such requests would fail while the control plane is down.
     */
    readonly certificate: Certificate;
    /**
     * True if the proxy may forward a client's TLS to Postgres without decrypting it. That requires the computes to
     * have certificates that clients accept.
     */
    readonly maySplice: boolean;
  };
  readonly isComplete?: boolean;
  readonly routes?: readonly Route[];
  readonly removedEndpointIds?: readonly string[];
  readonly agents?: readonly AgentContact[];
  readonly removedAgents?: readonly string[];
  /** The endpoint for clients that name none. Null if such clients are rejected. */
  readonly defaultEndpointId?: string | null;
  /** The addresses of all proxies except the one that receives this update. */
  readonly proxies?: readonly ProxyAddress[];
}

/** The compute to which a client is sent. */
export interface Destination {
  readonly endpointId: string;
  readonly agent: AgentContact;
  readonly isStandIn: boolean;
  readonly defaultEndpointId: string | undefined;
}

/** An admission rule, which lets an agent's gateway admit clients to one compute. */
export interface AdmissionRule extends BranchAccess {
  readonly endpointId: string;
}

export interface AdmissionRuleUpdate {
  /** If true, this update lists all admission rules, and the gateway discards those that it had before. */
  readonly isComplete: boolean;
  readonly gates: readonly AdmissionRule[];
  readonly removedEndpointIds: readonly string[];
}
