/**
 * The agent's interface for masked branches. Errors have the code `conflict` if the rules or the source must change.
 * No error contains a value of a masked column.
 */
import type { Range } from '../../base/ranges.ts';
import type { ClusterCatalog, ComputeSpec } from '../control.ts';
import type { RowComparison } from '../row-comparison.ts';
import type { MaskRule, MaskRules } from '../masks/rules.ts';
import type { SeedRequest, SeedsByDatabase } from '../masks/seeds.ts';
import type { MaskProblem, MaskWarning, RulesPreview, SuggestedTable } from '../v2/masks/masks.ts';

export interface ComputeMasker {
  /** Checks rules against a running compute of the source, and describes its tables. Writes nothing. */
  inspect(endpointId: string, request: MaskInspection): Promise<InspectedSource>;
  /** Reads a reference from its running compute, or fits the result to a running compute of the source. */
  takeSeeds(endpointId: string, request: SeedRequest): Promise<SeedsByDatabase>;
  /**
   * Copies roles, databases, schemas and masked rows from the compute `from` into the compute `to`, whose Postgres
   * cluster must still be an unused copy of the template. Starts both computes first, and suspends `to` at the end.
   * After a failure, the caller must discard the timeline of `to`, or call again with `job.isResumed`.
   */
  fill(from: ComputeSpec, to: ComputeSpec, job: MaskJob, watcher: MaskWatcher): Promise<MaskOutcome>;
  /**
   * Applies the source's changes to the running compute of a masked branch, in one transaction per database. A failure
   * before `job.willCommit` leaves the branch unchanged. After a later one, the caller must roll its timeline back.
   */
  refresh(endpointId: string, job: MaskRefresh, watcher: MaskWatcher): Promise<MaskOutcome | CopyNeeded>;
}

export interface MaskJob {
  readonly rules: MaskRules;
  /** The key from which all masks are derived: at least 32 random characters. It is never sent to Postgres. */
  readonly secret: string;
  /** The `MASK_VERSION` that the control plane will store for the rows. A worker with other masks rejects the job. */
  readonly maskVersion: number;
  /** The rules of the last fill or refresh, and the tables to which they applied. */
  readonly previousRules: MaskRules;
  readonly reviewedTables: readonly ReviewedTable[];
  /**
   * By default, a job fails if a new, renamed or re-created column would get a rule that `previousRules` had for its
   * name, or if a masked column would be copied unmasked under another name. True if the user has confirmed that the
   * rules apply in these cases.
   */
  readonly acceptsReplaced?: boolean;
  /** The current time for row filters. The default is the worker's clock. */
  readonly atMs?: number;
  /**
   * True to continue an interrupted fill, from the same state of the source. If that is impossible, the fill fails with
   * the code `conflict`.
   */
  readonly isResumed?: boolean;
  readonly acceptedTexts?: AcceptedTexts | undefined;
}

/** For each database, keyed hashes of the texts in its definitions that have passed the search for masked values. */
export type AcceptedTexts = Readonly<Record<string, readonly string[]>>;

/** The identity of a table and its columns, which a rename does not change. The control plane stores it as JSON. */
export interface ReviewedTable {
  readonly databaseOid: number;
  readonly database: string;
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  readonly partitionOids: readonly number[];
  /** The OIDs in a logically followed server, of the table and of each of `partitionOids`. */
  readonly origin?: number | undefined;
  readonly partitionOrigins?: readonly (number | null)[];
  readonly columns: readonly ReviewedColumn[];
  readonly filter?: AppliedFilter;
}

export interface ReviewedColumn {
  readonly name: string;
  /** The `attnum`, here and in a logically followed server. */
  readonly number: number;
  readonly origin?: number | undefined;
  /** False only if the masked branch has the column's original values. */
  readonly isHidden: boolean;
  /** Set while the column has no rule. `hiddenAs` is then the name under which a rule last hid it, if one did. */
  readonly isBlank?: true;
  readonly hiddenAs?: string | undefined;
}

/** The filter with which a copy or refresh has selected a table's rows. */
export interface AppliedFilter {
  /** The SQL condition, with a constant in place of the current time. */
  readonly condition: string;
  /**
   * What the filter's result depends on, besides the row. With `row` and `time`, `condition` always has the same result
   * for the same row. With `state`, it may not, for example because it calls a user's stable function.
   */
  readonly dependsOn: 'row' | 'time' | 'state';
}

/** Returns true if a refresh can change the rows of one of the tables, even if the source has not changed. */
export function hasMovingFilter(tables: readonly ReviewedTable[]): boolean {
  return tables.some(({ filter }) => filter !== undefined && filter.dependsOn !== 'row');
}

export interface MaskRefresh extends MaskJob {
  /** The running computes that show the source as it was last copied, and as it is now. No client may use them. */
  readonly baseEndpointId: string;
  readonly theirEndpointId: string;
  /** The pages that differ between these computes. */
  readonly comparison: RowComparison;
  /** Called once, when all databases are ready to commit. */
  readonly willCommit: () => void | Promise<void>;
}

/** The result of a refresh that changed nothing, because only a full copy can bring the masked branch up to date. */
export interface CopyNeeded {
  /** Why a full copy is needed, as a message for the user. */
  readonly needsCopy: string;
}

export interface MaskWatcher {
  /** Called at most a few times per second. */
  readonly onProgress?: ((progress: MaskProgress) => void) | undefined;
  /** Aborting cancels the work, unless it has called `willCommit`. */
  readonly signal?: AbortSignal | undefined;
}

export interface MaskProgress {
  readonly database: string;
  readonly step: 'checking' | 'schema' | 'rows' | 'indexes' | 'views';
  /** The table that is being written, as `schema.name`. */
  readonly table?: string | undefined;
  /** The rows written so far, in all databases. */
  readonly rowCount: number;
}

export interface MaskOutcome {
  /** The roles and databases that the masked branch now has. */
  readonly catalog: ClusterCatalog;
  /** An updated row counts as one deleted and one written row. */
  readonly writtenRowCount: number;
  readonly deletedRowCount: number;
  /** The tables that were copied in full, as `database.schema.name`. */
  readonly copiedTables: readonly string[];
  readonly hasSchemaChanged: boolean;
  /** Messages for the user about what was left out. */
  readonly notes: readonly string[];
  /** The tables of all databases. The next copy or refresh compares with them to detect renamed or replaced columns. */
  readonly reviewedTables: readonly ReviewedTable[];
  /** The accepted texts of the databases whose schemas were read. */
  readonly acceptedTexts?: AcceptedTexts | undefined;
}

export interface MaskInspection extends Pick<MaskJob, 'rules' | 'secret' | 'atMs'> {
  /** The number of rows to sample from each table. Zero reads no rows. */
  readonly sampleRowCount: number;
  /** If true, the samples are the source's own values. Otherwise they are masked. */
  readonly withOriginals?: boolean;
  /**
   * Tries the rules against the constraints, in temporary tables, so the compute must be discarded afterwards.
   * `withSearches` also searches the schema and the kept columns for masked values. Each step ends after `stepMs`.
   * `isMasked` says that the source has a masked branch, which may have accepted the texts in the schema.
   */
  readonly trial?: { readonly withSearches: boolean; readonly stepMs: number; readonly isMasked?: boolean };
  /** Searches only the kept columns for masked values, for at most this time. It writes nothing. */
  readonly searchMs?: number;
  /** Limits that search to what a refresh copies: the written blocks of each file, by its `fileKey`. */
  readonly changedBlocks?: Readonly<Record<string, readonly Range[]>> | undefined;
  /** Asks for `replaced`, given the last copy or refresh. */
  readonly earlier?: Pick<MaskJob, 'previousRules' | 'reviewedTables'> | undefined;
  /** Asks for a preview, instead of the description of the tables. */
  readonly preview?: PreviewRequest;
  /** Asks for only `suggestions`, given the seeds of `rules`. */
  readonly isDraft?: boolean;
}

export interface PreviewRequest {
  readonly database?: string | undefined;
  /** The parts of `[SCHEMA.]TABLE[.COLUMN]`. */
  readonly name: readonly string[];
  /** Replaces the rule of the column. */
  readonly rule?: MaskRule | undefined;
  readonly rowCount: number;
}

export interface InspectedSource {
  /** The results of `trial` or `searchMs`, of `preview` and of `isDraft`. */
  readonly warnings?: readonly MaskWarning[];
  readonly preview?: RulesPreview;
  readonly suggestions?: readonly SuggestedTable[];
  readonly problems: readonly MaskProblem[];
  /** The columns for which a job would need `acceptsReplaced`. */
  readonly replaced?: readonly MaskProblem[];
  /** The tables that need rules. Partitions and the tables of extensions are not listed. */
  readonly tables: readonly InspectedTable[];
  readonly reviewedTables: readonly ReviewedTable[];
}

export interface InspectedTable {
  readonly database: string;
  readonly schema: string;
  readonly name: string;
  readonly isEmpty: boolean;
  readonly columns: readonly InspectedColumn[];
}

export interface InspectedColumn {
  readonly name: string;
  /** The declared type, as Postgres prints it. */
  readonly type: string;
  /** The name in `pg_type` of the type below all domains and arrays, such as `varchar` or `int4`. */
  readonly baseType: string;
  readonly isArray: boolean;
  readonly isEnum: boolean;
  /** The maximum number of characters of a `varchar` or `char` value. */
  readonly lengthMax: number | null;
  readonly isNotNull: boolean;
  /** True if the column is part of a unique index or an exclusion constraint. */
  readonly isUnique: boolean;
  readonly isGenerated: boolean;
  readonly references: readonly { readonly schema: string; readonly table: string; readonly column: string }[];
  /** The kinds of rules that fit the column's type and constraints. */
  readonly usableKinds: readonly MaskRule['kind'][];
  /**
   * The rule in effect. A foreign key column may have inherited it from the column that it references. Absent if there
   * is no usable rule.
   */
  readonly rule?: MaskRule | undefined;
  /** Values in text format, cut to 1,000 characters. Without `withOriginals`, only a column with a rule has any. */
  readonly sample: readonly (string | null)[];
}
