/**
 * The configuration of each role that runs as a child process. The supervisor sends it as one line of JSON
 * (base/process/service-process.ts), so it holds plain data only. Both sides use these types.
 */
import type { StoreAccess, StorePlace } from '../base/store-access.ts';
import type { Credentials } from '../base/trust/credentials.ts';

export interface ProcessConfigs {
  readonly safekeeper: SafekeeperProcessConfig;
  readonly pageserver: PageserverProcessConfig;
  readonly proxy: ProxyProcessConfig;
}

/** The name of a service that runs as a child process. It is passed as the process's first argument. */
export type ProcessRole = keyof ProcessConfigs;

export interface ServiceAddress {
  readonly host: string;
  readonly port: number;
}

interface ProcessConfig {
  /** The address to listen on. */
  readonly host: string;
  /** The child process's initial credentials. The supervisor renews them. */
  readonly credentials: Credentials;
}

export interface SafekeeperProcessConfig extends ProcessConfig {
  readonly nodeId: number;
  readonly dataDir: string;
  /** The port to listen on. 0 means any free port. */
  readonly port: number;
  /** An additional Unix socket, for clients on the same machine. */
  readonly socketPath?: string;
  /**
   * The URL of the object store to which the safekeeper offloads WAL. If absent, all WAL stays on the safekeeper's
   * disk.
   */
  readonly objectStore?: string;
  readonly storeAccess?: StoreAccess;
  readonly isStoreHeld?: boolean;
  readonly safekeeperCount?: number;
  /**
   * If true, the safekeeper uses the object store to detect that its disk has been replaced by an older copy
   * (safekeeper/disk-epoch.ts).
   */
  readonly checksDisk?: boolean;
  readonly offload?: Partial<OffloadLimits>;
  /** The supervisor's address. The safekeeper asks the supervisor to verify the keys of WAL readers. */
  readonly supervisor?: ServiceAddress;
}

export interface PageserverProcessConfig extends ProcessConfig {
  readonly dataDir: string;
  readonly rpcPort: number;
  readonly pagePort: number;
  /** The directories, tried in order, in which the pageserver builds or finds its native libraries. */
  readonly libraryDirs: readonly string[];
  readonly safekeepers: readonly ServiceAddress[];
  readonly objectStore: StorePlace & {
    /** The address of the supervisor, from which the pageserver gets its generation number. */
    readonly supervisor: ServiceAddress;
    readonly cacheBytes?: number;
  };
}

export interface ProxyProcessConfig extends ProcessConfig {
  readonly port: number;
  /** An optional second port. Every client that connects to it uses the connection pool. */
  readonly pooledPort?: number;
  /**
   * The directories in which the proxy looks for its native library. The proxy needs that library to listen on all
   * loopback addresses. If undefined, the only loopback address that it listens on is 127.0.0.1.
   */
  readonly libraryDirs: readonly string[] | undefined;
  /** The address of the supervisor, which the proxy asks to wake endpoints and to issue certificates. */
  readonly supervisor: ServiceAddress;
  /** The proxy rejects clients that try to log in as one of these Postgres roles. */
  readonly refusedRoles: readonly string[];
  /** The Unix socket that receives the SQL requests that arrive on the API's port. */
  readonly httpSocketPath: string;
}

export interface OffloadLimits {
  /** A timeline's incomplete last WAL segment is offloaded once its commit LSN has not moved for this long. */
  readonly quietMs: number;
  /** If a timeline's commits never pause, its incomplete last WAL segment is offloaded at this interval. */
  readonly busyMs: number;
  /**
   * Staggers the safekeepers' attempts to offload the same WAL of a timeline. Each safekeeper tries this much later
   * than the previous one.
   */
  readonly turnMs: number;
  /**
   * The number of complete WAL segments that a safekeeper keeps on disk for WAL readers, even after it has offloaded
   * them.
   */
  readonly keptSegments: number;
  /**
   * A safekeeper keeps WAL on disk for a reader only while the reader lags behind the commit LSN by at most this many
   * bytes.
   */
  readonly readerBytesMax: number;
  readonly lookMs: number;
}
