/** The proxy's interface to the control plane: resolves a client's request to an endpoint and wakes its compute. */
import type { ShardState } from './shards/layout.ts';

/** Appended to an endpoint ID to request pooled sessions. */
export const POOLER_SUFFIX = '-pooler';

/** A point in a branch's history: either an LSN or a timestamp, as the client wrote it. */
export interface HistoryPoint {
  readonly lsn?: string;
  readonly timestamp?: string;
}

/** The information from a client's connection that selects an endpoint. */
export interface EndpointRequest {
  /**
   * The endpoint ID from `options=endpoint=…` or from the TLS server name. Undefined if the client named none. A branch
   * ID selects the endpoint of that branch.
   */
  readonly endpointId: string | undefined;
  /**
   * The local address that the client connected to, which can also identify an endpoint
   * (control/endpoints/endpoint-addresses.ts).
   */
  readonly serverAddress: string;
  readonly clientAddress: string;
  /** The point in the branch's history to connect to. Undefined selects the current state. */
  readonly at?: HistoryPoint | undefined;
  /**
   * If true, the client is sent to the branch's read-write endpoint, even though the request names a read-only
   * endpoint.
   */
  readonly isToWrite?: boolean;
  /**
   * For a read-only endpoint with several computes: the endpoint ID of the compute that last served this client. The
   * client is sent to the same compute again while it is available.
   */
  readonly lastEndpointId?: string;
}

/** An endpoint request, together with the Postgres role and the database that the client wants to log in to. */
export interface ClientRequest extends EndpointRequest {
  readonly user: string;
  readonly database: string;
}

/** Asks for the personal login of `holder` (access/login-names.ts) to a role of an endpoint's branch. */
export interface PersonalRequest extends Pick<ClientRequest, 'endpointId' | 'serverAddress' | 'user'> {
  readonly holder: string;
}

export interface PersonalLogin {
  /** The SCRAM verifier of the personal password. */
  readonly verifier: string;
  /** The SCRAM keys of the role's own password, masked with those of the personal password, in base64. */
  readonly maskedClientKey: string;
  readonly maskedServerKey: string;
}

/** True for a loopback address that is dedicated to one endpoint: 127.16.0.0 and above. */
export function isEndpointAddress(address: string): boolean {
  const [first, second] = address.split('.').map(Number);
  return first === 127 && second !== undefined && second >= 16;
}

/**
 * Returns whether a client's request identifies an endpoint, by ID or by address. Otherwise, the client is sent to the
 * default branch.
 */
export function namesEndpoint(request: Pick<EndpointRequest, 'endpointId' | 'serverAddress'>): boolean {
  return request.endpointId !== undefined || isEndpointAddress(request.serverAddress);
}

/**
 * Which clients' TLS connections end in Postgres rather than in the proxy. `local` means only clients on this machine.
 * It is chosen if Postgres' OpenSSL version no longer receives security fixes.
 */
export type TlsClients = 'none' | 'local' | 'all';

export interface RunningCompute {
  readonly endpointId: string;
  /** The Unix socket on which the compute's Postgres listens. */
  readonly socketPath: string;
  readonly tlsClients: TlsClients;
}

/** A running compute to which a client has been admitted. The compute is not suspended while that client logs in. */
export interface Admission extends RunningCompute {
  /** True if the compute is the primary, serving as a fallback for the requested read-only endpoint. */
  readonly isStandIn?: boolean;
  /**
   * The ID of the default endpoint that was chosen for this client. Set only if the client named no endpoint. The
   * default can be different for a later client.
   */
  readonly defaultEndpointId?: string | undefined;
  /**
   * Reports that the client's login has ended: its session is ready, rejected or closed. The caller must always call
   * this, because a suspend of the compute waits for it, up to a time limit. Idempotent.
   */
  settled(): void;
  /**
   * Keeps the compute from being suspended as idle until `settled()` is called. Needed when this compute only relays
   * the client's TLS connection to another compute. Its Postgres then has no session for the client, and would look
   * idle.
   */
  readonly keepAwake?: () => void;
}

/** The data needed to authenticate a role, as currently stored in the compute's catalogs. */
export interface RoleLogin {
  /** `pg_authid.rolpassword`. Undefined if the role does not exist, has no password, or its password has expired. */
  readonly verifier: string | undefined;
  /**
   * True if the Postgres role is allowed to log in to the database. If false, Postgres itself reports the reason to the
   * client.
   */
  readonly isAdmitted: boolean;
  /** An opaque value that changes whenever the role's or the database's default session settings change. */
  readonly settingsId: string;
  /** The OIDs of the role and of the database. Each is undefined if that object does not exist. */
  readonly roleOid?: number | undefined;
  readonly databaseOid?: number | undefined;
  /** The CONNECTION LIMIT of the role and of the database. */
  readonly connectionLimits?: readonly (number | null)[];
  /** True if the database has event triggers that run at each login. */
  readonly hasLoginTriggers?: boolean;
  /** True if the role's password expires within seconds. This login data must then not be cached. */
  readonly expiresSoon?: boolean;
  /**
   * The version of the compute's catalogs, read just before this login data. An agent's gateway sets it for the proxy,
   * which is on another host and cannot read the version itself.
   */
  readonly catalogVersion?: string;
  /** The compute's limit on the total number of sessions. */
  readonly maxConnections: number;
  /** True for a read-only endpoint that forwards the writes of pooled clients to the branch's primary. */
  readonly forwardsWrites?: boolean;
  /**
   * Tells the proxy whether the client is logging in to a shard:
   * - true: the compute is the home shard, and the database is the sharded one.
   * - false: the compute is any other shard, whatever the database.
   * - absent: neither applies.
   */
  readonly isHomeShard?: boolean;
}

export interface WakeService {
  /**
   * Resolves when the endpoint's compute accepts connections, waking it if necessary. Throws:
   * - `not-found` if the endpoint is unknown, or if none is named and there are several projects;
   * - `bad-request` if two different endpoints are named;
   * - `forbidden` if the endpoint is disabled or the client's address is not allowed;
   * - `unavailable` or `timeout`.
   */
  wake(request: EndpointRequest, signal: AbortSignal): Promise<Admission>;
  /** Reads a role's login data from a running compute. Throws `unavailable` if the compute is not running. */
  roleLogin(endpointId: string, user: string, database: string): Promise<RoleLogin>;
  /** Returns undefined if the holder has no such login now. Throws `not-found` and `bad-request` as `wake` does. */
  personalLogin(request: PersonalRequest): Promise<PersonalLogin | undefined>;
  /** Reads the shard layout and schema from a running compute of a sharded branch (shards/service.ts). */
  shardState(endpointId: string, knownSchemaId: number | null): Promise<ShardState>;
  /**
   * Finds the compute that owns a backend, by the process ID that clients see. Returns undefined if no compute does.
   */
  computeOf(processId: number): Promise<RunningCompute | undefined>;
  /**
   * Sends a running compute's committed WAL to the read-only endpoints immediately, instead of after the usual short
   * delay.
   */
  sendWal(endpointId: string): Promise<void>;
}
