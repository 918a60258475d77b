/** `strata cluster`: its subcommands, except those that set up hosts (cluster-setup.ts). */
import { Command } from 'commander';
import type { ClusterNodeStatus, NodeList } from '../../api/v2/nodes.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatBytes, formatTable } from '../../base/format.ts';
import { acceptanceOf, askConsent, riskOption } from '../client/consent.ts';
import { type CliContext, type CommonOptions, outputOption, show } from '../client/context.ts';
import { helpText } from '../client/help.ts';
import { notEmpty } from '../client/numbers.ts';
import { apiByUrl } from '../client/platform.ts';
import { serverCommand } from '../client/server-command.ts';
import { terminalAsk } from '../client/ask.ts';

const UNFINALIZED = 'an upgrade is in progress: when all roles have the new release, run "strata cluster finalize"';

export function clusterCommand(
  context: CliContext,
  setup: readonly Command[] = ['init', 'load', 'recover', 'join', 'token'].map(serverCommand),
): Command {
  const command = new Command('cluster').description('set up and inspect a cluster, whose roles run on several hosts');
  for (const each of setup) command.addCommand(each);
  return command
    .addCommand(statusCommand(context))
    .addCommand(removeCommand(context))
    .addCommand(finalizeCommand(context))
    .addHelpText('after', helpText('cluster status'));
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
          ...[node.name, node.address, describeState(node), node.version],
          String(node.project_ids?.length ?? ''),
          node.endpoint_ids === undefined ? '' : String(node.endpoint_ids.length),
          node.free_memory_bytes === undefined ? '' : formatBytes(node.free_memory_bytes),
        ]);
        const table = formatTable(['NAME', 'ADDRESS', 'STATE', 'VERSION', 'PROJECTS', 'COMPUTES', 'FREE MEMORY'], rows);
        return [
          `control at ${api.origin}: ${state}`,
          table,
          ...(listed.control_problems ?? []).map(({ problem }) => `control: ${problem}`),
          ...nodes.flatMap(({ name, problems = [] }) => problems.map(({ problem }) => `${name}: ${problem}`)),
          ...describeRedundancy(listed),
          ...(version?.current === version?.newest ? [] : [UNFINALIZED]),
        ].join('\n');
      });
    });
}

function describeState({ state, is_spare: isSpare, problems = [] }: ClusterNodeStatus): string {
  const remarks = [...(isSpare === true ? ['spare'] : []), ...new Set(problems.map(({ kind }) => kind))];
  return remarks.length === 0 ? state : `${state} (${remarks.join(', ')})`;
}

function describeRedundancy({ redundancy }: NodeList): string[] {
  if (redundancy === undefined) return [];
  if (redundancy.survives_next_failure) return ['the cluster survives the loss of any one host'];
  return ['the cluster may not survive the next failure:', ...redundancy.risks.map((risk) => `  ${risk}`)];
}

function removeCommand(context: CliContext): Command {
  return new Command('remove')
    .description('remove a pageserver, agent or proxy that is down from the cluster at STRATA_API_URL')
    .argument('<node>', 'name of the node', notEmpty)
    .addOption(riskOption('accept_loss'))
    .addOption(outputOption())
    .addHelpText('after', helpText('cluster remove agent-2'))
    .action(async (name: string, options: CommonOptions) => {
      const api = clusterApi(context);
      api.acceptance = acceptanceOf(options);
      api.onRisks = (risks) => askConsent(risks, terminalAsk());
      const left = await api.request('DELETE /nodes/:node', { node: name });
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
  const api = apiByUrl(environment);
  if (api !== undefined) return api;
  throw new CliError('no cluster is selected: set STRATA_API_URL and STRATA_API_KEY, or run "strata login"', 2);
}
