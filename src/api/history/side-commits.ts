/** The commits that the source or the target of a merge has made since the merge base. */
import type { SummarizedCommit } from './commits.ts';

export interface SideCommit extends Pick<SummarizedCommit, 'xid' | 'timeUs' | 'tables' | 'schemaChanges'> {
  /** Set if the commit repeats many transactions, of another branch or of a followed source. */
  readonly madeBy?: 'merge' | 'follower' | undefined;
}

export interface SideCommits {
  /** Oldest first. */
  readonly commits: readonly SideCommit[];
  readonly isComplete: boolean;
}

export const NO_COMMITS: SideCommits = { commits: [], isComplete: false };
