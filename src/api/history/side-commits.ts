/** The commits that the source or the target of a merge has made since the merge base. */
import type { SummarizedCommit } from './commits.ts';

export interface SideCommit extends Pick<SummarizedCommit, 'xid' | 'tables' | 'schemaChanges'> {
  /** True if the commit repeats many transactions, as that of a merge or of a follower does. */
  readonly isMixed: boolean;
}

export interface SideCommits {
  /** Oldest first. */
  readonly commits: readonly SideCommit[];
  readonly isComplete: boolean;
}

export const NO_COMMITS: SideCommits = { commits: [], isComplete: false };
