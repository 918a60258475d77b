/** What a job or a task can lock. job-kinds.ts has the declarations, and control/core/job-locks.ts enforces them. */

/** The pairs of modes that cannot be held on one branch at once. The later request is rejected. */
const CONFLICTS = [
  ['replace', 'replace'],
  ['replace', 'write'],
  ['replace', 'reshard'],
  ['reshard', 'write'],
  ['reshard', 'compare'],
  ['reshard', 'delete'],
  ['switch', 'switch'],
  ['switch', 'alter'],
] as const;

export type LockMode = (typeof CONFLICTS)[number][number];

/**
 * The members of a queue run one at a time. A project has one queue of merges, because a merge that overlapped another,
 * even in the opposite direction, would apply the same changes again. Each other queue belongs to a branch.
 */
export type LockQueue = 'merges' | 'masks' | 'shards' | 'layout' | 'catalog';

export type Locks = { readonly queue?: LockQueue } & (
  | { readonly mode?: undefined }
  /** `state` completes "branch main is …" in the rejection of another request. */
  | { readonly mode: LockMode; readonly state: string }
);

export function conflicts(a: LockMode | undefined, b: LockMode | undefined): boolean {
  return CONFLICTS.some(([first, second]) => (first === a && second === b) || (first === b && second === a));
}
