/** Neon-compatible routes for snapshots. */
import type { FastifyInstance } from 'fastify';
import type { Control } from '../../control.ts';
import { serve } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';

export function registerSnapshots(api: FastifyInstance, control: Control): void {
  const { projects, branches, snapshots, operations, context } = control;
  const begun = (ids: readonly string[]) => ({ operations: operations.byIds(ids).map(shapes.operation) });

  serve(api, 'POST /projects/:project/branches/:branch/snapshot', async ({ params, query }) => {
    const created = await snapshots.create(params.project, params.branch, query);
    return { snapshot: shapes.snapshot(created.snapshot), ...begun(created.operationIds) };
  });

  serve(api, 'GET /projects/:project/snapshots', ({ params }) => ({
    snapshots: snapshots.list(projects.get(params.project).id).map(shapes.snapshot),
  }));

  serve(api, 'PATCH /projects/:project/snapshots/:snapshot', ({ params, body }) => {
    const { id } = projects.get(params.project);
    return { snapshot: shapes.snapshot(snapshots.update(id, params.snapshot, body.snapshot)) };
  });

  serve(api, 'DELETE /projects/:project/snapshots/:snapshot', ({ params }) => {
    const deleted = snapshots.delete(projects.get(params.project).id, params.snapshot);
    return begun(deleted.operationIds);
  });

  serve(api, 'POST /projects/:project/snapshots/:snapshot/restore', async ({ params, query, body, access }) => {
    const project = projects.get(params.project);
    const options = { ...query, ...body };
    if (options.finalize_restore === true) {
      access.requireOnBranch('snapshots.manage', project.id, snapshots.targetOf(project.id, params.snapshot, options));
    }
    const restored = await snapshots.restore(project, params.snapshot, options);
    branches.restrictedRows.warnOfPasswords([restored.branch]);
    return {
      branch: shapes.branch(context.metadata, restored.branch),
      endpoints: restored.endpoints.map((row) => shapes.endpoint(row, context.config)),
      ...begun(restored.operationIds),
    };
  });

  serve(api, 'POST /projects/:project/branches/:branch/finalize_restore', async ({ params, body, access }) => {
    const project = projects.get(params.project);
    access.requireOnBranch('snapshots.manage', project.id, branches.get(project.id, params.branch).restored_as);
    return begun(await snapshots.finalize(project, params.branch, body?.name));
  });

  serve(api, 'GET /projects/:project/branches/:branch/backup_schedule', ({ params }) => ({
    schedule: snapshots.schedule(params.project, params.branch),
  }));

  serve(api, 'PUT /projects/:project/branches/:branch/backup_schedule', ({ params, body }) => {
    snapshots.setSchedule(params.project, params.branch, body.schedule);
    return {};
  });
}
