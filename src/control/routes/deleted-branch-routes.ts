/** Neon-compatible routes that delete and recover branches. */
import type { FastifyInstance } from 'fastify';
import { StrataError } from '../../base/errors.ts';
import type { Control } from '../control.ts';
import { serve } from './serve.ts';
import * as shapes from './shapes.ts';

export function registerDeletedBranches(api: FastifyInstance, control: Control): void {
  const { projects, deletedBranches, operations, endpoints, context } = control;

  serve(api, 'DELETE /projects/:project/branches/:branch', ({ params, query }, reply) => {
    projects.get(params.project);
    try {
      if (query.hard_delete !== 'true') {
        return { branch: shapes.branch(deletedBranches.delete(params.project, params.branch)), operations: [] };
      }
      const { branch, operationIds } = deletedBranches.remove(params.project, params.branch);
      return { branch: shapes.branch(branch), operations: operations.byIds(operationIds).map(shapes.operation) };
    } catch (error) {
      // Like Neon, respond with 204 if the branch does not exist.
      if (error instanceof StrataError && error.code === 'not-found') return reply.code(204).send();
      throw error;
    }
  });

  serve(api, 'POST /projects/:project/branches/:branch/recover', ({ params }) => {
    const row = deletedBranches.recover(projects.get(params.project).id, params.branch);
    return {
      branch: shapes.branch(row),
      endpoints: endpoints.records.ofBranch(row.id).map((endpoint) => shapes.endpoint(endpoint, context.config)),
    };
  });
}
