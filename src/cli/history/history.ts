/** `strata history`: lists commits, shows one, follows a row through its versions, and bisects. */
import { Command } from 'commander';
import { describeSourceCommits } from '../../api/v2/history/commit-text.ts';
import { formatCount } from '../../base/format.ts';
import { TIME_FORMS } from '../../base/time-parser.ts';
import { diffText } from '../../library/diff-text.ts';
import { objectsText } from '../branches/object-diff.ts';
import { branchCommand, type BranchOptions, openBranch } from '../client/branch-scope.ts';
import { assertOneTarget, withBranchOption } from '../client/branch-option.ts';
import { type CliContext, projectCommand, show } from '../client/context.ts';
import { printable } from '../client/follow-text.ts';
import { type CommandHelp, helpText } from '../client/help.ts';
import { wholeNumber } from '../client/numbers.ts';
import { parseTime } from '../client/point.ts';
import { commitFields, commitsText, rowHistoryText } from './history-text.ts';

interface RangeOptions extends BranchOptions {
  readonly database?: string;
  readonly since?: string;
  readonly until?: string;
}

interface PageOptions extends RangeOptions {
  readonly before?: string;
  readonly limit: number;
}

interface ListOptions extends PageOptions {
  readonly table?: string;
  readonly minRows?: number;
  readonly largest: boolean;
}

const LIST_HELP: CommandHelp = {
  notes: `
The list has the commits of the retention period that changed rows or the
schema, including those of the parent and those that a restore has undone.
Rows are counted as +inserted ~updated -deleted. The counts are approximate: a
row counts each time that it is written.`,
  examples: [
    'strata history',
    "strata history main --table orders --since 'today 00:00' --largest --limit 1",
    "strata history dev --since '1 hour ago' --min-rows 1000",
  ],
};

const ROW_HELP: CommandHelp = {
  notes: `
The key is the value of the primary key. Separate the values of several columns
with commas, or write them as a JSON array. The row and its table may have been
deleted. The newest version is listed first.`,
  examples: ['strata history row orders 42', 'strata history row shop.order_items 42,7 --branch dev'],
};

const BISECT_HELP: CommandHelp = {
  notes: `
The condition is a boolean expression, or a query that returns one. It must be
true now, or at --until. It runs read-only, as the project's owner and in UTC,
on about 20 past states for a million commits. NULL counts as false, and so does
an error in a past state, such as a missing table. If the condition became true
several times, the command finds one of those commits.`,
  examples: [
    'strata history bisect --sql "EXISTS (SELECT FROM orders WHERE total < 0)"',
    `strata history bisect --since 'yesterday 00:00' --sql "SELECT count(*) < 1000 FROM customers"`,
  ],
};

export function historyCommand(context: CliContext): Command {
  const notes = '\n"strata history list --help" lists the options of "strata history".';
  return new Command('history')
    .description('find the commit that changed a table or a row')
    .addCommand(listCommand(context), { isDefault: true })
    .addCommand(showCommand(context))
    .addCommand(rowCommand(context))
    .addCommand(bisectCommand(context))
    .addHelpText('after', helpText({ notes, examples: LIST_HELP.examples }));
}

function listCommand(context: CliContext): Command {
  const command = projectCommand('list', 'list commits with their tables, row counts and schema changes', LIST_HELP)
    .argument('[branch]', 'name or ID of the branch (default: the default branch)')
    .option('--table <name>', 'list only the commits that changed this table, given as name or schema.name')
    .option('--min-rows <count>', 'list only the commits that changed at least this many rows', wholeNumber(0, 1e14))
    .option('--largest', 'sort by the number of changed rows instead of by time', false)
    .option('--database <name>', 'list only the commits in this database (default: all databases)');
  withBranchOption(command);
  return withPage(command, 'commits', 50, 1000).action(async (branch: string | undefined, options: ListOptions) => {
    assertOneTarget(branch, options.branch);
    const { table, minRows, largest } = options;
    const query = {
      ...pageOf(context, options),
      table,
      min_rows: minRows,
      order: largest ? 'largest' : 'newest',
    } as const;
    const { api, params } = await openBranch(context, { ...options, branch: branch ?? options.branch });
    const page = await api.request('GET /projects/:project/branches/:branch/commits', { ...params, query });
    show(context, options, page, () => commitsText(page));
  });
}

function showCommand(context: CliContext): Command {
  return branchCommand('show', 'show the exact rows and schema changes of a commit', 'history show 3f9a1c-16b3748')
    .argument('<id>', 'ID of the commit, from "strata history"')
    .option('--table <name>', 'show only this table, given as name or schema.name')
    .option('--rows <count>', 'show up to this many rows per table', wholeNumber(0, 1000), 100)
    .action(async (id: string, options: BranchOptions & { readonly table?: string; readonly rows: number }) => {
      const { api, params } = await openBranch(context, options);
      const result = await api.request('GET /projects/:project/branches/:branch/commits/:commit', {
        ...{ ...params, commit: id },
        query: { table: options.table, rows: options.rows },
      });
      const { commit, schema, rows, source_commits: sources = [] } = result;
      const head = [commitFields(commit), ...describeSourceCommits(sources, Math.max(options.rows, 1))].join('\n');
      const sections = [head, ...(schema === undefined ? [] : [objectsText(schema)]), diffText(rows)];
      show(context, options, result, () => sections.join('\n\n').split('\n').map(printable).join('\n'));
    });
}

function rowCommand(context: CliContext): Command {
  const command = withDatabase(branchCommand('row', 'show each version of a row, with its commit', ROW_HELP))
    .argument('<table>', 'name of the table, given as name or schema.name')
    .argument('<key>', 'key of the row');
  return withPage(command, 'versions', 10, 100).action(async (table: string, key: string, options: PageOptions) => {
    const query = { ...pageOf(context, options), table, key };
    const { api, params } = await openBranch(context, options);
    const history = await api.request('GET /projects/:project/branches/:branch/row_history', { ...params, query });
    show(context, options, history, () => rowHistoryText(history, key));
  });
}

function bisectCommand(context: CliContext): Command {
  const command = branchCommand('bisect', 'find the commit at which a condition became true', BISECT_HELP);
  return withRange(
    withDatabase(command.requiredOption('--sql <condition>', 'SQL condition that describes the wrong state')),
  ).action(async (options: RangeOptions & { readonly sql: string }) => {
    const query = { ...rangeOf(context, options), sql: options.sql };
    const { api, params } = await openBranch(context, options);
    const result = await api.request('GET /projects/:project/branches/:branch/bisect', { ...params, query });
    const head = `the condition became true with this commit (${formatCount(result.tested_states, 'state')} tested)`;
    show(context, options, result, () =>
      [head, commitFields(result.commit), ...result.notes.map(printable)].join('\n'),
    );
  });
}

function withDatabase(command: Command): Command {
  return command.option('--database <name>', 'name of the database (default: the only database)');
}

function withRange(command: Command): Command {
  return command
    .option('--since <time>', `start of the range: ${TIME_FORMS} (default: the start of the retention period)`)
    .option('--until <time>', 'end of the range (default: now)');
}

function withPage(command: Command, items: string, limit: number, limitMax: number): Command {
  return withRange(command)
    .option('--before <id>', `list only the ${items} before this commit`)
    .option('--limit <count>', `list at most this many ${items}`, wholeNumber(1, limitMax), limit);
}

function rangeOf(context: CliContext, { database, since, until }: RangeOptions) {
  return {
    db_name: database,
    since: since === undefined ? undefined : parseTime(since, context, '--since'),
    until: until === undefined ? undefined : parseTime(until, context, '--until'),
  };
}

function pageOf(context: CliContext, options: PageOptions) {
  return { ...rangeOf(context, options), before: options.before, limit: options.limit };
}
