/**
 * Keeps the temporary branches of a first copy across a stop or crash of the platform, so that the copy can resume.
 * They are named in the branch's stored review. The worker knows how far the copy got (masks/core/copy-journal.ts).
 */
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { maskedBranches, type MaskParts, type SourceState, storedReview } from './mask-records.ts';

/** The stored error of a refresh that the platform's next start repeats. */
export const INTERRUPTED = 'the platform stopped during the refresh, so nothing of it was applied';

/** The temporary branches of a full copy. */
export interface CopyBranches {
  /** Shows the source as it was at `atMs`, and keeps that state in storage. */
  readonly original: BranchRow;
  readonly staged: BranchRow;
  readonly atMs: number;
}

export function canResume(branch: BranchRow): boolean {
  return branch.state === 'init';
}

/** Call this once both timelines exist. Storing the rules at the end of the copy removes the record. */
export function recordCopy(metadata: Metadata, id: string, { original, staged, atMs }: CopyBranches): void {
  const copy = { originalId: original.id, stagedId: staged.id, atMs };
  metadata.update('masking_rules', id, { review: JSON.stringify({ ...storedReview(metadata, id), copy }) });
}

/** Returns the unfinished copy of a branch with its state of the source, unless `head` is in another history. */
export function interruptedCopy(metadata: Metadata, branch: BranchRow, head: SourceState) {
  const copy = canResume(branch) ? recordedCopy(metadata, branch.id) : undefined;
  if (copy?.original.ancestor_timeline_id !== head.timelineId) return undefined;
  return { ...copy, state: { ...head, lsn: copy.original.ancestor_lsn, atMs: copy.atMs } };
}

/**
 * Keeps the sweeper from the branches of each interrupted copy, until it resumes, fails or is deleted. Call this before
 * the first sweep of temporary branches.
 */
export function holdInterruptedCopies({
  context: { metadata },
  branches,
}: Pick<MaskParts, 'context' | 'branches'>): void {
  for (const { branch } of maskedBranches(metadata)) {
    const copy = recordedCopy(metadata, branch.id);
    if (copy === undefined) continue;
    using scope = branches.temporary.scope('mask');
    const isNeeded = () => isAwaited(metadata, branch.id, copy.staged.id);
    for (const each of [copy.original, copy.staged]) scope.keepWhile(each, isNeeded);
  }
}

function isAwaited(metadata: Metadata, id: string, stagedId: string): boolean {
  return (
    metadata.byId('branches', id)?.deleted_at === null &&
    metadata.byId('masked_branches', id)!.error === INTERRUPTED &&
    // Only a request repeats the copy of a branch with rules of Neon's API.
    metadata.byId('masking_rules', id)!.neon_rules === null &&
    storedReview(metadata, id)?.copy?.stagedId === stagedId
  );
}

/** Returns undefined if either branch has been removed. */
export function recordedCopy(metadata: Metadata, id: string): CopyBranches | undefined {
  const copy = storedReview(metadata, id)?.copy;
  if (copy === undefined) return undefined;
  const [original, staged] = [copy.originalId, copy.stagedId].map((each) => metadata.byId('branches', each));
  return original?.kind === 'temporary' && staged?.kind === 'temporary'
    ? { original, staged, atMs: copy.atMs }
    : undefined;
}
