/**
 * A link to the page that merges a branch. If the user may not merge into the default target branch, it links to a
 * merge request instead.
 */
import { Link } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import { useAccess } from '../access.ts';

export function MergeLink({ branch, branches }: { readonly branch: Branch; readonly branches: readonly Branch[] }) {
  const { canOnBranch } = useAccess();
  const others = branches.filter((each) => canPropose(branch, each));
  const target = defaultTarget(others, branch);
  const mayMergeInto = (each: Branch) =>
    canMerge(branch, each) && canOnBranch('rows.read', branch) && canOnBranch('branch.manage', each);
  const isRequest = target !== undefined && !mayMergeInto(target) && canOnBranch('branch.manage', branch);
  if (!isRequest && !others.some(mayMergeInto)) return null;
  return (
    <Link href={`/${branch.project_id}/merge/${branch.id}`} class="button">
      {isRequest ? 'Request merge…' : 'Merge…'}
    </Link>
  );
}

/** Returns true if the two branches allow a direct merge. */
export function canMerge(source: Branch, target: Branch): boolean {
  if (!allows(target, 'merge_into') || source.pg_version !== target.pg_version) return false;
  // A masked branch merges only into its descendants.
  if (source.init_source === 'masked') return target.parent_id !== undefined;
  return allows(source, 'merge_from') || target.refused_operations?.merge_rows === 'sharded';
}

export function acceptsScript(source: Branch, target: Branch | undefined): boolean {
  // A request into a masked branch goes to the source of that branch.
  const isUnknown = target === undefined || target.init_source === 'masked';
  return allows(source, 'script_source') && (isUnknown || allows(target, 'script_target'));
}

/** Returns true if the two branches allow a merge or a merge request. */
export function canPropose(source: Branch, target: Branch): boolean {
  if (source.id === target.id) return false;
  return canMerge(source, target) || (allows(source, 'write') && acceptsScript(source, target));
}

/**
 * Returns the merge target to preselect: the source's parent, or else the project's default branch. Nothing is
 * preselected if the source is the default branch, because its parent can be its own backup from a restore.
 */
export function defaultTarget(others: readonly Branch[], source: Branch | undefined): Branch | undefined {
  if (source === undefined || source.default) return undefined;
  return others.find(({ id }) => id === source.parent_id) ?? others.find((branch) => branch.default);
}
