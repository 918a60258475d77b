/** `strata endpoints create | list | show | metrics | update | start | suspend | delete`. */
import { Command } from 'commander';
import { REPLICAS } from '../../api/settings/read-only-settings.ts';
import type { Endpoint, RequestedSizeLimits } from '../../api/v2/endpoints.ts';
import { type Ask, confirm, terminalAsk } from '../client/ask.ts';
import { describeSize, formatComputeSize, sizeOption } from './compute-size.ts';
import { describeSettings, describeTimeout } from './compute-settings.ts';
import { connectionUri } from './connect.ts';
import { tableUri } from './remote-uri.ts';
import { type CliContext, type ProjectOptions, openProject, projectCommand, show } from '../client/context.ts';
import { findBranch, listBranches, listEndpoints, namesOfBranches } from '../client/entities.ts';
import { metricsCommand } from './endpoint-metrics.ts';
import { updateCommand } from './endpoint-settings.ts';
import { CliError } from '../../base/cli-error.ts';
import { findEndpoint } from '../client/find-endpoint.ts';
import { formatAgo, formatBytes, formatFields, formatTable } from '../../base/format.ts';
import { startTimes } from './start-times.ts';

interface CreateOptions extends ProjectOptions {
  readonly readOnly?: true;
  readonly cu?: RequestedSizeLimits;
}

export function endpointsCommand(context: CliContext, ask: () => Ask = terminalAsk): Command {
  const list = projectCommand('list', 'list the endpoints of a project', {
    notes: '\nThe state of a suspended endpoint is shown as "idle", as in the API.',
    examples: ['strata endpoints list'],
  }).action(async (options: ProjectOptions) => {
    const { api, project } = await openProject(context, options);
    const [endpoints, branches] = await Promise.all([listEndpoints(api, project), listBranches(api, project)]);
    const names = new Map(branches.map((branch) => [branch.id, branch.name]));
    const hasReplicas = endpoints.some(({ type }) => type === 'read_only');
    const hasSizes = endpoints.some((endpoint) => endpoint.size_cu !== undefined);
    show(context, options, endpoints, () =>
      formatTable(
        [
          'ID',
          'BRANCH',
          'TYPE',
          'STATE',
          ...(hasSizes ? ['SIZE'] : []),
          'LAST ACTIVE',
          ...(hasReplicas ? ['LAG'] : []),
        ],
        endpoints.map((endpoint) => [
          endpoint.id,
          branchText(endpoint, names),
          formatType(endpoint),
          endpoint.pending_state === undefined
            ? endpoint.current_state
            : `${endpoint.current_state}, becoming ${endpoint.pending_state}`,
          ...(hasSizes ? [formatComputeSize(endpoint)] : []),
          formatAgo(endpoint.last_active, context.now()),
          ...(hasReplicas ? [formatLag(endpoint)] : []),
        ]),
      ),
    );
  });

  return new Command('endpoints')
    .description('create, list, configure, start, suspend and delete endpoints')
    .addCommand(createCommand(context))
    .addCommand(list)
    .addCommand(showCommand(context))
    .addCommand(metricsCommand(context))
    .addCommand(updateCommand(context))
    .addCommand(
      changeCommand(context, 'start', 'start an endpoint and wait until it accepts connections', 'active').option(
        '--timing',
        'print the duration of each startup phase',
      ),
    )
    .addCommand(changeCommand(context, 'suspend', 'suspend an endpoint and wait until it has stopped', 'idle'))
    .addCommand(deleteCommand(context, ask))
    .addHelpText('after', '\nExample:\n  $ strata endpoints list');
}

function createCommand(context: CliContext): Command {
  return projectCommand('create', 'create an endpoint for a branch', 'endpoints create main --read-only')
    .argument('[branch]', 'name or ID of the branch (default: the default branch)')
    .option(
      '--read-only',
      'create a read replica; a branch can have several read replicas but only one read-write endpoint',
    )
    .addOption(sizeOption('of the endpoint'))
    .action(async (wanted: string | undefined, options: CreateOptions) => {
      const scope = await openProject(context, options);
      const { api, project } = scope;
      const branch = await findBranch(api, project, wanted);
      const { endpoint } = await api.request('POST /projects/:project/endpoints', {
        project: project.id,
        body: {
          endpoint: { branch_id: branch.id, type: options.readOnly ? 'read_only' : 'read_write', ...options.cu },
        },
      });
      const plain = await connectionUri(scope, endpoint.id, { chooseRole: (each) => each.application_roles?.[0] });
      const uri = await tableUri(context, api, options, plain);
      show(context, options, { ...endpoint, connection_uri: uri }, () =>
        formatFields([
          ['endpoint', endpoint.id],
          ['branch', branch.name],
          ['type', endpoint.type.replace('_', '-')],
          ['size', formatComputeSize(endpoint)],
          ['connection string', uri],
        ]),
      );
    });
}

function showCommand(context: CliContext): Command {
  return projectCommand('show', 'show the details of an endpoint', 'endpoints show main')
    .argument('[endpoint]', 'ID of the endpoint, or name or ID of its branch (default: the default branch)')
    .action(async (wanted: string | undefined, options: ProjectOptions) => {
      const scope = await openProject(context, options);
      const { id } = await findEndpoint(scope, wanted);
      const { endpoint } = await scope.api.request('GET /projects/:project/endpoints/:endpoint', {
        project: scope.project.id,
        endpoint: id,
      });
      const names = await namesOfBranches(scope.api, scope.project, [endpoint.shard?.branch_id ?? endpoint.branch_id]);
      const limits = endpoint.settings.pg_settings?.[REPLICAS];
      const replicas = limits === undefined ? [] : await listEndpoints(scope.api, scope.project, endpoint.branch_id);
      const running = [endpoint, ...replicas.filter((each) => each.replica_of === id)].filter(isActive);
      show(context, options, endpoint, () =>
        formatFields([
          ['endpoint', endpoint.id],
          ['branch', branchText(endpoint, names)],
          ['type', formatType(endpoint)],
          ...(limits === undefined ? [] : [['computes', `${running.length} of ${limits}`] as [string, string]]),
          ['state', endpoint.current_state],
          ...describeSize(endpoint),
          ['last active', formatAgo(endpoint.last_active, context.now())],
          ...describeTimeout(endpoint),
          ...describeSettings(endpoint),
        ]),
      );
    });
}

function deleteCommand(context: CliContext, ask: () => Ask): Command {
  return projectCommand('delete', 'delete an endpoint and keep its branch', 'endpoints delete ep-calm-sea-12345678')
    .argument('<endpoint>', 'ID of the endpoint')
    .option('--yes', 'do not ask for confirmation')
    .action(async (wanted: string, options: ProjectOptions & { readonly yes?: true }) => {
      const scope = await openProject(context, options);
      const { id } = await findEndpoint(scope, wanted);
      if (id !== wanted)
        throw new CliError(`specify the endpoint by its ID: the endpoint of branch ${wanted} is ${id}`);
      if (!options.yes) await confirm(`Delete endpoint ${id}? Its connection strings will stop working.`, [id], ask());
      const { endpoint, operations } = await scope.api.request('DELETE /projects/:project/endpoints/:endpoint', {
        project: scope.project.id,
        endpoint: id,
      });
      await scope.api.waitFor(operations);
      show(context, options, endpoint, () => `deleted endpoint ${id}`);
    });
}

const isActive = ({ current_state: state }: Endpoint): boolean => state === 'active';

function formatType({ type, replica_of: of }: Endpoint): string {
  return of === undefined ? type.replace('_', '-') : `replica of ${of}`;
}

function formatLag({ type, replication_lag_bytes: lagBytes }: Endpoint): string {
  if (type === 'read_write') return '';
  return lagBytes === undefined ? '-' : formatBytes(lagBytes);
}

function changeCommand(context: CliContext, verb: 'start' | 'suspend', description: string, state: string): Command {
  return projectCommand(verb, description, `endpoints ${verb} main`)
    .argument('[endpoint]', 'ID of the endpoint, or name or ID of its branch (default: the default branch)')
    .action(async (wanted: string | undefined, options: ProjectOptions & { readonly timing?: true }) => {
      const scope = await openProject(context, options);
      const { api, project } = scope;
      const endpoint = await findEndpoint(scope, wanted);
      const params = { project: project.id, endpoint: endpoint.id };
      const { operations } = await api.request(`POST /projects/:project/endpoints/:endpoint/${verb}`, params);
      await api.waitFor(operations);
      const changed = (await api.request('GET /projects/:project/endpoints/:endpoint', params)).endpoint;
      show(context, options, changed, () => {
        return operations.length === 0
          ? `endpoint ${endpoint.id} is already ${state}`
          : `endpoint ${endpoint.id} is ${changed.current_state}`;
      });
      if (options.timing !== true || operations.length === 0 || scope.dataDirectory === undefined) return;
      const times = await startTimes(scope.dataDirectory, endpoint.id);
      if (times !== undefined) context.printError(times);
    });
}

function branchText({ branch_id: ownId, shard }: Endpoint, names: ReadonlyMap<string, string>): string {
  const id = shard?.branch_id ?? ownId;
  return `${names.get(id) ?? id}${shard === undefined ? '' : ` (shard ${shard.name})`}`;
}
