/** Chooses the default parent of a new branch, and the default base of a sandbox key. */
import type { Branch } from '../../api/v2/branches.ts';
import type { Project } from '../../api/v2/projects.ts';

/**
 * Suggests a parent for new branches: the development base, an open masked branch, or the default branch, which gives
 * only schema-only branches if it is restricted. Like `strata dev`, it never suggests another branch, because that
 * could be an open copy of restricted rows.
 */
export function suggestedBase(project: Project, branches: readonly Branch[]): Branch | undefined {
  const usable = branches
    .filter((each) => each.current_state === 'ready' && isOpenToDevelopers(project, each))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
  return (
    usable.find((each) => each.id === project.settings.development_base_id) ??
    usable.find((each) => each.init_source === 'masked' && each.restricted !== true) ??
    branches.find((each) => each.default)
  );
}

export function isOpenToDevelopers(project: Project, branch: Branch): boolean {
  return branch.restricted !== true || project.restricted_branching === 'developers';
}
