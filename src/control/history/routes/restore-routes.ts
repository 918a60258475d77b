/** The routes that restore a branch in place, as in Neon's API, and reset a schema-only branch. */
import type { FastifyInstance } from 'fastify';
import type { Control } from '../../control.ts';
import { sourceWarnings } from '../../follow/deviations.ts';
import { resetSchema, schemaSourceOf } from '../schema-resets.ts';
import { rejectUnsupportedFields, restoreFields, schemaResetFields } from '../../routes/request-fields.ts';
import { serve } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';

export function registerRestores(api: FastifyInstance, control: Control): void {
  const { projects, branches, restores, operations, context } = control;
  serve(api, 'POST /projects/:project/branches/:branch/reset_schema', async ({ params, body, access }) => {
    rejectUnsupportedFields(body, schemaResetFields);
    const branch = branches.ready(params.project, params.branch);
    const sourceId = schemaSourceOf(context.metadata, branch, body?.source_branch_id);
    access.requireOnBranch('schema.read', params.project, sourceId);
    const reset = await resetSchema(
      control,
      branch,
      branches.ready(params.project, sourceId),
      body?.preserve_under_name,
    );
    return {
      branch: shapes.branch(context.metadata, reset.branch),
      operations: operations.byIds(reset.operationIds).map(shapes.operation),
      backup: shapes.branch(context.metadata, reset.backup),
    };
  });

  serve(api, 'POST /projects/:project/branches/:branch/restore', async (request) => {
    rejectUnsupportedFields(request.body, restoreFields);
    const { project, branch } = request.params;
    request.access.requireOnBranch('branch.copy', project, request.body.source_branch_id);
    if (request.body.open === true) branches.restrictedRows.keepOpen(request.access, branches.get(project, branch));
    const restored = await restores.restore(projects.get(project), branch, request.body);
    return {
      branch: {
        ...shapes.branch(context.metadata, restored.branch),
        // If the request names a backup branch, return its ID as the restored branch's `parent_id`, because Neon's
        // clients read it from there. Other responses show the real parent.
        ...(request.body.preserve_under_name === undefined ? {} : { parent_id: restored.backup.id }),
      },
      operations: operations.byIds(restored.operationIds).map(shapes.operation),
      // An extension to Neon's API: the backup branch with the previous data.
      backup: shapes.branch(context.metadata, restored.backup),
      ...sourceWarnings(context, restored.branch),
    };
  });
}
