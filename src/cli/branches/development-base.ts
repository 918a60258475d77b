/** A project's development base: the branch from which developers create theirs, if production is restricted. */
import { decide } from '../../api/access/policy.ts';
import { lookUpBranch } from '../../api/client/lookup.ts';
import type { Branch } from '../../api/v2/branches.ts';
import type { Project } from '../../api/v2/projects.ts';
import { CliError } from '../../base/cli-error.ts';
import type { CliContext, ProjectScope } from '../client/context.ts';
import { findBranch, listBranches } from '../client/entities.ts';

/** Returns the branch that `--parent` names, or the default parent. */
export async function findParent(context: CliContext, scope: ProjectScope, name: string | undefined): Promise<Branch> {
  return name === undefined ? defaultParent(context, scope) : findBranch(scope.api, scope.project, name);
}

/** Returns the default branch or, if the caller may not copy it, the development base. */
export async function defaultParent(context: CliContext, scope: ProjectScope): Promise<Branch> {
  const { api, project } = scope;
  const main = await findBranch(api, project, undefined);
  if (isOpenToDevelopers(project, main)) return main;
  const { principal } = await api.request('GET /users/me/access');
  const mayCopy = decide(principal, 'branch.copy', { projectId: project.id, isRestricted: true }).outcome === 'allow';
  // A sandbox key sees only its own base.
  if (mayCopy || principal.sandbox_branch_id !== undefined) return main;
  const base = await developmentBase(scope, main);
  if (base === main) return main;
  context.printError(`note: branch ${main.name} is restricted, so the parent is the development base, ${base.name}`);
  return base;
}

/**
 * Returns the base that a maintainer has set. Without one, returns the default branch `main` or, if that is restricted,
 * the project's only open masked branch.
 */
export async function developmentBase({ api, project }: ProjectScope, main: Branch): Promise<Branch> {
  const id = project.settings.development_base_id;
  if (typeof id === 'string') {
    const base = await lookUpBranch(api, project.id, id);
    if (base !== undefined) return base;
    const problem = `the development base of project ${project.name} (${id}) was deleted`;
    throw new CliError(`${problem}: use --parent, or ${askForBase(project)}`, 1, { code: 'NOT_FOUND' });
  }
  if (main.restricted !== true) return main;
  const masked = (await listBranches(api, project)).filter((each) => each.init_source === 'masked' && !each.restricted);
  return masked.length === 1 ? masked[0]! : main;
}

export function isOpenToDevelopers(project: Project, branch: Branch): boolean {
  return branch.restricted !== true || project.restricted_branching === 'developers';
}

export function askForBase({ id }: Project): string {
  return `ask a maintainer to run "strata projects update ${id} --development-base BRANCH"`;
}
