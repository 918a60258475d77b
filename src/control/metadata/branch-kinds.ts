/**
 * The kinds of rows in `branches`. The holder says what an internal branch is kept for:
 *
 *   branch         null. A user's branch, or any branch that is being removed.
 *   snapshot       The snapshot's ID.
 *   shard          The timeline ID of the home shard.
 *   merge_base     null. Several merges can share a base.
 *   schema_source  The ID of the schema-only branch that is being copied from it.
 *   temporary      A `Purpose`, or null if it is unknown.
 *   unknown        The stored values that could not be interpreted (migrations/kept-for.ts).
 *
 * `deleted_at` only hides an internal branch. A cleanup must select the kind that it removes by name, so that it keeps
 * `unknown` and the kinds of later releases.
 */
const KINDS = ['branch', 'snapshot', 'shard', 'merge_base', 'schema_source', 'temporary'] as const;

export type BranchKind = (typeof KINDS)[number] | 'unknown';

/** The columns of a branch that is not internal. */
export const ORDINARY = { kind: 'branch', holder: null } as const;

/** What a temporary branch can be for, with the words that its label uses. */
export const PURPOSES = {
  read: 'point-in-time read, diff or merge',
  source_commits: "history of a followed source's commits",
  mask: 'masking',
  upgrade: 'major upgrade',
  fast_forward: 'fast-forward or its undo',
  schema_reset: 'schema reset',
  follow: 'following a source',
  spare: 'prepared for its next branch',
} as const;

export type Purpose = keyof typeof PURPOSES;

export function hasUnknownKind({ kind }: { readonly kind: string }): boolean {
  return !KINDS.some((known) => known === kind);
}
