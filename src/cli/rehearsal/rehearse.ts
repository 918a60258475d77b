/** `strata branches rehearse`: runs a migration on a branch, and reports its durations, locks and diff. */
import { constants } from 'node:os';
import { type Command, InvalidArgumentError } from 'commander';
import type { Branch } from '../../api/v2/branches.ts';
import { CliError } from '../../base/cli-error.ts';
import { rehearse } from '../../library/rehearsal.ts';
import { findParent } from '../branches/development-base.ts';
import { withRowRisks } from '../branches/restricted-rows.ts';
import { type CliContext, openProject, projectCommand, type ProjectScope } from '../client/context.ts';
import type { CommandHelp } from '../client/help.ts';
import { catchSignals } from '../client/progress.ts';
import { NOT_FOUND_EXIT_CODE, runUserProgram } from '../client/user-program.ts';
import { sessionUri } from '../projects/connect.ts';
import { nodeTrust } from '../projects/remote-uri.ts';
import { programEnvironment } from '../../library/environment/program-environment.ts';
import { failuresOf, type Limits } from './findings.ts';
import { rehearsalMarkdown, UNFINISHED_MARKDOWN } from './report-markdown.ts';
import { rehearsalText } from './report-text.ts';

interface RehearseOptions extends Limits {
  readonly dataDir?: string;
  readonly project?: string;
  readonly output: 'table' | 'json' | 'markdown';
  readonly parent?: string;
  readonly keepAs?: string;
  readonly role?: string;
  readonly database?: string;
  readonly rowDiff: boolean;
}

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;
const UNITS_MS: Readonly<Record<string, number>> = { ms: 1, s: 1000, m: 60_000, min: 60_000 };

const HELP: CommandHelp = {
  notes: `
The program gets the branch in the same variables as with "strata exec". Its
output goes to standard error, and the report to standard output. The exit
status is that of the program, or 1 if a statement failed or a limit is
exceeded.`,
  examples: [
    'strata branches rehearse -- psql -v ON_ERROR_STOP=1 -f migration.sql',
    'strata branches rehearse --max-lock 500ms -- npx prisma migrate deploy',
    'strata branches rehearse --keep-as pr-123 --output markdown -- npm run migrate',
  ],
};

export function rehearseCommand(
  context: CliContext,
  passedOn: readonly string[],
  exit: (code: number) => void,
): Command {
  const description = 'run a migration on a temporary branch, and report its durations, locks and changes';
  const command = projectCommand('rehearse', description, HELP);
  command.options.find(({ long }) => long === '--output')!.choices(['table', 'json', 'markdown']);
  return withRowRisks(command)
    .usage('[options] -- <program> [arguments]')
    .option('--parent <branch>', 'name or ID of the branch to copy (default: as for "branches create")')
    .option(
      '--max-lock <duration>',
      'fail if a table is blocked for longer, such as 500ms, or is too small to tell',
      durationMs,
    )
    .option('--fail-on-scan', 'fail if a table is rewritten or scanned while it is blocked, whatever its size')
    .option('--allow-errors', 'pass even if statements fail, provided that the program succeeds')
    .option('--keep-as <name>', 'keep the branch under this name; the next rehearsal with this name resets it')
    .option('--no-row-diff', 'do not count the changed rows, which reads rewritten tables in full')
    .option('--role <name>', 'role to connect as (default: the owner of the database)')
    .option('--database <name>', 'database to connect to (default: the first database)')
    .allowExcessArguments()
    .action(async (options: RehearseOptions, { args }: Command) => {
      if (!passedOn[0] || args.length > 0) {
        throw new CliError('put the program after "--": strata branches rehearse -- npm run migrate', 2);
      }
      const scope = await openProject(context, { ...options, output: options.output === 'json' ? 'json' : 'table' });
      const parent = await findParent(context, scope, options.parent);
      using interruption = catchSignals(SIGNALS, (name) => constants.signals[name]);
      const { signal } = interruption;
      const run = (branch: Branch) => runOn(context, scope, branch, options, passedOn);
      const rehearsal = await rehearse(scope.api, parent, run, {
        keepAs: options.keepAs,
        skipsRows: !options.rowDiff,
        signal,
      }).catch((error: unknown) => {
        // Replace the comment of an earlier run, which may have passed.
        if (options.output === 'markdown') context.print(UNFINISHED_MARKDOWN);
        if (!signal.aborted) throw error;
      });
      if (rehearsal === undefined || signal.aborted) return exit(128 + (signal.reason as number));
      const report = { ...rehearsal, failures: failuresOf(rehearsal, options) };
      if (options.output === 'json') context.print(JSON.stringify(report, undefined, 2));
      else context.print(options.output === 'markdown' ? rehearsalMarkdown(report) : rehearsalText(report));
      if (options.output !== 'json') for (const failure of report.failures) context.printError(`strata: ${failure}`);
      exit(rehearsal.exit_code || Math.min(report.failures.length, 1));
    });
}

async function runOn(
  context: CliContext,
  scope: ProjectScope,
  branch: Branch,
  options: RehearseOptions,
  commandLine: readonly string[],
): Promise<number> {
  const url = await sessionUri(context, scope, branch.id, options);
  if (context.environment['GITHUB_ACTIONS'] === 'true') {
    // Tell the GitHub Actions runner to mask the password in its log, in case the program prints its connection string.
    const { password } = new URL(url);
    for (const form of new Set([password, decodeURIComponent(password)])) {
      context.printError(`::add-mask::${form.replaceAll(/[%\r\n]/g, encodeURIComponent)}`);
    }
  }
  const environment = {
    ...programEnvironment(url, context.environment, { directory: context.directory }),
    ...nodeTrust(context, url),
  };
  return (await runUserProgram(context, commandLine, environment, { isOutputToStderr: true })) ?? NOT_FOUND_EXIT_CODE;
}

function durationMs(text: string): number {
  const match = /^(\d+(?:\.\d+)?) ?(ms|s|m|min)$/.exec(text);
  if (match !== null) return Number(match[1]) * UNITS_MS[match[2]!]!;
  throw new InvalidArgumentError('It must be in milliseconds (500ms), seconds (2s) or minutes (1min).');
}
