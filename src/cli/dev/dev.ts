/** `strata dev`: gives the current git branch its own database branch, and writes its URL to the env file. */
import { type Command, Option } from 'commander';
import { CliError } from '../../base/cli-error.ts';
import { type CliContext, projectCommand } from '../client/context.ts';
import type { CommandHelp } from '../client/help.ts';
import { withDriverOptions } from '../projects/remote-uri.ts';
import type { StartDetached } from './dev-platform.ts';
import type { DevOptions } from './run-dev.ts';

const HELP: CommandHelp = {
  notes: `
The branch is named dev/USER/GIT_BRANCH, and expires after 14 days without use.
Its connection string is written to .env as DATABASE_URL, with the database and
the parameters of the previous value. A program after "--" also gets it in its
environment, but tests get the database of .env.test. The file strata.json
changes these defaults.

Without a login or a running platform, a local platform starts on Linux.`,
  examples: ['strata dev', 'strata dev -- npm run dev', 'strata dev --install-hook'],
};

export function devCommand(
  context: CliContext,
  passedOn: readonly string[],
  exit: (code: number) => void,
  start: StartDetached | undefined,
): Command {
  const command = projectCommand('dev', 'give the current git branch its own database branch', HELP)
    .usage('[options] [-- <program> [arguments]]')
    .option('--parent <branch>', 'parent of a new branch (default: "base" in strata.json, else the development base)')
    .option(
      '--role <name>',
      'Postgres role to connect as (default: "role" in strata.json, else that of "connection-string")',
    )
    .option(
      '--database <name>',
      'database to connect to (default: "database" in strata.json, else that of the env file)',
    )
    .addOption(
      new Option(
        '--mode <mode>',
        'whether the program gets the database of .env.test (default: from its command)',
      ).choices(['development', 'test']),
    );
  return withDriverOptions(command)
    .option('--install-hook', 'also install a git hook that switches the database at each checkout')
    .addOption(new Option('--remove-hook', 'only remove that hook').conflicts('installHook'))
    .addOption(new Option('--from-hook').hideHelp())
    .allowExcessArguments()
    .action(async (options: DevOptions, { args }: Command) => {
      if (args.length > 0 || passedOn[0] === '') {
        throw new CliError('put the program after "--": strata dev -- npm run dev', 2);
      }
      if (options.removeHook && passedOn.length > 0) throw new CliError('--remove-hook runs no program', 2);
      // Import lazily, because this module is also loaded for every command that names a branch "dev".
      await (await import('./run-dev.ts')).runDev(context, options, passedOn, exit, start);
    });
}
