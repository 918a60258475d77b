/** `strata cluster init | load | token | status | remove`. */
import { Argument, Command, Option } from 'commander';
import { type ClusterTools, NODE_ROLES, type NodeRole } from '../../api/cluster-options.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatBytes, formatFields, formatTable } from '../../base/format.ts';
import { type CliContext, type CommonOptions, outputOption, show } from '../client/context.ts';
import { helpText } from '../client/help.ts';
import { remoteApi } from '../client/platform.ts';
import { dataDirOption, domainOption } from './run.ts';
import { notEmpty, refusePassword } from './start.ts';

interface InitOptions extends CommonOptions {
  readonly dataDir: string;
  readonly state?: string;
  readonly objectStore: string;
  readonly domain?: string;
}

const CONTROL_DIRECTORY = 'data directory of the control plane';
const UNFINALIZED = '\nan upgrade is in progress: when all roles have the new release, run "strata cluster finalize"';

export function clusterCommand(context: CliContext, tools: ClusterTools): Command {
  const token = new Command('token')
    .description('print a token with which nodes of one role can join during the next 24 hours')
    .addArgument(new Argument('<role>', 'role of the nodes').choices(NODE_ROLES))
    .addOption(dataDirOption(CONTROL_DIRECTORY))
    .addHelpText('after', helpText('cluster token agent --data-dir /var/lib/strata-control'))
    .action(async (role: NodeRole, { dataDir }: { dataDir: string }) =>
      context.print(await tools.token(dataDir, role)),
    );
  return new Command('cluster')
    .description('set up and inspect a cluster, whose roles run on several hosts')
    .addCommand(initCommand(context, tools))
    .addCommand(loadCommand(context, tools))
    .addCommand(token)
    .addCommand(statusCommand(context))
    .addCommand(removeCommand(context))
    .addCommand(finalizeCommand(context))
    .addHelpText('after', helpText('cluster status'));
}

function initCommand(context: CliContext, tools: ClusterTools): Command {
  const command = new Command('init')
    .description('create the keys, the metadata tables and the first API key of a new cluster')
    .addHelpText('after', helpText('cluster init --data-dir /var/lib/strata-control --object-store s3://strata'));
  return withSetup(command, context, tools);
}

function loadCommand(context: CliContext, tools: ClusterTools): Command {
  const command = new Command('load')
    .description('create a new cluster from a backup of one machine or of a cluster')
    .argument('<backup>', 'directory that "strata backup" has written', notEmpty)
    .addHelpText('after', helpText('cluster load /mnt/backup --data-dir control --object-store s3://strata'));
  return withSetup(command, context, tools);
}

function withSetup(command: Command, context: CliContext, tools: ClusterTools): Command {
  return command
    .addOption(dataDirOption(CONTROL_DIRECTORY))
    .option('--state <url>', 'empty Postgres database for the metadata (default: STRATA_STATE)', notEmpty)
    .addOption(
      new Option('--object-store <url>', 'empty bucket or prefix, as s3://bucket/prefix?endpoint=…')
        .env('STRATA_OBJECT_STORE')
        .makeOptionMandatory(),
    )
    .addOption(domainOption())
    .addOption(outputOption())
    .action(async () => {
      const options = command.opts<InitOptions>();
      const [backup] = command.args;
      const { dataDir, objectStore, domain, state = context.environment['STRATA_STATE'] } = options;
      if (options.state !== undefined) refusePassword(options.state);
      if (!state) throw new CliError('a cluster keeps its metadata in Postgres: set STRATA_STATE or --state', 2);
      const { apiKeyFile, certificateFile } = await tools.init({ dataDir, state, objectStore, domain, backup });
      show(context, options, { api_key_file: apiKeyFile, certificate_file: certificateFile }, () =>
        formatFields([
          ['API key', apiKeyFile],
          ['CA certificate', certificateFile],
          ['next step', `strata run control --data-dir ${dataDir} --host ADDRESS`],
        ]),
      );
    });
}

function statusCommand(context: CliContext): Command {
  return new Command('status')
    .description('list the nodes of the cluster at STRATA_API_URL')
    .addOption(outputOption())
    .addHelpText('after', helpText('cluster status'))
    .action(async (options: CommonOptions) => {
      const api = clusterApi(context);
      const [state, listed] = await Promise.all([api.health(), api.request('GET /nodes')]);
      show(context, options, { state, ...listed }, () => {
        const { nodes, cluster_version: version } = listed;
        const rows = nodes.map((node) => [
          ...[node.name, node.address, node.is_spare === true ? `${node.state} (spare)` : node.state, node.version],
          String(node.project_ids?.length ?? ''),
          node.endpoint_ids === undefined ? '' : String(node.endpoint_ids.length),
          node.free_memory_bytes === undefined ? '' : formatBytes(node.free_memory_bytes),
        ]);
        const table = formatTable(['NAME', 'ADDRESS', 'STATE', 'VERSION', 'PROJECTS', 'COMPUTES', 'FREE MEMORY'], rows);
        return `control at ${api.origin}: ${state}\n${table}${version?.current === version?.newest ? '' : UNFINALIZED}`;
      });
    });
}

function removeCommand(context: CliContext): Command {
  return new Command('remove')
    .description('remove a pageserver, agent or proxy that is down from the cluster at STRATA_API_URL')
    .argument('<node>', 'name of the node', notEmpty)
    .addOption(outputOption())
    .addHelpText('after', helpText('cluster remove agent-2'))
    .action(async (name: string, options: CommonOptions) => {
      const left = await clusterApi(context).request('DELETE /nodes/:node', { node: name });
      show(context, options, left, () => `removed ${name}`);
    });
}

function finalizeCommand(context: CliContext): Command {
  return new Command('finalize')
    .description('complete a rolling upgrade of the cluster at STRATA_API_URL; it cannot be rolled back afterwards')
    .addOption(outputOption())
    .addHelpText('after', helpText('cluster finalize'))
    .action(async (options: CommonOptions) => {
      const listed = await clusterApi(context).request('POST /nodes/finalize');
      show(context, options, listed, () => `the cluster has version ${listed.cluster_version?.current}`);
    });
}

function clusterApi({ environment }: CliContext) {
  const api = remoteApi(environment);
  if (api !== undefined) return api;
  throw new CliError('no cluster is selected: set STRATA_API_URL and STRATA_API_KEY', 2);
}
