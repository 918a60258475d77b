/** Reads and writes the metadata rows of masked branches. */
import type { BranchPoint } from '../../api/control.ts';
import type { AcceptedTexts, ReviewedTable } from '../../api/masker/masker.ts';
import type { MaskRule, MaskRules } from '../../api/masks/rules.ts';
import { StrataError } from '../../base/errors.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import type { DiffParts } from '../diff/branch-rows.ts';
import { IS_VISIBLE } from '../metadata/conditions.ts';
import type { BranchRow, Metadata, Row } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';

/** The parts of the control plane that masked branches use. */
export type MaskParts = DiffParts;

export interface Masked {
  readonly branch: BranchRow;
  readonly mask: Row<'masked_branches'>;
}

/** A state of a source branch, and a time at which it was the source's head. */
export interface SourceState extends BranchPoint {
  readonly source: BranchRow;
  readonly atMs: number;
}

/** Returns the masked branches that can be refreshed, oldest first. */
export function maskedBranches(metadata: Metadata, projectId?: string): Masked[] {
  const rows = metadata.all(
    db
      .selectFrom('masked_branches')
      .innerJoin('branches', 'branches.id', 'masked_branches.id')
      .selectAll('masked_branches')
      .where('init_source', '=', 'masked')
      .where(IS_VISIBLE)
      .$if(projectId !== undefined, (all) => all.where('project_id', '=', projectId!))
      .orderBy('created_at'),
  );
  return rows.map((mask) => ({ mask, branch: metadata.byId('branches', mask.id)! }));
}

export function storedRules(metadata: Metadata, id: string): MaskRules | undefined {
  const { rules } = metadata.byId('masking_rules', id)!;
  return rules === null ? undefined : (JSON.parse(rules) as MaskRules);
}

/**
 * The tables for which the stored masking rules were accepted. Their OIDs are comparable only while the source has the
 * same `lineage`, which a major upgrade changes, for example.
 */
export interface Review {
  readonly lineage: string;
  readonly tables: readonly ReviewedTable[];
  /** The `MASK_VERSION` of the branch's rows. */
  readonly maskVersion?: number | undefined;
  /** The temporary branches of an unfinished first copy (interrupted-copy.ts). */
  readonly copy?: { readonly originalId: string; readonly stagedId: string; readonly atMs: number } | undefined;
  readonly acceptedTexts?: AcceptedTexts | undefined;
  readonly acceptedExposures?: AcceptedExposures | undefined;
  /** The accepted subjects of `accept_mixed_moments`. */
  readonly acceptedMoments?: readonly string[] | undefined;
  /** True once a refresh has searched for exposures. */
  readonly isSearched?: boolean | undefined;
  /** The rule version of a refresh that may have written, and has not finished (attempted-rules.ts). */
  readonly attemptedRules?: string | undefined;
}

/** The columns that may show masked values, each with the rule for which that was accepted, or null if it has none. */
export type AcceptedExposures = Readonly<Record<string, MaskRule | null>>;

export function storedReview(metadata: Metadata, id: string): Review | undefined {
  const { review } = metadata.byId('masking_rules', id)!;
  return review === null ? undefined : (JSON.parse(review) as Review);
}

/** Stores rules with their tables. Most refreshes change neither, and write nothing. */
export function storeRules(metadata: Metadata, id: string, rules: MaskRules, review: Review): void {
  const [was, is] = [
    metadata.byId('masking_rules', id)!,
    { rules: JSON.stringify(rules), review: JSON.stringify(review) },
  ];
  if (was.rules !== is.rules || was.review !== is.review) metadata.update('masking_rules', id, is);
}

/** Returns the source of a masked branch, or throws if it was deleted. */
export function sourceOf(metadata: Metadata, { branch, mask }: Masked): BranchRow {
  const source = metadata.byId('branches', mask.source_branch_id);
  if (source?.deleted_at === null) return source;
  const next = 'recover the source, or create a new masked branch from another one';
  throw new StrataError('conflict', `the source of branch ${branch.name} was deleted: ${next}`);
}

/** Returns the current state of a branch that is to be masked. */
export async function headOfSource(
  { context, branches }: MaskParts,
  { project_id: projectId, id }: BranchRow,
): Promise<SourceState> {
  const source = branches.ready(projectId, id);
  requireAllowed(context.metadata, source, 'mask');
  const atMs = context.now();
  const { branch, lsn } = await branches.points.find(source, {});
  return { source, timelineId: branch.timeline_id, lsn, atMs };
}
