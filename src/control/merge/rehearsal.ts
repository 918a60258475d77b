/**
 * A merge verifies its schema before the commit, while clients wait for its locks. That takes longer than a short
 * `max_wait_ms` allows. Such a merge first runs on a copy of the target, and is verified there.
 *
 * New enum labels are committed before the rest of a merge, and Postgres cannot drop them. So a merge that may add one
 * also runs on a copy first, and leaves the target unchanged if it has conflicts.
 */
import type { MergeOutcome, RowMerge } from '../../api/row-comparison.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';

/** The relation file number of pg_enum, unless VACUUM FULL has rewritten the catalog. */
const LABELS_FILE = 3501;

/**
 * Commits the merges, after a preview on a copy of the target branch if they may change the schema. `preview` and
 * `commit` each return one outcome per merge.
 */
export async function mergeAfterRehearsal<Merge extends RowMerge>(
  merges: Merge[],
  hasMaxWait: boolean,
  preview: (merges: Merge[]) => Promise<readonly MergeOutcome[]>,
  commit: (merges: Merge[]) => Promise<readonly MergeOutcome[]>,
): Promise<readonly MergeOutcome[]> {
  if (!merges.some(hasMaxWait ? mayChangeSchema : mayAddLabels)) return commit(merges);
  const rehearsed = await preview(merges);
  if (rehearsed.some(({ conflicts }) => conflicts.length > 0)) return rehearsed;
  return commit(merges.map((merge, at) => ({ ...merge, verifiedStatements: rehearsed[at]!.statements })));
}

/**
 * Guesses whether the merge changes the schema, in which case it should first be tried on a copy of the target. A wrong
 * guess only costs time: a merge that was not tried on a copy is verified in the target itself.
 */
function mayChangeSchema({ comparison: { changed }, pick }: RowMerge): boolean {
  if (pick !== undefined) return false;
  return typeof changed === 'string' || [...changed.files].some((key) => Number(/\d+$/.exec(key)) < FIRST_NORMAL_OID);
}

function mayAddLabels({ comparison: { changed }, pick }: RowMerge): boolean {
  if (pick !== undefined || typeof changed === 'string') return false;
  return [...changed.files].some((key) => Number(/\d+$/.exec(key)) === LABELS_FILE);
}
