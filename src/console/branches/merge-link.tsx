/**
 * A link to the page that merges a branch. If the user may not merge into the default target branch, it links to a
 * merge request instead.
 */
import { useMemo } from 'preact/hooks';
import { Link } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { useAccess } from '../access.ts';
import { useApi } from '../api.ts';
import { BranchPairs } from './branch-pairs.ts';

export function MergeLink({ branch, branches }: { readonly branch: Branch; readonly branches: readonly Branch[] }) {
  const { canOnBranch } = useAccess();
  const pairs = useBranchPairs(branch.project_id);
  const others = branches.filter((each) => pairs.canRequest(branch, each));
  const target = defaultTarget(others, branch);
  const mayMergeInto = (each: Branch) =>
    pairs.canMerge(branch, each) && canOnBranch('rows.read', branch) && canOnBranch('branch.manage', each);
  const isRequest = target !== undefined && !mayMergeInto(target) && canOnBranch('branch.manage', branch);
  if (!isRequest && !others.some(mayMergeInto)) return null;
  return (
    <Link href={`/${branch.project_id}/merge/${branch.id}`} class="button">
      {isRequest ? 'Request merge…' : 'Merge…'}
    </Link>
  );
}

export function useBranchPairs(project: string): BranchPairs {
  const list = useApi('GET /projects/:project/branches', { project, query: { limit: 10000 } }).data;
  const hasMasks = list?.branches.some((each) => each.init_source === 'masked') === true;
  const { data } = useApi('GET /projects/:project/masked_branches', hasMasks ? { project } : undefined);
  return useMemo(() => new BranchPairs(list, data?.masked_branches ?? []), [list, data]);
}

/**
 * Returns the merge target to preselect: the source's parent, or else the project's default branch. Nothing is
 * preselected if the source is the default branch, because its parent can be its own backup from a restore.
 */
export function defaultTarget(others: readonly Branch[], source: Branch | undefined): Branch | undefined {
  if (source === undefined || source.default) return undefined;
  return others.find(({ id }) => id === source.parent_id) ?? others.find((branch) => branch.default);
}
