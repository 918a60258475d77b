/**
 * The control plane's interface to the two engines that follow an outside Postgres, the *source*: logical replication
 * (follow/logical/) and physical replication (follow/physical/). See docs/internals/follow.md.
 *
 * An engine keeps its position in the branch's own timeline, so a run can end at any moment and resume on any host. A
 * new copy is an ordinary first copy: the control plane drops the source's objects, and gives the branch a new
 * timeline.
 */
import type { Lsn } from '../../postgres/lsn.ts';
import type { RecordedSource } from './source-state.ts';

export const FOLLOW_METHODS = ['logical', 'physical'] as const;
export type FollowMethod = (typeof FOLLOW_METHODS)[number];

/**
 * How to connect to the source, as libpq's parameters. It has `host`, `port`, `user` and `dbname`. Certificates and
 * keys are PEM text instead of paths. It contains secrets, so never log or store it, or put it in an error.
 */
export type SourceConnection = Readonly<Record<string, string>>;

/** What the logical method leaves out. Names are exact, as in the catalogs. */
export interface FollowExclusions {
  readonly schemas: readonly string[];
  readonly tables: readonly { readonly schema: string; readonly name: string }[];
  /** Extensions that are left out, together with everything that depends on them. */
  readonly extensions: readonly string[];
  /** Absent if nothing is excluded, and until a follow that stored only names has run again. */
  readonly bound?: BoundObjects;
}

/** What the exclusions have covered. It stays excluded under any name (follow/logical/source/exclusions.ts). */
export interface BoundObjects {
  /** The system identifier and the OID of the database in which the other OIDs are valid. */
  readonly database: string;
  /** Each has its last known name. An earlier name, or that of a dropped object, stays excluded with the OID 0. */
  readonly schemas: readonly { readonly oid: number; readonly name: string }[];
  readonly tables: readonly (TableName & { readonly oid: number })[];
  /** The tables and materialized views that are now in an excluded schema, table or extension. */
  readonly members: readonly number[];
  /** The materialized views that can have excluded rows, because they may have read an excluded table. */
  readonly views?: readonly number[];
}

export function excludesAnything({ schemas, tables, extensions }: FollowExclusions): boolean {
  return schemas.length + tables.length + extensions.length > 0;
}

/** Adds the last known names of the bound objects that exist to the names that the user gave. */
export function withBoundNames(exclusions: FollowExclusions): FollowExclusions {
  const schemas = exclusions.bound?.schemas.filter(({ oid }) => oid !== 0) ?? [];
  const tables = exclusions.bound?.tables.filter(({ oid }) => oid !== 0) ?? [];
  const isNew = ({ schema, name }: TableName) => !exclusions.tables.some((t) => t.schema === schema && t.name === name);
  return {
    ...exclusions,
    schemas: [...new Set([...exclusions.schemas, ...schemas.map(({ name }) => name)])],
    tables: [...exclusions.tables, ...tables.filter(isNew).map(({ schema, name }) => ({ schema, name }))],
  };
}

export const COPY_JOBS_DEFAULT = 2;
export const COPY_JOBS_MAX = 16;

export interface FollowSpec {
  readonly method: FollowMethod;
  readonly source: SourceConnection;
  /**
   * The name of the replication slot, such as `strata_0123456789abcdef`. An engine may create only slots in the source,
   * and each name must begin with this one. The control plane finds and drops them by that prefix
   * (follow/source/source-objects.ts). Each copy has a new name.
   */
  readonly name: string;
  readonly exclusions: FollowExclusions;
  /** Logical method only: how many sessions read the source's tables at once. The default is `COPY_JOBS_DEFAULT`. */
  readonly copyJobs?: number;
  readonly projectId: string;
  readonly branchId: string;
  readonly tenantId: string;
  /** For the physical method, the timeline does not exist before the first copy, and the engine creates it. */
  readonly timelineId: string;
  readonly pgVersion: number;
  /**
   * True if the first copy of this timeline has been recorded as complete. A missing slot then counts as lost, and must
   * not be created again.
   */
  readonly isCopied: boolean;
  /**
   * Logical method only: the branch's running primary, which no client can reach. It has an empty database with the
   * name of the source's, which the project's role owns.
   */
  readonly target?: { readonly endpointId: string; readonly database: string; readonly ownerName: string };
}

/** An engine's progress. Report at least every second while anything changes. */
export interface FollowProgress {
  readonly phase: 'copying' | 'following';
  /** Present during the first copy. `totalBytes` is an estimate. */
  readonly copy?: { readonly doneBytes: number; readonly totalBytes: number; readonly table?: string };
  /** The position in the source's WAL up to which the branch is durable. */
  readonly appliedLsn?: Lsn;
  /** How long the oldest commit that the branch lacks has been waiting. 0 if the branch has every commit. */
  readonly lagMs?: number;
  /** The time since the source last responded. `lagMs` does not count the commits of that time. */
  readonly silentMs?: number;
  /** The tables that have no replica identity, whose updates and deletions therefore arrive by scheduled copies. */
  readonly scheduledTables?: readonly { readonly schema: string; readonly name: string; readonly copiedAtMs: number }[];
  /** Messages for the user about how the branch differs from the source, such as objects that could not be created. */
  readonly notes?: readonly string[];
  /**
   * Messages about the data that may be from another moment than the tables. An engine reports one before the first
   * commit to which it applies, and waits for the observer. Absent if unknown.
   */
  readonly deviations?: readonly string[];
}

export interface FollowObserver {
  progress(progress: FollowProgress): Promise<void>;
  /**
   * Records that the first copy is complete and durable. Resolves once that is in the metadata. The branch can then be
   * branched from `lsn` on, in its own timeline. Without `lsn`, the branch's current head is used. Idempotent.
   */
  copied(lsn?: Lsn): Promise<void>;
  /** Records that another server has become the source, so that the previous one may still have the slot. */
  failedOver(): Promise<void>;
  /** Logical method only: durably replaces the exclusions, whose bound objects have changed. */
  recordExclusions?(exclusions: FollowExclusions): Promise<void>;
  /**
   * Resolves to true once the object store has the branch up to this committed position, or is found to be down. Only
   * then may the slot be confirmed. Absent if the platform does not upload continuously.
   */
  readonly uploaded?: ((sourceLsn: Lsn) => Promise<boolean>) | undefined;
  /** Physical method only: durably replaces these parts of the record, for the branches that start from now on. */
  recordSource?(parts: RecordedSource): Promise<void>;
  recordedSource?(): Promise<RecordedSource>;
}

/** Why following cannot continue without a new copy. */
export interface FollowHalt {
  /** `unsupported` means that the source has something that Strata cannot store, such as a tablespace. */
  readonly reason: 'slot-lost' | 'diverged' | 'unsupported';
  /** What happened, and at which position. */
  readonly message: string;
}

/** The step of a cutover that tells the user when to stop the application. `timeoutMs` counts from it. */
export const STOP_THE_APPLICATION = 'stop the application now: waiting until the source stops writing';

export interface CutoverOptions {
  /** True if row counts and checksums must be compared. Otherwise, only the logical method counts rows. */
  readonly comparesChecksums: boolean;
  /** How long to wait for the application to stop writing. */
  readonly timeoutMs: number;
  /**
   * Called while the source is quiet, with the time since its last write, until it resolves to true. It pauses before
   * it resolves to false. The engine asks again at the end, and then verifies that nothing was written meanwhile.
   */
  readonly mayFinish?: (silentMs: number) => Promise<boolean>;
  /** Logical method only: for this long after a success, the engine neither applies nor confirms a change. */
  readonly holdMs?: number;
  /** Physical method only: gets the notes that are known before the application stops, and throws to reject them. */
  readonly checkNotes?: (notes: readonly string[]) => void;
  /** Physical method only: runs `use` on a hidden branch at `lsn`, because the followed branch has no compute. */
  readonly withCopy?: <T>(lsn: Lsn, use: (summarize: SummarizeCopy) => Promise<T>) => Promise<T>;
}

export interface TableName {
  readonly schema: string;
  readonly name: string;
}

export interface TableSummary {
  readonly rowCount: string;
  readonly checksum: string;
}

export type SummarizeCopy = (database: string, tables: readonly TableName[]) => Promise<readonly TableSummary[]>;

/** The rows of a relation, by their ctid, with the transaction that wrote each. */
export interface LocatedRows {
  readonly table: string;
  /** False for an index, a TOAST table, a materialized view, a catalog and a table of an extension. */
  readonly isUsers: boolean;
  readonly rows: Readonly<Record<string, { readonly xid: number; readonly row: Record<string, string | null> }>>;
}

export type ReadCopyRows = (
  database: string,
  file: number,
  locations: readonly string[],
) => Promise<LocatedRows | undefined>;

export interface CutoverResult {
  /** The branch has every commit of the source up to this LSN, at which no writing transaction was open. */
  readonly verifiedLsn: Lsn;
  /** The number of tables that were compared. */
  readonly tableCount: number;
  readonly notes: readonly string[];
  /** If the source has pg_cron: the settings with which the branch's endpoint runs its jobs. */
  readonly jobSettings?: Readonly<Record<string, string>> | undefined;
}

export interface Follower {
  /**
   * Makes or resumes the first copy, and then applies the source's changes until `signal` aborts. Resolves only if
   * following cannot continue. Rejects on any other failure: the control plane shows the message, and calls `run` again
   * after a delay. When the promise settles, the engine has closed its connections and writes nothing more.
   */
  run(spec: FollowSpec, observer: FollowObserver, signal: AbortSignal): Promise<FollowHalt>;
  /**
   * Waits until the source has stopped writing, applies the rest, and verifies the branch. Called while `run` is in
   * progress. If it resolves, the control plane aborts `run` and makes the branch writable. If it rejects, as for a
   * table that differs, following continues.
   */
  cutover(
    spec: FollowSpec,
    options: CutoverOptions,
    onStep: (text: string) => Promise<void>,
    signal: AbortSignal,
  ): Promise<CutoverResult>;
}

/** One result of the check that precedes following. */
export interface FollowFinding {
  /** An `obstacle` makes the method impossible. */
  readonly kind: 'obstacle' | 'warning';
  readonly message: string;
  /** What the user can do, such as a setting or an SQL statement. */
  readonly fix?: string;
  /** The risk that a request must accept to follow despite this warning. */
  readonly risk?: 'accept_unlimited_wal';
}
