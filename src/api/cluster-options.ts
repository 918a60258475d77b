/** The checked options of `strata run` and `strata cluster`. */
import type { ConfinementOptions } from './settings/confinement.ts';
import type { TrustedProxies } from './settings/trusted-proxies.ts';
import type { SignInConfig } from './access/sign-in.ts';
import type { ServiceAddress } from './process-config.ts';
import type { BackupSchedule } from './start-options.ts';
import type { RecoveryReport, RecoveryRequest } from './recovery/report.ts';

/** The kinds of nodes that join a multi-host cluster by connecting to its control plane. */
export const NODE_ROLES = ['safekeeper', 'pageserver', 'agent', 'proxy'] as const;
export type NodeRole = (typeof NODE_ROLES)[number];

export const CLUSTER_ROLES = ['control', ...NODE_ROLES] as const;
export type ClusterRole = (typeof CLUSTER_ROLES)[number];

/** What a join token is for: the nodes of one role, or a host with any roles (`strata cluster join`). */
export type TokenPurpose = NodeRole | 'host';

export const DEFAULT_PORTS = { control: 55400, safekeeper: 55410, pageserver: 55420, proxy: 55432, agent: 55440 };

export interface ClusterInitOptions {
  readonly dataDir: string;
  /** The connection string of the metadata database. */
  readonly state: string;
  readonly objectStore: string;
  readonly encrypts?: boolean | undefined;
  readonly domain: string | undefined;
  /** The directory of a backup from which the cluster is initialized. */
  readonly backup?: string | undefined;
  /** If set, the cluster takes over the platform or cluster that `objectStore` holds. */
  readonly recovery?: ClusterRecovery | undefined;
}

export type ClusterRecovery = Pick<RecoveryRequest, 'recoveryKey' | 'acceptsTakeover' | 'acceptsDamage'>;

export interface InitializedCluster {
  readonly apiKeyFile: string;
  readonly certificateFile: string;
  /** The file does not exist if a loaded backup has a recovery key already. */
  readonly recoveryKeyFile: string;
  readonly recovery?: RecoveryReport;
}

export interface HostOptions {
  /** The roles to run. If undefined, a new host runs all roles. */
  readonly roles: readonly ClusterRole[] | undefined;
  /** If set, the roles run as child processes and keep their files in this directory. Otherwise systemd runs them. */
  readonly foregroundDir: string | undefined;
}

export interface FirstHostOptions extends HostOptions, Omit<ClusterInitOptions, 'dataDir'> {
  readonly host: string;
  readonly proxyAddress: ServiceAddress | undefined;
  /** Gets `InitializedCluster.recoveryKeyFile` when the cluster has been created. No role starts before it resolves. */
  readonly onCreated: (recoveryKeyFile: string) => Promise<void>;
}

export interface JoinOptions extends HostOptions {
  /** This host's address. Defaults to the local address from which it reaches the leading control plane. */
  readonly host: string | undefined;
  readonly control: readonly ServiceAddress[];
  readonly joinToken: string | undefined;
}

export interface HostReport {
  readonly host: string;
  readonly roles: readonly ClusterRole[];
  readonly configDir: string;
  /** The data directory of this host's control plane, if it has one. */
  readonly controlDir: string | undefined;
  /** What the cluster lacks before it can serve, such as "2 more safekeepers". */
  readonly missing: readonly string[];
  /** The command line that adds another host. It contains a secret. */
  readonly joinCommand?: string | undefined;
}

/**
 * The options that `strata run` takes for every kind of node. `host` is the address at which the cluster's other nodes
 * reach this one.
 */
export interface RoleRunOptions extends ServiceAddress {
  readonly dataDir: string;
  readonly listenHost: string;
  /** The port for HTTP health probes. Undefined disables them. */
  readonly healthPort?: number | undefined;
}

/** Options for a control plane that runs in a pod of the Helm chart. */
export interface KubernetesOptions {
  /** The name prefix of the Kubernetes objects that the Helm chart creates. */
  readonly name: string;
  readonly podName: string;
  /** The object store's location. It is used at the control plane's first start, to initialize the Strata cluster. */
  readonly objectStore: string;
  readonly encrypts?: boolean | undefined;
  /** How long an idle compute pod keeps its cache before it is deleted. */
  readonly lingerSeconds: number;
  /**
   * True for a trial installation, in which the Helm chart also runs the metadata database and the object store. The
   * control plane then generates their passwords.
   */
  readonly isTrial: boolean;
}

export interface ControlRunOptions extends RoleRunOptions {
  readonly role: 'control';
  readonly httpPort: number;
  /**
   * The metadata database's connection string. If undefined, the control plane uses the same one as at its previous
   * start.
   */
  readonly state: string | undefined;
  /**
   * The TLS certificate that the API and the proxies present. If undefined, the Strata cluster issues its own
   * certificates for them.
   */
  readonly tls?: { readonly certFile: string; readonly keyFile: string } | undefined;
  readonly suspendTimeoutSeconds: number;
  /** How long a safekeeper may be down before the control plane replaces it with an unused safekeeper node. */
  readonly replaceAfterSeconds: number;
  /** The time within which a commit must reach the object store. Undefined selects the default. */
  readonly uploadIntervalMs?: number | undefined;
  /** The DNS domain of the endpoints' host names. It overrides the one that was given to `strata cluster init`. */
  readonly domain?: string | undefined;
  /**
   * The proxy address to put in connection strings. If undefined, the control plane uses the address of one of the
   * proxies.
   */
  readonly proxyAddress?: ServiceAddress | undefined;
  readonly backups?: BackupSchedule;
  readonly signIn?: SignInConfig;
  readonly trustedProxies?: TrustedProxies;
  readonly kubernetes?: KubernetesOptions | undefined;
}

export interface NodeRunOptions extends RoleRunOptions {
  readonly role: NodeRole;
  /** The addresses of the control plane's leader and its standbys, in any order. */
  readonly control: readonly ServiceAddress[];
  /** The join token is needed only for the first start, and after the node's own token has expired. */
  readonly joinToken: string | undefined;
  /**
   * The directory that contains the Kubernetes service account token. Present only in a pod, which joins the cluster
   * with that token instead of `joinToken`.
   */
  readonly podIdentityDir?: string | undefined;
  /**
   * For a safekeeper: restricts it to the safekeeper group with this number. Each project's WAL is stored on one such
   * group.
   */
  readonly group?: number | undefined;
  /** The following option applies only to a proxy. */
  readonly drainSeconds?: number | undefined;
  /** The following options apply only to an agent. */
  readonly pgBinDir?: string | undefined;
  readonly computeMemoryBytes?: number | undefined;
  readonly computeDiskBytes?: number | undefined;
  readonly allowedExtensions?: readonly string[] | undefined;
  readonly confinement?: ConfinementOptions | undefined;
  readonly walLimitBytes?: number | undefined;
  /** The following option applies only to a pageserver. */
  readonly cacheBytes?: number | undefined;
}

export type RunOptions = ControlRunOptions | NodeRunOptions;

/**
 * The operations of `strata run` and `strata cluster` that need server-side code, which the CLI does not otherwise
 * load.
 */
export interface ClusterTools {
  /**
   * Runs one cluster role, such as a pageserver, in this process. Resolves when the role has been asked to stop, and
   * has stopped.
   */
  readonly run: (options: RunOptions) => Promise<void>;
  init(options: ClusterInitOptions): Promise<InitializedCluster>;
  /** Calls `report` when the roles have started. In the foreground, resolves only when they have stopped. */
  initHost(options: FirstHostOptions, report: (report: HostReport) => void): Promise<void>;
  /** Like `initHost`, for a further host. */
  join(options: JoinOptions, report: (report: HostReport) => void): Promise<void>;
  token(dataDir: string, purpose: TokenPurpose): Promise<string>;
}
