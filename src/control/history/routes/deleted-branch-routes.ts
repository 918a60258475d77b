/** Neon-compatible routes that delete and recover branches. */
import type { FastifyInstance } from 'fastify';
import { StrataError } from '../../../base/errors.ts';
import type { Control } from '../../control.ts';
import { serve } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';

export function registerDeletedBranches(api: FastifyInstance, control: Control): void {
  const { projects, deletedBranches, operations, endpoints, context } = control;

  serve(api, 'DELETE /projects/:project/branches/:branch', async ({ params, query, access }, reply) => {
    projects.get(params.project);
    try {
      const { branch, operationIds } =
        query.hard_delete === 'true'
          ? deletedBranches.remove(params.project, params.branch, access)
          : { branch: deletedBranches.delete(params.project, params.branch, access), operationIds: [] };
      const shown = {
        branch: shapes.branch(context.metadata, branch),
        operations: operations.byIds(operationIds).map(shapes.operation),
      };
      const left = branch.follow_method === null ? [] : await control.follows.reconciler.settle(params.project);
      return { ...shown, ...(left.length > 0 && { left_in_source: left }) };
    } catch (error) {
      // Like Neon, respond with 204 if the branch does not exist.
      if (error instanceof StrataError && error.code === 'not-found') return reply.code(204).send();
      throw error;
    }
  });

  serve(api, 'POST /projects/:project/branches/:branch/recover', ({ params }) => {
    deletedBranches.recover(projects.get(params.project).id, params.branch);
    // Read the branch after the commit, which can restrict it.
    const row = control.branches.get(params.project, params.branch);
    control.branches.restrictedRows.warnOfPasswords([row]);
    return {
      branch: shapes.branch(context.metadata, row),
      endpoints: endpoints.records.ofBranch(row.id).map((endpoint) => shapes.endpoint(endpoint, context.config)),
    };
  });
}
