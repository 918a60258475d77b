/** API routes that report each branch's disk usage and the branch of each timeline. Neon's API has neither. */
import type { BranchStorage } from '../../../api/v2/storage.ts';
import { readResources } from '../../admission/resource-report.ts';
import { labelOf } from '../../metadata/branch-labels.ts';
import { db } from '../../metadata/query.ts';
import type { ApiScope } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';

export function registerStorage({ serve, control }: ApiScope): void {
  const { metadata, storage, computeFiles } = control.context;

  serve('GET /projects/:project/storage', async ({ params }) => {
    const projectId = control.projects.kept(params.project).id;
    const rows = control.branches.stored(projectId);
    const sizes = await storage.sizes(rows.map((row) => row.timeline_id));
    const byTimeline = new Map(sizes.map((each) => [each.timelineId, each]));
    const endpoints = db.selectFrom('endpoints').select(['id', 'branch_id']).where('project_id', '=', projectId);
    const byBranch = Map.groupBy(metadata.all(endpoints), (endpoint) => endpoint.branch_id);
    const branches: BranchStorage[] = [];
    for (const row of rows) {
      const each = byTimeline.get(row.timeline_id);
      if (each === undefined) continue;
      let cacheBytes = 0;
      for (const { id } of byBranch.get(row.id) ?? []) cacheBytes += await computeFiles.cacheBytes(id);
      branches.push(shapes.branchStorage(row, labelOf(metadata, row), each, cacheBytes));
    }
    return { branches };
  });

  serve('GET /compute_resources', () => readResources(control.context, control.endpoints.lifecycle.wakes));

  serve('GET /timelines', () => {
    const rows = metadata.all(
      db
        .selectFrom('branches')
        .innerJoin('projects', 'projects.id', 'branches.project_id')
        .selectAll('branches')
        .select('projects.name as project_name'),
    );
    return {
      timelines: rows.map((row) => {
        const isDeleted = row.deleted_at !== null && row.kind === 'branch';
        const label = `${labelOf(metadata, row)}${isDeleted ? ' (deleted)' : ''}`;
        return { timeline_id: row.timeline_id, project_name: row.project_name, label };
      }),
    };
  });
}
