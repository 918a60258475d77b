/**
 * The configuration of each role that runs as a child process. The supervisor sends it as one line of JSON (base/service-process.ts), so it
 * holds plain data only. Both sides take their types from here.
 */
import type { Credentials } from '../base/trust/credentials.ts';

export interface ProcessConfigs {
  readonly safekeeper: SafekeeperProcessConfig;
  readonly pageserver: PageserverProcessConfig;
  readonly proxy: ProxyProcessConfig;
}

/** The first argument of the process. */
export type ProcessRole = keyof ProcessConfigs;

export interface ServiceAddress {
  readonly host: string;
  readonly port: number;
}

interface ProcessConfig {
  /** The address to listen on. */
  readonly host: string;
  /** The first ones; the supervisor renews them. */
  readonly credentials: Credentials;
}

export interface SafekeeperProcessConfig extends ProcessConfig {
  readonly nodeId: number;
  readonly dataDir: string;
  /** 0: any free port. */
  readonly port: number;
  /** An additional Unix socket, for clients on the same machine. */
  readonly socketPath?: string;
  /** The URL to which WAL is offloaded; without it all WAL stays on the local disk. */
  readonly objectStore?: string;
  readonly safekeeperCount?: number;
  readonly offload?: Partial<OffloadLimits>;
  /** Verifies the WAL passwords of earlier releases. */
  readonly supervisor?: ServiceAddress;
}

export interface PageserverProcessConfig extends ProcessConfig {
  readonly dataDir: string;
  readonly rpcPort: number;
  readonly pagePort: number;
  /** Directories that may hold a native library. */
  readonly libraryDirs: readonly string[];
  readonly safekeepers: readonly ServiceAddress[];
  readonly objectStore: {
    readonly url: string;
    /** Issues generations. */
    readonly supervisor: ServiceAddress;
    readonly cacheBytes?: number;
  };
}

export interface ProxyProcessConfig extends ProcessConfig {
  readonly port: number;
  /** Absent: there is no port on which all sessions are pooled. */
  readonly pooledPort?: number;
  /** Directories that may hold the proxy's native library. Undefined: of the loopback addresses, the proxy listens on 127.0.0.1 only. */
  readonly libraryDirs: readonly string[] | undefined;
  /** Wakes endpoints and issues certificates. */
  readonly supervisor: ServiceAddress;
  /** Postgres roles that no client may log in as. */
  readonly refusedRoles: readonly string[];
  /** Receives the SQL requests that arrive on the API's port. */
  readonly httpSocketPath: string;
}

export interface OffloadLimits {
  /** A timeline is quiet when its commit LSN has not moved for so long. */
  readonly quietMs: number;
  /** And one that is never quiet has its last segment offloaded so often. */
  readonly busyMs: number;
  /** Between one safekeeper's turn and the next one's. */
  readonly turnMs: number;
  /** Whole segments that stay on the disk for readers, whatever is offloaded. */
  readonly keptSegments: number;
  /** How far behind the commit LSN a reader holds WAL on the disk. */
  readonly readerBytesMax: number;
  readonly lookMs: number;
}
