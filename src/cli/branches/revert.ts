/** `strata revert`: undoes a commit or a time range, and keeps all later changes. */
import type { Command } from 'commander';
import type { RevertOptions as RevertBody } from '../../api/v2/merges.ts';
import { CliError } from '../../base/cli-error.ts';
import { quoteForShell } from '../../base/format.ts';
import { branchCommand, type BranchOptions, openBranch } from '../client/branch-scope.ts';
import { withRisks } from '../client/consent.ts';
import { type CliContext, show } from '../client/context.ts';
import type { CommandHelp } from '../client/help.ts';
import { parseTime } from '../client/point.ts';
import {
  type ApplyingOptions,
  collect,
  parseKey,
  reportConflicts,
  resolutionsOf,
  RULE_OPTION,
  withApplyingOptions,
} from './merge.ts';
import { parseRule } from './merge-rules.ts';
import { textOf } from './merge-text.ts';

interface RevertOptions extends BranchOptions, ApplyingOptions {
  readonly since?: string;
  readonly until?: string;
  readonly database?: string;
  readonly table: readonly string[];
  readonly key: readonly string[];
  readonly where?: string;
  readonly preview: boolean;
  readonly script: boolean;
  readonly ours: boolean;
  readonly theirs: boolean;
  readonly resolve: readonly string[];
  readonly rule: readonly string[];
  readonly targetLsn?: string;
}

const HELP: CommandHelp = {
  notes: `
"strata history" lists the commits. A revert also brings back a truncated or
dropped table, and a dropped column. Triggers do not fire.

A conflict occurs if a later commit changed the same value. Nothing is reverted
until all conflicts are resolved. "strata branches merge --help" lists the rules.

Strata never writes to a followed source. With --script, the output is a psql
script for you to run there. It changes nothing if its rows have changed since.`,
  examples: [
    'strata revert 3f9a1c-16b3748 --preview',
    'strata revert 3f9a1c-16b3748 --ours',
    "strata revert --since '09:12' --until '09:20' --table prices",
    'strata revert 3f9a1c-16b3748 --table prices --where "region = \'eu\'"',
    'strata revert 3f9a1c-16b3748 --branch prod --script > repair.sql',
  ],
};

export function revertCommand(context: CliContext): Command {
  const command = branchCommand('revert', 'undo a commit or a time range, and keep all later changes', HELP)
    .argument('[commit]', 'ID of the commit')
    .option('--since <time>', 'revert all commits from this time on, instead of one commit')
    .option('--until <time>', 'end of the time range (default: now)')
    .option('--database <name>', 'revert changes only in this database (default: all databases)')
    .option('--table <name>', 'revert only the rows of this table, or bring it back (repeatable)', collect, [])
    .option('--key <value>', 'revert only the row with this key (repeatable)', collect, [])
    .option('--where <condition>', 'revert only rows that match this SQL condition before or after the commits')
    .option('--preview', 'show the changes without applying them', false)
    .option('--script', 'print a repair script instead of changing the branch', false)
    .option('--ours', 'resolve conflicts by keeping the later changes', false)
    .option('--theirs', 'resolve conflicts by restoring the values from before the commits', false)
    .option('--resolve <id=side>', 'resolve one conflict using ours, theirs or a JSON value (repeatable)', collect, [])
    .option(RULE_OPTION[0], 'rule for a column value that a later commit changed too (repeatable)', collect, [])
    .option('--target-lsn <lsn>', 'fail if the branch has changed since this LSN, which --preview prints');
  return withApplyingOptions(withRisks(command, 'accept_other_commits', 'confirm_unreverted')).action(
    (id: string | undefined, options: RevertOptions) => revert(context, id, options),
  );
}

async function revert(context: CliContext, id: string | undefined, options: RevertOptions): Promise<void> {
  const { preview, maxWait, preserveUnderName, targetLsn } = options;
  if (options.script && (preview || options.output === 'json' || (maxWait ?? preserveUnderName) !== undefined)) {
    throw new CliError('--script cannot be used with --preview, --max-wait, --preserve-under-name or JSON output', 2);
  }
  const commits = commitsOf(context, id, options);
  const asked = {
    ...{ ...commits, ...resolutionsOf(options), db_name: options.database, tables: tablesOf(options) },
    ...{ rules: Object.fromEntries(options.rule.map(parseRule)), lsn: targetLsn },
  };
  const { api, branch, params } = await openBranch(context, options);
  const from = id === undefined ? `the commits from ${commits.since} to ${commits.until ?? 'now'}` : `commit ${id}`;
  const told = { ...options, from, into: branch.name, verb: 'revert' } as const;
  try {
    if (options.script) {
      const input = { ...params, body: { revert: asked } };
      const script = api.lines('POST /projects/:project/branches/:branch/repair_script', input);
      for await (const text of script) context.print(text);
      return;
    }
    const answer = await api.request('POST /projects/:project/branches/:branch/revert', {
      ...params,
      body: { revert: { ...asked, preview, max_wait_ms: maxWait, preserve_under_name: preserveUnderName } },
    });
    const scope = ['--branch', branch.name, ...(options.project === undefined ? [] : ['--project', options.project])];
    const undo = answer.commit_ids.map(
      (each) => `to undo: strata revert ${[each, ...scope].map(quoteForShell).join(' ')}`,
    );
    show(context, options, answer, () => [textOf(answer, told), ...undo].join('\n'));
  } catch (error) {
    throw reportConflicts(context, options, told, error);
  }
}

function commitsOf(
  context: CliContext,
  id: string | undefined,
  { since, until }: RevertOptions,
): Pick<RevertBody, 'commit_id' | 'since' | 'until'> {
  if (id !== undefined && (since ?? until) === undefined) return { commit_id: id };
  if (id !== undefined || since === undefined) {
    throw new CliError('specify either a commit ID from "strata history", or --since and optionally --until', 2);
  }
  const end = until === undefined ? undefined : parseTime(until, context, '--until');
  return { since: parseTime(since, context, '--since'), until: end };
}

function tablesOf({ table: tables, key: keys, where }: RevertOptions): RevertBody['tables'] {
  if (keys.length > 0 && tables.length !== 1) throw new CliError('--key requires a single --table', 2);
  if (where !== undefined && tables.length === 0) throw new CliError('--where requires --table', 2);
  if (tables.length === 0) return undefined;
  return tables.map((table) => ({ table, where, ...(keys.length > 0 && { keys: keys.map(parseKey) }) }));
}
