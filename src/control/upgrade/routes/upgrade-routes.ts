/** The routes of a major upgrade in place. They are not in Neon's API. */
import type { FastifyInstance } from 'fastify';
import type { Control } from '../../control.ts';
import { rejectUnsupportedFields, upgradeFields } from '../../routes/request-fields.ts';
import { serve } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';

export function registerUpgrades(api: FastifyInstance, { branches, upgrades, operations, context }: Control): void {
  serve(api, 'GET /projects/:project/branches/:branch/upgrade', async ({ params, query }) => {
    const branch = branches.ready(params.project, params.branch);
    const options = { ...query, pg_version: Number(query.pg_version) };
    return { upgrade: await upgrades.plan(branch, options, query.new_branch !== 'true') };
  });

  serve(api, 'POST /projects/:project/branches/:branch/upgrade', async ({ params, body }) => {
    rejectUnsupportedFields(body, upgradeFields);
    const upgraded = await upgrades.inPlace(branches.ready(params.project, params.branch), body);
    return {
      branch: shapes.branch(context.metadata, upgraded.branch),
      backup: shapes.branch(context.metadata, upgraded.backup),
      upgrade: upgraded.upgrade,
      operations: operations.byIds(upgraded.operationIds).map(shapes.operation),
    };
  });
}
