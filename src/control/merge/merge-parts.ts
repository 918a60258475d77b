/** What a merge and a fast-forward use, and what they return. */
import type { MergeOutcome } from '../../api/row-comparison.ts';
import type { Lanes } from '../../base/lanes.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { DiffParts } from '../diff/branch-rows.ts';
import type { Catalog } from '../endpoints/catalog.ts';
import type { Restores } from '../history/restores.ts';
import type { Projects } from '../projects/projects.ts';

/** The parts of the control plane that a merge uses. */
export interface MergeParts extends DiffParts {
  readonly projects: Projects;
  readonly catalog: Catalog;
  readonly restores: Restores;
  /** One queue per project. */
  readonly merges: Lanes;
}

export interface BranchMerge {
  readonly databases: readonly MergedDatabase[];
  readonly sourceLsn: Lsn;
  /** The branch's head when the merge began. */
  readonly lsn: Lsn;
  /** A preview is none. */
  readonly operationId?: string;
  /** Present if there are conflicts. */
  readonly canFastForward?: boolean;
  /** Present for a fast-forward and for its undo. A preview has no backup branch. */
  readonly fastForward?: { readonly notes: readonly string[]; readonly backupId?: string };
}

export interface MergedDatabase extends MergeOutcome {
  readonly database: string;
  /** Where the two were one. */
  readonly baseLsn: Lsn;
}
