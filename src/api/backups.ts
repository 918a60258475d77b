/** The API's view of backups. orchestration/admin/backups.ts creates them. */
import type { Lsn } from '../postgres/lsn.ts';

export interface BackupStatus {
  readonly id: string;
  readonly directory: string;
  readonly state: 'running' | 'finished' | 'failed';
  /** Why the backup failed, with a hint. */
  readonly error?: string;
  readonly startedAtMs: number;
  readonly finishedAtMs?: number;
  /** The backup's progress in bytes, counting only data that the backup directory did not already have. */
  readonly doneBytes: number;
  readonly totalBytes: number;
  /** The total size of the backup, once it has finished. */
  readonly sizeBytes?: number;
  readonly branchCount?: number;
}

export interface BackupAdmin {
  /**
   * Starts a backup, and resolves while it continues in the background. Throws `bad-request` or `conflict`, with a
   * hint, if the directory is unusable.
   */
  begin(directory: string): Promise<BackupStatus>;
  /** Returns the status of the latest backup. Throws `not-found` for any other ID. */
  get(id: string): BackupStatus;
  /** Cancels the backup, and resolves when it has stopped. An earlier complete backup stays intact. */
  cancel(id: string): Promise<BackupStatus>;
}

/** Bounds the state of a timeline in a backup. The backup captured the timeline at some LSN from `lsn` to `lastLsn`. */
export interface TimelineRange {
  readonly timelineId: string;
  readonly lsn: Lsn;
  readonly lastLsn: Lsn;
}

/**
 * Keeps a sharded branch's shards consistent with each other while `work` runs, by blocking shard layout changes and
 * two-phase commit decisions. `homeTimelineId` is the timeline of the branch's home shard. `work` receives the timeline
 * IDs of the other shards, and can be called more than once. Throws `not-found` for an unknown timeline.
 */
export type HoldShards = <T>(homeTimelineId: string, work: (others: readonly string[]) => Promise<T>) => Promise<T>;
