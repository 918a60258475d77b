/** Loads the branches of a project, and finds those that matter to the caller. */
import type { Principal } from '../../api/access/policy.ts';
import type { Branch } from '../../api/v2/branches.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useApi } from '../api.ts';

export function useBranches(projectId: string | undefined) {
  const input = projectId === undefined ? undefined : { project: projectId, query: { limit: 10000 } };
  return useApi('GET /projects/:project/branches', input);
}

export function newestFirst(branches: readonly Branch[]): Branch[] {
  return branches.toSorted((a, b) => Date.parse(b.created_at) - Date.parse(a.created_at));
}

/** Returns the branches that the signed-in user or sandbox key has created, newest first. */
export function ownBranches(branches: readonly Branch[], principal: Principal | undefined): Branch[] {
  const isOwn = ({ owner }: Branch) =>
    principal?.sandbox_branch_id === undefined
      ? principal?.user_id !== undefined && owner?.user_id === principal.user_id && owner.api_key_id === undefined
      : owner?.api_key_id === principal.key_id;
  return newestFirst(branches.filter(isOwn));
}

/**
 * Suggests a parent for new branches among those whose rows may be copied: the development base, a masked branch,
 * the default branch, or another lasting one. If there is none, the default branch still gives schema-only branches.
 */
export function suggestedBase(
  project: Project,
  branches: readonly Branch[],
  mayCopy: (branch: Branch) => boolean,
): Branch | undefined {
  const usable = branches
    .filter((each) => each.current_state === 'ready' && mayCopy(each))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
  return (
    usable.find((each) => each.id === project.settings.development_base_id) ??
    usable.find((each) => each.init_source === 'masked') ??
    usable.find((each) => each.default) ??
    usable.find((each) => each.protected) ??
    usable.find((each) => each.owner === undefined && each.expires_at === undefined) ??
    branches.find((each) => each.default)
  );
}
