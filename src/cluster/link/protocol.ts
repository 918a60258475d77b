/**
 * The link between the control plane and a node (docs/internals/cluster.md): remote calls in both directions, over TLS.
 *
 * A node calls this method with a join token, on a separate connection:
 *
 *   enroll     EnrollRequest → Enrollment      records the node; repeatable
 *
 * `strata cluster join` calls `prepareHost` in the same way (roles/control-hosts.ts).
 *
 * A node calls these methods with its own token:
 *
 *   join       JoinRequest → Welcome           must be the first call
 *   heartbeat  Heartbeat → HeartbeatReply      each second, and at once after a change
 *   peers      {} → Peer[]                     the nodes that this node must probe
 *   leave      {}                              the node has stopped its work
 *
 * The control plane calls this method of each node:
 *
 *   roster     Roster                          a node was removed, so its tokens are revoked
 *   podRoster  Roster                          the same for compute pods, which is not stored at once
 *
 * Each type of node adds its own methods. The control plane calls a node's services through invocations.ts.
 */
import type { StorageRoute } from '../../api/cluster/attachments.ts';
import type { NodeRole } from '../../api/cluster-options.ts';
import type { ServiceAddress } from '../../api/process-config.ts';
import type { SafekeeperSet } from '../../api/safekeeper-set.ts';
import type { VersionRange } from '../../base/net/versions.ts';
import { tunable } from '../../base/process/tunable.ts';
import { DEFAULT_UPLOAD_INTERVAL_MS, type StoreAccess } from '../../base/store-access.ts';
import type { Credentials } from '../../base/trust/credentials.ts';
import type { Roster } from '../../base/trust/revocations.ts';

export const HEARTBEAT_MS = 1_000;
/** A node is down after this many consecutive missed heartbeats. Tests on an overloaded machine raise it. */
export const MISSED_HEARTBEATS_MAX = tunable('MISSED_HEARTBEATS', 5);
export const SAFEKEEPER_COUNT = 3;

/** Applies until a node's stored orders have `access`. */
export const DEFAULT_STORE_ACCESS: StoreAccess = { ownerEpoch: 0, uploadIntervalMs: DEFAULT_UPLOAD_INTERVAL_MS };

export interface EnrollRequest extends ServiceAddress {
  readonly role: NodeRole;
  /** A random secret stored in the node's data directory. It ties the node's name to its disk. */
  readonly secret: string;
  /** The node's name, if this data directory has enrolled before. */
  readonly name?: string | undefined;
  /** The node's release version. */
  readonly version: string;
  readonly linkVersions: VersionRange;
  /** If the node is a safekeeper, the only safekeeper group that it may join. */
  readonly group?: number | undefined;
  /** The node's current time, for detecting clock skew. */
  readonly nowMs: number;
}

export interface Enrollment {
  /** The node's name: its role and a number, as in `agent-2`. */
  readonly name: string;
  /** The number in the node's name. For a safekeeper, this is its ID in the consensus protocol. */
  readonly number: number;
  readonly credentials: Credentials;
}

export interface JoinRequest extends EnrollRequest {
  /** Identifies one run of the node's process. */
  readonly incarnation: string;
}

export interface Welcome extends Enrollment {
  readonly orders: Orders;
  readonly roster?: Roster;
}

export interface ClusterObjectStore {
  readonly url: string;
  /**
   * The object store's ID. It must match the ID that is recorded in the store itself
   * (orchestration/storage/object-store.ts).
   */
  readonly id: string;
  /** Added by the leading control plane. A node file can lack it until the node's next orders. */
  readonly access?: StoreAccess;
}

/** Configuration that the control plane sends to a node. Each role gets only the fields that it needs. */
export interface Orders {
  /** The cluster's object store. Sent to safekeepers and pageservers. */
  readonly objectStore?: ClusterObjectStore;
  /** The safekeeper groups, starting with group 1. Sent to pageservers and agents. */
  readonly safekeeperGroups?: readonly GroupOrders[];
  readonly agent?: { readonly adminPassword: string; readonly domain: string };
}

/** A `SafekeeperSet` in JSON form. */
export interface GroupOrders {
  readonly configuration: SafekeeperSet['configuration'];
  readonly addresses: readonly (readonly [id: number, address: ServiceAddress])[];
}

export interface Heartbeat {
  /** True if the node is serving its role and accepts calls from the control plane. */
  readonly isReady: boolean;
  /** Role-specific status that the node sends with a heartbeat. */
  readonly report?: unknown;
  /**
   * Sent during a safekeeper membership change. For each timeline whose proposer runs on this node, the version of the
   * safekeeper configuration that the proposer has settled.
   */
  readonly settled?: readonly (readonly [timelineId: string, version: number])[];
  readonly failures?: readonly ProbeFailure[];
  /** An agent also sends this while it is starting or stopping. */
  readonly unlogged?: UnloggedReport | undefined;
  /** The node's current time. */
  readonly nowMs?: number;
}

/** The timelines whose unlogged rows only this agent has (agents/unlogged-holders.ts). */
export interface UnloggedReport {
  readonly held: readonly { readonly timelineId: string; readonly endpointId: string }[];
  /** While the agent stops, the timelines whose rows are neither stored nor held yet. */
  readonly stopping: readonly string[];
}

/** A probe of the node that is failing, or has not been answered yet (prober.ts). */
export interface ProbeFailure {
  readonly kind: 'disk-full' | 'disk-failed' | 'object-store' | 'network' | 'wal-stalled';
  /** What was probed: a directory, the object store, the safekeepers, or the name of another node. */
  readonly target: string;
  readonly seconds: number;
  readonly reason: string;
}

export interface Peer extends ServiceAddress {
  readonly name: string;
  /** Another port of the peer that the probing node needs. */
  readonly secondPort?: number;
}

/**
 * The control plane's reply to a heartbeat. It includes the `Enrollment` fields, with new credentials, when the node's
 * credentials are due for renewal.
 */
export interface HeartbeatReply extends Partial<Enrollment>, Pick<Orders, 'safekeeperGroups'> {
  /** For an agent: the current pageserver of each project that it has computes for, in case it has missed a change. */
  readonly routes?: readonly StorageRoute[];
  readonly clusterVersion?: number;
  /** For a safekeeper: true once it has all WAL that its group had when it joined. */
  readonly isCaughtUp?: boolean;
  /** For a proxy: true while it should get no new clients (diagnosis.ts). */
  readonly isEvacuated?: boolean;
  /** The addresses of all control planes (control-addresses.ts). */
  readonly controlAddresses?: readonly ServiceAddress[];
}

export function toSafekeeperSet({ configuration, addresses }: GroupOrders): SafekeeperSet {
  return { configuration, addresses: new Map(addresses.map(([nodeId, address]) => [nodeId, { ...address, nodeId }])) };
}

/**
 * Returns the address of a role's second listening port, which is its main port + 1. For a proxy it is the main port +
 * 2, because + 1 serves pooled connections.
 */
export function secondAddress(role: 'pageserver' | 'agent' | 'proxy', { host, port }: ServiceAddress): ServiceAddress {
  return { host, port: port + (role === 'proxy' ? 2 : 1) };
}

/** Removes duplicates. Each address keeps its first position, and the other fields of its last occurrence. */
export function distinctAddresses<Address extends ServiceAddress>(addresses: readonly Address[]): Address[] {
  return [...new Map(addresses.map((address) => [formatAddress(address), address])).values()];
}

export function formatAddress({ host, port }: ServiceAddress): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}
