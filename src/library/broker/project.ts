/** Chooses the project that holds the test library's template databases and their leased copies. */
import { StrataError } from '../../base/errors.ts';
import { type Api, ignoring } from './api.ts';

const DEFAULT_NAME = 'strata-tests';

/** Returns the ID of the test project. `wanted` is a project name or ID. */
export async function findTestProject(api: Api, wanted: string | undefined): Promise<string> {
  if (wanted === undefined) return provideProject(api, { name: DEFAULT_NAME });
  const ids = await matchingIds(api, wanted);
  if (ids.length === 1) return ids[0]!;
  if (ids.length > 1)
    throw new StrataError('conflict', `several projects are named "${wanted}": use one of ${ids.join(', ')}`);
  throw new StrataError('not-found', `project "${wanted}" does not exist: see "strata projects list"`);
}

/** Project names are not unique. If several processes create the project at once, all use the oldest. */
export async function provideProject(api: Api, project: { name: string; pg_version?: number }): Promise<string> {
  const oldest = async (): Promise<string | undefined> => (await matchingIds(api, project.name)).at(-1);
  const existing = await oldest();
  if (existing !== undefined) return existing;
  const created = await api.request('POST /projects', { body: { project } }).catch(ignoring('forbidden'));
  if (created === undefined) {
    const next = 'pass an existing project as "project", and a key with the scope "all"';
    throw new StrataError('forbidden', `the API key may not create the project "${project.name}": ${next}`);
  }
  const ownId = created.project.id;
  const id = (await oldest()) ?? ownId;
  if (id !== ownId) await api.request('DELETE /projects/:project', { project: ownId, query: { hard_delete: true } });
  return id;
}

/** Returns the IDs of the projects that match `wanted`, newest first. */
async function matchingIds(api: Api, wanted: string): Promise<string[]> {
  const { projects } = await api.request('GET /projects', { query: { limit: 400, search: wanted, lookup: wanted } });
  // Listing projects is the client's first request, so check here that the server is a Strata API.
  if (!Array.isArray(projects)) throw new StrataError('unavailable', 'the server is not a Strata API: check the URL');
  return projects.filter(({ id, name }) => id === wanted || name === wanted).map(({ id }) => id);
}
