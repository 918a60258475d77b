/**
 * Updates a project. Enabling logical replication first suspends the project's computes, because Postgres reads
 * `wal_level` only at startup.
 */
import { JOB_SCHEDULER } from '../../api/settings/preload-libraries.ts';
import { StrataError } from '../../base/errors.ts';
import type { Branches } from '../branches/branches.ts';
import type { ControlContext } from '../core/context.ts';
import { preloadsScheduler } from '../endpoints/compute-specs.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { hasLogicalReplication } from '../endpoints/logical-replication.ts';
import { labelOf } from '../metadata/branch-labels.ts';
import { db } from '../metadata/query.ts';
import { currentLayout } from '../metadata/shard-layouts.ts';
import type { ProjectRow } from '../metadata/metadata.ts';
import type { Projects, ProjectUpdateOptions } from './projects.ts';

export interface ProjectUpdateParts {
  readonly context: ControlContext;
  readonly projects: Projects;
  readonly branches: Branches;
  readonly endpoints: Endpoints;
}

export async function updateProject(
  { projects, branches, endpoints, context }: ProjectUpdateParts,
  projectId: string,
  options: ProjectUpdateOptions,
): Promise<ProjectRow> {
  const isSwitchedOn =
    options.settings?.['enable_logical_replication'] === true && !hasLogicalReplication(projects.get(projectId));
  const rejectShards = (action: string): void => {
    const sharded = branches.kept(projectId).find((branch) => currentLayout(context.metadata, branch) !== undefined);
    if (sharded === undefined) return;
    const name = sharded.kind === 'branch' ? `branch ${sharded.name}` : labelOf(context.metadata, sharded);
    throw new StrataError(
      'conflict',
      `cannot ${action} because ${name} is sharded: use another project, or remove its shards first`,
    );
  };
  if (
    preloadsScheduler({ settings: JSON.stringify(options.settings ?? {}) }) &&
    !preloadsScheduler(projects.get(projectId))
  ) {
    rejectShards(`preload ${JOB_SCHEDULER}`);
  }
  if (!isSwitchedOn) return projects.update(projectId, options);
  rejectShards('enable logical replication');
  const branchIds = branches.all(projectId).map(({ id }) => id);
  await endpoints.lifecycle.changeStopped(
    branchIds,
    () => Promise.resolve(),
    () => {
      rejectShards('enable logical replication');
      projects.update(projectId, options);
      // Clear each branch's `catalog_is_seen`. Its next compute start then grants the replication privilege to the
      // project's owner roles.
      context.metadata.run(db.updateTable('branches').set({ catalog_is_seen: 0 }).where('project_id', '=', projectId));
    },
  );
  return projects.get(projectId);
}
