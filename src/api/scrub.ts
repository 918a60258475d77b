/** The request and report types of a scrub, shared by the CLI command and the platform code that runs it. */

import type { Lsn } from '../postgres/lsn.ts';
import type { RelationForkKey } from '../postgres/relation.ts';

export interface ScrubRequest {
  /** The timelines whose layers and objects are checked. Undefined means all timelines, including templates. */
  readonly timelineIds: readonly string[] | undefined;
  /** The branches for which the scrub rebuilds pages by replaying WAL, and compares them with the stored pages. */
  readonly branches: readonly { readonly name: string; readonly timelineId: string }[];
  /** The number of pages per branch that the scrub compares with an independent WAL replay. 0 skips the comparison. */
  readonly sample: number;
  readonly seed: number;
  /** The maximum amount of WAL that the scrub replays per branch to verify pages. */
  readonly walBytes: number;
  readonly deleteOrphans: boolean;
  readonly repair: boolean;
  readonly onProgress: (text: string) => void;
  readonly signal: AbortSignal;
}

export interface ScrubReport {
  readonly seed: number;
  readonly objectStore: string | undefined;
  readonly timelines: number;
  readonly local: LayerTotals;
  /** The number and size of the layers that the scrub checked in the object store. */
  readonly remote: LayerTotals;
  /** The number and total size of the WAL objects that the scrub checked in the object store. */
  readonly wal: { readonly objects: number; readonly bytes: number };
  /** The number of layers that exist only in the object store. */
  readonly evictedLayers: number;
  readonly findings: readonly Finding[];
  /** The subset of `findings` that was repaired. */
  readonly repaired: readonly Finding[];
  readonly orphans: readonly { readonly name: string; readonly sizeBytes: number }[];
  readonly orphansDeleted: number;
  /** The number of incomplete uploads whose remains the scrub removed from the object store. */
  readonly unfinishedRemoved: number;
  readonly replays: readonly BranchReplay[];
  readonly differences: readonly PageDifference[];
  readonly fileDifferences: readonly FileDifference[];
}

export interface LayerTotals {
  readonly layers: number;
  readonly bytes: number;
}

/** A problem that the scrub found in a local file or in an object of the object store. */
export interface Finding {
  readonly timelineId: string;
  readonly where: 'local' | 'object store';
  /** The path of the local file, or the name of the object, in which the scrub found the problem. */
  readonly name: string;
  /**
   * The byte offset at which the scrub found the problem in the file or object. 0 if the problem affects the entire
   * file or object.
   */
  readonly offset: number;
  readonly reason: string;
}

export interface BranchReplay {
  readonly branch: string;
  readonly timelineId: string;
  /** The range of WAL that the scrub replayed to verify pages. Absent if there was no WAL to replay. */
  readonly fromLsn?: Lsn;
  readonly toLsn?: Lsn;
  /** The amount of WAL from the start of the branch to the last LSN that is stored in layers. */
  readonly walBytes: number;
  readonly records: number;
  readonly compared: number;
  /**
   * How many of the compared pages the scrub rebuilt from WAL alone. It rebuilt the rest by replaying WAL on a stored
   * page image.
   */
  readonly fromWalAlone: number;
  /** The number of pages that were not compared because the replay could not rebuild them. */
  readonly refused: number;
  /**
   * How many items other than relation pages the scrub compared with the result of its WAL replay. These are relation
   * fork sizes, SLRU segments, filenode maps and the state files of prepared transactions.
   */
  readonly files: number;
  /** The reason why the scrub did not compare the branch's pages with a WAL replay. */
  readonly skipped?: string;
}

export interface PageDifference {
  readonly branch: string;
  readonly timelineId: string;
  readonly fork: RelationForkKey;
  readonly blk: number;
  readonly lsn: Lsn;
  /**
   * Offset of the first byte at which the stored page differs from the scrub's replay. Undefined if the page could not
   * be read.
   */
  readonly offset: number | undefined;
  readonly reason: string;
}

/** A stored file, other than a relation, that differs from the copy that the scrub rebuilt by replaying WAL. */
export interface FileDifference {
  readonly branch: string;
  readonly timelineId: string;
  /** The path of the file in which the scrub found a difference, relative to a Postgres data directory. */
  readonly file: string;
  readonly lsn: Lsn;
  /**
   * Offset of the first byte at which the stored file differs from the copy that the scrub rebuilt by replaying WAL.
   * Undefined if the difference has no single position in the file.
   */
  readonly offset: number | undefined;
  readonly reason: string;
}
