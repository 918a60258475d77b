/** `strata snapshots create | list | rename | delete | restore | finalize | schedule`. */
import { Command, InvalidArgumentError, Option } from 'commander';
import type { ScheduleItem, Snapshot } from '../../api/v2/snapshots.ts';
import { type Ask, confirm, terminalAsk } from '../client/ask.ts';
import { withRisks } from '../client/consent.ts';
import { expiresAt, type ExpiryOptions, withExpiry } from './branch-expiry.ts';
import { branchCommand, type BranchOptions, openBranch } from '../client/branch-scope.ts';
import {
  type CliContext,
  openProject,
  type ProjectOptions,
  projectCommand,
  type ProjectScope,
  show,
} from '../client/context.ts';
import { findBranch, listBranches, quote } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatFields, formatTable, quoteForShell } from '../../base/format.ts';
import { withNewName } from '../client/new-name.ts';
import { parsePoint, POINT_FORMS } from '../client/point.ts';
import { withRowRisks } from './restricted-rows.ts';

interface RestoreOptions extends ProjectOptions {
  readonly name?: string;
  readonly targetBranch?: string;
  readonly finalize?: true;
}

interface ScheduleOptions extends BranchOptions {
  readonly every?: ScheduleItem['frequency'];
  readonly hour?: number;
  readonly day?: number;
  readonly month?: number;
  readonly keep?: number;
  readonly never?: true;
}

export function snapshotsCommand(context: CliContext, ask: () => Ask = terminalAsk): Command {
  const create = withNewName(
    withExpiry(
      branchCommand('create', 'create a snapshot of the current or a past state of a branch', 'snapshots create v1'),
    ),
    'name of the snapshot (default: derived from the branch name)',
  )
    .option('--at <point>', `point to take the snapshot at: ${POINT_FORMS} (default: now)`)
    .action(async (_, options: BranchOptions & ExpiryOptions & { readonly name?: string; readonly at?: string }) => {
      const point = options.at === undefined ? undefined : parsePoint(options.at, context);
      const expiry = expiresAt(options, context);
      const { api, params } = await openBranch(context, options);
      const { snapshot } = await api.request('POST /projects/:project/branches/:branch/snapshot', {
        ...params,
        query: { ...(point && { [point.kind]: point.value }), name: options.name, expires_at: expiry },
      });
      show(context, options, snapshot, () =>
        formatFields([
          ['snapshot', snapshot.name],
          ['id', snapshot.id],
          ['lsn', snapshot.lsn ?? '-'],
          ...(snapshot.expires_at === undefined ? [] : [['expires', snapshot.expires_at] as const]),
        ]),
      );
    });

  const list = projectCommand('list', 'list the snapshots of a project', 'snapshots list').action(
    async (options: ProjectOptions) => {
      const { api, project } = await openProject(context, options);
      const names = new Map((await listBranches(api, project)).map(({ id, name }) => [id, name]));
      const snapshots = await listSnapshots({ api, project });
      show(context, options, snapshots, () =>
        formatTable(
          ['NAME', 'ID', 'BRANCH', 'POINT', 'CREATED', 'EXPIRES'],
          snapshots.map((each) => [
            each.name,
            each.id,
            names.get(each.source_branch_id ?? '') ?? '(deleted)',
            each.timestamp ?? each.lsn ?? '-',
            formatAgo(each.created_at, context.now()),
            each.expires_at ?? 'never',
          ]),
        ),
      );
    },
  );

  const rename = projectCommand('rename', 'rename a snapshot', 'snapshots rename v1 first')
    .argument('<snapshot>', 'name or ID of the snapshot')
    .argument('<name>', 'new name of the snapshot')
    .action(async (wanted: string, name: string, options: ProjectOptions) => {
      const scope = await openProject(context, options);
      const { id, name: before } = await findSnapshot(scope, wanted);
      const { snapshot } = await scope.api.request('PATCH /projects/:project/snapshots/:snapshot', {
        project: scope.project.id,
        snapshot: id,
        body: { snapshot: { name } },
      });
      show(context, options, snapshot, () => `renamed snapshot ${before} (${id}) to ${snapshot.name}`);
    });

  const remove = projectCommand('delete', 'delete a snapshot permanently', 'snapshots delete v1')
    .argument('<snapshot>', 'name or ID of the snapshot')
    .option('--yes', 'do not ask for confirmation')
    .action(async (wanted: string, { yes, ...options }: ProjectOptions & { readonly yes?: true }) => {
      const scope = await openProject(context, options);
      const snapshot = await findSnapshot(scope, wanted);
      const name = `snapshot ${snapshot.name} (${snapshot.id})`;
      if (!yes) await confirm(`Delete ${name} permanently?`, [snapshot.name, snapshot.id], ask());
      await scope.api.request('DELETE /projects/:project/snapshots/:snapshot', {
        project: scope.project.id,
        snapshot: snapshot.id,
      });
      show(context, options, snapshot, () => `deleted ${name}`);
    });

  const restore = withNewName(
    projectCommand('restore', 'restore a snapshot to a new branch', 'snapshots restore v1 --finalize').argument(
      '<snapshot>',
      'name or ID of the snapshot',
    ),
    'name of the new branch (default: its ID)',
  )
    .option(
      '--target-branch <branch>',
      'branch that the new branch replaces when the restore is finalized (default: the source branch of the snapshot)',
    )
    .option(
      '--finalize',
      'replace the target branch immediately, taking over its name, endpoints and connection strings',
    )
    .action(async (wanted: string, _, options: RestoreOptions) => {
      const scope = await openProject(context, options);
      const { api, project } = scope;
      const snapshot = await findSnapshot(scope, wanted);
      const target =
        options.targetBranch === undefined ? undefined : await findBranch(api, project, options.targetBranch);
      const restored = await api.request('POST /projects/:project/snapshots/:snapshot/restore', {
        project: project.id,
        snapshot: snapshot.id,
        body: {
          ...(options.name === undefined ? {} : { name: options.name }),
          ...(target === undefined ? {} : { target_branch_id: target.id }),
          finalize_restore: options.finalize === true,
        },
      });
      const { id, name } = restored.branch;
      show(context, options, restored, () =>
        formatFields([
          ['restored', snapshot.name],
          ['branch', `${name} (${id})`],
          options.finalize
            ? ['previous state', `kept as a branch: strata branches list`]
            : ['to finalize', `strata snapshots finalize ${quoteForShell(name)}`],
        ]),
      );
    });

  const finalize = projectCommand(
    'finalize',
    'replace the target branch of a snapshot restore with the restored branch',
    'snapshots finalize restored',
  )
    .argument('<branch>', 'name or ID of the branch that "snapshots restore" created')
    .option('--name <name>', 'new name of the replaced branch (default: BRANCH_old_TIME)')
    .action(async (wanted: string, options: ProjectOptions & { readonly name?: string }) => {
      const { api, project } = await openProject(context, options);
      const { id } = await findBranch(api, project, wanted);
      await api.request('POST /projects/:project/branches/:branch/finalize_restore', {
        project: project.id,
        branch: id,
        body: options.name === undefined ? {} : { name: options.name },
      });
      const { branch } = await api.request('GET /projects/:project/branches/:branch', {
        project: project.id,
        branch: id,
      });
      show(
        context,
        options,
        branch,
        () => `branch ${id} is now ${branch.name} and has taken over its connection strings`,
      );
    });

  const example = 'snapshots schedule --every daily --hour 3 --keep 7d';
  const schedule = branchCommand('schedule', 'show or set the schedule for automatic snapshots of a branch', example)
    .addOption(
      new Option('--every <frequency>', 'how often to take a snapshot').choices([
        'hourly',
        'daily',
        'weekly',
        'monthly',
        'yearly',
      ]),
    )
    .option('--hour <hour>', 'hour of the day in UTC, from 0 to 23', Number)
    .option('--day <day>', 'day of the week (1 is Monday) or day of the month', Number)
    .option('--month <month>', 'month of the year, from 1 to 12', Number)
    .option('--keep <time>', 'how long to keep each snapshot, such as 36h or 7d (default: forever)', retainedSeconds)
    .option('--never', 'disable automatic snapshots')
    .action(async (options: ScheduleOptions) => {
      const { api, params, branch } = await openBranch(context, options);
      const { every, hour, day, month, keep } = options;
      if (every === undefined && [hour, day, month, keep].some((value) => value !== undefined)) {
        throw new CliError('--hour, --day, --month and --keep require --every', 2);
      }
      if (every !== undefined || options.never) {
        const schedule =
          every === undefined || options.never ? [] : [{ frequency: every, hour, day, month, retention_seconds: keep }];
        await api.request('PUT /projects/:project/branches/:branch/backup_schedule', {
          ...params,
          body: { schedule },
        });
      }
      const answer = await api.request('GET /projects/:project/branches/:branch/backup_schedule', params);
      show(context, options, answer.schedule, () =>
        answer.schedule.length === 0
          ? `no snapshots of ${branch.name} are scheduled`
          : formatTable(
              ['FREQUENCY', 'MONTH', 'DAY', 'HOUR (UTC)', 'RETENTION'],
              answer.schedule.map((each) => [
                each.frequency,
                String(each.month ?? '-'),
                String(each.day ?? '-'),
                String(each.hour ?? '-'),
                each.retention_seconds === undefined ? 'forever' : `${each.retention_seconds / 3600}h`,
              ]),
            ),
      );
    });

  return new Command('snapshots')
    .description('create and restore snapshots, which are kept beyond the retention period')
    .addCommand(create)
    .addCommand(list)
    .addCommand(rename)
    .addCommand(remove)
    .addCommand(withRowRisks(restore))
    .addCommand(withRisks(finalize, 'accept_lockout', 'accept_new_passwords'))
    .addCommand(schedule)
    .addHelpText('after', '\nExample:\n  $ strata snapshots create before-release');
}

async function listSnapshots({ api, project }: Pick<ProjectScope, 'api' | 'project'>): Promise<readonly Snapshot[]> {
  return (await api.request('GET /projects/:project/snapshots', { project: project.id })).snapshots;
}

async function findSnapshot(scope: ProjectScope, wanted: string): Promise<Snapshot> {
  const snapshots = await listSnapshots(scope);
  const found = snapshots.find(({ id, name }) => id === wanted || name === wanted);
  if (found !== undefined) return found;
  const names = snapshots.map(({ name }) => name).join(', ') || 'none';
  throw new CliError(`there is no snapshot ${quote(wanted)} (snapshots: ${names})`, 1, { code: 'NOT_FOUND' });
}

function retainedSeconds(text: string): number {
  const match = /^([1-9]\d{0,4})(h|d)$/.exec(text);
  if (match !== null) return Number(match[1]) * (match[2] === 'd' ? 24 : 1) * 3600;
  throw new InvalidArgumentError('It must be in hours (36h) or days (7d).');
}
