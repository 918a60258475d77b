/** Lets a test merge changes about which a merge asks first. */
import type { MergeConflict, Resolution } from '../../api/row-comparison.ts';

interface Outcome {
  readonly conflicts: readonly Pick<MergeConflict, 'id' | 'kind' | 'sides'>[];
}

/**
 * Calls `merge` again as long as it has new conflicts that `accepts` selects, with each resolved individually: with
 * `theirs`, or else with its only side. Returns the last outcome, with those conflicts as `accepted`.
 */
export async function acceptingDoubts<T extends Outcome>(
  merge: (settled: ReadonlyMap<string, Resolution>) => Promise<T>,
  accepts = (conflict: T['conflicts'][number]): boolean => conflict.kind === 'unproven',
): Promise<T & { readonly accepted: readonly T['conflicts'][number][] }> {
  const accepted: T['conflicts'][number][] = [];
  for (const settled = new Map<string, Resolution>(); ;) {
    const outcome = await merge(settled);
    const open = outcome.conflicts.filter((each) => accepts(each) && each.sides.length > 0 && !settled.has(each.id));
    if (open.length === 0) return { ...outcome, accepted };
    for (const { id, sides } of open) settled.set(id, { take: sides.at(-1)! });
    accepted.push(...open);
  }
}
