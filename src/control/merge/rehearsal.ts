/**
 * Rehearses a merge on a copy of the target branch before it runs on the real target. There are five reasons:
 *
 * - A merge checks its resulting schema before it commits, while clients wait for its locks. That check takes longer
 *   than a short `max_wait_ms` allows, so it is done on the copy instead.
 * - New enum labels are committed before the rest of a merge, and Postgres cannot drop them. If the rehearsal finds
 *   conflicts, the target stays unchanged.
 * - A change that breaks the rules of a sharded target must be found before its labels and roles are committed.
 * - The approval of a merge request must not run anything on the target that differs from the review.
 * - A merge without rows may need a confirmation, which it must ask for before it takes any lock.
 */
import type { MergeOutcome, RowMerge } from '../../api/row-comparison.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';

/** The relation file number of pg_enum, unless VACUUM FULL has rewritten the catalog. */
const LABELS_FILE = 3501;

/**
 * Runs and commits a merge; `merges` has one entry per database. The merge is first previewed on a copy of the target
 * branch if it might add enum labels. With `triesAnySchema`, the same is done if it might change the schema in any way.
 * A reviewed merge and a merge without rows are always previewed. Nothing is committed if that preview finds
 * conflicts. `preview` and `commit` each return one outcome per database.
 */
export async function mergeAfterRehearsal<Merge extends RowMerge>(
  merges: Merge[],
  triesAnySchema: boolean,
  preview: (merges: Merge[]) => Promise<readonly MergeOutcome[]>,
  commit: (merges: Merge[]) => Promise<readonly MergeOutcome[]>,
): Promise<readonly MergeOutcome[]> {
  const isNeeded = triesAnySchema ? mayChangeSchema : mayAddLabels;
  if (!merges.some((merge) => merge.isReviewed === true || merge.withoutRows !== undefined || isNeeded(merge)))
    return commit(merges);
  const rehearsed = await preview(merges);
  if (rehearsed.some(({ conflicts }) => conflicts.length > 0)) return rehearsed;
  return commit(merges.map((merge, at) => ({ ...merge, verifiedStatements: rehearsed[at]!.statements })));
}

/**
 * Guesses whether the merge changes the schema, in which case it should first be tried on a copy of the target. A wrong
 * guess only costs time: if the merge was not tried on a copy, its resulting schema is checked in the target before the
 * commit.
 */
function mayChangeSchema({ comparison: { changed }, pick }: RowMerge): boolean {
  if (pick !== undefined) return false;
  return typeof changed === 'string' || [...changed.files].some((key) => Number(/\d+$/.exec(key)) < FIRST_NORMAL_OID);
}

function mayAddLabels({ comparison: { changed }, pick }: RowMerge): boolean {
  if (pick !== undefined || typeof changed === 'string') return false;
  return [...changed.files].some((key) => Number(/\d+$/.exec(key)) === LABELS_FILE);
}
