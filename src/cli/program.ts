/**
 * The CLI. `strata start` runs the platform, and the other commands call a running platform through its API.
 *
 * Results go to standard output and errors to standard error. The exit code is 0 for success, 1 for failure and 2 for
 * invalid usage. `psql`, `exec`, `dev` and `branches rehearse` return their program's exit code.
 */
import { Command, CommanderError, Help } from 'commander';
import { addAliases, fullName, SHORT_NAMES } from './aliases.ts';
import { addBranchOption, moveBranch } from './client/branch-option.ts';
import type { CliContext } from './client/context.ts';
import { serverCommand } from './client/server-command.ts';
import { exitWhenReaderStops } from './client/standard-output.ts';
import { risksOf } from '../api/access/risks.ts';
import { CliError } from '../base/cli-error.ts';
import { publicCode, StrataError } from '../base/errors.ts';
import type { StartDetached } from './dev/dev-platform.ts';
import type { ExportTool } from './data/export.ts';
import { moveOptions } from './option-order.ts';
import { runProgram } from './run-program.ts';
import type { LoadInstaller } from './projects/extension-packages.ts';
import type { ScrubTool } from './admin/scrub.ts';
import type { PullBackup } from '../api/cluster/backups.ts';
import type { ClusterTools } from '../api/cluster-options.ts';
import type { StartOptions } from '../api/start-options.ts';
import type { WalLagTool } from './admin/status.ts';
import type { RecoveryTools } from './recovery/recover.ts';
import type { WalTools } from './admin/wal.ts';

export interface CliOptions {
  readonly version: string;
  /**
   * Runs the platform until it is asked to stop. An error that has a `code` is printed without a stack trace. Without
   * it, the commands that work only on the platform's host are not available.
   */
  readonly start?: (options: StartOptions) => Promise<void>;
  /** The implementation of `strata run` and of a cluster's setup. Without it, those commands are not available. */
  readonly cluster?: ClusterTools;
  /** Downloads a backup from a cluster. Without it, `strata backup` does not support clusters. */
  readonly pullBackup?: PullBackup;
  /** The implementation of `strata recover`. Without it, that command is not available. */
  readonly recovery?: RecoveryTools;
  /** The implementation of `strata wal`. Without it, that command is not available. */
  readonly wal?: WalTools;
  /** Measures the WAL lag that `strata status` shows. Without it, the lag is not shown. */
  readonly walLags?: WalLagTool;
  /** The implementation of `strata export`. Without it, that command is not available. */
  readonly export?: ExportTool;
  /** The implementation of `strata scrub`. Without it, that command is not available. */
  readonly scrub?: ScrubTool;
  /**
   * Loads the implementation of `strata extensions install` and `download`. Without it, those commands are not
   * available.
   */
  readonly packages?: LoadInstaller;
  /** Starts the local platform of `strata dev`. Without it, that command needs a login or a running platform. */
  readonly startDetached?: StartDetached;
  /** The commands' I/O and environment. Defaults to the real terminal. */
  readonly context?: CliContext;
}

interface CommandDependencies {
  readonly context: CliContext;
  readonly options: CliOptions;
  /** The arguments after `--`. */
  readonly passedOn: readonly string[];
  /** Sets a nonzero exit code for a command that completes without throwing. */
  readonly exit: (code: number) => void;
}

type Loaders = Readonly<Record<string, (given: CommandDependencies) => Promise<Command | undefined>>>;

/**
 * Command loaders, under the headings and in the order shown in help. Commands are imported on demand, because loading
 * all of them takes longer than most take to run. A loader returns undefined if the client package lacks the command.
 */
const COMMAND_GROUPS: Readonly<Record<string, Loaders>> = {
  Platform: {
    start: async ({ context, options: { start } }) =>
      start && (await import('./admin/start.ts')).startCommand(context.environment, start),
    stop: async ({ context, options: { start } }) => start && (await import('./admin/stop.ts')).stopCommand(context),
    status: async ({ context, options }) => (await import('./admin/status.ts')).statusCommand(context, options.walLags),
    console: async ({ context }) => (await import('./admin/console.ts')).consoleCommand(context),
    'api-keys': async ({ context }) => (await import('./admin/api-keys.ts')).apiKeysCommand(context),
    quotas: async ({ context }) => (await import('./admin/quotas.ts')).quotasCommand(context),
    safekeepers: async ({ context }) => (await import('./admin/safekeepers.ts')).safekeepersCommand(context),
    cluster: async ({ context, options: { cluster } }) =>
      (await import('./admin/cluster.ts')).clusterCommand(
        context,
        cluster && (await import('./admin/cluster-setup.ts')).setupCommands(context, cluster),
      ),
    run: async ({ context, options: { cluster } }) =>
      cluster && (await import('./admin/run.ts')).runCommand(context.environment, cluster.run),
  },
  Users: {
    login: async ({ context }) => (await import('./users/login.ts')).loginCommand(context),
    logout: async ({ context }) => (await import('./users/login.ts')).logoutCommand(context),
    whoami: async ({ context }) => (await import('./users/login.ts')).whoamiCommand(context),
    users: async ({ context }) => (await import('./users/users.ts')).usersCommand(context),
  },
  'Projects and branches': {
    projects: async ({ context }) => (await import('./projects/projects.ts')).projectsCommand(context),
    use: async ({ context }) => (await import('./projects/use.ts')).useCommand(context),
    branches: async ({ context, passedOn, exit }) =>
      (await import('./branches/branches.ts'))
        .branchesCommand(context)
        .addCommand((await import('./rehearsal/rehearse.ts')).rehearseCommand(context, passedOn, exit)),
    'merge-requests': async ({ context }) =>
      (await import('./requests/merge-requests.ts')).mergeRequestsCommand(context),
    history: async ({ context }) => (await import('./history/history.ts')).historyCommand(context),
    revert: async ({ context }) => (await import('./branches/revert.ts')).revertCommand(context),
    masks: async ({ context }) => (await import('./masks/masks.ts')).masksCommand(context),
    snapshots: async ({ context }) => (await import('./branches/snapshots.ts')).snapshotsCommand(context),
    shards: async ({ context }) => (await import('./shards/shards.ts')).shardsCommand(context),
    endpoints: async ({ context }) => (await import('./projects/endpoints.ts')).endpointsCommand(context),
    databases: async ({ context }) => (await import('./projects/databases.ts')).databasesCommand(context),
    roles: async ({ context }) => (await import('./projects/roles.ts')).rolesCommand(context),
    builds: async ({ context, options }) =>
      (await import('./branches/builds.ts')).buildsCommand(context, options.packages),
    extensions: async ({ context, options }) =>
      (await import('./projects/extensions.ts')).extensionsCommand(context, options.packages),
  },
  'Connections and tests': {
    'connection-string': async ({ context }) =>
      (await import('./projects/connect.ts')).connectionStringCommand(context),
    psql: async ({ context, passedOn, exit }) =>
      (await import('./projects/connect.ts')).psqlCommand(context, passedOn, exit),
    dev: async ({ context, passedOn, exit, options }) =>
      (await import('./dev/dev.ts')).devCommand(context, passedOn, exit, options.startDetached),
    exec: async ({ context, passedOn, exit }) =>
      (await import('./leases/exec.ts')).execCommand(context, passedOn, exit),
    mcp: async ({ context }) => (await import('./leases/mcp.ts')).mcpCommand(context),
    'pr-comment': async ({ context }) => (await import('./rehearsal/pr-comment.ts')).prCommentCommand(context),
    'test-platform': async ({ context, options: { start } }) =>
      start && (await import('./leases/test-platform.ts')).testPlatformCommand(context),
  },
  'Import, export and backup': {
    import: async ({ context }) => (await import('./data/import.ts')).importCommand(context),
    follow: async ({ context, exit }) => (await import('./follow/follow.ts')).followCommand(context, exit),
    dump: async ({ context, passedOn }) => (await import('./data/dump.ts')).dumpCommand(context, passedOn),
    export: async ({ context, options: { export: tool } }) =>
      tool && (await import('./data/export.ts')).exportCommand(context, tool),
    backup: async ({ context, options }) =>
      options.start && (await import('./admin/backup.ts')).backupCommand(context, options.pullBackup),
    'object-store': async ({ context }) => (await import('./recovery/object-store.ts')).objectStoreCommand(context),
    drills: async ({ context }) => (await import('./recovery/drills.ts')).drillsCommand(context),
    'recovery-key': async ({ context }) => (await import('./admin/recovery-key.ts')).recoveryKeyCommand(context),
    recover: async ({ context, options: { recovery } }) =>
      recovery && (await import('./recovery/recover.ts')).recoverCommand(context, recovery),
  },
  'Monitoring and troubleshooting': {
    logs: async ({ context }) => (await import('./admin/logs.ts')).logsCommand(context),
    operations: async ({ context }) => (await import('./projects/operations.ts')).operationsCommand(context),
    audit: async ({ context }) => (await import('./admin/audit.ts')).auditCommand(context),
    storage: async ({ context }) => (await import('./admin/storage.ts')).storageCommand(context),
    doctor: async ({ context, exit }) => (await import('./admin/doctor.ts')).doctorCommand(context, exit),
    scrub: async ({ context, options: { scrub }, exit }) =>
      scrub && (await import('./admin/scrub.ts')).scrubCommand(context, scrub, exit),
    wal: async ({ context, options: { wal }, exit }) =>
      wal && (await import('./admin/wal.ts')).walCommand(context, wal, exit),
  },
  Help: {
    completion: async ({ context }) => (await import('./completion.ts')).completionCommand(context),
  },
};

const COMMANDS = Object.entries(COMMAND_GROUPS).flatMap(([heading, loaders]) =>
  Object.entries(loaders).map(([name, load]) => ({ name, heading, load })),
);

/** Runs one command and resolves to the exit code. `commandLine` excludes the executable's name. */
export async function runCli(commandLine: readonly string[], options: CliOptions): Promise<number> {
  const context = options.context ?? terminal();
  // Split off the arguments after `--`. They belong to another program, but commander would treat them as operands.
  const separator = commandLine.indexOf('--');
  const ours = separator < 0 ? commandLine : commandLine.slice(0, separator);
  const passedOn = separator < 0 ? [] : commandLine.slice(separator + 1);
  const isJson = /(^|\n)(-o|--output)[\n=]?json(\n|$)/.test(ours.join('\n'));
  let exitCode = 0;
  const given: CommandDependencies = { context, options, passedOn, exit: (code) => (exitCode = code) };
  const build = async (entries: typeof COMMANDS): Promise<Command> => {
    const program = await buildProgram(entries, given);
    prepare(program, isJson ? { ...context, printError: () => {} } : context);
    return program;
  };
  // Load only the commands whose names appear on the command line. A word that is really an option's value may load an
  // extra command, which is harmless.
  const named = COMMANDS.filter(({ name }) => ours.includes(name) || ours.includes(SHORT_NAMES[name] ?? name));
  try {
    let program = await build(named);
    let ordered = moveOptions(program, ours);
    if (!named.some(({ name }) => name === ordered[0]) && ordered[0] !== '--version') {
      program = await build(COMMANDS);
      ordered = moveOptions(program, ours);
    }
    const takesProgram =
      ['psql', 'dump', 'exec', 'dev', 'complete'].includes(ordered[0] ?? '') || ordered[1] === 'rehearse';
    if (passedOn.length > 0 && !takesProgram) {
      throw new CliError(
        'only psql, dump, exec, dev and branches rehearse take arguments after "--", ' +
          `not ${JSON.stringify(ordered[0] ?? 'strata')}`,
        2,
      );
    }
    await program.parseAsync([...moveBranch(program, ordered)], { from: 'user' });
    return exitCode;
  } catch (error) {
    return isJson ? reportAsJson(error, context) : report(error, context);
  }
}

/** Builds all commands with their help and aliases, for tools that inspect the command tree. */
export async function commandTree(options: CliOptions & { readonly context: CliContext }): Promise<Command> {
  const { context } = options;
  const program = await buildProgram(COMMANDS, { context, options, passedOn: [], exit: () => {} });
  prepare(program, context);
  return program;
}

async function buildProgram(entries: typeof COMMANDS, given: CommandDependencies): Promise<Command> {
  const { context, options, passedOn } = given;
  const program = new Command('strata')
    .description('self-hosted serverless Postgres with branching')
    .version(options.version)
    .commandsGroup('Help:')
    .helpCommand(true)
    .addHelpText('after', '\nExample:\n  $ strata branches create dev\n  $ strata psql dev');
  const commands = await Promise.all(
    entries.map(async ({ name, heading, load }) =>
      ((await load(given)) ?? serverCommand(name)).helpGroup(`${heading}:`),
    ),
  );
  for (const command of commands) program.addCommand(command);
  if (entries.length === COMMANDS.length) {
    const { completeCommand } = await import('./completion.ts');
    program.addCommand(completeCommand(context, passedOn), { hidden: true });
  }
  return program;
}

/** Applies settings recursively, because commander does not propagate them to commands added with `addCommand`. */
function prepare(command: Command, context: CliContext): void {
  command
    .exitOverride()
    .configureHelp({
      // Hide `(default: false)` and `(default: [])` in help.
      optionDescription: (option) => new Help().optionDescription(option).replace(/ ?\(default: (false|\[\])\)$/, ''),
    })
    .configureOutput({
      writeOut: (text) => context.print(text.replace(/\n$/, '')),
      writeErr: (text) => context.printError(text.replace(/\n$/, '')),
    })
    .showSuggestionAfterError()
    .showHelpAfterError(`(see "${fullName(command)} --help")`);
  addBranchOption(command);
  addAliases(command);
  for (const child of command.commands) prepare(child, context);
}

function report(error: unknown, context: CliContext): number {
  // Do not print errors from commander, the argument parser, which has already printed them. It also throws for
  // `--help` and `--version`, with exit code 0.
  if (error instanceof CommanderError) return error.exitCode === 0 ? 0 : 2;
  context.printError(`strata: ${error instanceof Error ? error.message : String(error)}`);
  if (error instanceof CliError) return error.exitCode;
  const isOfTheWorld = error instanceof Error && 'code' in error;
  if (!isOfTheWorld && error instanceof Error && error.stack !== undefined) context.printError(error.stack);
  return 1;
}

/** Prints an error as JSON in the API's format, and returns the exit code. */
function reportAsJson(error: unknown, context: CliContext): number {
  if (error instanceof CommanderError && error.exitCode === 0) return 0;
  context.printError(JSON.stringify({ code: codeOf(error), message: messageOf(error), risks: risksOf(error) }));
  return error instanceof CommanderError ? 2 : error instanceof CliError ? error.exitCode : 1;
}

function codeOf(error: unknown): string {
  if (error instanceof CommanderError) return 'INVALID_USAGE';
  if (error instanceof StrataError) return publicCode(error.code);
  // Report an error that has a `code`, as those of the operating system and Postgres do, as FAILED. Any other is a bug,
  // and is reported as INTERNAL.
  if (!(error instanceof CliError)) return error instanceof Error && 'code' in error ? 'FAILED' : 'INTERNAL';
  if (error.code) return error.code;
  if (error.exitCode === 2) return 'INVALID_USAGE';
  return error.cause instanceof CliError || error.cause instanceof StrataError ? codeOf(error.cause) : 'FAILED';
}

function messageOf(error: unknown): string {
  // Commander's error for a missing command has no useful message, because commander normally prints the help instead.
  if (error instanceof CommanderError && error.code === 'commander.help') return 'a command is missing: see --help';
  return error instanceof Error ? error.message.replace(/^error: /, '') : String(error);
}

function terminal(): CliContext {
  exitWhenReaderStops();
  return {
    print: (text) => process.stdout.write(`${text}\n`),
    printError: (text) => process.stderr.write(`${text}\n`),
    environment: process.env,
    now: Date.now,
    runProgram,
  };
}
