/** API routes for operations. */
import type { FastifyInstance } from 'fastify';
import { StrataError } from '../../../base/errors.ts';
import { type Access, HIDDEN_ERROR } from '../../access/access.ts';
import type { Control } from '../../control.ts';
import { serve } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';
import type { OperationRow } from '../../metadata/metadata.ts';
import { pageOf } from '../../routes/answers.ts';

const OPERATIONS_LIMIT = { default: 1000, max: 1000 };

export function registerOperations(api: FastifyInstance, control: Control): void {
  const { projects, operations, context } = control;
  const shown = (row: OperationRow, access: Access) => {
    const isHidden = row.error !== null && !access.seesErrorsOf(row.project_id, row.branch_id);
    return shapes.operation(isHidden ? { ...row, error: HIDDEN_ERROR } : row);
  };

  serve(api, 'GET /projects/:project/operations', (request) => {
    const page = operations.list(projects.get(request.params.project).id, pageOf(request.query, OPERATIONS_LIMIT));
    return {
      operations: page.items
        .filter((row) => request.access.sees(row.branch_id))
        .map((row) => shown(row, request.access)),
      ...(page.cursor === undefined ? {} : { pagination: { cursor: page.cursor } }),
    };
  });

  serve(api, 'GET /projects/:project/operations/:operation', ({ params, access }) => {
    const row = operations.get(projects.get(params.project).id, params.operation);
    const isSeen = access.sees(row.branch_id) || context.metadata.byId('branches', row.branch_id) === undefined;
    if (isSeen) return { operation: shown(row, access) };
    throw new StrataError('not-found', `operation ${row.id} does not exist in project ${row.project_id}`);
  });
}
