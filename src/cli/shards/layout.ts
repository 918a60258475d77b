/** `strata shards list`, `split`, `undo` and `cleanup`. */
import { type Command, InvalidArgumentError } from 'commander';
import type { ShardList, ShardSummary } from '../../api/v2/shards.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatBytes, formatTable } from '../../base/format.ts';
import { branchCommand, type BranchOptions, type BranchScope, openBranch } from '../client/branch-scope.ts';
import { type CliContext, type ProjectOptions, projectCommand, show } from '../client/context.ts';

export const BRANCH_ARGUMENT = ['[branch]', 'name or ID of the branch (default: the default branch)'] as const;

interface ChangeOptions extends BranchOptions {
  readonly timeout?: number;
}

export function listCommand(context: CliContext): Command {
  return projectCommand('list', 'list the shards of a branch', 'shards list')
    .argument(...BRANCH_ARGUMENT)
    .action(async (wanted: string | undefined, options: ProjectOptions) => {
      const { api, branch, params } = await openBranch(context, { ...options, branch: wanted });
      const list = await api.request('GET /projects/:project/branches/:branch/shards', params);
      show(context, options, list, () => (list.shards.length === 0 ? notSharded(branch.name) : shardTable(list)));
    });
}

export function splitCommand(context: CliContext): Command {
  const help = {
    notes: [
      'The new shard is a branch of the old one, so no rows are copied. Writes to the',
      'moving keys wait for a moment.',
    ].join('\n'),
    examples: ['strata shards split', 'strata shards split s2 --branch dev'],
  };
  const command = branchCommand('split', 'give half of the buckets of a shard to a new shard', help);
  command.argument('[shard]', 'name of the shard (default: the one with the most buckets)');
  return withChange(context, command, 'split', (shard) => shard.last_bucket - shard.first_bucket);
}

export function undoCommand(context: CliContext): Command {
  const help = {
    notes: [
      'Copies the rows while the shard keeps serving, and pauses its writes for a moment',
      'at the end. A schema change during the copy makes the command fail.',
    ].join('\n'),
    examples: ['strata shards undo', 'strata shards undo s3 --branch dev'],
  };
  const command = branchCommand('undo', 'move the rows of a shard into the shard before it', help);
  command.argument('[shard]', 'name of the shard (default: the newest)');
  return withChange(context, command, 'undo', (shard) => Number(shard.name.slice(1)));
}

export function cleanupCommand(context: CliContext): Command {
  const help = {
    notes: 'A running shard does this by itself, beginning a minute after a split.',
    examples: ['strata shards cleanup'],
  };
  return branchCommand('cleanup', 'delete the rows that a split has left on the other shard', help).action(
    async (options: BranchOptions) => {
      const { api, params } = await openBranch(context, options);
      const list = await api.request('POST /projects/:project/branches/:branch/shards/cleanup', params);
      show(context, options, list, () => shardTable(list));
    },
  );
}

export async function openSharded(
  context: CliContext,
  options: BranchOptions,
): Promise<{ readonly scope: BranchScope; readonly list: ShardList }> {
  const scope = await openBranch(context, options);
  const list = await scope.api.request('GET /projects/:project/branches/:branch/shards', scope.params);
  if (list.shards.length === 0) throw new CliError(notSharded(scope.branch.name));
  return { scope, list };
}

/**
 * Adds the action handler to `shards split` or `shards undo`. If the user names no shard, the command acts on the shard
 * with the highest `rank`. In a tie, it takes the first such shard.
 */
function withChange(
  context: CliContext,
  command: Command,
  kind: 'split' | 'undo',
  rank: (shard: ShardSummary) => number,
): Command {
  return command
    .option('--timeout <seconds>', 'how long to retry while running transactions block it (default: 10)', parseSeconds)
    .action(async (wanted: string | undefined, options: ChangeOptions) => {
      const { scope, list } = await openSharded(context, options);
      const name = wanted ?? list.shards.toSorted((a, b) => rank(b) - rank(a))[0]!.name;
      const body = options.timeout === undefined ? {} : { timeout_ms: Math.round(options.timeout * 1000) };
      const change = await scope.api.request(`POST /projects/:project/branches/:branch/shards/:shard/${kind}`, {
        ...scope.params,
        shard: name,
        body,
      });
      const times = `in ${(change.duration_ms / 1000).toFixed(1)} s; writes paused for ${change.pause_ms} ms`;
      const done = `${kind === 'split' ? 'split' : 'removed'} shard ${name} ${times}`;
      show(context, options, change, () => `${done}\n\n${shardTable(change)}`);
    });
}

function shardTable({ shards }: ShardList): string {
  return formatTable(
    ['shard', 'buckets', 'endpoint', 'state', 'size', 'cleanup', 'transactions'],
    shards.map((shard) => [
      shard.name,
      `${shard.first_bucket}-${shard.last_bucket}`,
      shard.endpoint_id ?? '-',
      shard.state,
      shard.logical_size === undefined ? '-' : formatBytes(shard.logical_size),
      shard.is_clean === undefined ? '-' : shard.is_clean ? 'done' : 'pending',
      String(shard.transactions ?? '-'),
    ]),
  );
}

function notSharded(branchName: string): string {
  return `branch ${branchName} is not sharded: run "strata shards init" first`;
}

function parseSeconds(text: string): number {
  if (/^\d+(\.\d+)?$/.test(text) && Number(text) <= 3600) return Number(text);
  throw new InvalidArgumentError('Specify a number of seconds from 0 to 3600.');
}
