/**
 * What the control plane asks of the agent, the role that runs the computes of a host. Each caller takes the part that it uses.
 *
 * Every method may reject with a StrataError. Calls for one endpoint come one at a time; calls for different endpoints overlap.
 */
import type {
  ActivitySample,
  CatalogChange,
  CatalogSpec,
  ClusterCatalog,
  ComputeExitListener,
  ComputeNode,
  ComputeSpec,
  DescribedTable,
  SqlAnswerer,
  StartedCompute,
} from './control.ts';
import type { PgSettings } from './settings/endpoint-settings.ts';
import type { Extension } from './settings/extensions.ts';
import type { HostCaches, HostMemory } from './settings/host-resources.ts';
import type { PreloadLibrary } from './settings/preload-libraries.ts';
import type { ComparisonReader, MergeEnd, MergeOutcome, RowComparison, RowMerge } from './row-comparison.ts';
import type { ComputeShards } from './shards/service.ts';
import type { DatabaseObjects } from './v2/diffs.ts';
import type { RoleLogin, RunningCompute } from './wake.ts';

export interface Agent {
  readonly computes: ComputeLifecycle;
  readonly computeAdmin: ComputeAdmin;
  readonly computeFiles: ComputeFiles;
  readonly computeShards: ComputeShards;
  readonly merger: ComputeMerger;
}

/** Starts, stops, configures and observes computes. */
export interface ComputeLifecycle {
  /** Resolves when the compute accepts connections and the catalog is applied. Starting a running compute is success. */
  start(spec: ComputeSpec): Promise<StartedCompute>;
  /** Undefined when the compute is not running, still starting or already stopping. */
  running(endpointId: string): RunningCompute | undefined;
  /** What running computes tell their clients of those of their project. */
  showNodes(endpointIds: readonly string[], nodes: readonly ComputeNode[]): void;
  /** The one that runs and has this process. */
  computeOf(processId: number): RunningCompute | undefined;
  /** Clean shutdown, cache kept. Not running is success. */
  suspend(endpointId: string): Promise<void>;
  /** Stops at once. `forget` also removes the endpoint's directory. Not running, or never seen, is success. */
  kill(endpointId: string, forget: boolean): Promise<void>;
  /** Gives a running compute other settings. Resolves to whether it needs a restart for some of them. */
  configure(endpointId: string, settings: PgSettings): Promise<boolean>;
  /** Has all that is committed at a running compute go to the log now, which others follow. */
  sendWal(endpointId: string): Promise<void>;
  activity(endpointId: string): Promise<ActivitySample>;
  /**
   * Has an idle compute run the autovacuum work that is due, once for each value of `idleSinceMs`. Resolves at once to
   * whether that work is still running.
   */
  maintain(endpointId: string, idleSinceMs: number): Promise<boolean>;
  /** WAL of the branch that a running hot standby does not show yet; undefined for any other compute. */
  replicaLagBytes(endpointId: string): Promise<number | undefined>;
  /** Called before each wake, so it must be cheap. */
  memory(): Promise<HostMemory>;
  /** Called when a compute stops without having been asked to. */
  onExit(listener: ComputeExitListener): void;
  /** Who answers what SQL functions ask. */
  onQuestion(answerer: SqlAnswerer): void;
}

/** `deleted`: its branch or project can still be recovered, so its log stays. `none`: it is gone permanently. */
export type FileOwner = { readonly kind: 'live'; readonly timelineId: string } | { readonly kind: 'deleted' | 'none' };

/** The caches, sockets and logs of computes. */
export interface ComputeFiles {
  /** The disk space of the endpoint's cache, including the WAL in it. */
  cacheBytes(endpointId: string): Promise<number>;
  /** Of all endpoints together. */
  cacheUse(): Promise<HostCaches>;
  /** Gives up commits that only a compute's disk has. Only for a timeline whose branch is permanently deleted. */
  discardWal(timelineId: string): Promise<void>;
  /** Removes what no start can use. Resolves to false when it had to skip a deleted endpoint that is still stopping. */
  removeUnused(ownerOf: (endpointId: string) => FileOwner): Promise<boolean>;
  /** Removes the shared page caches of a timeline that is being deleted and has no descendants. */
  discardBases(timelineId: string): Promise<void>;
  /** Removes the shared page caches of all other projects. */
  retainBases(projectIds: readonly string[]): Promise<void>;
}

/** SQL administration of one running compute, and what each Postgres version supports. */
export interface ComputeAdmin {
  /** Does that in a running compute, and says what there is then. */
  applyCatalog(endpointId: string, catalog: CatalogSpec): Promise<ClusterCatalog>;
  /**
   * Changes a running compute's cluster, durably when it resolves, and says what there is then. Rejects, with Postgres' reason and the next step, when that is refused:
   * nothing has changed then. Overlaps with other calls for the endpoint.
   */
  changeCatalog(endpointId: string, change: CatalogChange): Promise<ClusterCatalog>;
  /** What a running compute's cluster has. */
  catalog(endpointId: string): Promise<ClusterCatalog>;
  /** Of a running read-write compute. */
  inventory(endpointId: string): Promise<ClusterInventory>;
  /** Of a running read-write compute. */
  upgradeInventory(endpointId: string): Promise<UpgradeInventory>;
  /**
   * Gives a cluster that was just upgraded the platform's objects and the owner privileges of its new version, and gives
   * the extensions of the old cluster back to their owners.
   */
  finishUpgrade(endpointId: string, fromPgVersion: number, extensions: UpgradeInventory['extensions']): Promise<void>;
  /** Analyzes the tables that lack statistics. Resolves to a note for each failure. */
  analyzeMissing(endpointId: string): Promise<readonly string[]>;
  /** What makes a database of a running compute anew, without its rows: SQL as pg_dump writes it, the same for the same. */
  schema(endpointId: string, database: string, signal?: AbortSignal): Promise<string>;
  /** The tables of a running compute's database. */
  tables(endpointId: string, database: string): Promise<readonly DescribedTable[]>;
  /** Has all sequences of a running compute's cluster go on so many steps further (postgres/sequence-steps.ts). */
  moveSequences(endpointId: string, steps: number): Promise<void>;
  /** Of a running compute. */
  roleLogin(endpointId: string, user: string, database: string): Promise<RoleLogin>;
  /** An opaque list of the pages that a running compute uses most. */
  hotPages(endpointId: string): Promise<string | undefined>;
  /** Has a compute that started cold fetch another compute's hot pages in the background. */
  prefetch(endpointId: string, hotPages: string): Promise<void>;
  /** Throws `bad-request` with the words of that version when it does not take one of them. */
  checkSettings(pgVersion: number, settings: PgSettings): Promise<void>;
  /** What databases of that version may have. */
  extensions(pgVersion: number): Promise<readonly Extension[]>;
  /** What computes of that version can preload. */
  preloadLibraries(pgVersion: number): Promise<readonly PreloadLibrary[]>;
}

/** Diff, merge and schema copy. All computes of one call must be reachable from one agent. */
export interface ComputeMerger {
  /** Tells how the rows of a running compute's cluster differ from those of another's. */
  compareRows(
    baseEndpointId: string,
    endpointId: string,
    comparison: RowComparison,
    reader: ComparisonReader,
  ): Promise<void>;
  /** How the schemas of a running compute's cluster differ from those of another's, object by object. */
  compareObjects(
    baseEndpointId: string,
    endpointId: string,
    comparison: SchemaComparison,
  ): Promise<readonly DatabaseObjects[]>;
  /** Brings into a cluster what differs between two others, database by database: all of it or nothing. The answers are in the order of `merges`. */
  mergeRows(endpointId: string, merges: readonly EndpointMerge[], end: MergeEnd): Promise<readonly MergeOutcome[]>;
  /** Whether a transaction of a running compute's cluster has been committed. */
  isCommitted(endpointId: string, xid: string): Promise<boolean>;
  /**
   * Starts two computes, has the second one's cluster, which is still the template's, get what the first one's has but for rows, and suspends it. Resolves to what it has then.
   * `withData` also copies rows, large objects, sequence values and subscriptions.
   */
  copySchema(from: ComputeSpec, to: ComputeSpec, withData?: boolean): Promise<ClusterCatalog>;
}

/** Of two clusters that nobody else uses. */
export interface SchemaComparison {
  /** Undefined: all. */
  readonly database?: string | undefined;
  /** What both come from; `either`: one of the two; undefined: they have nothing in common. */
  readonly origin: { readonly endpointId: string } | 'either' | undefined;
}

export interface EndpointMerge extends RowMerge {
  readonly baseEndpointId: string;
  readonly theirEndpointId: string;
}

/** The parts of a Postgres cluster that a diff of rows and schemas does not show. A fast-forward must not lose them. */
export interface ClusterInventory {
  /**
   * Roles, memberships, databases, settings and the objects that are not merged. Each key is a description for users,
   * and each value is a hash. Passwords and the LOGIN attribute are omitted.
   */
  readonly definitions: Readonly<Record<string, string>>;
  /** The databases that can be compared. */
  readonly databases: readonly {
    readonly name: string;
    readonly unloggedTables: readonly { readonly schema: string; readonly name: string }[];
  }[];
  readonly uncomparedRows: readonly UncomparedRows[];
  readonly logicalSlots: readonly string[];
  readonly enabledSubscriptions: readonly string[];
  readonly preparedTransactions: readonly string[];
  /** The process IDs of the clients whose open transaction has written. */
  readonly writerPids: readonly number[];
}

/** What prevents a major upgrade of a cluster, or does not survive it. */
export interface UpgradeInventory extends Pick<
  ClusterInventory,
  'logicalSlots' | 'enabledSubscriptions' | 'preparedTransactions'
> {
  /** They accept no connections, so they cannot be dumped. */
  readonly closedDatabases: readonly string[];
  readonly extensions: readonly { readonly name: string; readonly database: string; readonly owner: string }[];
  readonly unloggedTables: readonly string[];
  /** The settings of roles and databases. An agent of an earlier release omits this field and the following ones. */
  readonly settings?: readonly { readonly name: string; readonly value: string; readonly holders: readonly string[] }[];
  /** Each as `member in owner`. */
  readonly membersOfOwners?: readonly string[];
  /** Roles that are not project owners, but have CREATEROLE, or ADMIN on a role that has other members. */
  readonly otherRoleManagers?: readonly string[];
}

export interface UncomparedRows {
  readonly description: string;
  readonly databaseOid: number;
  /** Absent for a whole database. */
  readonly relfilenode?: number;
}
