/** `strata masks preview`: shows what rules make of some rows, without a copy. */
import { type Command, Option } from 'commander';
import type { RulesPreview } from '../../api/v2/masks/masks.ts';
import { formatTable } from '../../base/format.ts';
import { branchCommand, type BranchOptions, openBranch } from '../client/branch-scope.ts';
import { type CliContext, show } from '../client/context.ts';
import type { CommandHelp } from '../client/help.ts';
import { wholeNumber } from '../client/numbers.ts';
import { printable, readRules } from './masking.ts';

interface PreviewOptions extends BranchOptions {
  readonly database?: string;
  readonly rule?: string;
  readonly rows?: number;
  readonly originals?: true;
}

const HELP: CommandHelp = {
  notes: `
Masks a sample of the source with a temporary secret, so a masked branch will
have other values of the same form. Kept columns show their real values.`,
  examples: [
    'strata masks preview masks.yaml users',
    "strata masks preview masks.yaml users.born --rule '{shift: 30}'",
  ],
};
const [TABLE_CELL_MAX, COLUMN_CELL_MAX] = [40, 200];

export function previewCommand(context: CliContext): Command {
  return branchCommand('preview', 'show what masking rules make of some rows of a table', HELP)
    .argument('<file>', 'path of the rules file')
    .argument('<name>', 'the table or column, as [SCHEMA.]TABLE[.COLUMN]')
    .option('--database <name>', 'database of the table (default: the only one that has it)')
    .option('--rule <rule>', 'try this rule for the column, instead of the one in the file')
    .option('--rows <count>', 'number of rows to show (default: 10)', wholeNumber(1, 100))
    .option('--originals', 'also show the original values')
    .addOption(new Option('--json', 'print JSON, as --output json does').implies({ output: 'json' }))
    .action(async (path: string, name: string, options: PreviewOptions) => {
      const { database, rows, originals } = options;
      const file = await readRules(context, path);
      const { readRule } = await import('../../api/client/rules-file.ts');
      const rule = options.rule === undefined ? undefined : readRule('--rule', options.rule);
      const { api, params } = await openBranch(context, options);
      const preview = await api.request('POST /projects/:project/branches/:branch/masks/preview', {
        ...params,
        body: { rules: file.document, name, database, rule, rows, originals },
      });
      for (const problem of preview.problems) context.printError(printable(`warning: ${file.describe(problem)}`));
      show(context, options, preview, () => tableOf(preview));
    });
}

function tableOf({ columns }: RulesPreview): string {
  const lengthMax = columns.length === 1 ? COLUMN_CELL_MAX : TABLE_CELL_MAX;
  const cell = (value: string | null): string =>
    printable(value === null ? 'NULL' : value.length > lengthMax ? `${value.slice(0, lengthMax)}…` : value).replaceAll(
      '\n',
      '\\n',
    );
  const shown = columns.flatMap(({ name, rule, values, originals }) => [
    ...(originals === undefined || rule === 'keep' ? [] : [{ title: `${name} (original)`, values: originals }]),
    { title: `${name} (${rule})`, values },
  ]);
  const rows = shown[0]!.values.map((_, at) => shown.map(({ values }) => cell(values[at]!)));
  const header = shown.map(({ title }) => printable(title));
  return `${formatTable(header, rows)}${rows.length === 0 ? '\nthe sample has no rows' : ''}`;
}
