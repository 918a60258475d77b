/** Resolves a command's endpoint argument. */
import { lookUpBranch } from '../../api/client/lookup.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { ProjectScope } from './context.ts';
import { findBranch, listEndpoints, someOf } from './entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { quoteForShell } from '../../base/format.ts';

/** Finds an endpoint by its ID, or by its branch's name or ID. Defaults to the default branch's endpoint. */
export async function findEndpoint(scope: ProjectScope, wanted: string | undefined): Promise<Endpoint> {
  const { api, project } = scope;
  if (wanted?.startsWith('ep-')) {
    const [byId] = await listEndpoints(api, project, wanted);
    if (byId !== undefined) return byId;
    if ((await lookUpBranch(api, project.id, wanted)) === undefined) {
      const ids = someOf((await listEndpoints(api, project)).map((endpoint) => endpoint.id));
      throw new CliError(`there is no endpoint ${JSON.stringify(wanted)} (endpoints: ${ids})`, 1, {
        code: 'NOT_FOUND',
      });
    }
  }
  const branch = await findBranch(api, project, wanted);
  const [endpoint] = await listEndpoints(api, project, branch.id);
  if (endpoint === undefined) {
    const create = `strata endpoints create ${quoteForShell(branch.name)} --project ${scope.project.id}`;
    throw new CliError(`branch ${branch.name} has no endpoint: run "${create}" to create one`, 1, {
      code: 'NOT_FOUND',
    });
  }
  return endpoint;
}
