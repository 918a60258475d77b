/** The routes that restore or reset a branch in place, and those that delete and recover one. */
import { StrataError } from '../../../base/errors.ts';
import { sourceWarnings } from '../../branches/source-moments.ts';
import { resetSchema, schemaSourceOf } from '../schema-resets.ts';
import { rejectUnsupportedFields, schemaResetFields } from '../../routes/request-fields.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { restoreBranch } from '../restores.ts';

export function registerRestores({ serve, show, control }: ApiScope): void {
  const { branches, deletedBranches, endpoints, context } = control;
  serve('POST /projects/:project/branches/:branch/reset_schema', async ({ params, body, access }) => {
    rejectUnsupportedFields(body, schemaResetFields);
    const branch = branches.ready(params.project, params.branch);
    const sourceId = schemaSourceOf(context.metadata, branch, body?.source_branch_id);
    access.requireOnBranch('schema.read', params.project, sourceId);
    const source = branches.ready(params.project, sourceId);
    const reset = await resetSchema(control, branch, source, body?.preserve_under_name);
    return { ...show.change(reset), backup: show.branch(reset.backup) };
  });

  serve('POST /projects/:project/branches/:branch/restore', async (request) => {
    const { project, branch } = request.params;
    request.access.requireOnBranch('branch.copy', project, request.body.source_branch_id);
    if (request.body.open === true) branches.restrictedRows.keepOpen(request.access, request.branch);
    const restored = await restoreBranch(control, request.project.id, branch, request.body);
    return {
      branch: {
        ...show.branch(restored.branch),
        // If the request names a backup branch, return its ID as the restored branch's `parent_id`, because Neon's
        // clients read it from there. Other responses show the real parent.
        ...(request.body.preserve_under_name === undefined ? {} : { parent_id: restored.backup.id }),
      },
      operations: show.operations(restored.operationIds),
      // An extension to Neon's API: the backup branch with the previous data.
      backup: show.branch(restored.backup),
      ...sourceWarnings(context, restored.branch),
    };
  });

  serve('DELETE /projects/:project/branches/:branch', async ({ params, project, query, access }, reply) => {
    try {
      const { branch, operationIds } =
        query.hard_delete === 'true'
          ? deletedBranches.remove(project.id, params.branch, access)
          : { branch: deletedBranches.delete(project.id, params.branch, access), operationIds: [] };
      const shown = show.change({ branch, operationIds });
      const left = branch.follow_method === null ? [] : await control.follows.reconciler.settle(project.id);
      return { ...shown, ...(left.length > 0 && { left_in_source: left }) };
    } catch (error) {
      // Like Neon, respond with 204 if the branch does not exist.
      if (error instanceof StrataError && error.code === 'not-found') return reply.code(204).send();
      throw error;
    }
  });

  serve('POST /projects/:project/branches/:branch/recover', ({ params, project }) => {
    const row = deletedBranches.recover(project.id, params.branch);
    branches.restrictedRows.warnOfPasswords([row]);
    return { branch: show.branch(row), endpoints: show.endpoints(endpoints.records.ofBranch(row.id)) };
  });
}
