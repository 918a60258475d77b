/** `strata exec`: runs a program against a temporary branch that is leased for that run. */
import { type Command, Option } from 'commander';
import { CliError } from '../../base/cli-error.ts';
import { Broker } from '../../library/broker/broker.ts';
import { leaseOf, strataOf } from '../../library/client.ts';
import type { Lease, StartOptions } from '../../library/contract.ts';
import { programEnvironment } from '../../library/environment/program-environment.ts';
import { failureReport } from '../../library/fixtures.ts';
import { joinPrivatePlatform } from '../../library/private-platform.ts';
import { sharedHost } from '../../library/shared-platform.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { findParent } from '../branches/development-base.ts';
import { type CliContext, openProject, type ProjectOptions, projectCommand } from '../client/context.ts';
import type { CommandHelp } from '../client/help.ts';
import { notEmpty, oneOf } from '../client/numbers.ts';
import { NOT_FOUND_EXIT_CODE, runUserProgram } from '../client/user-program.ts';
import { onlyApplicationRole } from '../projects/connect.ts';
import { nodeTrust } from '../projects/remote-uri.ts';

interface ExecOptions extends ProjectOptions, Pick<StartOptions, 'pgVersion' | 'pgBinDir'> {
  readonly parent?: string;
  readonly role?: string;
  readonly private?: true;
  readonly setup?: string;
  readonly files?: readonly string[];
  readonly superuser: boolean;
  readonly keepFailed?: true;
}

type Run = (lease: Lease, variables?: NodeJS.ProcessEnv) => Promise<number>;

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;

const HELP: CommandHelp = {
  notes: `
The program gets the branch in DATABASE_URL, DIRECT_URL, the libpq variables,
and every other variable that names the application's database. It does not get
STRATA_API_KEY. STRATA_KEEP_VARIABLES lists variables to pass on unchanged.

The branch is deleted when the program exits. The exit status is that of the
program.

With --private, no platform has to be running, and the default data directory
is node_modules/.cache/strata-tests.`,
  examples: [
    'strata exec -- pytest',
    'strata exec --parent staging --keep-failed -- go test ./...',
    "strata exec --private --files migrations --setup 'dbmate up' -- pytest",
  ],
};

export function execCommand(context: CliContext, passedOn: readonly string[], exit: (code: number) => void): Command {
  const privately = new Option('--private', 'use a private test platform, which starts and stops automatically');
  return projectCommand('exec', 'run a program with a temporary branch as DATABASE_URL', HELP)
    .usage('[options] -- <program> [arguments]')
    .option('--parent <branch>', 'name or ID of the branch to copy (default: as for "branches create")')
    .option('--role <name>', 'role to connect as (default: as for "connection-string")')
    .option('--keep-failed', 'if the program fails, print the changed rows and keep the branch for 24 hours')
    .addOption(privately.conflicts(['parent', 'project', 'role']))
    .option('--setup <command>', 'with --private: shell command that builds the template, once', notEmpty)
    .option('--files <patterns...>', 'with --private: run the setup command again when these files change')
    .option('--no-superuser', "with --private: run the setup command and the program with an owner's privileges")
    .option('--pg-version <major>', 'with --private: Postgres major version', oneOf(PG_VERSIONS))
    .option('--pg-bin-dir <directory>', 'with --private: use the Postgres binaries in this directory', notEmpty)
    .allowExcessArguments()
    .action(async (options: ExecOptions, { args }: Command) => {
      if (!passedOn[0] || args.length > 0) throw new CliError('put the program after "--": strata exec -- npm test', 2);
      if (options.dataDir === '') throw new CliError('--data-dir must not be an empty string', 2);
      const run: Run = async (lease, variables) => {
        const code = await runUserProgram(context, passedOn, {
          ...programEnvironment(lease.url, context.environment, { directory: context.directory }),
          ...variables,
        });
        if (code !== undefined && code !== 0 && options.keepFailed) context.printError(await failureReport(lease));
        return code ?? NOT_FOUND_EXIT_CODE;
      };
      exit(await (options.private ? runPrivately : runShared)(context, options, run));
    });
}

async function runShared(context: CliContext, options: ExecOptions, run: Run): Promise<number> {
  if ((options.setup ?? options.files ?? options.pgVersion ?? options.pgBinDir) !== undefined) {
    throw new CliError('--setup, --files, --pg-version and --pg-bin-dir require --private', 2);
  }
  const { api, project } = await openProject(context, options);
  const parent = await findParent(context, { api, project }, options.parent);
  const host = sharedHost(api, project.id, context.environment, options.role, onlyApplicationRole);
  const broker = new Broker(api, project.id, host);
  const session = broker.openSession();
  try {
    await broker.purgeExpired();
    const lease = leaseOf(session, await session.lease(parent.id));
    return await run(lease, nodeTrust(context, lease.url));
  } finally {
    await broker.close();
  }
}

async function runPrivately(context: CliContext, options: ExecOptions, run: Run): Promise<number> {
  const { files, setup: command } = options;
  if (files !== undefined && command === undefined) throw new CliError('--files requires --setup', 2);
  const setup = async (url: string): Promise<void> => {
    if (command === undefined) return;
    let interruption: string | undefined;
    const note = (signal: string): void => void (interruption = signal);
    for (const signal of SIGNALS) process.on(signal, note);
    // Redirect the setup command's output to standard error, because standard output belongs to the user's program.
    const code = await context.runProgram(
      '/bin/sh',
      ['-c', `exec >&2; ${command}`],
      programEnvironment(url, context.environment, { directory: context.directory }),
    );
    for (const signal of SIGNALS) process.off(signal, note);
    // If the setup command was interrupted, treat it as failed whatever its exit code. Some migration tools stop at a
    // signal and still report success.
    if (interruption !== undefined) throw new CliError(`the setup command was interrupted by ${interruption}`);
    if (code !== 0) throw new CliError(`the setup command failed with exit status ${code}`);
  };
  await using strata = strataOf((await joinPrivatePlatform(options)).session, 0);
  const template = await strata.template({ files, key: command, setup, superuser: options.superuser });
  return await run(await template.lease());
}
