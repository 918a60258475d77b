/** Neon-compatible routes for snapshots. */
import type { ScheduleItem } from '../../../api/v2/snapshots.ts';
import type { ApiScope } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';

export function registerSnapshots({ serve, show, control }: ApiScope): void {
  const { branches, snapshots } = control;
  const begun = (ids: readonly string[]) => ({ operations: show.operations(ids) });

  serve('POST /projects/:project/branches/:branch/snapshot', async ({ params, query }) => {
    const created = await snapshots.create(params.project, params.branch, query);
    return { snapshot: shapes.snapshot(created.snapshot), ...begun(created.operationIds) };
  });

  serve('GET /projects/:project/snapshots', ({ project }) => ({
    snapshots: snapshots.list(project.id).map(shapes.snapshot),
  }));

  serve('PATCH /projects/:project/snapshots/:snapshot', ({ params, project, body }) => ({
    snapshot: shapes.snapshot(snapshots.update(project.id, params.snapshot, body.snapshot)),
  }));

  serve('DELETE /projects/:project/snapshots/:snapshot', ({ params, project }) =>
    begun([snapshots.delete(project.id, params.snapshot)]),
  );

  serve('POST /projects/:project/snapshots/:snapshot/restore', async ({ params, project, query, body, access }) => {
    const options = { ...query, ...body };
    if (options.finalize_restore === true) {
      access.requireOnBranch('snapshots.manage', project.id, snapshots.targetOf(project.id, params.snapshot, options));
    }
    const restored = await snapshots.restore(project, params.snapshot, options);
    branches.restrictedRows.warnOfPasswords([restored.branch]);
    return { ...show.change(restored), endpoints: show.endpoints(restored.endpoints) };
  });

  serve('POST /projects/:project/branches/:branch/finalize_restore', async ({ project, branch, body, access }) => {
    access.requireOnBranch('snapshots.manage', project.id, branch.restored_as);
    return begun(await snapshots.finalize(project, branch.id, body?.name));
  });

  serve('GET /projects/:project/branches/:branch/backup_schedule', ({ branch }) => ({
    schedule: JSON.parse(branch.backup_schedule) as ScheduleItem[],
  }));

  serve('PUT /projects/:project/branches/:branch/backup_schedule', ({ params, body }) => {
    snapshots.setSchedule(params.project, params.branch, body.schedule);
    return {};
  });
}
