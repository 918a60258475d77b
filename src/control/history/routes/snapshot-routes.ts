/** Neon-compatible routes for snapshots. */
import type { ApiScope } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';

export function registerSnapshots({ serve, show, control }: ApiScope): void {
  const { projects, branches, snapshots } = control;
  const begun = (ids: readonly string[]) => ({ operations: show.operations(ids) });

  serve('POST /projects/:project/branches/:branch/snapshot', async ({ params, query }) => {
    const created = await snapshots.create(params.project, params.branch, query);
    return { snapshot: shapes.snapshot(created.snapshot), ...begun(created.operationIds) };
  });

  serve('GET /projects/:project/snapshots', ({ params }) => ({
    snapshots: snapshots.list(projects.get(params.project).id).map(shapes.snapshot),
  }));

  serve('PATCH /projects/:project/snapshots/:snapshot', ({ params, body }) => {
    const { id } = projects.get(params.project);
    return { snapshot: shapes.snapshot(snapshots.update(id, params.snapshot, body.snapshot)) };
  });

  serve('DELETE /projects/:project/snapshots/:snapshot', ({ params }) => {
    const deleted = snapshots.delete(projects.get(params.project).id, params.snapshot);
    return begun(deleted.operationIds);
  });

  serve('POST /projects/:project/snapshots/:snapshot/restore', async ({ params, query, body, access }) => {
    const project = projects.get(params.project);
    const options = { ...query, ...body };
    if (options.finalize_restore === true) {
      access.requireOnBranch('snapshots.manage', project.id, snapshots.targetOf(project.id, params.snapshot, options));
    }
    const restored = await snapshots.restore(project, params.snapshot, options);
    branches.restrictedRows.warnOfPasswords([restored.branch]);
    return { ...show.change(restored), endpoints: show.endpoints(restored.endpoints) };
  });

  serve('POST /projects/:project/branches/:branch/finalize_restore', async ({ params, body, access }) => {
    const project = projects.get(params.project);
    access.requireOnBranch('snapshots.manage', project.id, branches.get(project.id, params.branch).restored_as);
    return begun(await snapshots.finalize(project, params.branch, body?.name));
  });

  serve('GET /projects/:project/branches/:branch/backup_schedule', ({ params }) => ({
    schedule: snapshots.schedule(params.project, params.branch),
  }));

  serve('PUT /projects/:project/branches/:branch/backup_schedule', ({ params, body }) => {
    snapshots.setSchedule(params.project, params.branch, body.schedule);
    return {};
  });
}
