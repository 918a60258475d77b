/** How far the object store is behind, which is what the loss of all disks would cost. */

export interface UploadDelay {
  /** The value of `--upload-interval`. */
  readonly intervalMs: number;
  /** The age of the oldest change of the metadata that is not in the object store, or 0. */
  readonly metadataMs: number;
  /** The same for commits. Undefined if no safekeeper of a group responds. */
  readonly walMs: number | undefined;
  /** Why the last upload of the metadata failed. */
  readonly failure: string | undefined;
}

export function delaySeconds({ metadataMs, walMs }: UploadDelay): number | null {
  return walMs === undefined ? null : Math.round(Math.max(metadataMs, walMs)) / 1000;
}

export function describeDelay(seconds: number | null | undefined, intervalSeconds: number): string {
  if (typeof seconds !== 'number') return 'unknown, because the safekeepers do not respond';
  return `${seconds.toFixed(1)} s (${seconds > intervalSeconds ? 'over the limit of' : 'limit'} ${intervalSeconds} s)`;
}
