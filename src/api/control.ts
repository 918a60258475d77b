/**
 * The control plane's interfaces: its dependencies (`Storage` here, and computes in agent.ts), and the file through
 * which the command line finds a running platform (`PlatformFile`). Its interface for the proxy is in wake.ts. The
 * public HTTP API is Neon's API v2.
 *
 * IDs: projectId is `adj-noun-12345678`, branchId is `br-…`, and endpointId is `ep-…`. tenantId and timelineId are 32
 * lower-case hex digits.
 *
 * Every method may reject with a StrataError. Callers retry `unavailable` and `timeout` where that can help.
 */
import type { ConfinementOptions } from './settings/confinement.ts';
import { StrataError } from '../base/errors.ts';
import type { StoreAccess } from '../base/store-access.ts';
import type { StorageRoute } from './cluster/attachments.ts';
import type { UnloggedOrigin } from './files/saved-unlogged.ts';
import type { Follower, FollowMethod } from './follow/follower.ts';
import type { SourceState } from './follow/source-state.ts';
import type { CommitReader } from './history/commits.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { PgSettings } from './settings/endpoint-settings.ts';
import type { CommitPoint } from './row-comparison.ts';
import type {
  ChangesPage,
  ChangedRows,
  ChangedRowsRequest,
  ChangesRequest,
  ImportableCluster,
  ObjectStoreStatus,
  TimelineSizes,
} from './pageserver.ts';
import type { WriteRefusal } from './settings/quotas.ts';
import type { UploadDelay } from './settings/upload-delay.ts';
import type { ShardSpec } from './shards/layout.ts';
import type { RunningCompute } from './wake.ts';
import type { TimelineTokens } from '../base/trust/credentials.ts';
import type { ByteProgress } from '../base/format.ts';
import type { PgBuildName } from './settings/pg-builds.ts';
import type { TimelineUpgrades } from './upgrade/timelines.ts';
import type { SafekeeperChange, RebuildReport, SafekeeperList } from './v2/safekeepers.ts';

/** A point in history: the state of a timeline with every record that ends at or before `lsn`. */
export interface BranchPoint {
  readonly timelineId: string;
  readonly lsn: Lsn;
}

export interface NewTimeline {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly pgVersion: number;
  readonly ancestor: BranchPoint;
}

export interface NewImport {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly pgVersion: number;
  readonly dataDirectory: string;
}

export interface TimelineStatus {
  /**
   * The start of the retained history, in the timeline or its ancestors. Every LSN in [oldestLsn, newestLsn] can be
   * read.
   */
  readonly oldestLsn: Lsn;
  /**
   * The time that corresponds to `oldestLsn`, in milliseconds since 1970. Present if older history has been removed.
   */
  readonly oldestTimeMs?: number;
  /** The last LSN that the pageserver has ingested. */
  readonly newestLsn: Lsn;
  /** The size of the timeline's own history. Inherited history counts towards its ancestor. */
  readonly storedBytes: number;
  /**
   * The size of all databases at the branch's head. Absent if the size is not already known and would have to be
   * computed.
   */
  readonly logicalSizeBytes?: number;
}

/** A timeline that a storage service has, whether or not the metadata knows it. */
export interface StoredTimeline {
  readonly timelineId: string;
  /** True for a template, the fresh cluster from which projects branch. */
  readonly isTemplate: boolean;
  /** The services that have the timeline, such as `pageserver` and `safekeeper 1`. */
  readonly places: readonly string[];
  /** Why the timeline cannot be read, or has stopped ingesting. */
  readonly failure?: string;
  /**
   * One entry for each reachable safekeeper whose copy of the timeline's WAL is missing, corrupt or unwritable,
   * although it should be complete.
   */
  readonly logFaults: readonly LogFault[];
}

export interface LogFault {
  readonly safekeeper: number;
  /**
   * The safekeeper's problem with its copy of the timeline's WAL. `refused` means that the copy is intact but cannot be
   * written to.
   */
  readonly kind: 'missing' | 'damaged' | 'refused';
  readonly reason?: string;
}

/** All timelines on the storage services that responded. */
export interface StoredTimelines {
  readonly timelines: readonly StoredTimeline[];
  /** The error message of each storage service that did not respond, by service name. */
  readonly silent: ReadonlyMap<string, string>;
  readonly safekeeperCount: number;
}

/** The control plane's interface to storage: the safekeepers and the pageserver. */
export interface Storage {
  /**
   * Major version upgrades of timelines. Absent in a multi-host cluster, because an upgrade runs a project's Postgres
   * on a host that has storage credentials. A multi-host cluster never runs Postgres on such a host.
   */
  readonly upgrades?: TimelineUpgrades | undefined;
  /** Follows a source by physical replication, which needs no compute. */
  readonly physicalFollower: Follower;
  /** Lists and finds commits. */
  readonly commits: CommitReader;
  /** Lists the timelines on all storage services. Never rejects, and does not wait long for any service. */
  listTimelines(): Promise<StoredTimelines>;
  /**
   * Returns the template from which new projects of this Postgres version branch. The first call creates it, which is
   * slow.
   */
  ensureTemplate(pgVersion: number, pgBuild: PgBuildName): Promise<BranchPoint>;
  /**
   * Creates a branch's timeline, which is durable when this resolves. Idempotent: succeeds if the timeline exists with
   * the same ancestor.
   */
  createTimeline(timeline: NewTimeline): Promise<void>;
  /**
   * Describes the cluster in a data directory. Throws `bad-request`, with the reason and a hint, if it cannot be
   * imported.
   */
  inspectImport(dataDirectory: string): Promise<ImportableCluster>;
  /**
   * Creates a timeline without an ancestor from a stopped cluster's data directory. This can take long. Resolves to the
   * timeline's first LSN once it is durable.
   */
  importTimeline(timeline: NewImport): Promise<Lsn>;
  /** Cancels the import of a timeline, so that its pending `importTimeline` call rejects. */
  cancelImport(timelineId: string): Promise<void>;
  /** Returns the progress of a timeline's import, or undefined if the timeline is not being imported. */
  importProgress(timelineId: string): Promise<ByteProgress | undefined>;
  /** Deletes a timeline. Succeeds if the timeline does not exist. Rejects with `conflict` if it has children. */
  deleteTimeline(tenantId: string, timelineId: string): Promise<void>;
  /**
   * Returns whether a hot standby can start on the timeline. That requires a checkpoint that a primary wrote on this
   * timeline, within the retained history and after any rebuild of lost WAL.
   */
  canBeFollowed(timelineId: string): Promise<boolean>;
  /** Returns an LSN that covers every commit acknowledged before the call, and that the pageserver has ingested. */
  headLsn(timelineId: string): Promise<Lsn>;
  /**
   * Returns a function that tells how many bytes of WAL before `lsn` the object store lacks. The default is the
   * timeline's present end.
   */
  trackUpload?(timeline: { tenantId: string; timelineId: string }, lsn?: Lsn): Promise<() => Promise<number>>;
  /**
   * Fences a timeline whose computes were stopped. When this resolves, the pageserver has all their commits, and a
   * primary on an unreachable host can no longer commit.
   */
  endWrites(timelineId: string): Promise<void>;
  /**
   * Returns the end of the last complete record at or before `lsn`. The caller must have checked that `lsn` is in the
   * timeline's range.
   */
  resolveLsn(timelineId: string, lsn: Lsn): Promise<Lsn>;
  /**
   * Converts a time to an LSN within the ingested WAL. The state at that LSN has every commit acknowledged by that
   * time, and no later commit. The time is in microseconds since 1970, as in commit records. The LSN can lie in an
   * ancestor timeline. Throws `history-gone`, with the available range, if that state is no longer retained.
   *
   * By default, the LSN is the end of the last included commit. With `includesPrepared`, it is just before the next
   * commit, so the state also has every transaction that was prepared by that time.
   */
  lsnForTimestamp(timelineId: string, timestampUs: number, includesPrepared?: boolean): Promise<Lsn>;
  /**
   * Returns the time of the latest commit at or before `lsn`, including ancestors, in microseconds since 1970. Returns
   * undefined if none is known.
   */
  timestampOfLsn(timelineId: string, lsn: Lsn): Promise<number | undefined>;
  status(timelineId: string): Promise<TimelineStatus>;
  /**
   * Returns the sizes of these timelines. Timelines that storage does not have are omitted. With `skipsSharing`,
   * `sharedBytes` is 0, and the cost does not grow with a timeline's changes.
   */
  sizes(timelineIds: readonly string[], skipsSharing?: boolean): Promise<readonly TimelineSizes[]>;
  /** Returns the status of uploads to the object store, or undefined if there is no object store. */
  objectStore(): Promise<ObjectStoreStatus | undefined>;
  /** Returns undefined if continuous upload is off. */
  uploadDelay?(): Promise<UploadDelay | undefined>;
  /**
   * Uploads the metadata now, if continuous upload is on. Returns false if the changes so far are not in the object
   * store within the timeout.
   */
  storeMetadata?(timeoutMs: number): Promise<boolean>;
  /**
   * Lists the blocks that changed between two ingested LSNs, as one page of a paginated result. Throws `history-gone`
   * if either LSN is no longer retained.
   */
  changes(request: ChangesRequest): Promise<ChangesPage>;
  /** Returns the rows of a table that differ between two LSNs. */
  changedRows(request: ChangedRowsRequest): Promise<ChangedRows>;
  /**
   * Returns the end of the last commit at or before `lsn`. The search goes back only a limited distance in the WAL, and
   * returns `lsn` itself if it finds no commit.
   */
  lastCommitLsn(timelineId: string, lsn: Lsn): Promise<Lsn>;
  /** Returns the last LSN of the history that `a` and `b` share. Each is a timeline and an LSN in it. */
  commonLsn(a: BranchPoint, b: BranchPoint): Promise<Lsn>;
  /**
   * Returns an LSN that precedes every write of the transactions that are open at `point` and might still commit in its
   * timeline. Throws `history-gone` if that LSN is no longer retained.
   */
  openSince(point: BranchPoint): Promise<Lsn>;
  /**
   * Finds the commit records of the transactions `xids`. Searches only the WAL after `point`, and only the timeline's
   * own WAL, not its ancestors'. Returns an empty map if any of the records is missing.
   */
  findCommits(point: BranchPoint, xids: readonly string[]): Promise<ReadonlyMap<string, CommitPoint>>;
  /**
   * Garbage-collects the project's history that can no longer be read. Throws `unavailable` shortly after the
   * pageserver has restarted or the project has moved, until readers have had time to renew their leases.
   */
  collectGarbage(tenantId: string): Promise<void>;
  /**
   * Sets the retention period for all branches of a project. An unsupported period is rounded to the nearest supported
   * one.
   */
  setRetention(tenantId: string, retentionSeconds: number): Promise<void>;
}

export interface RoleSpec {
  readonly name: string;
  /**
   * The verifier as in pg_authid: `SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>`. Empty means no password.
   */
  readonly scramVerifier: string;
}

/**
 * The changes to roles and databases that the control plane has accepted, but that may not have been applied in
 * Postgres yet. Applying them does not touch other roles and databases, and does not recreate those that a user has
 * dropped.
 */
export interface CatalogSpec {
  /**
   * The project's first role and database. If the Postgres cluster is still an unused copy of the template, the
   * template's role and database are renamed to these.
   */
  readonly first?: { readonly role: RoleSpec; readonly databaseName: string };
  /** Postgres roles whose passwords must be set. A role that no longer exists is skipped. */
  readonly passwords: readonly RoleSpec[];
  /**
   * If present, only these Postgres roles are allowed to log in. Set only for a compute that serves a past state of a
   * branch.
   */
  readonly logins?: readonly string[];
  /** If present, these credentials are replaced. Only the roles in `passwords` keep theirs. */
  readonly inheritedSecrets?: InheritedSecrets;
  /**
   * Set if the inherited passwords are all that differs from the metadata. The first client of a new branch waits for
   * the start, which then only replaces them.
   */
  readonly isPasswordsOnly?: true;
  /** Set to delete the planner's samples of credentials too, which `all` implies. That opens every database. */
  readonly removesSamples?: true;
}

/**
 * Selects which credentials to replace among those that a branch inherited from another. `passwords` means the
 * passwords of Postgres roles. `all` also includes the passwords stored for connecting to other servers.
 */
export type InheritedSecrets = 'passwords' | 'all';

/** The result of replacing inherited credentials. */
export interface Isolation {
  /** From this LSN on, the Postgres cluster no longer has the inherited credentials that were replaced. */
  readonly lsn: Lsn;
  /** Empty. A control plane of the previous release reads this list during the upgrade of a cluster. */
  readonly passwords: readonly never[];
}

/** The roles and databases of a Postgres cluster, whether they were created through the API or with SQL. */
export interface ClusterCatalog {
  /** All Postgres roles except the predefined ones and those that Strata itself uses. */
  readonly roles: readonly ClusterRole[];
  /**
   * The databases that accept connections, with the default one first. A database without `ownerName` belongs to the
   * platform.
   */
  readonly databases: readonly { readonly name: string; readonly oid?: number; readonly ownerName?: string }[];
  /** Present in the result of a `CatalogSpec` with `inheritedSecrets`. */
  readonly isolation?: Isolation;
  /** Set if `roles` and `databases` are empty because `isPasswordsOnly` has saved reading them. */
  readonly isUnread?: true;
  /** Present only in the result of a plain read, so that a start does not wait for it. */
  readonly subscriptions?: readonly SubscriptionSlot[];
}

/** A subscription, and the replication slot that it uses on its publisher. */
export interface SubscriptionSlot {
  readonly database: string;
  readonly name: string;
  /** A hash of the connection string without its passwords. */
  readonly publisher: string;
  readonly slot: string | null;
}

export interface ClusterRole extends RoleSpec {
  /** Set if the role cannot log in. */
  readonly cannotLogIn?: true;
}

/** One change to a cluster's roles or databases, equivalent to an SQL statement. */
export type CatalogChange =
  /** Creates a role with a project owner's privileges. */
  | { readonly kind: 'create-role'; readonly role: ClusterRole }
  | { readonly kind: 'drop-role'; readonly name: string }
  | { readonly kind: 'create-database'; readonly name: string; readonly ownerName: string }
  | {
      readonly kind: 'change-database';
      readonly name: string;
      readonly newName?: string | undefined;
      readonly ownerName?: string | undefined;
    }
  | { readonly kind: 'drop-database'; readonly name: string };

export interface ComputeSpec {
  readonly endpointId: string;
  /** The IP address on this machine that is dedicated to the endpoint, if it has one. */
  readonly address?: string;
  /**
   * Identifies the read-only endpoint whose load this compute shares as an additional replica. Absent for any other
   * compute. Clients can also reach this compute under that endpoint's host names and address.
   */
  readonly replicaOf?: Pick<ComputeSpec, 'endpointId' | 'address'>;
  readonly projectId: string;
  readonly branchId: string;
  readonly tenantId: string;
  readonly timelineId: string;
  /**
   * The tokens for accessing the timeline. Including them saves an agent on another host a request to the control
   * plane. If absent, the agent requests them.
   */
  readonly tokens?: TimelineTokens;
  /** The pageserver and the safekeeper group that store the project. Present only in a multi-host cluster. */
  readonly route?: StorageRoute;
  readonly pgVersion: number;
  /** Absent for the host's fallback build. */
  readonly pgBuild?: string;
  /** The names of the libraries to preload. Those that the build lacks are skipped. */
  readonly preloadLibraries?: readonly string[];
  /**
   * Postgres settings for this compute, already validated. They override the defaults that Strata gives all computes.
   */
  readonly pgSettings?: PgSettings;
  /**
   * The largest size, in compute units, that the endpoint's compute may have. A query that needs more memory than this
   * size has fails.
   */
  readonly greatestCu?: number;
  /** The smallest size that the endpoint's compute may have. */
  readonly leastCu?: number;
  /**
   * Present if the shared buffers and the number of worker processes follow the compute (compute/tuning/). Absent for
   * an internal branch, which must not take the budget of endpoints.
   */
  readonly isTuned?: true;
  /** Whether the branch is production (control/core/production.ts). If absent, the compute counts as production. */
  readonly isProduction?: boolean;
  /**
   * The cached pages that the compute may share (control/access/cache-sharing.ts). If absent, the compute uses no base
   * and borrows no pages.
   */
  readonly sharing?: CacheSharing | undefined;
  /** Present if a quota keeps the primary's clients from writing. */
  readonly writeRefusal?: WriteRefusal;
  /** True if the project has logical replication enabled, and otherwise absent. */
  readonly hasLogicalReplication?: true;
  /**
   * Changes to roles and databases to apply before `start` resolves. Present if Postgres may not have these changes
   * yet, or if the control plane has never read its roles and databases.
   */
  readonly catalog?: CatalogSpec;
  /**
   * Present if the Postgres cluster was imported and its adoption may not have finished. `catalog` is then present too.
   * Adoption creates Strata's role, sets up the project owner's privileges and object ownership, and demotes every
   * other superuser.
   */
  readonly adoption?: SourceState & { readonly owner: RoleSpec };
  /**
   * Present at the first start of a Postgres cluster that was copied from another. The copy's logical replication
   * subscriptions must be disabled before anything can connect, because the original cluster still uses them.
   */
  readonly disableSubscriptions?: true;
  /** Present if disabled subscriptions may name the slots of another branch. They must name one of these, or none. */
  readonly ownSlots?: readonly SubscriptionSlot[];
  /** Where the WAL ended in the last recovery from the object store. Earlier logical slots must be invalidated. */
  readonly recoveredLsn?: Lsn;
  /**
   * The replication method by which this branch's data may have been followed. Present at the first start of each
   * branch in a project that has followed a source by this method, and at the first start of a followed branch after
   * `follow stop`. Never present for the followed branch's own primary. If the Postgres cluster is still set up for
   * following, the compute must turn it into an ordinary cluster before any client connects. Otherwise, it must do
   * nothing.
   */
  readonly leavesFollow?: FollowMethod;
  /** Set if the table of logical following stays, because masking or the history reads it. */
  readonly keepsFollowState?: true;
  /** Set if a followed source has created pg_stat_statements, in the databases and the schema of its choice. */
  readonly hasStatementStatistics?: true;
  /** The lowest epoch of transaction IDs in which the primary of a logical copy may run. */
  readonly xidEpochMin?: number;
  /**
   * Present if this Postgres cluster is a copy whose sequences must not generate the same values as the original's.
   * Each sequence then skips ahead by this many steps. A step is a fixed number of sequence values
   * (postgres/sequence-steps.ts).
   */
  readonly sequenceSteps?: number;
  /**
   * Present if the compute must roll back half-finished changes when it starts. These are changes that span several
   * databases and have committed in only some of them (postgres/joint-commit.ts).
   */
  readonly undoesJointCommits?: true;
  /** Present for an internal copy that rolls back users' prepared transactions. Their locks would never be released. */
  readonly rollsBackPrepared?: true;
  /** Present for the first start of a copy that replaces a stopped branch. */
  readonly unloggedFrom?: UnloggedOrigin;
  /**
   * Present if no client will connect to this compute. Prewarming its cache is then skipped
   * (compute/pgdata/warm-pages.ts).
   */
  readonly hasNoClients?: true;
  /** Present if a copy is filling the databases, so that the start must create no extension in them. */
  readonly isCopyTarget?: true;
  /** Present if Postgres must not connect to other servers (compute/shim/privileges/outgoing.c). */
  readonly isIsolated?: true;
  /**
   * Present for a hot standby, which follows the branch's primary. The fields of this spec that modify the Postgres
   * cluster, such as `catalog`, do not apply to a standby.
   */
  readonly readOnly?: true;
  /**
   * Present for a hot standby that serves a fixed past state of the branch. Transactions that were prepared in that
   * state never finish on such a standby, so it need not acquire their locks.
   */
  readonly isPointInTime?: true;
  /**
   * The shard that the compute serves. Present for every primary and replica of a sharded branch, including those of
   * the home shard.
   */
  readonly shard?: ShardSpec;
  /** The timelines of the branch's other shards, so that a cluster can spread the shards over its hosts. */
  readonly otherShardTimelineIds?: readonly string[];
}

export interface CacheSharing {
  /** Computes share bases only within one project and one group. It consists of letters, digits and hyphens. */
  readonly group: string;
  /** The endpoints whose files the compute may read to borrow pages. */
  readonly lenderEndpointIds: readonly string[];
}

/**
 * The result of adoption: the first start of an imported Postgres cluster, during which Strata's role becomes the only
 * superuser.
 */
export interface AdoptionReport {
  /** Notes for the user about how the imported cluster differs from the original. */
  readonly notes: readonly string[];
}

export interface StartedCompute extends RunningCompute {
  /** True if the compute's host has not cached any of the compute's pages yet. */
  readonly isCold?: boolean;
  /** The Postgres cluster's roles and databases after the start. Present if the ComputeSpec had `catalog`. */
  readonly catalog?: ClusterCatalog;
  /**
   * The result of adopting an imported Postgres cluster, which makes Strata's role its only superuser. Present if the
   * ComputeSpec had `adoption`.
   */
  readonly adoption?: AdoptionReport;
  /**
   * The names of the subscriptions that were disabled when the compute started. Present if the ComputeSpec had
   * `disableSubscriptions`.
   */
  readonly disabledSubscriptions?: readonly string[];
  /** Present if the start has applied `ownSlots`. An agent of the previous release ignores them. */
  readonly hasOwnSlots?: true;
}

/** A snapshot of a compute's activity, used to decide whether to suspend it. */
export interface ActivitySample {
  /**
   * Client connections, including idle and replication ones, and jobs that run for users. The platform's own sessions
   * do not count.
   */
  readonly clientCount: number;
  /** Whether a client's query is running. */
  readonly isRunningQuery?: boolean;
  /** The names of the enabled subscriptions, sorted, whether or not their publishers are reachable. */
  readonly subscriptionNames: readonly string[];
  readonly autovacuumWorkerCount: number;
  /** A primary's flush LSN, or a replica's replay LSN. */
  readonly lsn?: string;
  /**
   * Some clients connect and disconnect between two activity samples. This is the last time that such a client was
   * detected, in milliseconds since 1970. Absent if there was none.
   */
  readonly lastVisitMs?: number;
  /** Present on request. */
  readonly jobs?: DueJobs;
  /** Set while a suspend could lose the unlogged rows: the disk is full, or a cluster's storage accepts no WAL. */
  readonly hasUnstorableRows?: true;
}

/** When the active jobs of pg_cron are due. */
export interface DueJobs {
  /** The time until the next minute in which a job may run. Absent if there is none. */
  readonly nextInMs?: number;
  /** True if a job was due in the last seconds, and may not have a process yet. */
  readonly isStarting?: boolean;
  /** True if a job repeats every few seconds. */
  readonly hasInterval?: boolean;
}

/** A project's compute, as a row of the view neon_local_pg.compute_nodes. */
export interface ComputeNode {
  readonly endpoint: string;
  readonly branch: string;
  readonly kind: 'read_write' | 'read_only';
  readonly state: string;
  readonly size: string;
  readonly address: string | null;
  readonly started: string | null;
  readonly last_active: string | null;
  /** A primary's flush LSN, or a replica's replay LSN, when last sampled. */
  readonly lsn: string | null;
}

/**
 * Increment this with every change to owner privileges (compute/admin/owner-privileges.ts), or to the platform's
 * objects in each database (compute/pgdata/compute-nodes.sql, branch-functions.sql). Clusters with an earlier
 * revision are updated at their next start.
 */
export const PRIVILEGES_REVISION = 6;

/**
 * A request to compare branches, which one of Strata's SQL functions sends from inside a compute
 * (compute/admin/branch-functions.sql).
 */
export interface SqlQuestion {
  readonly kind: 'tables' | 'rows' | 'schema';
  readonly database: string;
  /** The name or ID of the branch to compare. Null means the branch on which the SQL function was called. */
  readonly branch: string | null;
  /** The branch to compare with. Null means the state at which `branch` was created. */
  readonly base: string | null;
  readonly table?: string | null;
  readonly max_rows?: number | null;
}

/** A request for the rows of the view `compute_nodes`. */
export interface NodesQuestion {
  readonly kind: 'nodes';
}

export interface SqlAnswer {
  readonly rows: readonly object[];
  /** Messages for the user who called one of Strata's SQL functions to compare branches. */
  readonly notes: readonly string[];
}

/** The maximum size of an `SqlAnswer` as JSON. A SQL function reads no more than this. */
export const ANSWER_BYTES_MAX = 50_000_000;

export function answerTooLarge(): StrataError {
  return new StrataError('bad-request', `the result exceeds ${ANSWER_BYTES_MAX / 1e6} MB: request fewer rows`);
}

export type SqlAnswerer = (
  endpointId: string,
  question: SqlQuestion | NodesQuestion,
  signal: AbortSignal,
) => Promise<SqlAnswer>;

/** The exit reason of a compute begins with this text if the agent killed it because Postgres hung. */
export const HUNG_REASON = 'Postgres hung';
/** The exit reason of a compute begins with this text if the agent killed it to free memory. */
export const MEMORY_REASON = 'the host ran short of memory';

export type ComputeExitListener = (endpointId: string, reason: string) => void;

export interface SafekeeperAdmin {
  list(): Promise<SafekeeperList>;
  /**
   * Begins a membership change, and returns the IDs of the resulting members. Throws `conflict` if another change is in
   * progress, and `bad-request` for an invalid one.
   */
  change(change: SafekeeperChange): Promise<readonly number[]>;
  /** Reverts the membership change in progress. Throws `conflict` if there is none. */
  cancel(): Promise<void>;
  /**
   * Gives up on the unreachable safekeepers `ids`, and rebuilds the WAL of each timeline that a majority of the
   * safekeepers has lost. If `acceptsLoss` is false, changes nothing and only reports what the rebuild would do. Throws
   * `bad-request` for invalid IDs, `conflict` if the safekeepers are reachable or nothing is lost, and `unavailable` if
   * other safekeepers do not respond either.
   */
  rebuild(ids: readonly number[], acceptsLoss: boolean): Promise<RebuildReport>;
}

/** `<data-dir>/platform.json`, written when the platform is ready and removed when it stops. */
export interface PlatformFile {
  readonly pid: number;
  readonly host: string;
  readonly httpPort: number;
  readonly pgPort: number;
  /**
   * The address of the pageserver. Command-line tools that can read the platform's secret connect to it, and to the
   * safekeepers, directly.
   */
  readonly pageserver: { readonly host: string; readonly port: number };
  readonly safekeepers: readonly { readonly id?: number; readonly host: string; readonly port: number }[];
  /** The object store's URL, which contains no secrets. Absent if there is no object store. */
  readonly objectStore?: string;
  /** Contains the key of an encrypted object store. */
  readonly storeAccess?: StoreAccess;
  /**
   * How much WAL of one branch may accumulate on the safekeepers' disks. If absent, the default of
   * api/settings/backpressure-limits.ts applies.
   */
  readonly walLimitBytes?: number;
  /** The Postgres binaries that computes are started from, if a branch records no build: one for each major. */
  readonly installations: readonly {
    readonly build: string;
    readonly binDir: string;
    readonly pgVersion: number;
    readonly fullVersion: string;
  }[];
  /** The directory in which computes look for installed extensions. */
  readonly extensionsDir: string;
  /** The path of the shim library, which every Postgres that the platform starts must load. */
  readonly shim: string;
  /** The operator's choices, which also apply to the Postgres of an export. */
  readonly confinement?: ConfinementOptions;
  readonly sharedMemoryDir: string;
  /** The platform's start time, in milliseconds since 1970. */
  readonly startedAtMs: number;
  readonly version: string;
}

/** The default time for which an endpoint is idle before it suspends. */
export const DEFAULT_SUSPEND_TIMEOUT_SECONDS = 300;

export const PLATFORM_FILE_NAME = 'platform.json';
export const API_KEY_FILE_NAME = 'api-key';
/**
 * The file whose presence identifies a data directory as that of a node of a multi-host cluster
 * (cluster/link/node-file.ts).
 */
export const NODE_FILE_NAME = 'node.json';
