/** Backups as the API sees them; platform/admin/backups.ts makes them. */
import type { Lsn } from '../postgres/lsn.ts';

export interface BackupStatus {
  readonly id: string;
  readonly directory: string;
  readonly state: 'running' | 'finished' | 'failed';
  /** Why it failed, and what to do. */
  readonly error?: string;
  readonly startedAtMs: number;
  readonly finishedAtMs?: number;
  /** Of what the directory did not have yet. */
  readonly doneBytes: number;
  readonly totalBytes: number;
  /** Of all that the backup has, when it is finished. */
  readonly sizeBytes?: number;
  readonly branchCount?: number;
}

export interface BackupAdmin {
  /** Resolves when it has begun; the rest goes on. Throws `bad-request` or `conflict`, with the next step, for a directory that cannot be used. */
  begin(directory: string): Promise<BackupStatus>;
  /** The latest one. Throws `not-found`. */
  get(id: string): BackupStatus;
  /** What was whole before stays so. Resolves when it has ended. */
  cancel(id: string): Promise<BackupStatus>;
}

/** Any point of the timeline from `lsn` to `lastLsn` can be in the backup. */
export interface TimelineRange {
  readonly timelineId: string;
  readonly lsn: Lsn;
  readonly lastLsn: Lsn;
}

/**
 * Runs `work` while the branch with this timeline keeps its layout and decides no two-phase commit. `work` gets the
 * timelines of its other shards, and may be run again. Throws `not-found`.
 */
export type HoldShards = <T>(homeTimelineId: string, work: (others: readonly string[]) => Promise<T>) => Promise<T>;
