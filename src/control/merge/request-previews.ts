/**
 * Previews a merge request for its author. The merge is that of a review, with the same base and the same rules for
 * rows. But its conflicts and errors can quote the rows that it runs on. If the caller may not read the target, the
 * merge therefore runs on a *stand-in*: the target's masked branch, or a schema-only copy of the target.
 */
import type { RequestPreview } from '../../api/v2/rehearsal/request-previews.ts';
import { StrataError } from '../../base/errors.ts';
import type { Access } from '../access/access.ts';
import { originalsOf } from '../access/restriction.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import type { SchemaBranches } from '../branches/schema-branches.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { mergeBranch } from './branch-merge.ts';
import { rejectMaskedRows } from './masked-merges.ts';
import { findBase } from '../diff/merge-base.ts';
import type { BranchMerge, MergeParts, MergeTerms } from './merge-parts.ts';

export const STAND_IN_NOTES: Readonly<Record<RequestPreview['tried_on'], readonly string[]>> = {
  target: [],
  masked_branch: ['tried on the masked rows of the last refresh: the review on the real rows can find other conflicts'],
  schema: [
    "tried on the target's schema, assuming that each table has rows: only the review can tell whether those rows " +
      'exist and satisfy new constraints',
  ],
};

export type PreviewParts = MergeParts & { readonly schemaBranches: SchemaBranches };

export interface PreviewOptions extends Pick<MergeTerms, 'rows' | 'resolver' | 'db_name' | 'script'> {
  /** If true, the merge runs on no restricted rows, even if the caller may read them. */
  readonly avoidsRestricted?: boolean | undefined;
}

export interface Previewed {
  readonly merge: BranchMerge;
  readonly triedOn: RequestPreview['tried_on'];
}

export async function previewRequest(
  parts: PreviewParts,
  access: Access,
  pair: MergedPair,
  { avoidsRestricted = false, ...options }: PreviewOptions,
): Promise<Previewed> {
  const { source, branch } = pair;
  const terms = { ...options, preview: true, isReviewed: true };
  rejectMaskedRows(parts.branches.points, pair, terms);
  const tryOn = (standIn: BranchRow) => mergeBranch(parts, pair, { ...terms, standIn });
  const isSchemaOnly = await mergesOnlySchema(parts, pair);
  // Prefer the masked branch even for a maintainer, whose key may be in the hands of a coding agent.
  const masked = isSchemaOnly ? maskedStandIn(parts, access, pair) : undefined;
  const copied = masked ?? branch;
  if (access.may('branch.copy', copied) && !(avoidsRestricted && copied.restricted === 1)) {
    // Only a right that was required is checked again before the response.
    access.requireOnBranch('branch.copy', copied.project_id, copied.id);
    return { merge: await tryOn(copied), triedOn: masked === undefined ? 'target' : 'masked_branch' };
  }
  if (!isSchemaOnly || !access.may('schema.read', branch)) {
    throw new StrataError(
      'forbidden',
      `only a maintainer can preview the merge of ${source.name}, because it depends on the rows of the target: ` +
        `"strata branches schema-diff ${source.name}" and "strata branches diff ${source.name}" show your changes`,
    );
  }
  using scope = parts.branches.temporary.scope('read');
  const copy = { parent_id: branch.id, owner: access.asOwner };
  const empty = await parts.schemaBranches.create(parts.projects.get(branch.project_id), copy, [], scope.reserve());
  return { merge: await tryOn(empty.branch), triedOn: 'schema' };
}

/** Returns true if the two branches share no rows, so that the merge base has none of the target's rows either. */
async function mergesOnlySchema(parts: MergeParts, pair: MergedPair): Promise<boolean> {
  if (parts.branches.points.schemaCopyOf(pair.source) === undefined) return false;
  const names = [pair.source, pair.branch].flatMap(({ id }) => parts.catalog.databases(id).map(({ name }) => name));
  const bases = await Promise.all([...new Set(names)].map((name) => findBase(parts, pair, name)));
  return bases.every(({ history }) => history.isSchemaOnly === true);
}

/** Returns the masked branch of the target from which the source descends, or which is the base of a sandbox key. */
function maskedStandIn({ context: { metadata }, branches }: MergeParts, access: Access, pair: MergedPair) {
  const copy = branches.points.schemaCopyOf(pair.source)!;
  // After a full copy, the masked branch's previous timeline belongs to a deleted backup of it.
  const ids = [...originalsOf(metadata, copy).map(({ id }) => id), access.key.sandbox_branch_id];
  return ids
    .flatMap((id) => metadata.byId('branches', id) ?? [])
    .filter((each) => each.init_source === 'masked' && each.deleted_at === null && access.may('branch.copy', each))
    .find(({ id }) => metadata.byId('masked_branches', id)?.source_branch_id === pair.branch.id);
}
