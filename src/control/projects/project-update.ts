/**
 * Updates a project. Enabling logical replication first suspends the project's computes, because Postgres reads
 * `wal_level` only at startup.
 */
import type { BranchOperation } from '../../api/access/branch-rules.ts';
import type { ProjectUpdateOptions } from '../../api/v2/projects.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { preloadsScheduler } from '../endpoints/compute-specs.ts';
import { hasLogicalReplication } from '../endpoints/logical-replication.ts';
import { labelOf } from '../metadata/branch-labels.ts';
import { db } from '../metadata/query.ts';
import type { ProjectRow } from '../metadata/metadata.ts';
import type { ProjectParts } from './projects.ts';

export async function updateProject(
  { projects, branches, endpoints, context }: ProjectParts,
  projectId: string,
  options: ProjectUpdateOptions,
): Promise<ProjectRow> {
  const isSwitchedOn =
    options.settings?.['enable_logical_replication'] === true && !hasLogicalReplication(projects.get(projectId));
  const requireOfAll = (operation: BranchOperation): void => {
    for (const each of branches.kept(projectId)) {
      const label = each.kind === 'branch' ? undefined : labelOf(context.metadata, each);
      requireAllowed(context.metadata, each, operation, label);
    }
  };
  if (
    preloadsScheduler({ settings: JSON.stringify(options.settings ?? {}) }) &&
    !preloadsScheduler(projects.get(projectId))
  ) {
    requireOfAll('preload_cron');
  }
  if (!isSwitchedOn) return projects.update(projectId, options);
  requireOfAll('replicate');
  const branchIds = branches.all(projectId).map(({ id }) => id);
  await endpoints.lifecycle.changeStopped(branchIds, () => {
    requireOfAll('replicate');
    projects.update(projectId, options);
    // Clear each branch's `catalog_is_seen`. Its next compute start then grants the replication privilege to the
    // project's owner roles.
    context.metadata.run(db.updateTable('branches').set({ catalog_is_seen: 0 }).where('project_id', '=', projectId));
  });
  return projects.get(projectId);
}
