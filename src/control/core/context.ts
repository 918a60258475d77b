/**
 * The dependencies that all parts of the control plane share: the metadata database, storage, the compute agent, the
 * clock and the configuration.
 */
import type { Agent } from '../../api/agent.ts';
import type { Storage } from '../../api/control.ts';
import type { PackageBuild } from '../../api/settings/extensions.ts';
import type { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import type { Logger } from '../../base/log.ts';
import type { AuditLog } from './audit-log.ts';
import type { Operations } from './operations.ts';
import type { SecretBox } from './secrets.ts';
import type { StoreOwnership } from './store-ownership.ts';
import type { Metadata } from '../metadata/metadata.ts';

export interface ControlConfig {
  /**
   * The host at which clients reach the proxy. Local clients can also use per-endpoint addresses
   * (endpoint-addresses.ts), if the system supports them.
   */
  readonly proxyHost: string;
  readonly hasEndpointAddresses: boolean;
  readonly proxyPort: number;
  /** The port on which all sessions are pooled. If undefined, clients select the pool through the endpoint name. */
  readonly pooledPort: number | undefined;
  /**
   * The DNS suffix of endpoint host names, which have the form `<endpoint id>.<domain>`. The proxy can identify an
   * endpoint from such a name in the TLS handshake (SNI).
   */
  readonly domain: string;
  /** True if the endpoints' host names resolve to the proxies. Connection strings then use those names. */
  readonly hasEndpointNames?: boolean;
  /** True if there are standby control planes, which may change the metadata while this one is not running. */
  readonly hasStandbys?: boolean;
  readonly defaultPgVersion: number;
  /** The name of the build of `--pg-bin-dir`, on a single machine. */
  readonly requestedPgBuild?: string | undefined;
  /** The Postgres major versions whose binaries are available. */
  readonly availablePgVersions: readonly number[];
  /** The extension builds that `strata extensions install` offers. */
  readonly extensionBuilds: readonly PackageBuild[];
  /** The default suspend timeout of endpoints. -1 means never suspend. */
  readonly suspendTimeoutSeconds: number;
}

export interface ControlContext extends Agent {
  readonly metadata: Metadata;
  readonly storage: Storage;
  readonly operations: Operations;
  readonly secrets: SecretBox;
  readonly audit: AuditLog;
  /** The monitor of free disk space. Undefined if no disk is monitored. */
  readonly disk: DiskMonitor | undefined;
  /** Undefined while the platform does not upload continuously. A move of its object store sets it. */
  ownership?: StoreOwnership | undefined;
  readonly config: ControlConfig;
  /** Returns the time in milliseconds since 1970. */
  readonly now: () => number;
  readonly log: Logger;
}
