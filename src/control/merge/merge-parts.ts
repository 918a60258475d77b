/** The dependencies and result types that merges and fast-forwards share. */
import type { Job } from '../../api/jobs/job.ts';
import type { MergeOutcome, Resolution, RowMerge } from '../../api/row-comparison.ts';
import type { MergeOptions } from '../../api/v2/merges.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { CommitRange } from '../history/resolve-commits.ts';
import type { Consent } from '../core/consent.ts';
import type { DiffParts } from '../diff/branch-rows.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { Projects } from '../projects/projects.ts';

/** The parts of the control plane that a merge uses. */
export interface MergeParts extends DiffParts {
  readonly projects: Pick<Projects, 'get'>;
}

/** The options of a merge: those of the API request, plus internal ones that the control plane adds. */
export interface MergeTerms extends Omit<MergeOptions, 'source_branch_id'> {
  /** Whose stored conflict resolutions the merge uses and changes. The default is the installation's owner. */
  readonly resolver?: string;
  /** The name of the user or API key that asks for the merge. */
  readonly mergedBy?: string;
  /** For an author's preview, the branch on whose copy the merge runs (request-previews.ts). It can be the target. */
  readonly standIn?: BranchRow;
  /** True for the review or the approval of a merge request (`RowMerge.isReviewed`). It never fast-forwards. */
  readonly isReviewed?: boolean;
  /** For a preview that only searches a script for masked values (`RowlessTerms.script`). */
  readonly script?: string;
  readonly approval?: Approval;
  /** With `undo`, the commits to revert instead of the last merge (reverts.ts). The source is then the target. */
  readonly reverted?: CommitRange & Required<Pick<RowMerge, 'revertName'>>;
  readonly writeScript?: RowMerge['writeScript'];
  /** Absent for a preview. */
  readonly job?: Job;
  readonly consent?: Consent;
}

/**
 * Makes a merge apply what a maintainer reviewed in a merge request: the same source LSN and conflict resolutions
 * (merge-reviews.ts).
 */
export interface Approval {
  readonly requestId: string;
  readonly sourceLsn: Lsn;
  /** The reviewed conflict resolutions, by conflict ID. The merge uses them instead of the stored resolutions. */
  readonly resolutions: ReadonlyMap<string, Resolution>;
  /** Rejects if the merge must not commit. Called after a rehearsal on a copy of the target, and before the commit. */
  verify(outcomes: readonly MergedDatabase[]): Promise<void>;
}

export interface BranchMerge {
  readonly databases: readonly MergedDatabase[];
  readonly sourceLsn: Lsn;
  /** The branch's head when the merge began. */
  readonly lsn: Lsn;
  /** The conflict resolutions that were available to the merge, by conflict ID. */
  readonly resolutions?: ReadonlyMap<string, Resolution>;
  /** The ID of the merge's operation. Absent for a preview, which is not an operation. */
  readonly operationId?: string;
  /** Whether a fast-forward would succeed instead. Set only if the merge has conflicts. */
  readonly canFastForward?: boolean;
  /**
   * Set for a fast-forward or its undo: messages for the user, and the ID of the backup branch that has the target's
   * previous data. A preview creates no backup branch.
   */
  readonly fastForward?: { readonly notes: readonly string[]; readonly backupId?: string };
}

export interface MergedDatabase extends MergeOutcome {
  readonly database: string;
  /** The LSN of the merge base. */
  readonly baseLsn: Lsn;
}
