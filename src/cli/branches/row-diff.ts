/**
 * `strata branches diff`: shows the rows that differ between two branches, or between two points in one branch's
 * history.
 */
import type { Command } from 'commander';
import { branchParams, type BranchParams } from '../../api/v2/client-helpers.ts';
import type { ApiClient, Query } from '../../api/client/api-client.ts';
import { type CliContext, openProject, type ProjectOptions, projectCommand, show } from '../client/context.ts';
import { findBranch } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { diffText } from '../../library/diff-text.ts';
import { type RequestedPoint, parsePoint, POINT_FORMS } from '../client/point.ts';
import type { CommandHelp } from '../client/help.ts';

interface RowDiffOptions extends ProjectOptions {
  readonly from?: string;
  readonly to?: string;
  readonly database?: string;
  readonly table?: string;
  readonly rows?: number | true;
  readonly sql: boolean;
}

const SHOWN_ROWS = 100;
const ROUTE = 'GET /projects/:project/branches/:branch/compare_rows';

const HELP: CommandHelp = {
  notes: `
Without a base branch, the command shows what a merge into the parent would
apply: the changes since the branch was created, reset or last merged. With a
base branch, the command shows the changes that would turn the base into the
branch.

With --sql, the output is a psql script that applies these changes to the base
in one transaction. The script fails if one of its rows has changed since.`,
  examples: [
    'strata branches diff dev',
    'strata branches diff dev main --table orders --rows',
    "strata branches diff main --from '10 minutes ago'",
    'strata branches diff dev main --sql > changes.sql',
  ],
};

export function rowDiffCommand(context: CliContext): Command {
  return projectCommand('diff', 'show the row differences between two branches or points in time', HELP)
    .argument('<branch>', 'name or ID of the branch')
    .argument('[base]', 'name or ID of the base branch to compare with')
    .option('--from <point>', `compare with the base branch, or else the branch itself, at this point: ${POINT_FORMS}`)
    .option('--to <point>', 'read the branch at this point: an LSN or a time (default: now)')
    .option('--database <name>', 'compare only this database (default: all databases)')
    .option('--table <name>', 'compare only this table, given as name or schema.name')
    .option(
      '--rows [count]',
      `show up to this many rows per table, with old and new values (${SHOWN_ROWS} if the count is omitted, ` +
        'at most 1000)',
      parseRows,
    )
    .option('--sql', 'print SQL that changes the rows of the base to match the branch', false)
    .action(async (wanted: string, baseWanted: string | undefined, options: RowDiffOptions) => {
      const from = pointOf(context, options.from, '--from');
      const to = pointOf(context, options.to, '--to');
      const rows = options.rows === true ? SHOWN_ROWS : (options.rows ?? 0);
      const { api, project } = await openProject(context, options);
      const branch = await findBranch(api, project, wanted);
      const base = baseWanted === undefined ? undefined : await findBranch(api, project, baseWanted);
      const hasBeginning = branch.parent_id !== undefined || branch.init_source === 'schema-only';
      if (base === undefined && from === undefined && !hasBeginning) {
        throw new CliError(`branch ${branch.name} has no parent to compare with: specify --from or a base branch`, 2);
      }
      const params = branchParams(branch);
      const query = {
        base_branch_id: base?.id,
        ...(from && { [`base_${from.kind}`]: from.value }),
        ...(to && { [to.kind]: to.value }),
        table: options.table,
      } satisfies Query<typeof ROUTE>;
      if (options.sql) {
        const database = options.database ?? (await onlyDatabase(api, params));
        const script = api.lines(ROUTE, { ...params, query: { ...query, format: 'sql', db_name: database } });
        for await (const text of script) context.print(text);
        if (branch.restricted && base !== undefined && !base.restricted) {
          context.printError(
            `warning: this script has rows of the restricted branch ${branch.name}, which Strata cannot track: ` +
              `if you apply it to ${base.name}, every developer can read them`,
          );
        }
        return;
      }
      const difference = await api.request(ROUTE, { ...params, query: { ...query, db_name: options.database, rows } });
      show(context, options, difference, () => diffText(difference));
    });
}

function pointOf(context: CliContext, text: string | undefined, option: string): RequestedPoint | undefined {
  return text === undefined ? undefined : parsePoint(text, context, option);
}

function parseRows(asked: string): number {
  if (/^\d{1,4}$/.test(asked) && Number(asked) <= 1000) return Number(asked);
  throw new CliError(
    `--rows ${JSON.stringify(asked)} is not a number from 0 to 1000: put branch names before --rows`,
    2,
  );
}

async function onlyDatabase(api: ApiClient, params: BranchParams): Promise<string> {
  const { databases } = await api.request('GET /projects/:project/branches/:branch/databases', params);
  const names = databases.map(({ name }) => name);
  if (names.length === 1) return names[0]!;
  throw new CliError(`--sql requires a single database: select one with --database (${names.join(', ')})`, 2);
}
