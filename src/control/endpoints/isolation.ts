/**
 * Keeps the credentials of one branch out of another. Two branches are *separate* if their owners differ or one of them
 * is restricted. Data that comes from a separate branch still has that branch's credentials in its pages.
 *
 * The transaction that adds such data sets `inherited_secrets`, and leaves only the branch's own passwords in the
 * metadata. The next start of a primary replaces the rest before any client connects
 * (compute/admin/inherited-secrets.ts), and read replicas wait for it. `isolated_lsn` then records where that happened,
 * because a copy of an earlier state must repeat it.
 */
import type { InheritedSecrets } from '../../api/control.ts';
import { DEV_BRANCH_ANNOTATION } from '../../api/settings/dev-branches.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { originalsOf } from '../access/restriction.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { ownerOfTimeline } from '../metadata/conditions.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';

/** A point in history from which data is copied. */
export interface CopiedPoint {
  /**
   * The branch whose own timeline contains the point. It is the requested branch or one of its ancestors, possibly a
   * deleted one.
   */
  readonly branch: BranchRow;
  /**
   * The branch whose history was searched: the requested branch or, if it was restored since the requested time, the
   * backup branch that has its earlier data.
   */
  readonly keeper: BranchRow;
  /** The LSN of the point in history, which is always the end of a WAL record. */
  readonly lsn: Lsn;
  /** True if this point in history was the branch's head at the time of the lookup. */
  readonly isHead: boolean;
}

export type SecretColumns = Pick<BranchRow, 'inherited_secrets' | 'isolated_lsn'>;

const separateBranchOf = prepared((projectId: Parameter<string>) =>
  db
    .selectFrom('branches')
    .select('id')
    .where('project_id', '=', projectId)
    .where((eb) =>
      eb('restricted', '=', lit(1)).or('isolated_lsn', '>', lit(0)).or('inherited_secrets', 'is not', null),
    )
    .limit(lit(1)),
);

/**
 * Returns true if two branches must not share credentials: their owners differ, or one of them is restricted or belongs
 * to `strata dev`. A branch and its copies, such as its backups, may share them unless only one is restricted.
 */
export function areSeparate(metadata: Metadata, a: BranchRow, b: BranchRow): boolean {
  if (a.restricted !== b.restricted) return true;
  const isApart = a.restricted === 1 || !haveSameOwner(a, b) || isDevBranch(a) || isDevBranch(b);
  return isApart && !haveSameOriginal(metadata, a, b);
}

/** The password of a branch of `strata dev` is in an env file, so it must open no other branch. */
export function isDevBranch({ annotation }: BranchRow): boolean {
  return DEV_BRANCH_ANNOTATION in (JSON.parse(annotation) as object);
}

export function haveSameOwner(a: BranchRow, b: BranchRow): boolean {
  return a.owner_user_id === b.owner_user_id && a.owner_key_id === b.owner_key_id;
}

export function hasSeparateBranches(metadata: Metadata, projectId: string): boolean {
  return metadata.has(separateBranchOf(projectId));
}

/**
 * Returns the columns that say which inherited credentials a new timeline must replace. The timeline starts at `point`
 * in the history of `source`. Use it only if the new branch may share credentials with `source` (`areSeparate` is
 * false).
 */
export function secretsAt(metadata: Metadata, source: BranchRow, point: CopiedPoint): SecretColumns {
  const isOwn = point.branch.id === point.keeper.id || haveSameOriginal(metadata, point.branch, source);
  const known = isOwn ? point.branch : point.keeper;
  // Read the row again, because the branch may have been restored or started since the point was found.
  const { inherited_secrets: pending, isolated_lsn: lsn } = metadata.get(ownerOfTimeline(known.timeline_id)) ?? known;
  return point.lsn < lsn
    ? { inherited_secrets: 'all', isolated_lsn: 0 }
    : { inherited_secrets: pending, isolated_lsn: lsn };
}

/**
 * Combines two values of `inherited_secrets`, the credentials that a branch must still replace. Returns the value that
 * covers more credentials.
 */
export function widerOf(a: InheritedSecrets | null, b: InheritedSecrets): InheritedSecrets {
  return a === 'all' ? a : b;
}

function haveSameOriginal(metadata: Metadata, a: BranchRow, b: BranchRow): boolean {
  return originalsOf(metadata, a).at(-1)!.id === originalsOf(metadata, b).at(-1)!.id;
}
