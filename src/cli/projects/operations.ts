/** `strata operations`: lists operations, and cancels long jobs. */
import { setTimeout as sleep } from 'node:timers/promises';
import { Command } from 'commander';
import { describeBranch, describeStatus, isRunning } from '../../api/v2/client-helpers.ts';
import type { Operation } from '../../api/v2/operations.ts';
import {
  type CliContext,
  type ProjectOptions,
  type CommonOptions,
  openPlatform,
  openProject,
  platformCommand,
  projectCommand,
  show,
} from '../client/context.ts';
import { listBranches } from '../client/entities.ts';
import { CliError, unlessNotFound } from '../../base/cli-error.ts';
import { formatAgo, formatDuration, formatTable } from '../../base/format.ts';

const MAX_LIMIT = 1000;
const POLL_INTERVAL_MS = 50;

export function operationsCommand(context: CliContext): Command {
  return new Command('operations')
    .description('list operations, and cancel long jobs')
    .addCommand(listCommand(context), { isDefault: true })
    .addCommand(cancelCommand(context));
}

function listCommand(context: CliContext): Command {
  return projectCommand('list', 'list the operations of a project, newest first', 'operations --limit 50')
    .option('--limit <count>', 'maximum number of operations', '20')
    .option('--all', 'list the running operations of all projects instead, and the latest backups and imports')
    .action(async (options: ProjectOptions & { readonly limit: string; readonly all?: true }) => {
      const limit = Number(options.limit);
      if (!/^\d+$/.test(options.limit) || limit < 1 || limit > MAX_LIMIT) {
        throw new CliError(`--limit must be from 1 to ${MAX_LIMIT}, not ${JSON.stringify(options.limit)}`, 2);
      }
      if (options.all) {
        const { operations } = await openPlatform(context, options).api.request('GET /operations');
        const shown = operations.filter((each, index) => index < limit || isRunning(each));
        return show(context, options, shown, () => tableOf(context, shown));
      }
      const { api, project } = await openProject(context, options);
      const [{ operations }, branches, others] = await Promise.all([
        api.request('GET /projects/:project/operations', { project: project.id, query: { limit } }),
        listBranches(api, project),
        api.request('GET /operations').catch(unlessNotFound),
      ]);
      // The table also has the running jobs of the platform, and those that newer operations have displaced.
      const running = (others?.operations ?? []).filter(
        (each) =>
          isRunning(each) && [project.id, ''].includes(each.project_id) && !operations.some(({ id }) => id === each.id),
      );
      const names = new Map(branches.map((branch) => [branch.id, branch.name]));
      show(context, options, operations, () => tableOf(context, [...running, ...operations], names));
    });
}

function tableOf({ now }: CliContext, operations: readonly Operation[], names?: ReadonlyMap<string, string>): string {
  return formatTable(
    ['STARTED', 'ACTION', 'BRANCH', 'STATUS', 'DURATION', 'ID', 'ERROR'],
    operations.map((each) => [
      formatAgo(each.created_at, now()),
      (each.kind ?? each.action).replaceAll('_', ' '),
      (names ? describeBranch(each, names) : each.branch_label && `${each.project_id}/${each.branch_label}`) ?? '-',
      describeStatus(each),
      formatDuration(isRunning(each) ? Math.max(0, now() - Date.parse(each.created_at)) : each.total_duration_ms),
      each.id,
      each.error ?? '',
    ]),
  );
}

function cancelCommand(context: CliContext): Command {
  return platformCommand('cancel', 'cancel a long job, and wait until it has stopped', 'operations cancel ID')
    .argument('<operation>', 'ID of the operation')
    .option('--project <project>', 'not needed, because the ID identifies the operation')
    .action(async (id: string, options: CommonOptions) => {
      const { api } = openPlatform(context, options);
      let { operation } = await api.request('POST /operations/:operation/cancel', { operation: id });
      while (isRunning(operation)) {
        await sleep(POLL_INTERVAL_MS);
        // A cancelled import removes its project, and with it the operation.
        const found = await api.request('GET /operations/:operation', { operation: id }).catch(unlessNotFound);
        operation = found?.operation ?? { ...operation, status: 'cancelled' };
      }
      if (operation.status === 'finished') throw new CliError(`operation ${id} finished before it could be cancelled`);
      const left = operation.kind === 'dump_import' && operation.error !== undefined ? `: ${operation.error}` : '';
      show(context, options, operation, () => `cancelled operation ${id}${left}`);
    });
}
