/** API routes for endpoints. */
import type { Endpoint } from '../../../api/v2/endpoints.ts';
import { StrataError } from '../../../base/errors.ts';
import { within } from '../../../base/time-limit.ts';
import { assertWithinSandbox } from '../../access/sandbox-limits.ts';
import type { Control } from '../../control.ts';
import { assertSizeAllowed } from '../../quotas/compute-quotas.ts';
import { hasSizeOptions, sizeLimits } from '../compute-size.ts';
import { withPgSettings } from '../pg-settings.ts';
import { rejectUnsupportedFields, endpointCreateFields, endpointUpdateFields } from '../../routes/request-fields.ts';
import type { ApiScope } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';
import type { EndpointRow } from '../../metadata/metadata.ts';
import { branchesWithLayouts, homeOf, retainedShards, shardNameOf } from '../../metadata/shard-layouts.ts';

const SETTINGS_TIMEOUT_MS = 2_000;

export function registerEndpoints({ serve, show, control }: ApiScope): void {
  const { branches, endpoints, context } = control;
  const changed = (row: EndpointRow, operationIds: readonly string[]) => ({
    endpoint: shapes.endpoint(row, context.config, { sizeRefusal: endpoints.lifecycle.sizes?.refusal }),
    operations: show.operations(operationIds),
  });
  /** Responds with the endpoint as it is after the given operations have begun. */
  const begun = (params: { project: string; endpoint: string }, operationIds: readonly string[]) =>
    changed(endpoints.records.get(params.project, params.endpoint), operationIds);

  serve('GET /projects/:project/branches/:branch/endpoints', async ({ branch }) => ({
    endpoints: await withLag(control, endpoints.records.ofBranch(branch.id)),
  }));

  serve('GET /projects/:project/endpoints', async ({ project, query, access }) => {
    const rows = endpoints.records.listed(project.id, query.lookup).filter((row) => access.sees(row.branch_id));
    return { endpoints: await withLag(control, rows) };
  });

  serve('POST /projects/:project/endpoints', async (request) => {
    rejectUnsupportedFields(request.body, endpointCreateFields);
    const { project, body, access } = request;
    access.requireOnBranch('branch.manage', project.id, body.endpoint.branch_id);
    const postgres = branches.get(project.id, body.endpoint.branch_id);
    const endpoint = await withPgSettings(context, postgres, body.endpoint);
    const branch = branches.ready(project.id, endpoint.branch_id);
    if (access.key.sandbox_branch_id !== null) assertWithinSandbox(context.metadata, branch);
    assertSizeAllowed(context.metadata, branch, sizeLimits(endpoint)?.autoscaling_limit_max_cu);
    const made = endpoints.records.create(project, branch, endpoint);
    await control.shards.matchEndpoints(branch);
    if (endpoints.lifecycle.isAsleep(made)) return changed(made, []);
    await endpoints.lifecycle.resize(made.id);
    const operationIds = await endpoints.lifecycle.configure(made.id);
    return changed(endpoints.records.get(project.id, made.id), operationIds);
  });

  serve('GET /projects/:project/endpoints/:endpoint', async ({ params }) => {
    const row = endpoints.records.get(params.project, params.endpoint);
    const asking = within(SETTINGS_TIMEOUT_MS, context.computes.tunedSettings(row.id)).catch(() => undefined);
    const [[endpoint], settings] = await Promise.all([withLag(control, [row]), asking]);
    return { endpoint: { ...endpoint!, ...(settings?.length && { compute_settings: settings }) } };
  });

  serve('PATCH /projects/:project/endpoints/:endpoint', async ({ params, body }) => {
    const { project, endpoint } = params;
    const { branch_id: branchId, ...options } = body.endpoint;
    const row = endpoints.records.get(project, endpoint);
    rejectUnsupportedFields(body, endpointUpdateFields, { endpoint: row });
    if (branchId !== undefined && branchId !== row.branch_id) {
      throw new StrataError(
        'not-implemented',
        `moving endpoint ${endpoint} to branch ${branchId} is not supported yet`,
      );
    }
    const home = homeOf(context.metadata, context.metadata.byId('branches', row.branch_id)!)!;
    assertSizeAllowed(context.metadata, home, sizeLimits(options)?.autoscaling_limit_max_cu);
    const checked = await withPgSettings(context, home, options, row);
    const operationIds = endpoints.lifecycle.update(project, endpoint, checked);
    const updated = endpoints.records.get(project, endpoint);
    if (hasSizeOptions(options)) await endpoints.lifecycle.resize(endpoint);
    if (checked.settings === undefined) return changed(updated, operationIds);
    const restart = await endpoints.lifecycle.configure(endpoint);
    return begun(params, [...operationIds, ...restart]);
  });

  serve('DELETE /projects/:project/endpoints/:endpoint', async ({ params, project }, reply) => {
    const endpoint = endpoints.records.find(params.endpoint);
    // Like Neon, respond with 204 if the endpoint does not exist.
    if (endpoint?.project_id !== project.id) return reply.code(204).send();
    endpoints.shards.rejectNeeded(endpoint);
    const removal = endpoints.lifecycle.remove(endpoint, { keepsBranch: true });
    const change = changed(removal.endpoint, [removal.operationId]);
    await control.shards.matchEndpoints(context.metadata.byId('branches', endpoint.branch_id)!);
    return change;
  });
  serve('POST /projects/:project/endpoints/:endpoint/start', async ({ params }) => {
    await endpoints.lifecycle.awaitTurn(endpoints.records.get(params.project, params.endpoint));
    return begun(params, endpoints.lifecycle.start(params.project, params.endpoint));
  });
  serve('POST /projects/:project/endpoints/:endpoint/suspend', async ({ params }) => {
    await endpoints.lifecycle.refuseUnstorable(endpoints.records.get(params.project, params.endpoint));
    return begun(params, endpoints.lifecycle.suspend(params.project, params.endpoint));
  });
  serve('POST /projects/:project/endpoints/:endpoint/restart', async ({ params }) => {
    await endpoints.lifecycle.refuseUnstorable(endpoints.records.get(params.project, params.endpoint));
    return begun(params, endpoints.lifecycle.restart(params.project, params.endpoint));
  });
}

/** Converts endpoint rows for the API, with their shards and the replication lag of read replicas. */
function withLag({ endpoints, context }: Control, rows: readonly EndpointRow[]): Promise<Endpoint[]> {
  const sizeRefusal = endpoints.lifecycle.sizes?.refusal;
  const shards = new Map<string, Endpoint['shard']>();
  for (const home of rows[0] === undefined ? [] : branchesWithLayouts(context.metadata, rows[0].project_id)) {
    for (const row of retainedShards(context.metadata, home)) {
      shards.set(row.id, { name: shardNameOf(row), branch_id: home.id });
    }
  }
  const show = async (row: EndpointRow): Promise<Endpoint> => ({
    ...shapes.endpoint(row, context.config, {
      lagBytes: await endpoints.lifecycle.lagBytes(row),
      inForce: endpoints.lifecycle.sizes?.inForce?.(row.id),
      sizeRefusal,
    }),
    shard: shards.get(row.branch_id),
  });
  return Promise.all(rows.map(show));
}
