/**
 * What every part of the control plane is given: the state, the world outside, the clock, and the platform's configuration.
 */
import type { Agent } from '../../api/agent.ts';
import type { Storage } from '../../api/control.ts';
import type { PackageBuild } from '../../api/settings/extensions.ts';
import type { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import type { Logger } from '../../base/log.ts';
import type { AuditLog } from './audit-log.ts';
import type { Operations } from './operations.ts';
import type { SecretBox } from './secrets.ts';
import type { State } from '../state/state.ts';

export interface ControlConfig {
  /** Where clients reach the proxy; on this machine also by the endpoints' own addresses (endpoint-addresses.ts), if the system can do that. */
  readonly proxyHost: string;
  readonly hasEndpointAddresses: boolean;
  readonly proxyPort: number;
  /** Where all sessions are pooled. Undefined: there is no such port, and the pool is asked for by the endpoint's name. */
  readonly pooledPort: number | undefined;
  /** `<endpoint id>.<domain>` is an endpoint's host name; for clients that route by TLS server name. */
  readonly domain: string;
  /** Those names resolve to the proxies, so connection strings use them. */
  readonly hasEndpointNames?: boolean;
  /** Other control planes may use the metadata between two runs of this one. */
  readonly hasStandbys?: boolean;
  readonly defaultPgVersion: number;
  /** The majors that there are binaries for. */
  readonly availablePgVersions: readonly number[];
  /** What `strata extensions install` offers. */
  readonly extensionBuilds: readonly PackageBuild[];
  /** For endpoints that do not say; -1: never suspend. */
  readonly suspendTimeoutSeconds: number;
}

export interface ControlContext extends Agent {
  readonly state: State;
  readonly storage: Storage;
  readonly operations: Operations;
  readonly secrets: SecretBox;
  readonly audit: AuditLog;
  /** Undefined where no disk is watched. */
  readonly disk: DiskMonitor | undefined;
  readonly config: ControlConfig;
  /** Milliseconds since 1970. */
  readonly now: () => number;
  readonly log: Logger;
}
