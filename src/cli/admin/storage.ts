/**
 * `strata storage`: shows each branch's disk usage, how much it shares with its parent, and how much deleting it would
 * free. Also shows the space that deleted projects still use.
 */
import { type Command, Option } from 'commander';
import type { ComputeResources } from '../../api/v2/monitoring.ts';
import type { BranchStorage } from '../../api/v2/storage.ts';
import {
  type CliContext,
  type ProjectOptions,
  openPlatform,
  openProject,
  projectCommand,
  show,
} from '../client/context.ts';
import { listDeletedProjects } from '../client/entities.ts';
import { formatBytes, formatTable } from '../../base/format.ts';
import type { PlatformClient } from '../client/platform.ts';
import type { CommandHelp } from '../client/help.ts';
import { describeCaches, readComputeResources } from './compute-resources.ts';

const HELP: CommandHelp = {
  notes: `
Columns:

  LOGICAL SIZE        size of all relations in all databases, including system
                      catalogs, as Postgres counts it
  SHARED WITH PARENT  pages not written since the branch was created; for the
                      first branch of a project, since initdb
  HISTORY             compressed layers written by the branch: every page
                      version within the retention period
  IN MEMORY           history that the pageserver has not yet written to layers
  FREED IF DELETED    the history of the branch, or 0 if it has child branches
  OLDEST POINT        oldest LSN or time that can be read
  COMPUTE CACHE       private copies of pages and WAL that the branch's endpoints
                      keep; freed when the branch is deleted`,
  examples: ['strata storage', 'strata storage --caches --output json'],
};

export function storageCommand(context: CliContext): Command {
  return projectCommand('storage', 'show the storage used by each branch of a project', HELP)
    .option(
      '--gc',
      'first run garbage collection, which frees history that is past the retention period and no longer needed',
    )
    .addOption(
      new Option('--caches', 'show only the disk space of all compute caches, and their budget').conflicts('gc'),
    )
    .action(async (options: ProjectOptions & { readonly gc?: true; readonly caches?: true }) => {
      if (options.caches) {
        const { caches } = await openPlatform(context, options).api.request('GET /compute_resources');
        return show(context, options, caches, () => cacheLine(caches));
      }
      const { api, project } = await openProject(context, options);
      if (options.gc) await api.request('POST /projects/:project/storage/collect', { project: project.id });
      const branches = await storageOf(api, project.id);
      const deleted = options.output === 'json' ? [] : await storageOfDeleted(api);
      const resources = options.output === 'json' ? undefined : await readComputeResources(api);
      show(context, options, branches, () => {
        const table = formatTable(
          [
            'BRANCH',
            'LOGICAL SIZE',
            'SHARED WITH PARENT',
            'HISTORY',
            'IN MEMORY',
            'FREED IF DELETED',
            'OLDEST POINT',
            'COMPUTE CACHE',
          ],
          branches.map((branch) => [
            labelOf(branch),
            formatBytes(branch.logical_size),
            formatBytes(branch.shared_with_parent_size),
            formatBytes(branch.history_size),
            formatBytes(branch.unwritten_size),
            formatBytes(branch.freed_by_deletion_size),
            branch.oldest_timestamp ?? branch.oldest_lsn,
            formatBytes(branch.compute_cache_size),
          ]),
        );
        return [table, ...deleted, ...(resources === undefined ? [] : [cacheLine(resources.caches)])].join('\n');
      });
    });
}

function cacheLine(caches: ComputeResources['caches']): string {
  return `compute caches of all projects: ${describeCaches(caches)}`;
}

async function storageOf(api: PlatformClient, projectId: string): Promise<readonly BranchStorage[]> {
  return (await api.request('GET /projects/:project/storage', { project: projectId })).branches;
}

function labelOf({ label, kind, deleted, recoverable_until: until }: BranchStorage): string {
  if (!deleted || kind !== 'branch') return label;
  return `${label} (deleted, ${until === undefined ? 'has child branches' : `recoverable until ${until}`})`;
}

/** Returns one line of output for each deleted project. */
async function storageOfDeleted(api: PlatformClient): Promise<string[]> {
  const projects = await listDeletedProjects(api);
  return Promise.all(
    projects.map(async ({ id, name, recoverable_until: until }) => {
      const branches = await storageOf(api, id);
      const size = formatBytes(
        branches.reduce((sum, branch) => sum + branch.history_size + branch.compute_cache_size, 0),
      );
      return (
        `deleted project ${name} uses ${size} until ${until}; to free the space now: ` +
        `strata projects delete --now ${id}`
      );
    }),
  );
}
