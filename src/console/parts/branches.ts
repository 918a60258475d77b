/** Loads the branches of a project, and finds those that matter to the caller. */
import type { Principal } from '../../api/access/policy.ts';
import type { Branch } from '../../api/v2/branches.ts';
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
