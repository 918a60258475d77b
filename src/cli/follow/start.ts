/** `strata follow --from`: checks a source, creates the project, and shows the progress of the first copy. */
import { setTimeout as sleep } from 'node:timers/promises';
import { type Command, Option } from 'commander';
import { COPY_JOBS_DEFAULT, FOLLOW_METHODS, type FollowMethod } from '../../api/follow/follower.ts';
import { flagOf } from '../../api/access/risks.ts';
import type { Follow, FollowCheck } from '../../api/v2/follow/follows.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatCount, quoteForShell } from '../../base/format.ts';
import { confirm, terminalAsk } from '../client/ask.ts';
import { withRisks } from '../client/consent.ts';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { followSummary, printable } from '../client/follow-text.ts';
import { majorVersion } from '../client/numbers.ts';
import type { PlatformClient } from '../client/platform.ts';
import { throttledPrinter } from '../client/progress.ts';
import {
  type ExclusionOptions,
  exclusionsOf,
  FROM_HELP,
  jobsOption,
  sourceRequest,
  withExclusions,
} from './source-options.ts';

interface StartOptions extends CommonOptions, ExclusionOptions {
  readonly from: string;
  readonly name?: string;
  readonly check?: true;
  readonly method?: FollowMethod;
  readonly pgVersion?: number;
  readonly pgBuild?: string;
  readonly jobs?: number;
  readonly unrestricted?: true;
  readonly wait: boolean;
  readonly yes?: true;
}

const POLL_MS = 100;
/** The command stops waiting for a copy that has been failing for this long. The platform keeps trying. */
const FAILING_MS_MAX = 60_000;

export const START_EXAMPLES = [
  "strata follow --from 'postgresql://me@db.example.com/shop' --check",
  "strata follow --from 'postgresql://me@db.example.com/shop' --name prod",
];

export function startCommand(context: CliContext, exit: (code: number) => void): Command {
  const notes = `
The word "start" can be omitted. A check runs first, and changes nothing. The
command then creates a project and a branch with the given name. Only the source
writes that branch. Its children are ordinary branches.

Supply the password in PGPASSWORD or ~/.pgpass, or pass the connection string on
standard input (--from -). Strata stores it encrypted. If you interrupt the
command, the first copy continues; "strata follow stop" cancels it.`;
  const command = platformCommand('start', 'check a Postgres server, and follow it', {
    notes,
    examples: START_EXAMPLES,
  })
    .requiredOption('--from <source>', FROM_HELP)
    .option('--name <name>', 'name of the new project and of its branch')
    .option('--check', 'only run the check; exit with 1 if the source cannot be followed')
    .addOption(
      new Option('--method <method>', 'replication method (default: logical, if it is possible)').choices(
        FOLLOW_METHODS,
      ),
    )
    .option('--pg-version <major>', "Postgres major version of the branch (default: the source's)", majorVersion)
    .option('--pg-build <build>', 'Postgres build of the branch (default: the one that fits the source best)');
  return withExclusions(withRisks(command, 'accept_unlimited_wal'))
    .addOption(jobsOption(COPY_JOBS_DEFAULT))
    .option('--unrestricted', 'let developers read and branch the followed branch, and not only maintainers')
    .option('--no-wait', 'return without waiting for the first copy')
    .option('--yes', 'do not ask for confirmation')
    .action(async (options: StartOptions) => {
      const { name, method, pgVersion } = options;
      if (name === undefined && !options.check) throw new CliError('specify the new project with --name', 2);
      const { api } = openPlatform(context, options);
      const source = await sourceRequest(context, options.from);
      const asked = {
        ...source,
        method,
        pg_version: pgVersion,
        pg_build: options.pgBuild,
        exclude: exclusionsOf(options),
      };
      const { check } = await api.request('POST /follows/check', { body: { follow: asked } });
      if (options.check) {
        show(context, options, check, () => checkText(check, check.methods));
        return exit(check.method === undefined ? 1 : 0);
      }
      const tried = check.methods.slice(0, check.methods.findIndex((each) => each.is_possible) + 1 || undefined);
      context.printError(checkText(check, tried));
      if (check.method === undefined) throw new CliError(`cannot follow ${check.source}, so nothing was created`);
      if (!options.yes) await confirm(`Follow by the ${check.method} method?`, [], terminalAsk(), 'created');
      const project = { name: name!, restricted: !options.unrestricted, copy_jobs: options.jobs };
      const body = { follow: { ...asked, method: check.method, ...project } };
      await awaitCopy(context, options, api, (await api.request('POST /follows', { body })).follow);
    });
}

/** Shows the progress of a copy until it is complete, unless `--no-wait` is given, and then prints the result. */
export async function awaitCopy(
  context: CliContext,
  options: CommonOptions & { readonly wait: boolean },
  api: PlatformClient,
  started: Follow,
): Promise<void> {
  const print = throttledPrinter(context, followSummary);
  let follow = started;
  while (options.wait && follow.state === 'copying') {
    await sleep(POLL_MS);
    follow = (await api.request('GET /projects/:project/follow', { project: follow.project_id })).follow;
    print(follow);
    if (follow.failing_since === undefined || context.now() - Date.parse(follow.failing_since) < FAILING_MS_MAX)
      continue;
    const next = `Strata keeps trying; to cancel and drop the slot, run "strata follow stop ${follow.project_id}"`;
    throw new CliError(`the copy is failing: ${printable(follow.error!)}\n${next}`);
  }
  // Cancelling a first copy removes the project, so the advice of the summary would not apply.
  if (follow.stop_reason === 'cancelled') throw new CliError('the copy was cancelled');
  if (follow.state === 'stopped') throw new CliError(followSummary(follow));
  const { branch_name: name, project_id: id, source = '', method } = follow;
  const create = `strata branches create dev --project ${quoteForShell(follow.project_name)}`;
  show(context, options, follow, () =>
    [
      `branch ${name} of project ${id} follows ${source} by the ${method} method`,
      ...follow.notes.map((note) => `note: ${note}`),
      follow.state === 'copying'
        ? 'the copy continues in the background: "strata follow status" shows its progress'
        : `to get a writable branch of it, run: ${create}`,
    ]
      .map(printable)
      .join('\n'),
  );
}

function checkText(check: FollowCheck, methods: FollowCheck['methods']): string {
  const { source, source_pg_version: version, provider, table_count: tableCount } = check;
  const lines = methods.flatMap(({ method, is_possible: isPossible, creates, findings }) => [
    '',
    `${method} method: ${isPossible ? 'possible' : 'not possible'}`,
    ...(isPossible ? [`  creates in the source: ${creates.join(', and ')}`] : []),
    ...findings
      .filter(({ kind }) => isPossible || kind === 'obstacle')
      .flatMap(({ kind, message, fix, risk }) => [
        `  ${kind}: ${message}`,
        ...(fix === undefined ? [] : [`    fix: ${fix}`]),
        ...(risk === undefined ? [] : [`    without the fix, following needs ${flagOf(risk)}`]),
      ]),
  ]);
  const heading = `${source}: Postgres ${version} on ${provider}, ${formatCount(tableCount, 'table')}`;
  if (check.pg_build !== undefined) lines.push('', `build: ${check.pg_build}, of Postgres ${check.pg_version}`);
  const role = (check.role_sql ?? []).map((statement) => `  ${statement}`);
  if (role.length > 0) {
    lines.push('', 'A rotated password interrupts following. For a dedicated role, run this as an administrator, and');
    lines.push("then give the role a password that does not expire, for example with psql's \\password:", ...role);
  }
  return [heading, ...lines].map(printable).join('\n');
}
