/** Where a backup is written: a plain directory (backup-directory.ts) or an encrypted store (backup-store.ts). */
import { statfs } from 'node:fs/promises';
import { StrataError } from '../../base/errors.ts';
import { formatBytes } from '../../base/format.ts';
import type { CallOptions } from '../../object-store/object-store.ts';
import type { RetryPolicy } from '../../object-store/retry.ts';

export interface BackupFile {
  readonly version: 1;
  /** ID of the source platform's object store. A platform that is started from a backup gets a new ID. */
  readonly platform: string;
  readonly strataVersion: string;
  readonly startedAtMs: number;
  /** When the backup finished. Absent if the directory has no complete backup yet. */
  readonly finishedAtMs?: number;
}

export interface BackupLayer {
  readonly timelineId: string;
  /** The layer's object name. */
  readonly name: string;
  readonly sizeBytes: number;
  readonly crc32: number;
}

export interface BackupTarget {
  readonly path: string;
  /** A local directory in which everything but the layers is staged. */
  readonly partial: string;
  /** A local directory for the layers that are being downloaded. */
  readonly incoming: string;
  openLayers(): Promise<StoredLayers>;
  /** Atomically completes the staged backup, which needs `layers`. */
  commit(file: BackupFile, layers: readonly BackupLayer[]): Promise<void> | void;
  close(): void;
}

export interface StoredLayers {
  has(layer: BackupLayer): Promise<boolean>;
  assertRoom(neededBytes: number): Promise<void>;
  add(layer: BackupLayer, path: string, options: CallOptions): Promise<void>;
  /** Deletes what is no longer needed after the commit of a backup with `layers`. */
  removeOthers(layers: readonly BackupLayer[]): Promise<void>;
}

export const LAYER_TIMEOUT_MS = 6 * 60 * 60_000;
/** Writes to a backup get few retries, because a full disk will not clear while the user waits. */
export const RETRY: RetryPolicy = {
  attempts: 5,
  firstDelayMs: 100,
  maxDelayMs: 5_000,
  attemptTimeoutMs: LAYER_TIMEOUT_MS,
  totalTimeoutMs: LAYER_TIMEOUT_MS,
};

export async function assertRoom(directory: string, neededBytes: number): Promise<void> {
  const { bavail, bsize } = await statfs(directory);
  const freeBytes = bavail * bsize;
  if (neededBytes <= freeBytes) return;
  throw new StrataError(
    'unavailable',
    `the backup needs ${formatBytes(neededBytes)} more, but ${directory} has ${formatBytes(freeBytes)} ` +
      'free: free up space there, or choose another directory',
  );
}
