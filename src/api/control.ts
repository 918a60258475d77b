/**
 * The control plane's seams: what it needs of the world (Storage here, computes in agent.ts) and the file by which the command line finds a
 * running platform (PlatformFile). What it offers to the proxy is in wake.ts; the public HTTP API is Neon's API v2.
 *
 * Ids: projectId `adj-noun-12345678`, branchId `br-…`, endpointId `ep-…`; tenantId and timelineId are 32 lower-case hex digits.
 * Every method may reject with a StrataError; `unavailable` and `timeout` are tried again where that can help.
 */
import type { StorageRoute } from './cluster/attachments.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { PgSettings } from './settings/endpoint-settings.ts';
import type { RebuildDamage } from './files/rebuilt-logs.ts';
import type { CommitPoint } from './row-comparison.ts';
import type {
  ChangesPage,
  ChangedRows,
  ChangedRowsRequest,
  ChangesRequest,
  ImportableCluster,
  ImportProgress,
  ObjectStoreStatus,
  TimelineSizes,
} from './pageserver.ts';
import type { ShardSpec } from './shards/layout.ts';
import type { RunningCompute } from './wake.ts';
import type { TimelineTokens } from '../base/trust/credentials.ts';
import type { TimelineUpgrades } from './upgrade/timelines.ts';

/** A place in history: the state of a timeline with every record whose end is at or below `lsn`. */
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
  /** Where what is kept begins, in the timeline or the ancestors that it inherits from. Every LSN in [oldestLsn, newestLsn] can be read. */
  readonly oldestLsn: Lsn;
  /** The time whose state `oldestLsn` is, when older history is gone; milliseconds since 1970. */
  readonly oldestTimeMs?: number;
  /** The last LSN that the pageserver has ingested. */
  readonly newestLsn: Lsn;
  /** Of its own history: what it inherits is its ancestor's. */
  readonly storedBytes: number;
  /** Bytes of all databases at the head; absent when not known without work. */
  readonly logicalSizeBytes?: number;
}

/** A timeline that somebody has, whether the state knows it or not. */
export interface StoredTimeline {
  readonly timelineId: string;
  /** Of a fresh cluster that projects branch from. */
  readonly isTemplate: boolean;
  /** `pageserver`, `safekeeper 1`. */
  readonly places: readonly string[];
  /** Why it cannot be read, or goes on no more. */
  readonly failure?: string;
  /** Of safekeepers that answer, and should have its log whole. */
  readonly logFaults: readonly LogFault[];
}

export interface LogFault {
  readonly safekeeper: number;
  /** `refused`: it is whole, and cannot be written. */
  readonly kind: 'missing' | 'damaged' | 'refused';
  readonly reason?: string;
}

/** All timelines that there are, as far as their keepers answer. */
export interface StoredTimelines {
  readonly timelines: readonly StoredTimeline[];
  /** Why a place has not answered, by its name. */
  readonly silent: ReadonlyMap<string, string>;
  readonly safekeeperCount: number;
}

/** Safekeepers and pageserver as the control plane sees them. */
export interface Storage {
  /** Absent in a cluster, where no host that holds storage credentials runs a project's Postgres. */
  readonly upgrades?: TimelineUpgrades | undefined;
  /** Never rejects, and waits for nobody for long. */
  listTimelines(): Promise<StoredTimelines>;
  /** The fresh cluster of that Postgres version that new projects branch from; made on the first call (slow), then immediate. */
  ensureTemplate(pgVersion: number): Promise<BranchPoint>;
  /** Durable when it resolves. Repeatable: a timeline that exists with the same ancestor is success. */
  createTimeline(timeline: NewTimeline): Promise<void>;
  /** What a data directory holds. `bad-request`, with the reason and the next step, when it cannot be imported. */
  inspectImport(dataDirectory: string): Promise<ImportableCluster>;
  /** A timeline without ancestor, from a stopped cluster's data directory. Durable when it resolves, with where its history begins; takes its time. */
  importTimeline(timeline: NewImport): Promise<Lsn>;
  /** Has importTimeline fail, when it runs. */
  cancelImport(timelineId: string): Promise<void>;
  /** Undefined when the timeline is not being imported. */
  importProgress(timelineId: string): Promise<ImportProgress | undefined>;
  /** Repeatable: a timeline that does not exist is success. Rejects with `conflict` when it has children. */
  deleteTimeline(tenantId: string, timelineId: string): Promise<void>;
  /** Whether a hot standby can begin there: only where a compute that writes has been, and not when that is too long ago. */
  canBeFollowed(timelineId: string): Promise<boolean>;
  /** An LSN at or past every commit acknowledged before the call, which the pageserver has ingested. */
  headLsn(timelineId: string): Promise<Lsn>;
  /**
   * For a timeline whose computes were stopped. When it resolves, the pageserver has all their commits, and a primary
   * on an unreachable host can commit no more.
   */
  endWrites(timelineId: string): Promise<void>;
  /** The end of the last whole record at or below `lsn`. The caller has checked that `lsn` is in the timeline's range. */
  resolveLsn(timelineId: string, lsn: Lsn): Promise<Lsn>;
  /**
   * The LSN of the state of a time, over what is ingested: every commit that was acknowledged by then and none that is later. Microseconds since 1970,
   * as commit records carry them. It may lie in an ancestor. `history-gone`, naming what there is, when that state is no longer kept.
   * The state ends with its last commit. With `includesPrepared` it goes on to the next, and so has every transaction
   * that was prepared by then.
   */
  lsnForTimestamp(timelineId: string, timestampUs: number, includesPrepared?: boolean): Promise<Lsn>;
  /** When the latest commit of the state at `lsn` was made, ancestors' included; undefined when none is known. Microseconds since 1970. */
  timestampOfLsn(timelineId: string, lsn: Lsn): Promise<number | undefined>;
  status(timelineId: string): Promise<TimelineStatus>;
  /** What each of these timelines takes; those that storage does not have are left out. */
  sizes(timelineIds: readonly string[]): Promise<readonly TimelineSizes[]>;
  /** How uploads to the object store are doing; undefined when there is none. */
  objectStore(): Promise<ObjectStoreStatus | undefined>;
  /** A page of what changed in a window that is ingested. `history-gone` when one of its LSNs is no longer kept. */
  changes(request: ChangesRequest): Promise<ChangesPage>;
  /** Which rows of a table are not the same at two LSNs. */
  changedRows(request: ChangedRowsRequest): Promise<ChangedRows>;
  /** The end of the last commit in the state at `lsn`; `lsn` itself when there is none near. */
  lastCommitLsn(timelineId: string, lsn: Lsn): Promise<Lsn>;
  /** Where the histories of two timelines, each up to its LSN, part. */
  commonLsn(a: BranchPoint, b: BranchPoint): Promise<Lsn>;
  /**
   * An LSN after which everything was written that the transactions had written which were open at the point and may commit later in the timeline's history.
   * `history-gone` when that is no longer kept.
   */
  openSince(point: BranchPoint): Promise<Lsn>;
  /** Where these transactions were committed in the timeline's own WAL after the point: all of them, or none. */
  findCommits(point: BranchPoint, xids: readonly string[]): Promise<ReadonlyMap<string, CommitPoint>>;
  /** Frees now what of a project's history nobody can read any more; `unavailable` for a while after a start. */
  collectGarbage(tenantId: string): Promise<void>;
  /** How long the history of all branches of a project is kept. Windows that storage does not offer become the nearest that it does. */
  setRetention(tenantId: string, retentionSeconds: number): Promise<void>;
}

export interface RoleSpec {
  readonly name: string;
  /** `SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>`, as pg_authid holds it; empty: no password. */
  readonly scramVerifier: string;
}

/** What the control plane was asked for and the cluster may lack. All else is as SQL left it: nothing that is gone is made again. */
export interface CatalogSpec {
  /** What a project begins with. A cluster that is still the template, which nobody could enter yet, has its role and its database named so. */
  readonly first?: { readonly role: RoleSpec; readonly databaseName: string };
  /** New passwords; of roles that do not exist any more they are left out. */
  readonly passwords: readonly RoleSpec[];
  /** Of a state of the past: nobody else may log in there any more. */
  readonly logins?: readonly string[];
}

/** What a cluster has, whoever made it. */
export interface ClusterCatalog {
  /** But for Postgres' and the platform's own. */
  readonly roles: readonly ClusterRole[];
  /** Those that let clients in, the one to be taken for the default first. Without an owner: the platform's. */
  readonly databases: readonly { readonly name: string; readonly oid?: number; readonly ownerName?: string }[];
}

export interface ClusterRole extends RoleSpec {
  /** Absent: it may log in. */
  readonly cannotLogIn?: true;
}

/** One thing that is asked of a cluster, as if it were said with SQL. */
export type CatalogChange =
  /** With the rights of an owner. */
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
  /** Of the endpoint alone, on this machine; absent when it has none. */
  readonly address?: string;
  /** The read-only endpoint of whose computes it is one: clients come by that one's names too. */
  readonly replicaOf?: Pick<ComputeSpec, 'endpointId' | 'address'>;
  readonly projectId: string;
  readonly branchId: string;
  readonly tenantId: string;
  readonly timelineId: string;
  /** Saves an agent on another host a round trip. When absent, the agent asks for them. */
  readonly tokens?: TimelineTokens;
  /** Present in a cluster. */
  readonly route?: StorageRoute;
  readonly pgVersion: number;
  /** Names; what the build has not is left out. */
  readonly preloadLibraries?: readonly string[];
  /** Checked; over those that every compute has. */
  readonly pgSettings?: PgSettings;
  /** The greatest size of an endpoint that has a size. A query that needs more than its memory fails. */
  readonly greatestCu?: number;
  /** Present when others may subscribe to it. */
  readonly hasLogicalReplication?: true;
  /**
   * Present when the cluster may lack it, or when nobody has looked yet at what it has. To be done before `start` resolves. Absent: nothing to do.
   */
  readonly catalog?: CatalogSpec;
  /**
   * Present, with `catalog`, when the cluster was made elsewhere and may still be as it was there: the platform's role, owners' rights and ownership are to be set
   * right, and every superuser but the platform's is to cease to be one.
   */
  readonly adoption?: { readonly owner: RoleSpec };
  /** Present when the cluster is a copy that never ran: its subscriptions are to be disabled before anything can connect, as the original goes on with them. */
  readonly disableSubscriptions?: true;
  /** Present when the sequences are to give out other numbers than those of where the cluster was copied from: so many steps further (postgres/sequence-steps.ts). */
  readonly sequenceSteps?: number;
  /** Present when changes of several databases at once, of which only some were committed there, are to be taken as not made (postgres/joint-commit.ts). */
  readonly undoesJointCommits?: true;
  /** Present when no client will come: the pages that clients used last are not fetched (compute/pgdata/warm-pages.ts). */
  readonly hasNoClients?: true;
  /** Present for a hot standby, which shows what the branch's other compute writes. Then nothing of the four above is. */
  readonly readOnly?: true;
  /** Present for a hot standby of a past state. No transaction ends there, so it needs no locks of prepared ones. */
  readonly isPointInTime?: true;
  /** Present for a primary or a replica of a sharded branch, including its home shard. */
  readonly shard?: ShardSpec;
  /** A cluster spreads the shards of a branch over its hosts. */
  readonly otherShardTimelineIds?: readonly string[];
}

/** What was found in a cluster that was made elsewhere. */
export interface AdoptionReport {
  /** What is not as it was there, for people. */
  readonly notes: readonly string[];
}

export interface StartedCompute extends RunningCompute {
  /** Its host has none of its pages yet. */
  readonly isCold?: boolean;
  /** Present when the specification had a catalog. */
  readonly catalog?: ClusterCatalog;
  /** Present when it was asked for. */
  readonly adoption?: AdoptionReport;
  /** Present when it was asked for: the names of those that were enabled. */
  readonly disabledSubscriptions?: readonly string[];
}

/** What a compute is doing at one moment, for the decision to suspend it. */
export interface ActivitySample {
  /** Connections of clients, replication included, whatever they do, and jobs that run for users; the platform's own are none. */
  readonly clientCount: number;
  /** Of the enabled ones, sorted, whether their publishers are there or not. */
  readonly subscriptionNames: readonly string[];
  readonly autovacuumWorkerCount: number;
  /** Up to where it has written, or shows the branch. */
  readonly lsn?: string;
  /** When a client was last noticed that has come and gone between two samples, in milliseconds since 1970; absent when there was none. */
  readonly lastVisitMs?: number;
}

/** A compute of a project, as the view neon_local_pg.compute_nodes has it. */
export interface ComputeNode {
  readonly endpoint: string;
  readonly branch: string;
  readonly kind: 'read_write' | 'read_only';
  readonly state: string;
  readonly size: string;
  readonly address: string | null;
  readonly started: string | null;
  readonly last_active: string | null;
  /** Up to where it had written, or shows the branch. */
  readonly lsn: string | null;
}

/**
 * Goes up with every change of what owners are granted (compute/admin/owner-rights.ts), and of what each database has of the platform's (compute/pgdata/compute-nodes.ts, branch-functions.ts). Clusters of an earlier one
 * get the rest at their next start.
 */
export const RIGHTS_REVISION = 5;

/** Of an SQL function, about the project of its endpoint (compute/admin/branch-functions.ts). Those of earlier versions are still asked. */
export interface SqlQuestion {
  readonly kind: 'tables' | 'rows' | 'schema';
  readonly database: string;
  /** Name or id; null: the endpoint's. */
  readonly branch: string | null;
  /** With which it is compared; null: with what it was when it began. */
  readonly base: string | null;
  readonly table?: string | null;
  readonly max_rows?: number | null;
}

/** As in Neon's API. */
export interface DescribedTable {
  readonly schema: string;
  readonly name: string;
  readonly columns: readonly object[];
  readonly constraints: readonly object[];
}

export interface SqlAnswer {
  readonly rows: readonly object[];
  /** What else is to be said. */
  readonly notes: readonly string[];
}

export type SqlAnswerer = (endpointId: string, question: SqlQuestion, signal: AbortSignal) => Promise<SqlAnswer>;

export type ComputeExitListener = (endpointId: string, reason: string) => void;

/** Who keeps the WAL, and how far they are. */
export interface SafekeeperListing {
  /** Of the membership configuration. */
  readonly version: number;
  readonly safekeepers: readonly {
    readonly id: number;
    /** Only in a cluster. */
    readonly group?: number;
    readonly address: string;
    readonly state: 'up' | 'down';
    readonly role: 'member' | 'joining' | 'leaving';
    readonly timelineCount: number;
    /** Timelines of which it has less than another, or nothing. */
    readonly behindCount: number;
    readonly behindBytes: number;
  }[];
  /** The change under way. */
  readonly change?: {
    readonly members: readonly number[];
    readonly movedTimelines: number;
    /** 0: not known yet. */
    readonly timelineCount: number;
    /** Why it does not go on. */
    readonly lastError?: string;
  };
}

export type SafekeeperChange =
  | { readonly kind: 'add'; readonly count: number }
  | { readonly kind: 'remove'; readonly ids: readonly number[] }
  /** Each by a new one. */
  | { readonly kind: 'replace'; readonly ids: readonly number[] };

/** What was done, or would be, about logs that are lost with safekeepers that are given up. */
export interface SafekeeperRebuild {
  readonly isDone: boolean;
  readonly logs: readonly {
    readonly timelineId: string;
    /** Everything before it is kept. */
    readonly keptLsn: Lsn;
    /** When the last commit that is kept was made, where that is known. */
    readonly lastCommitMs: number | undefined;
    /** The highest LSN that was acknowledged, as the pageserver was told, or may have been, as the safekeepers say that are there: what is not kept up to there is lost. */
    readonly heardLsn: Lsn | undefined;
    /** Who has most of it. */
    readonly source: string;
    /** Who is given the log. */
    readonly safekeepers: readonly number[];
    /** What was found damaged, and what is done about it. */
    readonly damage?: readonly RebuildDamage[];
  }[];
  /** Nothing is done about these, for now. */
  readonly failed: readonly { readonly timelineId: string; readonly reason: string }[];
}

export interface SafekeeperAdmin {
  list(): Promise<SafekeeperListing>;
  /** Begins a change and returns the ids of the members after it. Throws `conflict` when another is under way, `bad-request`. */
  change(change: SafekeeperChange): Promise<readonly number[]>;
  /** Back to the members before the change under way. Throws `conflict` when there is none. */
  cancel(): Promise<void>;
  /**
   * Gives up those safekeepers, which do not answer, perhaps none, and makes the logs anew that a majority has lost, with them or before. Unless `acceptsLoss` it only says what would be
   * done. Throws `bad-request`, `conflict` when they are there or nothing is lost, `unavailable` when others are silent too.
   */
  rebuild(ids: readonly number[], acceptsLoss: boolean): Promise<SafekeeperRebuild>;
}

/** `<data-dir>/platform.json`, written when the platform is ready and removed when it stops. */
export interface PlatformFile {
  readonly pid: number;
  readonly host: string;
  readonly httpPort: number;
  readonly pgPort: number;
  /** Where the platform's services listen, for those who have its secret. */
  readonly pageserver: { readonly host: string; readonly port: number };
  readonly safekeepers: readonly { readonly id?: number; readonly host: string; readonly port: number }[];
  /** Its URL, which has no secrets; absent when there is none. */
  readonly objectStore?: string;
  /** How much WAL of one branch may wait on safekeepers' disks; absent: the default (api/settings/backpressure-limits.ts). */
  readonly walLimitBytes?: number;
  /** The Postgres binaries that computes are started from, one for each major. */
  readonly installations: readonly {
    readonly binDir: string;
    readonly pgVersion: number;
    readonly fullVersion: string;
  }[];
  /** Where computes look for installed extensions. Absent in the file of an earlier release. */
  readonly extensionsDir?: string;
  /** The page shim, and the folder for shared memory, of every Postgres that it starts. */
  readonly shim: string;
  readonly sharedMemoryDir: string;
  /** Milliseconds since 1970. */
  readonly startedAtMs: number;
  readonly version: string;
}

/** How long an endpoint is idle before it suspends, where nobody says otherwise. */
export const DEFAULT_SUSPEND_TIMEOUT_SECONDS = 300;

export const PLATFORM_FILE_NAME = 'platform.json';
export const API_KEY_FILE_NAME = 'api-key';
/** Marks the data directory of a role in a cluster (cluster/link/node-file.ts). */
export const NODE_FILE_NAME = 'node.json';
