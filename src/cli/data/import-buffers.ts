/** The target of an import started before it had the data, so its shared buffers can be too small afterwards. */
import { describeOutgrownBuffers } from '../../api/settings/shared-buffers.ts';
import type { CliContext } from '../client/context.ts';
import { listEndpoints } from '../client/entities.ts';
import type { SelectedPlatform } from '../client/platform.ts';
import type { Target } from './import-target.ts';

/** Restarts the endpoint of a new project. An existing branch may have clients, so it only gets the advice. */
export async function resizeBuffers(context: CliContext, platform: SelectedPlatform, target: Target): Promise<void> {
  const { api } = platform;
  const { project, branchId, isNew } = target;
  const endpoints = await listEndpoints(api, project);
  const primary = endpoints.find(({ branch_id: id, type }) => id === branchId && type === 'read_write');
  if (primary === undefined || primary.size_cu !== undefined) return;
  const path = { project: project.id, endpoint: primary.id };
  const { endpoint } = await api.request('GET /projects/:project/endpoints/:endpoint', path);
  const advice = describeOutgrownBuffers(primary.id, project.id, endpoint.compute_settings);
  if (advice === undefined) return;
  if (!isNew) return context.printError(`note: ${advice}`);
  context.printError('restarting the new endpoint with shared buffers for its data');
  const { operations } = await api.request('POST /projects/:project/endpoints/:endpoint/restart', path);
  await api.waitFor(operations);
}
