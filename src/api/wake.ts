/**
 * What the proxy asks of the control plane: which endpoint a client means, and a running compute behind it.
 */
import type { ShardState } from './shards/layout.ts';

/** Behind an endpoint's id: its sessions are pooled. */
export const POOLER_SUFFIX = '-pooler';

/** One of the two, as the client wrote it. */
export interface HistoryPoint {
  readonly lsn?: string;
  readonly timestamp?: string;
}

/** What a client said about where it wants to go. */
export interface EndpointRequest {
  /**
   * Endpoint id from `options=endpoint=…` or from the TLS server name; undefined when the client named none. A branch
   * id stands for the endpoint of that branch.
   */
  readonly endpointId: string | undefined;
  /** The address at which the client came in, which may name an endpoint too (control/endpoints/endpoint-addresses.ts). */
  readonly serverAddress: string;
  readonly clientAddress: string;
  /** As the branch was then; undefined: as it is. */
  readonly at?: HistoryPoint | undefined;
  /** The endpoint that writes to the branch is meant, though a read-only one is named. */
  readonly isToWrite?: boolean;
  /** Of the compute that the client had before, when its endpoint has several: it gets that one again while it is there. */
  readonly lastEndpointId?: string;
}

/** Of a client that said in whose name it comes. */
export interface ClientRequest extends EndpointRequest {
  readonly user: string;
  readonly database: string;
}

/** True for an address that is one endpoint's own: those from 127.16.0.0 upwards. */
export function isEndpointAddress(address: string): boolean {
  const [first, second] = address.split('.').map(Number);
  return first === 127 && second !== undefined && second >= 16;
}

/** False for a request that goes to the default branch. */
export function namesEndpoint(request: Pick<EndpointRequest, 'endpointId' | 'serverAddress'>): boolean {
  return request.endpointId !== undefined || isEndpointAddress(request.serverAddress);
}

/** With whom a Postgres may speak TLS itself: those of this machine alone where its OpenSSL gets no more security fixes. */
export type TlsClients = 'none' | 'local' | 'all';

export interface RunningCompute {
  readonly endpointId: string;
  /** The Unix socket that its Postgres listens on. */
  readonly socketPath: string;
  readonly tlsClients: TlsClients;
}

/** A compute that a client is on its way into. */
export interface Admission extends RunningCompute {
  /** It is the primary, in the place of the read-only endpoint that was named. */
  readonly isStandIn?: boolean;
  /** The endpoint that was chosen for a request that names none. The next such request may get another. */
  readonly defaultEndpointId?: string | undefined;
  /**
   * To be called when the client's session is ready, refused or gone; may be called again. Until then the compute is not suspended, but
   * for a bounded time only.
   */
  settled(): void;
  /** Keeps the compute from being suspended as idle until settled(): it carries a connection that is no session of it. */
  readonly keepAwake?: () => void;
}

/** What lets a role in, as its cluster has it now. */
export interface RoleLogin {
  /** `pg_authid.rolpassword`. Undefined when no password lets it in: there is none, it has expired, or there is no such role. */
  readonly verifier: string | undefined;
  /** It may log in to that database. When not, its Postgres says why. */
  readonly isAdmitted: boolean;
  /** Changes with the settings that the role and the database give to new sessions. */
  readonly settingsId: string;
  /** Undefined if there is no such role, or no such database. */
  readonly roleOid?: number | undefined;
  readonly databaseOid?: number | undefined;
  /** CONNECTION LIMIT of the role, and of the database. */
  readonly connectionLimits?: readonly (number | null)[];
  /** The database has event triggers that run at each login. */
  readonly hasLoginTriggers?: boolean;
  /** The password expires within seconds, so this result must not be cached. */
  readonly expiresSoon?: boolean;
  /** The catalog version before this result was read. Set by an agent's door, whose caller cannot read it. */
  readonly catalogVersion?: string;
  /** Of its Postgres, for all sessions together. */
  readonly maxConnections: number;
  /** Of a read-only endpoint: what its pooled clients write is done by the branch's compute that does. */
  readonly forwardsWrites?: boolean;
  /** True for the sharded database of a home shard, and false for all databases of another shard. */
  readonly isHomeShard?: boolean;
}

export interface WakeService {
  /**
   * Resolves when the endpoint's compute accepts connections, waking it if need be.
   * Throws `not-found` (unknown endpoint, or none named where there are several projects), `bad-request` (two named), `forbidden` (disabled, or the client's address is
   * not allowed), `unavailable`, `timeout`.
   */
  wake(request: EndpointRequest, signal: AbortSignal): Promise<Admission>;
  /** Asks a running compute. Throws `unavailable` when it is none. */
  roleLogin(endpointId: string, user: string, database: string): Promise<RoleLogin>;
  /** Asks a running compute of a sharded branch (shards/service.ts). */
  shardState(endpointId: string, knownSchemaId: number | null): Promise<ShardState>;
  /** The compute that has this process, as clients know their backends' ids; undefined when none has. */
  computeOf(processId: number): Promise<RunningCompute | undefined>;
  /** Has all go to read-only endpoints now that is committed at a running compute. It would in a moment. */
  sendWal(endpointId: string): Promise<void>;
}
