/** The request and the result of `strata recover`. */

export interface RecoveryRequest {
  readonly objectStore: string;
  /** The text of the recovery key. */
  readonly recoveryKey?: string;
  /** What the recovery key would open. A scheduled drill has these instead. */
  readonly keys?: { readonly metadataKey: string; readonly dataKey?: string | undefined };
  readonly dataDirectory: string;
  /** If set, all changes of the object store go to this directory instead, so that its owner is not affected. */
  readonly overlayDirectory?: string;
  /** True if the operator has confirmed that a platform which still uses the object store is to be replaced. */
  readonly acceptsTakeover: boolean;
  /** True if the operator abandons the data that corrupt or missing objects make unreadable. */
  readonly acceptsDamage?: boolean;
  readonly progress: (text: string) => void;
}

export interface RecoveredBranch {
  readonly project_id: string;
  readonly project_name: string;
  readonly id: string;
  readonly name: string;
  /** The end of the recovered WAL. Null for a sharded branch, and if storage does not have the branch yet. */
  readonly lsn: string | null;
  /** Null for a sharded branch, and if the last WAL segment has no commit. */
  readonly last_commit_at: string | null;
  /** The branch has every commit that the safekeepers had at this time. Null if that time is unknown. */
  readonly recovered_to: string | null;
}

export interface RecoveryReport {
  readonly data_directory: string;
  readonly owner_epoch: number;
  /** The time of the last recovered change of the metadata. */
  readonly metadata_changed_at: string;
  readonly branches: readonly RecoveredBranch[];
  /** The Postgres majors and the extension packages that the lost platform had. */
  readonly pg_versions: readonly number[];
  readonly extensions: readonly { readonly name: string; readonly pg_version: number }[];
  readonly pg_bin_dir?: string | undefined;
  readonly allowed_extensions: readonly string[];
  /** What the operator must check or do. */
  readonly warnings: readonly string[];
  /** Those warnings that are about corrupt or missing objects. */
  readonly damage: readonly string[];
}
