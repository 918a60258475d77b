/** `strata operations`: lists a project's recent operations and their outcomes. */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Command } from 'commander';
import { describeBranch } from '../../api/v2/client-helpers.ts';
import type { Operation } from '../../api/v2/operations.ts';
import {
  type CliContext,
  type ProjectOptions,
  type ProjectScope,
  openProject,
  projectCommand,
  show,
} from '../client/context.ts';
import { listBranches } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatDuration, formatTable } from '../../base/format.ts';

const MAX_LIMIT = 1000;
const POLL_INTERVAL_MS = 50;
const NOTICE_INTERVAL_MS = 30_000;

export function operationsCommand(context: CliContext): Command {
  return projectCommand('operations', 'list the operations of a project, newest first', 'operations --limit 50')
    .option('--limit <count>', 'maximum number of operations', '20')
    .action(async (options: ProjectOptions & { readonly limit: string }) => {
      const limit = Number(options.limit);
      if (!/^\d+$/.test(options.limit) || limit < 1 || limit > MAX_LIMIT) {
        throw new CliError(`--limit must be from 1 to ${MAX_LIMIT}, not ${JSON.stringify(options.limit)}`, 2);
      }
      const { api, project } = await openProject(context, options);
      const [{ operations }, branches] = await Promise.all([
        api.request('GET /projects/:project/operations', { project: project.id, query: { limit } }),
        listBranches(api, project),
      ]);
      const names = new Map(branches.map((branch) => [branch.id, branch.name]));
      show(context, options, operations, () =>
        formatTable(
          ['STARTED', 'ACTION', 'BRANCH', 'STATUS', 'DURATION', 'ERROR'],
          operations.map((operation) => [
            formatAgo(operation.created_at, context.now()),
            operation.action.replaceAll('_', ' '),
            describeBranch(operation, names) ?? '-',
            operation.status,
            formatDuration(operation.total_duration_ms),
            operation.error ?? '',
          ]),
        ),
      );
    });
}

/**
 * Polls until the operation finishes, and rejects if it fails. There is no timeout here, because the operation's steps
 * have their own.
 */
export async function waitFor(scope: ProjectScope, operation: Operation, context: CliContext): Promise<void> {
  for (let noticeMs = context.now() + NOTICE_INTERVAL_MS; ; await sleep(POLL_INTERVAL_MS)) {
    const { operation: now } = await scope.api.request('GET /projects/:project/operations/:operation', {
      project: scope.project.id,
      operation: operation.id,
    });
    if (now.status === 'finished') return;
    if (now.status === 'failed') throw new CliError(now.error ?? `operation ${operation.id} failed`);
    if (context.now() < noticeMs) continue;
    scope.api.onProgress(`operation ${operation.id} is still ${now.status}`);
    noticeMs = context.now() + NOTICE_INTERVAL_MS;
  }
}
