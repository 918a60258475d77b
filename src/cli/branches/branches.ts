/**
 * `strata branches create | at | list | rename | set-default`. The other subcommands are in branch-expiry.ts,
 * changes.ts, deleted-branches.ts, restore-branch.ts and schema-diff.ts.
 */
import { Command, Option } from 'commander';
import { lookUpBranch } from '../../api/client/lookup.ts';
import type { Branch, DeletedBranch, UpgradeMethod } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { BodyOf } from '../../api/v2/routes.ts';
import { expiresAt, type ExpiryOptions, setExpirationCommand, withExpiry } from './branch-expiry.ts';
import { type Ask, terminalAsk } from '../client/ask.ts';
import { changesCommand } from './changes.ts';
import { withRisks } from '../client/consent.ts';
import { type CliContext, type ProjectOptions, openProject, projectCommand, show } from '../client/context.ts';
import { deleteCommand, recoverCommand } from './deleted-branches.ts';
import { defaultParent } from './development-base.ts';
import { tableUri } from '../projects/remote-uri.ts';
import { findBranch, listBranches, listDeletedBranches, listEndpoints } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatFields, formatTable, subscriptionFields } from '../../base/format.ts';
import { withNewName } from '../client/new-name.ts';
import { parsePoint, POINT_FORMS, timeFields } from '../client/point.ts';
import { cherryPickCommand, mergeCommand } from './merge.ts';
import { mergesCommand } from './past-merges.ts';
import { outboundCommand } from './outbound.ts';
import { protectionCommand } from './protect.ts';
import { exposedCommand, restrictCommand, unrestrictCommand } from './restrict.ts';
import { type OpeningOptions, withOpening } from './restricted-rows.ts';
import { rowDiffCommand } from './row-diff.ts';
import { schemaDiffCommand } from './schema-diff.ts';
import { resetCommand, restoreCommand } from './restore-branch.ts';
import { createMasked, refreshCommand } from '../masks/masked-branches.ts';
import { majorVersion, timeMs } from '../client/numbers.ts';
import { announceUpgrade, reportStart, upgradeCommand, upgradeFields, upgradeMethodOption } from './upgrade.ts';

interface CreateOptions extends ProjectOptions, ExpiryOptions, OpeningOptions {
  readonly name?: string;
  readonly parent?: string;
  readonly at?: string;
  readonly endpoint: boolean;
  readonly pgVersion?: number;
  readonly upgradeMethod?: UpgradeMethod;
  readonly schemaOnly?: true;
  readonly masked?: string;
  readonly refreshEvery?: number;
  readonly restricted?: true;
  readonly disjointSequences?: true;
}

export function branchesCommand(context: CliContext, ask: () => Ask = terminalAsk): Command {
  const create = withNewName(
    withExpiry(projectCommand('create', 'create a branch', "branches create before-delete --at '10m ago'")),
    'name of the new branch (default: its ID)',
  )
    .option(
      '--parent <branch>',
      'name or ID of the parent branch (default: the default branch or, if you may not copy it, the development base)',
    )
    .option('--at <point>', `point in the history of the parent to branch from: ${POINT_FORMS} (default: now)`)
    .option(
      '--pg-version <major>',
      'upgrade the new branch to this Postgres major version (default: that of the parent)',
      majorVersion,
    )
    .addOption(upgradeMethodOption())
    .option('--schema-only', 'copy the schema and roles of the parent, but no rows')
    .addOption(
      new Option(
        '--masked <rules>',
        'copy the parent with the masks of this rules file (see "strata masks")',
      ).conflicts(['at', 'pgVersion', 'upgradeMethod', 'schemaOnly', 'restricted', 'disjointSequences']),
    )
    .option('--refresh-every <time>', 'refresh the masked branch at this interval, such as 15m, 6h or 1d', timeMs)
    .option('--restricted', 'allow only maintainers to read or change the new branch')
    .option(
      '--disjoint-sequences',
      'give the branch sequence ranges that are disjoint from those of its parent, ' +
        'so that rows inserted in both can be merged',
    )
    .option('--no-endpoint', 'do not create an endpoint; clients cannot connect to a branch without one')
    .action(async (_, options: CreateOptions) => {
      const { api, project } = await openProject(context, options);
      const point = options.at === undefined ? undefined : parsePoint(options.at, context);
      const start = point === undefined ? {} : { [`parent_${point.kind}`]: point.value };
      const { pgVersion, masked } = options;
      const isPlain = (options.parent ?? options.at ?? options.schemaOnly ?? masked) === undefined;
      const parent = await (isPlain
        ? defaultParent(context, { api, project })
        : findBranch(api, project, options.parent));
      if (masked !== undefined) {
        return createMasked(context, { api, project }, parent, {
          ...options,
          masked,
          expiresAt: expiresAt(options, context),
        });
      }
      if (options.refreshEvery !== undefined) throw new CliError('--refresh-every requires --masked', 2);
      if (pgVersion !== undefined && pgVersion > parent.pg_version) {
        const plan = await announceUpgrade(context, { api }, parent, { ...options, to: pgVersion, isNewBranch: true });
        reportStart(context, options, plan);
      }
      const body: BodyOf<'POST /projects/:project/branches'> = {
        branch: {
          name: options.name,
          parent_id: parent.id,
          ...start,
          restricted: options.restricted,
          open: options.open,
          pg_version: pgVersion,
          upgrade_method: options.upgradeMethod,
          expires_at: expiresAt(options, context),
          ...(options.schemaOnly ? { init_source: 'schema-only' } : {}),
          disjoint_sequences: options.disjointSequences,
        },
        endpoints: options.endpoint ? [{ type: 'read_write' }] : [],
      };
      const created = await api.request('POST /projects/:project/branches', { project: project.id, body });
      const uri = await tableUri(context, api, options, created.connection_uris?.[0]?.connection_uri);
      const { branch } = created;
      // Show the parent that the API reports. If the requested point in history is older than the requested parent
      // branch, the new branch is created from an ancestor of that branch instead.
      const owner =
        branch.parent_id === parent.id ? parent : ((await lookUpBranch(api, project.id, branch.parent_id)) ?? parent);
      show(context, options, created, () =>
        formatFields([
          ['branch', markedName(branch)],
          ['id', branch.id],
          options.schemaOnly
            ? ['schema', `copied from ${parent.name}`]
            : ['parent', `${owner.name} at ${branch.parent_lsn ?? '-'}`],
          ...timeFields(point),
          ...(created.upgrade === undefined ? [] : upgradeFields(created.upgrade)),
          ...(branch.expires_at === undefined ? [] : [['expires', branch.expires_at] as const]),
          ['endpoint', created.endpoints[0]?.id ?? '-'],
          ['connection', uri],
          ...subscriptionFields(branch.disabled_subscriptions, owner.name),
        ]),
      );
    });

  const list = projectCommand('list', 'list the branches of a project', 'branches list')
    .option('--deleted', 'list deleted branches that can still be recovered')
    .action(async ({ deleted, ...options }: ProjectOptions & { readonly deleted?: true }) => {
      const { api, project } = await openProject(context, options);
      if (deleted) return showDeleted(context, options, await listDeletedBranches(api, project));
      const [branches, endpoints] = await Promise.all([listBranches(api, project), listEndpoints(api, project)]);
      const names = new Map(branches.map((branch) => [branch.id, branch.name]));
      const isAnyExpiring = branches.some((branch) => branch.expires_at !== undefined);
      const isAnyOwned = branches.some((branch) => branch.owner !== undefined);
      const hasSeveralVersions = new Set(branches.map((branch) => branch.pg_version)).size > 1;
      // Show the state of each branch's first endpoint, which is its read-write endpoint.
      const states = new Map(endpoints.toReversed().map((endpoint) => [endpoint.branch_id, endpoint.current_state]));
      show(context, options, branches, () =>
        formatTable(
          [
            'NAME',
            'ID',
            'PARENT',
            'BRANCH POINT',
            'ENDPOINT',
            'CREATED',
            ...(hasSeveralVersions ? ['POSTGRES'] : []),
            ...(isAnyExpiring ? ['EXPIRES'] : []),
            ...(isAnyOwned ? ['OWNER'] : []),
          ],
          branches.map((branch) => [
            markedName(branch),
            branch.id,
            branch.parent_id === undefined ? '-' : (names.get(branch.parent_id) ?? branch.parent_id),
            branch.parent_timestamp ?? branch.parent_lsn ?? '-',
            states.get(branch.id) ?? 'none',
            formatAgo(branch.created_at, context.now()),
            ...(hasSeveralVersions ? [String(branch.pg_version)] : []),
            ...(isAnyExpiring ? [branch.expires_at ?? 'never'] : []),
            ...(isAnyOwned ? [branch.owner?.name ?? '-'] : []),
          ]),
        ),
      );
    });

  const rename = projectCommand('rename', 'rename a branch', 'branches rename dev review')
    .argument('<branch>', 'name or ID of the branch')
    .argument('<name>', 'new name of the branch')
    .action(async (wanted: string, name: string, options: ProjectOptions) => {
      const { api, project } = await openProject(context, options);
      const branch = await findBranch(api, project, wanted);
      const renamed = await api.request('PATCH /projects/:project/branches/:branch', {
        ...branchParams(branch),
        body: { branch: { name } },
      });
      show(
        context,
        options,
        renamed.branch,
        () => `renamed branch ${branch.name} (${branch.id}) to ${renamed.branch.name}`,
      );
    });

  const setDefault = projectCommand(
    'set-default',
    'set the default branch, which commands and clients use when they specify no branch',
    'branches set-default dev',
  )
    .argument('<branch>', 'name or ID of the branch')
    .action(async (wanted: string, options: ProjectOptions) => {
      const { api, project } = await openProject(context, options);
      const branch = await findBranch(api, project, wanted);
      const changed = await api.request(
        'POST /projects/:project/branches/:branch/set_as_default',
        branchParams(branch),
      );
      show(context, options, changed.branch, () => `branch ${branch.name} (${branch.id}) is now the default`);
    });

  const at = projectCommand('at', 'convert a time to an LSN, or an LSN to a time', "branches at 'yesterday 14:00'")
    .argument('[point]', `${POINT_FORMS} (default: the latest LSN)`)
    .option('--branch <branch>', 'name or ID of the branch (default: the default branch)')
    .action(async (wanted: string | undefined, options: ProjectOptions & { readonly branch?: string }) => {
      const { api, project } = await openProject(context, options);
      const asked = wanted === undefined ? undefined : parsePoint(wanted, context, 'the point');
      const branch = await findBranch(api, project, options.branch);
      const query = asked === undefined ? {} : { [asked.kind]: asked.value };
      const point = await api.request('GET /projects/:project/branches/:branch/point', {
        ...branchParams(branch),
        query,
      });
      show(context, options, point, () =>
        formatFields([
          ['lsn', point.lsn],
          ['last commit', point.last_commit_at ?? 'none yet'],
          [
            'branch',
            point.branch_name === branch.name ? branch.name : `${point.branch_name}, an ancestor of ${branch.name}`,
          ],
          ...timeFields(asked, 'requested'),
        ]),
      );
    });

  return new Command('branches')
    .description('create, compare, merge, restore and manage branches')
    .addCommand(withRisks(withOpening(create), 'accept_exposed', 'accept_new_passwords'))
    .addCommand(at)
    .addCommand(list)
    .addCommand(rename)
    .addCommand(setDefault)
    .addCommand(protectionCommand(context, 'protect'))
    .addCommand(protectionCommand(context, 'unprotect'))
    .addCommand(outboundCommand(context, 'allow-outbound'))
    .addCommand(outboundCommand(context, 'deny-outbound'))
    .addCommand(restrictCommand(context))
    .addCommand(unrestrictCommand(context))
    .addCommand(exposedCommand(context))
    .addCommand(setExpirationCommand(context))
    .addCommand(deleteCommand(context, ask))
    .addCommand(recoverCommand(context))
    .addCommand(restoreCommand(context))
    .addCommand(resetCommand(context))
    .addCommand(refreshCommand(context))
    .addCommand(upgradeCommand(context, ask))
    .addCommand(changesCommand(context))
    .addCommand(rowDiffCommand(context))
    .addCommand(mergeCommand(context))
    .addCommand(mergesCommand(context))
    .addCommand(cherryPickCommand(context))
    .addCommand(schemaDiffCommand(context))
    .addHelpText('after', '\nExample:\n  $ strata branches create dev');
}

function markedName({ name, default: isDefault, restricted, init_source: origin }: Branch): string {
  const marks = [
    ...(isDefault ? ['default'] : []),
    ...(restricted ? ['restricted'] : []),
    ...(origin === 'masked' ? ['masked'] : []),
  ];
  return marks.length === 0 ? name : `${name} (${marks.join(', ')})`;
}

function showDeleted(context: CliContext, options: ProjectOptions, branches: readonly DeletedBranch[]): void {
  show(context, options, branches, () =>
    formatTable(
      ['NAME', 'ID', 'DELETED', 'RECOVERABLE UNTIL'],
      branches.map(({ name, id, recovery }) => [
        name,
        id,
        formatAgo(recovery.deleted_at, context.now()),
        recovery.recoverable_until,
      ]),
    ),
  );
}
