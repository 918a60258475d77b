/** Lists projects and branches, and finds one without reading the others. */
import type { Branch } from '../v2/branches.ts';
import type { Project } from '../v2/projects.ts';
import type { ApiClient, Query } from './api-client.ts';

const PAGE_SIZE = 400;

/** Lists projects, newest first. */
export async function allProjects(api: ApiClient, filter?: Query<'GET /projects'>): Promise<Project[]> {
  const projects: Project[] = [];
  for (let cursor: string | undefined; ;) {
    const page = await api.request('GET /projects', { query: { limit: PAGE_SIZE, ...filter, cursor } });
    projects.push(...page.projects);
    if (page.projects.length < PAGE_SIZE || page.pagination === undefined) return projects;
    cursor = page.pagination.cursor;
  }
}

/** Lists branches, by default in creation order. */
export async function allBranches(
  api: ApiClient,
  projectId: string,
  filter?: Query<'GET /projects/:project/branches'>,
): Promise<Branch[]> {
  const branches: Branch[] = [];
  for (let cursor: string | undefined; ;) {
    const page = await api.request('GET /projects/:project/branches', {
      project: projectId,
      query: { sort_by: 'created_at', sort_order: 'asc', origins: false, ...filter, cursor },
    });
    branches.push(...page.branches);
    if (page.pagination.next === undefined) return branches;
    cursor = page.pagination.next;
  }
}

/** Returns the projects with this ID or name. Project names are not unique. */
export async function lookUpProjects(api: ApiClient, wanted: string): Promise<Project[]> {
  return (await allProjects(api, { lookup: wanted })).filter(({ id, name }) => id === wanted || name === wanted);
}

/** Returns the branch with this ID, or else with this name. Returns undefined if `wanted` is undefined. */
export async function lookUpBranch(
  api: ApiClient,
  projectId: string,
  wanted: string | undefined,
): Promise<Branch | undefined> {
  if (wanted === undefined) return undefined;
  const branches = await allBranches(api, projectId, { lookup: wanted });
  return branches.find(({ id }) => id === wanted) ?? branches.find(({ name }) => name === wanted);
}

/** Returns the branch if it is masked, or else its nearest masked ancestor that the caller can see. */
export async function lookUpMaskedAncestor(api: ApiClient, branch: Branch): Promise<Branch | undefined> {
  if (branch.init_source === 'masked') return branch;
  const parent = await lookUpBranch(api, branch.project_id, branch.parent_id);
  return parent && lookUpMaskedAncestor(api, parent);
}

/** Like `lookUpBranch`, but returns the default branch if `wanted` is undefined. */
export async function lookUpBranchOrDefault(
  api: ApiClient,
  projectId: string,
  wanted?: string,
): Promise<Branch | undefined> {
  if (wanted !== undefined) return lookUpBranch(api, projectId, wanted);
  return (await allBranches(api, projectId, { default: true })).find((branch) => branch.default);
}
