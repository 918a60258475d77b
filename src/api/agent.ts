/**
 * The control plane's interface to the agent, the role that runs the computes of a host. Each caller depends only on
 * the part that it uses.
 *
 * Every method may reject with a StrataError. Calls for one endpoint are serialized, and calls for different endpoints
 * may overlap.
 */
import type { Follower, ReadCopyRows, SummarizeCopy } from './follow/follower.ts';
import type {
  ActivitySample,
  CatalogChange,
  CatalogSpec,
  ClusterCatalog,
  ComputeExitListener,
  ComputeNode,
  ComputeSpec,
  SqlAnswerer,
  StartedCompute,
} from './control.ts';
import type { PastQueries } from './history/past-queries.ts';
import type { ComputeMasker } from './masker/masker.ts';
import type { ImportedGrant } from './v2/imports.ts';
import type { PgSettings, TunedSetting } from './settings/endpoint-settings.ts';
import type { Extension } from './settings/extensions.ts';
import type { PlatformConfinement } from './settings/confinement.ts';
import type { HostCaches, HostMemory, StoppedBranch } from './settings/host-resources.ts';
import type { WriteRefusal } from './settings/quotas.ts';
import type { PreloadLibrary } from './settings/preload-libraries.ts';
import type {
  ComparedRange,
  ComparisonReader,
  LazyPages,
  MergeEnd,
  MergeOutcome,
  RowComparison,
  RowMerge,
  ShardChange,
  ShardResult,
} from './row-comparison.ts';
import type { ComputeShards } from './shards/service.ts';
import type { DatabaseObjects, DescribedTable } from './v2/diffs.ts';
import type { ScriptRunner } from './scripts/script-runner.ts';
import type { PgBuild, PgBuildName } from './settings/pg-builds.ts';
import type { Recording } from './v2/rehearsal/recordings.ts';
import type { RoleLogin, RunningCompute } from './wake.ts';

export interface Agent {
  readonly computes: ComputeLifecycle;
  readonly computeAdmin: ComputeAdmin;
  readonly computeFiles: ComputeFiles;
  readonly computeShards: ComputeShards;
  readonly merger: ComputeMerger;
  readonly masker: ComputeMasker;
  /**
   * Follows an outside Postgres by logical replication. It runs on the host of the compute that `spec.target` names.
   */
  readonly logicalFollower: Follower;
}

/** Starts, stops, configures and observes computes. */
export interface ComputeLifecycle {
  /**
   * Starts a compute. Resolves when it accepts connections, and the role and database changes in `spec.catalog` are
   * applied. Succeeds if the compute is already running.
   */
  start(spec: ComputeSpec): Promise<StartedCompute>;
  /** Returns the endpoint's compute, or undefined if it is not running, still starting or already stopping. */
  running(endpointId: string): RunningCompute | undefined;
  /** Publishes the list of a project's computes in the `compute_nodes` view of the given endpoints. */
  showNodes(endpointIds: readonly string[], nodes: readonly ComputeNode[]): void;
  /** Returns the running compute to which the Postgres process with this ID belongs. */
  computeOf(processId: number): RunningCompute | undefined;
  /** Shuts the compute down cleanly and keeps its cache. Succeeds if it is not running. */
  suspend(endpointId: string): Promise<void>;
  /**
   * Stops the compute immediately. `forget` also removes the endpoint's directory. Succeeds if the compute is not
   * running or is unknown. With `keepsUnlogged`, a compute that has unlogged relations shuts down cleanly instead.
   */
  kill(endpointId: string, forget: boolean, keepsUnlogged?: boolean): Promise<void>;
  /** Changes a running compute's settings. Resolves to whether any of them needs a restart. */
  configure(endpointId: string, settings: PgSettings): Promise<boolean>;
  /** Returns the memory settings of a running compute. Undefined if it is not running, or its agent is older. */
  tunedSettings(endpointId: string): Promise<readonly TunedSetting[] | undefined>;
  /** Makes a running compute send all its committed WAL to the safekeepers now, so that replicas receive it. */
  sendWal(endpointId: string): Promise<void>;
  /** With `jobsDatabase`, the sample includes pg_cron's jobs in that database, which needs a new session. */
  activity(endpointId: string, jobsDatabase?: string): Promise<ActivitySample>;
  /**
   * Makes an idle compute run its pending autovacuum work. `idleSinceMs` identifies the idle period, and the work is
   * started only once per period. Does not wait for the work, and resolves to true while it is still running.
   */
  maintain(endpointId: string, idleSinceMs: number): Promise<boolean>;
  /** Returns how much of the branch's WAL a running replica has not replayed yet. Undefined for any other compute. */
  replicaLagBytes(endpointId: string): Promise<number | undefined>;
  /** Returns the host's memory use. Called before each wake, so it must be cheap. */
  memory(): Promise<HostMemory>;
  /** Returns the level at which computes are confined. Undefined in a cluster in which no agent is up. */
  confinement(): PlatformConfinement | undefined;
  /** Tells a running compute that its branch has become production, or has ceased to be. */
  setProduction(endpointId: string, isProduction: boolean): Promise<void>;
  /**
   * Rejects the writes of a running primary at its quota, or allows them again. The refusal ends after five minutes
   * unless it is repeated, so that a lost call cannot leave it in force.
   */
  refuseWrites(endpointId: string, refusal: WriteRefusal | null): Promise<void>;
  /** Returns the size of a running primary's unlogged and temporary tables. */
  localBytes(endpointId: string): Promise<number>;
  /**
   * Announces that the compute's next suspend frees memory for production. The error of its sessions then names that
   * cause, and the suspend kills a Postgres that is slow to stop.
   */
  prepareEviction(endpointId: string): Promise<void>;
  /** Registers a listener that is called when a compute stops unexpectedly. */
  onExit(listener: ComputeExitListener): void;
  /**
   * Registers the handler for the requests that Strata's SQL functions send from inside a compute, to compare branches.
   */
  onQuestion(answerer: SqlAnswerer): void;
}

/**
 * Tells the cleanup of compute files whether the endpoint that owns them still exists. `live`: it exists. `deleted`:
 * its branch or project was deleted but can be recovered, so its log file is retained. `none`: it is permanently gone.
 */
export type FileOwner = { readonly kind: 'live'; readonly timelineId: string } | { readonly kind: 'deleted' | 'none' };

/** Manages the files that computes leave on a host: caches, sockets and logs. */
export interface ComputeFiles {
  /** The disk space of the endpoint's cache, including the WAL in it. */
  cacheBytes(endpointId: string): Promise<number>;
  /** Returns the disk use of all endpoints' caches together. */
  cacheUse(): Promise<HostCaches>;
  /** Lists the branches whose writes are rejected to keep disk space for production. It is cheap. */
  stoppedBranches(): readonly StoppedBranch[];
  /**
   * Discards the timeline's commits that are only on a compute's disk and have not reached the safekeepers, and its
   * unlogged rows that no suspend has stored. Use only if the timeline's branch is permanently deleted.
   */
  discardWal(timelineId: string): Promise<void>;
  /**
   * Removes the compute files that no future compute start can use. Resolves to false if it had to skip a deleted
   * endpoint whose compute is still stopping. With `changedIds`, it checks only those endpoints, the endpoints whose
   * computes have started or stopped since, and those that an earlier call could not finish.
   */
  removeUnused(ownerOf: (endpointId: string) => FileOwner, changedIds?: readonly string[]): Promise<boolean>;
  /**
   * Gives the kept cache of one stopped endpoint to another of the same timeline, whose next start is then warm. Absent
   * in a cluster, where that start can be on another host.
   */
  moveCache?(fromEndpointId: string, toEndpointId: string): void;
  /** Removes the shared page caches of a timeline that is being deleted and has no descendants. */
  discardBases(timelineId: string): Promise<void>;
  /** Removes the shared page caches of all projects except those in `projectIds`. */
  retainBases(projectIds: readonly string[]): Promise<void>;
}

/** SQL administration of one running compute, and what each Postgres version supports. */
export interface ComputeAdmin extends ScriptRunner, PastQueries {
  /** Applies the catalog changes in a running compute, and returns the resulting roles and databases. */
  applyCatalog(endpointId: string, catalog: CatalogSpec): Promise<ClusterCatalog>;
  /**
   * Changes a role or database in a running compute, and returns the resulting catalog. The change is durable when this
   * resolves. If Postgres rejects it, nothing changes, and the error has Postgres' reason and a hint. May overlap with
   * other calls for the endpoint.
   */
  changeCatalog(endpointId: string, change: CatalogChange): Promise<ClusterCatalog>;
  /** Returns the roles and databases of a running compute. */
  catalog(endpointId: string): Promise<ClusterCatalog>;
  /**
   * Returns a running primary's inventory: the roles, settings and other objects that a diff of rows and schemas does
   * not show.
   */
  inventory(endpointId: string): Promise<ClusterInventory>;
  /** Inspects a running primary for anything that prevents a major upgrade or does not survive it. */
  upgradeInventory(endpointId: string): Promise<UpgradeInventory>;
  /**
   * Completes a major upgrade on the compute of the upgraded Postgres cluster. Installs the platform's SQL objects, and
   * grants project owners their privileges for the new Postgres version. Also gives each of `extensions` the owner that
   * it had before the upgrade.
   */
  finishUpgrade(endpointId: string, fromPgVersion: number, extensions: UpgradeInventory['extensions']): Promise<void>;
  /** Runs ANALYZE on the tables that lack planner statistics. Resolves to a message for each failure. */
  analyzeMissing(endpointId: string): Promise<readonly string[]>;
  /** Returns the schema of a running compute's database as pg_dump writes it. Equal schemas give equal text. */
  schema(endpointId: string, database: string, signal?: AbortSignal): Promise<string>;
  /** The tables of a running compute's database. */
  tables(endpointId: string, database: string): Promise<readonly DescribedTable[]>;
  /** Resolves to whether each grant was applied in full (agent/imported-grants.ts). */
  applyGrants(endpointId: string, database: string, grants: readonly ImportedGrant[]): Promise<boolean[]>;
  /** Counts the rows of tables in a running primary, for a cutover (follow/physical/table-summaries.ts). */
  summarizeTables(endpointId: string, ...request: Parameters<SummarizeCopy>): ReturnType<SummarizeCopy>;
  /** Reads the rows that a physically followed source has deleted after the cutover. */
  readRowsAt(endpointId: string, ...request: Parameters<ReadCopyRows>): ReturnType<ReadCopyRows>;
  /**
   * Advances all sequences of a running compute, so that they do not generate the same values as another branch's. The
   * distance is `steps` times 100,000 or 1,000,000 values (postgres/sequence-steps.ts).
   */
  moveSequences(endpointId: string, steps: number): Promise<void>;
  /** Reads the data needed to authenticate a role from a running compute's catalogs. */
  roleLogin(endpointId: string, user: string, database: string): Promise<RoleLogin>;
  /**
   * Returns an opaque list of the pages that a running compute uses most. Pass it to `prefetch` to warm another
   * compute's cache.
   */
  hotPages(endpointId: string): Promise<string | undefined>;
  /** Makes a compute that started with an empty cache fetch another compute's hot pages in the background. */
  prefetch(endpointId: string, hotPages: string): Promise<void>;
  /** Ends the users' sessions of a running primary, and records the statements and locks of all later ones. */
  startRecording(endpointId: string, rollsBackPrepared: boolean): Promise<void>;
  /** Ends the users' sessions and the recording, and returns its report. */
  finishRecording(endpointId: string): Promise<Recording>;
  /**
   * Describes a database's logged tables, and may analyze some. `rehearsed` has the sizes of the tables that a
   * recording has read. The previous release lacks this method.
   */
  productionTables(
    endpointId: string,
    database: string,
    rehearsed: Readonly<Record<string, number>>,
  ): Promise<ProductionTables>;
  /** Throws `bad-request` with Postgres' own message if this version rejects one of the settings. */
  checkSettings(pgVersion: number, settings: PgSettings, pgBuild?: PgBuildName): Promise<void>;
  /** Replaces the platform's stored list of allowed extensions, also in running computes. */
  allowExtensions(names: readonly string[]): Promise<void>;
  /** Lists the extensions available for this Postgres version. */
  extensions(pgVersion: number, pgBuild?: PgBuildName): Promise<readonly Extension[]>;
  /** The first call for a Postgres version takes about a second. */
  icuCollations(pgVersion: number, pgBuild?: PgBuildName): Promise<IcuCollations>;
  /** Lists the libraries that computes of this Postgres version can preload. */
  preloadLibraries(pgVersion: number, pgBuild?: PgBuildName): Promise<readonly PreloadLibrary[]>;
  /**
   * Lists the Postgres builds of one major or, for null, of all. `ownDirs` are further bin directories to look in. With
   * `needsAllHosts`, the list is empty unless every agent of a cluster answers.
   */
  builds(pgVersion: number | null, ownDirs: readonly string[], needsAllHosts?: boolean): Promise<readonly PgBuild[]>;
  /** Returns what the data of a running primary needs, but its build lacks. */
  buildObstacles(endpointId: string, differences: BuildDifferences): Promise<readonly string[]>;
  /** Rebuilds the indexes that another build has written and that a primary's build would misread. Returns notes. */
  rebuildIndexes(endpointId: string, differences: BuildDifferences): Promise<readonly string[]>;
}

/** How the build that runs a cluster differs from the build that wrote it. */
export interface BuildDifferences {
  readonly lacksIcu: boolean;
  readonly losesLz4: boolean;
  readonly changesIcu: boolean;
  /** True if only the earlier build deduplicates B-tree indexes on bpchar. */
  readonly changesBpchar: boolean;
}

/** The version of each predefined ICU collation of a Postgres build, by its name. Empty for a build without ICU. */
export type IcuCollations = Readonly<Record<string, string>>;

/**
 * Diffs, merges and schema copies between running computes. The agent that executes a call must be able to connect to
 * every compute that the call names.
 */
export interface ComputeMerger {
  /**
   * Reports to `reader` how the rows of two running computes differ. If a database has several shards in either state,
   * the two computes are the home shards, and `ranges` covers all buckets of that database in ascending order.
   */
  compareRows(
    baseEndpointId: string,
    endpointId: string,
    comparison: RowComparison,
    reader: ComparisonReader,
    ranges?: readonly ComparedRange<string>[],
  ): Promise<void>;
  /** Returns how the schemas of two running computes differ, object by object. */
  compareObjects(
    baseEndpointId: string,
    endpointId: string,
    comparison: SchemaComparison,
  ): Promise<readonly DatabaseObjects[]>;
  /**
   * Applies a merge to the target compute `endpointId`, atomically across its databases. Each entry of `merges` names a
   * database, and the computes of the merge base and the source branch. The outcomes are in the order of `merges`.
   */
  mergeRows(endpointId: string, merges: readonly EndpointMerge[], end: MergeEnd): Promise<readonly MergeOutcome[]>;
  /**
   * On a shard other than the home shard: repeats the schema change of a merge, and prepares it for the two-phase
   * commit `name`. Rolls it back instead if there is no `name`, or if it causes conflicts.
   */
  repeatMerge(endpointId: string, change: ShardChange, name: string | undefined): Promise<ShardResult>;
  /** Returns whether a transaction of a running compute has committed. */
  isCommitted(endpointId: string, xid: string): Promise<boolean>;
  /**
   * Copies the schema of the compute `from` into the compute `to`, whose Postgres cluster must still be an unused copy
   * of the template. Starts both computes first, and suspends `to` at the end. Resolves to the roles and databases that
   * `to` then has. `withData` also copies rows, large objects, sequence values and subscriptions. `withHistory` copies
   * only the rows in which migration tools record their migrations.
   */
  copySchema(from: ComputeSpec, to: ComputeSpec, withData?: boolean, withHistory?: boolean): Promise<ClusterCatalog>;
  /** Like `copySchema`, but copies only the contents of these databases' unlogged tables and sequences. */
  copyUnlogged(from: ComputeSpec, to: ComputeSpec, databases: readonly string[]): Promise<void>;
}

/** Options for comparing the schemas of two computes. No client may be using either compute. */
export interface SchemaComparison {
  /** The database to compare. Undefined means all databases. */
  readonly database?: string | undefined;
  /**
   * The compute that serves the common ancestor of the two branch states being compared. `either` means that one of the
   * two states is itself an ancestor of the other. Undefined means that they have no common ancestor.
   */
  readonly origin: { readonly endpointId: string } | 'either' | undefined;
  /** The pages that differ between the two states. Without them, the whole schemas are read. */
  readonly pages?: LazyPages | undefined;
}

export interface EndpointMerge extends RowMerge {
  readonly baseEndpointId: string;
  readonly theirEndpointId: string;
}

/**
 * Describes the parts of a Postgres cluster that a diff of rows and schemas does not show. A fast-forward replaces the
 * target's whole cluster, so it must check that none of these parts would be lost.
 */
export interface ClusterInventory {
  /**
   * Hashes of the definitions that a merge does not copy: roles, memberships, databases, settings and some kinds of
   * schema objects. Each key is a human-readable description of one definition. The hashes exclude passwords and the
   * LOGIN attribute.
   */
  readonly definitions: Readonly<Record<string, string>>;
  /**
   * The databases whose contents a diff can compare. Databases that accept no connections or use the SQL_ASCII encoding
   * are omitted.
   */
  readonly databases: readonly {
    readonly name: string;
    /** An agent of the previous release reports neither `columns`, which have their types, nor `isEmpty`. */
    readonly unloggedTables: readonly {
      readonly schema: string;
      readonly name: string;
      readonly columns?: readonly string[];
      readonly isEmpty?: boolean;
    }[];
    readonly hasUnloggedSequences?: boolean;
  }[];
  readonly uncomparedRows: readonly UncomparedRows[];
  /** The names of the databases that store a password for another server. */
  readonly databasesWithSecrets?: readonly string[];
  readonly logicalSlots: readonly string[];
  readonly enabledSubscriptions: readonly string[];
  readonly preparedTransactions: readonly string[];
  /** The backend process IDs of the client sessions whose open transaction has modified data. */
  readonly writerPids: readonly number[];
}

/** The objects of a Postgres cluster that prevent a major version upgrade, or that the upgrade would lose. */
export interface UpgradeInventory extends Pick<
  ClusterInventory,
  'logicalSlots' | 'enabledSubscriptions' | 'preparedTransactions'
> {
  /** Databases that accept no connections, and so cannot be dumped. */
  readonly closedDatabases: readonly string[];
  readonly extensions: readonly { readonly name: string; readonly database: string; readonly owner: string }[];
  readonly unloggedTables: readonly string[];
  /** The Postgres settings that are set on roles and databases. */
  readonly settings: readonly { readonly name: string; readonly value: string; readonly holders: readonly string[] }[];
  /**
   * Lists the Postgres roles that are members of a project owner role. Each entry has the form `MEMBER in OWNER`, with
   * the names of the two roles.
   */
  readonly membersOfOwners: readonly string[];
  /**
   * The Postgres roles that can manage other roles without being project owners. They have CREATEROLE, or the ADMIN
   * option on a role that has other members.
   */
  readonly otherRoleManagers: readonly string[];
}

export interface UncomparedRows {
  readonly description: string;
  readonly databaseOid: number;
  /**
   * The file number of the relation whose rows a diff cannot compare. Absent if the diff cannot compare any rows of the
   * database.
   */
  readonly relfilenode?: number;
}

/** A database's tables, by their names in a recording. */
export type ProductionTables = Readonly<Record<string, ProductionTable>>;

interface ProductionTable {
  readonly names: readonly [schema: string, name: string];
  /** Without generated columns. */
  readonly columns: readonly string[];
  /** The tables that its foreign keys reference. */
  readonly references: readonly string[];
  readonly bytes: number;
  /** The size without dead space. It is estimated only if the rehearsed table is far smaller than `bytes`. */
  readonly liveBytes?: number;
}
