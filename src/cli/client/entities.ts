/** Lists projects, branches and endpoints, and finds one by the name or ID that the user gave. */
import { allBranches, allProjects, lookUpBranchOrDefault, lookUpProjects } from '../../api/client/lookup.ts';
import type { Branch, DeletedBranch } from '../../api/v2/branches.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { DeletedProject, Project } from '../../api/v2/projects.ts';
import { CliError } from '../../base/cli-error.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import type { PlatformClient } from './platform.ts';

/** Maximum number of names listed in a "not found" error. */
const SHOWN_NAMES = 20;
/** For more branches than this, one list replaces the separate lookups. */
const LOOKUPS_MAX = 8;
const REQUESTS_AT_A_TIME = 8;

export function listProjects(api: PlatformClient): Promise<Project[]> {
  return allProjects(api);
}

/** Lists the deleted projects that can still be recovered. */
export function listDeletedProjects(api: PlatformClient): Promise<DeletedProject[]> {
  return allProjects(api, { recoverable: true }) as Promise<DeletedProject[]>;
}

/** Lists branches in creation order. */
export function listBranches(api: PlatformClient, project: Project): Promise<Branch[]> {
  return allBranches(api, project.id);
}

/** Lists the deleted branches that can still be recovered. */
export async function listDeletedBranches(api: PlatformClient, project: Project): Promise<DeletedBranch[]> {
  const branches = await allBranches(api, project.id, { include_deleted: true });
  return branches.filter((branch): branch is DeletedBranch => 'recovery' in branch);
}

/** Lists the project's endpoints. With `lookup`, lists only the endpoint or the branch's endpoints with that ID. */
export async function listEndpoints(
  api: PlatformClient,
  project: Project,
  lookup?: string,
): Promise<readonly Endpoint[]> {
  const { endpoints } = await api.request('GET /projects/:project/endpoints', {
    project: project.id,
    query: { lookup },
  });
  return endpoints;
}

/** Joins one list per project. Only a few requests run at a time, because there can be thousands of projects. */
export async function ofAllProjects<T>(
  projects: readonly Project[],
  list: (project: Project) => Promise<readonly T[]>,
): Promise<T[]> {
  const lists: (readonly T[])[] = [];
  await forEachLimited(projects.entries(), REQUESTS_AT_A_TIME, async ([index, project]) => {
    lists[index] = await list(project);
  });
  return lists.flat();
}

/**
 * Finds a project by ID or name. If `wanted` is undefined, returns the only project. `origin` names the source of
 * `wanted` for error messages, if it is not the command line.
 */
export async function findProject(api: PlatformClient, wanted: string | undefined, origin?: string): Promise<Project> {
  const matching = wanted === undefined ? [] : await lookUpProjects(api, wanted);
  const projects = matching.length > 0 ? matching : await listProjects(api);
  if (wanted !== undefined) return chooseProject(projects, wanted, 'project', origin);
  const [first, ...others] = projects;
  if (first === undefined)
    throw new CliError('there is no project: create one with "strata projects create"', 1, { code: 'NOT_FOUND' });
  if (others.length === 0) return first;
  const how = 'select one with "strata use PROJECT", --project or STRATA_PROJECT';
  throw new CliError(`there are several projects; ${how}: ${someOf(projects.map(label))}`, 2);
}

/** Picks a project from `projects` by ID or name. `kind` is the noun used in error messages. */
export function chooseProject(projects: readonly Project[], wanted: string, kind: string, origin?: string): Project {
  const byId = projects.find((project) => project.id === wanted);
  if (byId !== undefined) return byId;
  const [named, ...others] = projects.filter((project) => project.name === wanted);
  if (named === undefined) {
    const near = nearest(
      wanted,
      projects.flatMap(({ id, name }) => [id, name]),
    );
    const which = `${quote(wanted)}${origin === undefined ? '' : ` (from ${origin})`}`;
    const names = someOf(projects.map(label));
    throw new CliError(`there is no ${kind} ${which}${near} (${kind}s: ${names})`, 1, { code: 'NOT_FOUND' });
  }
  if (others.length > 0) {
    const ids = [named, ...others].map((project) => project.id).join(', ');
    throw new CliError(`several projects are named ${quote(wanted)}; specify one by its ID: ${ids}`, 2);
  }
  return named;
}

/** Finds a branch by ID or name. Returns the default branch if `wanted` is undefined. */
export async function findBranch(api: PlatformClient, project: Project, wanted: string | undefined): Promise<Branch> {
  const found = await lookUpBranchOrDefault(api, project.id, wanted);
  if (found !== undefined) return found;
  const branches = await listBranches(api, project);
  const known = `(branches: ${someOf(branches.map((branch) => branch.name))})`;
  if (wanted === undefined) throw new CliError(`there is no default branch ${known}`, 1, { code: 'NOT_FOUND' });
  const near = nearest(
    wanted,
    branches.map((branch) => branch.name),
  );
  throw new CliError(`there is no branch ${quote(wanted)}${near} ${known}`, 1, { code: 'NOT_FOUND' });
}

/** Joins the first names of a list, for an error message. */
export function someOf(names: readonly string[]): string {
  const more = names.length > SHOWN_NAMES ? `, and ${names.length - SHOWN_NAMES} more` : '';
  return `${names.slice(0, SHOWN_NAMES).join(', ') || 'none'}${more}`;
}

/** Maps branch IDs to names. Omits the branches that no longer exist. */
export async function namesOfBranches(
  api: PlatformClient,
  project: Project,
  ids: readonly (string | undefined)[],
): Promise<Map<string, string>> {
  const wanted = [...new Set(ids)].filter((id) => id !== undefined);
  const filters = wanted.length > LOOKUPS_MAX ? [{}] : wanted.map((lookup) => ({ lookup }));
  const lists = await Promise.all(filters.map((filter) => allBranches(api, project.id, filter)));
  return new Map(lists.flat().map(({ id, name }) => [id, name]));
}

/** Returns a suffix such as `, did you mean "dev"?` if one of `names` is within a small edit distance of `wanted`. */
function nearest(wanted: string, names: readonly string[]): string {
  const limit = Math.min(3, Math.ceil(wanted.length / 3));
  const distances = names.map((name) => ({ name, distance: editDistance(wanted.toLowerCase(), name.toLowerCase()) }));
  const [best] = distances.filter(({ distance }) => distance <= limit).toSorted((a, b) => a.distance - b.distance);
  return best === undefined ? '' : `, did you mean ${quote(best.name)}?`;
}

/** Edit distance, counting insertions, deletions, substitutions and transpositions of adjacent characters. */
function editDistance(from: string, to: string): number {
  const rows = [Array.from({ length: to.length + 1 }, (_, column) => column)];
  for (let row = 1; row <= from.length; row++) {
    const above = rows[row - 1]!;
    const costs = [row];
    for (let column = 1; column <= to.length; column++) {
      const isSame = from[row - 1] === to[column - 1];
      const isSwapped = from[row - 1] === to[column - 2] && from[row - 2] === to[column - 1] && row > 1 && column > 1;
      const swapped = isSwapped ? rows[row - 2]![column - 2]! + 1 : Infinity;
      costs.push(Math.min(above[column - 1]! + (isSame ? 0 : 1), above[column]! + 1, costs[column - 1]! + 1, swapped));
    }
    rows.push(costs);
  }
  return rows.at(-1)!.at(-1)!;
}

export function quote(text: string): string {
  return JSON.stringify(text);
}

export function label(project: Project): string {
  return project.name === project.id ? project.id : `${project.id} (${project.name})`;
}

/** Maps each timeline ID to a `project/branch` label. */
export async function branchNames(api: PlatformClient): Promise<Map<string, string>> {
  const { timelines } = await api.request('GET /timelines');
  return new Map(timelines.map((each) => [each.timeline_id, `${each.project_name}/${each.label}`]));
}
