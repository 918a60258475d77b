/** `strata follow`. start.ts has the command that begins following. */
import { readFile } from 'node:fs/promises';
import { buffer } from 'node:stream/consumers';
import { legacyHookDecode } from '@exodus/bytes/encoding-lite.js';
import { Command } from 'commander';
import type { Follow } from '../../api/v2/follow/follows.ts';
import {
  describeLateWrite,
  describeWatch,
  WATCH_SECONDS_DEFAULT,
  WATCH_SECONDS_MAX,
} from '../../api/v2/follow/late-writes.ts';
import { parseRolePasswords } from '../../api/v2/follow/role-passwords.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatBytes, formatCount, formatFields, quoteForShell } from '../../base/format.ts';
import { confirm, terminalAsk } from '../client/ask.ts';
import { withRisks } from '../client/consent.ts';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { findProject } from '../client/entities.ts';
import { followSummary, leftoverLines, listFollows, printable } from '../client/follow-text.ts';
import { helpText } from '../client/help.ts';
import { wholeNumber } from '../client/numbers.ts';
import type { PlatformClient } from '../client/platform.ts';
import {
  type ExclusionOptions,
  exclusionsOf,
  FROM_HELP,
  jobsOption,
  sourceRequest,
  withExclusions,
} from './source-options.ts';
import { awaitCopy, START_EXAMPLES, startCommand } from './start.ts';

interface ConfirmedOptions extends CommonOptions {
  readonly yes?: true;
}

interface JobsOptions extends CommonOptions {
  readonly jobs?: number;
}

const LATE_WRITES = 'GET /projects/:project/follow/late_writes';
const LATE_WRITES_SHOWN = 20;
const PROJECT_HELP = 'name or ID of the project (default: the only project that follows a source)';

export function followCommand(context: CliContext, exit: (code: number) => void): Command {
  const notes = '\n"strata follow start --help" lists the options of "strata follow --from".';
  return new Command('follow')
    .description('keep a branch up to date with an outside Postgres, or move that database in')
    .addCommand(startCommand(context, exit), { isDefault: true })
    .addCommand(statusCommand(context))
    .addCommand(withRisks(updateCommand(context), 'accept_unlimited_wal'))
    .addCommand(withRisks(copyCommand(context), 'accept_included', 'accept_unlimited_wal'))
    .addCommand(withRisks(cutoverCommand(context), 'accept_connected_writers', 'accept_notes'))
    .addCommand(lateWritesCommand(context))
    .addCommand(stopCommand(context))
    .addCommand(forgetCommand(context))
    .addHelpText('after', helpText({ notes, examples: START_EXAMPLES }));
}

function stopCommand(context: CliContext): Command {
  const notes = `
Drops the slot in the source. The branch keeps what it has received, and becomes
writable. Nothing is verified: to move a database, use "strata follow cutover".
During the first copy, the project is deleted. After a cutover, the command ends
the watch for later writes, and its warnings.`;
  const help = { notes, examples: ['strata follow stop prod'] };
  return platformCommand('stop', 'stop following a source, and make the branch writable', help)
    .argument('[project]', PROJECT_HELP)
    .option('--yes', 'do not ask for confirmation')
    .action(async (wanted: string | undefined, options: ConfirmedOptions) => {
      const { api } = openPlatform(context, options);
      const { project_id: project, project_name: name, branch_name: branch, source } = await findFollow(api, wanted);
      const question = printable(`Stop following ${source} in project ${name}? This cannot be undone.`);
      if (!options.yes) await confirm(question, [name, project], terminalAsk(), 'changed');
      const result = await api.request('DELETE /projects/:project/follow', { project });
      const { watch } = result.follow;
      const outcome =
        watch !== undefined
          ? printable(`Strata no longer watches ${source}; ${describeWatch(watch)}`)
          : result.is_project_deleted
            ? `cancelled the first copy, and deleted project ${name}`
            : result.follow.state === 'ended'
              ? `branch ${branch} no longer follows its source, and is writable`
              : `cancelled the copy; branch ${branch} cannot be used until "strata follow copy" has completed one`;
      show(context, options, result, () => [outcome, ...leftoverLines(result.left_in_source)].join('\n'));
    });
}

function statusCommand(context: CliContext): Command {
  return platformCommand('status', 'show the progress, the lag and the WAL that the source keeps', 'follow status')
    .argument('[project]', 'name or ID of the project (default: all projects that follow a source)')
    .action(async (wanted: string | undefined, options: CommonOptions) => {
      const { api } = openPlatform(context, options);
      const follows = wanted === undefined ? await listFollows(api) : [await findFollow(api, wanted)];
      const texts = await Promise.all(
        follows.map(async (each) => [statusText(each), ...(await firstLateWrites(api, each))].join('\n')),
      );
      const text = () => texts.join('\n\n');
      show(context, options, wanted === undefined ? follows : follows[0], () => text() || 'no branch follows a source');
    });
}

function updateCommand(context: CliContext): Command {
  const example = "follow update prod --from 'postgresql://me@db2.example.com/shop'";
  return platformCommand('update', 'change the address or the password of the source, or the load on it', example)
    .argument('[project]', PROJECT_HELP)
    .option('--from <source>', FROM_HELP)
    .addOption(jobsOption('unchanged'))
    .action(async (wanted: string | undefined, options: JobsOptions & { readonly from?: string }) => {
      const { from, jobs } = options;
      if (from === undefined && jobs === undefined) throw new CliError('specify --from, --jobs or both', 2);
      const { api } = openPlatform(context, options);
      const { project_id: project } = await findFollow(api, wanted);
      const body = { follow: { ...(from !== undefined && (await sourceRequest(context, from))), copy_jobs: jobs } };
      const result = await api.request('PATCH /projects/:project/follow', { project, body });
      const outcome = printable(`branch ${result.follow.branch_name} follows ${result.follow.source}`);
      show(context, options, result, () => [outcome, ...leftoverLines(result.left_in_source)].join('\n'));
    });
}

function copyCommand(context: CliContext): Command {
  const notes = `
Use this after the slot was lost, or to change what is excluded. Child branches
stay, and the previous copy becomes a backup branch. Any --exclude option
replaces all previous exclusions.`;
  type Options = JobsOptions & ExclusionOptions & { readonly wait: boolean; readonly excludeNothing?: true };
  const command = platformCommand('copy', 'copy the source again', { notes, examples: ['strata follow copy prod'] });
  return withExclusions(command.argument('[project]', PROJECT_HELP))
    .option('--exclude-nothing', 'remove the previous exclusions')
    .addOption(jobsOption('unchanged'))
    .option('--no-wait', 'return without waiting for the copy')
    .action(async (wanted: string | undefined, options: Options) => {
      const { api } = openPlatform(context, options);
      const { project_id: project } = await findFollow(api, wanted);
      const exclude = exclusionsOf(options);
      const isChanged = options.excludeNothing === true || Object.values(exclude).some((names) => names.length > 0);
      const body = { ...(isChanged && { exclude }), copy_jobs: options.jobs };
      const result = await api.request('POST /projects/:project/follow/copy', { project, body });
      for (const line of leftoverLines(result.left_in_source)) context.printError(line);
      await awaitCopy(context, options, api, result.follow);
    });
}

function cutoverCommand(context: CliContext): Command {
  const notes = `
The command compares every table while the application runs, and then tells you
to stop the application. It waits until no session that can write is left, and
until the source is read-only or has had no writes for over a minute. It then
applies and compares the rest, and makes the branch writable. If a table differs,
the command names it, and the branch keeps following. The physical method
compares the tables only after the application has stopped.
Afterwards, Strata keeps reading the slot, and reports any later write.
Notes say what the branch lacks. They are printed first, and you must accept them
at the prompt or with --accept-notes; --yes does not.
The command prints a connection string for each login role. With --passwords,
the roles keep their present passwords.`;
  type Options = ConfirmedOptions & {
    readonly checksums: boolean;
    readonly timeout?: number;
    readonly watch?: number;
    readonly acceptNotes?: true;
    readonly passwords?: string;
  };
  const help = { notes, examples: ['strata follow cutover prod'] };
  return platformCommand('cutover', 'verify the branch against its source, and make it writable', help)
    .argument('[project]', PROJECT_HELP)
    .option('--no-checksums', 'compare only row counts, or nothing with the physical method')
    .option(
      '--timeout <seconds>',
      'how long to wait for writes and sessions to end (default: 300)',
      wholeNumber(1, 86_400),
    )
    .option(
      '--watch <seconds>',
      `how long to look for later writes; 0 drops the slot at once (default: ${WATCH_SECONDS_DEFAULT})`,
      wholeNumber(0, WATCH_SECONDS_MAX),
    )
    .option('--passwords <file>', 'file with one role=password on each line; - reads standard input')
    .option('--yes', 'do not ask for confirmation')
    .action(async (wanted: string | undefined, options: Options) => {
      const { api } = openPlatform(context, options);
      const passwords = options.passwords === undefined ? undefined : await readPasswords(options.passwords);
      const follow = await findFollow(api, wanted);
      const { project_id: project, project_name: name, branch_name: branch, source, notes: shown } = follow;
      for (const each of excludedOf(follow)) context.printError(printable(`excluded: ${each}`));
      // The flag accepts only the notes that are printed here, and none that the verification finds later.
      const accepted = { accept_notes: options.acceptNotes ? shown : [] };
      for (const note of accepted.accept_notes) context.printError(printable(`note: ${note}`));
      const question = printable(`Cut over from ${source} to project ${name}? Later writes there will not arrive.`);
      if (!options.yes) await confirm(question, [name, project], terminalAsk(), 'changed');
      const body = {
        checksums: options.checksums,
        timeout_seconds: options.timeout,
        watch_seconds: options.watch,
        passwords,
      };
      const result = await api.request('POST /projects/:project/follow/cutover', { project, body, accepted });
      const compared = options.checksums ? 'row counts and checksums' : 'row counts';
      const verified =
        follow.method === 'physical' && !options.checksums
          ? "the source's WAL has arrived in full, and no table was compared"
          : `the ${compared} of ${formatCount(result.table_count, 'table')} match`;
      const { watch } = result.follow;
      const watching = watch === undefined ? [] : `${describeWatch(watch)}; "strata follow status" shows later writes`;
      show(context, options, result, () =>
        [
          `${verified}; branch ${branch} is writable`,
          ...result.logins.map(({ role, connection_uri: uri }) => `${printable(role)}: ${uri}`),
          `to show one again, run: strata connection-string --project ${quoteForShell(name)} --role NAME`,
          ...result.warnings.map((warning) => printable(`warning: ${warning}`)),
          ...leftoverLines(result.left_in_source),
          ...[watching].flat().map(printable),
        ].join('\n'),
      );
      if (!watch?.late_write_count) return;
      for (const line of await firstLateWrites(api, result.follow)) context.printError(line);
      throw new CliError(`branch ${branch} is writable, but the source was written meanwhile: stop its application`);
    });
}

function lateWritesCommand(context: CliContext): Command {
  const notes = `
After a cutover, Strata reads the source's slot for an hour by default. The
branch lacks these writes, and Strata does not apply them.`;
  const help = { notes, examples: ['strata follow late-writes prod'] };
  return platformCommand('late-writes', 'list the rows that the source has written after the cutover', help)
    .argument('[project]', PROJECT_HELP)
    .action(async (wanted: string | undefined, options: CommonOptions) => {
      const { api } = openPlatform(context, options);
      const { project_id: project, project_name: name } = await findFollow(api, wanted);
      const { follow, late_writes: writes } = await api.request(LATE_WRITES, { project });
      const { watch } = follow;
      if (watch === undefined) throw new CliError(`project ${name} has no cutover whose source was watched`);
      const omitted = watch.late_write_count - writes.length;
      const lines = [describeWatch(watch), ...writes.map(describeLateWrite)];
      if (omitted > 0) lines.push(`${omitted} more were only counted: read them in the source`);
      show(context, options, { watch, late_writes: writes }, () => lines.map(printable).join('\n'));
    });
}

/** Only admins get the rows. */
async function firstLateWrites(api: PlatformClient, { project_id: project, watch }: Follow): Promise<string[]> {
  if (!watch?.late_write_count) return [];
  const { late_writes: writes } = await api.request(LATE_WRITES, { project }).catch((error: unknown) => {
    if (error instanceof CliError && error.code === 'FORBIDDEN') return { late_writes: [] };
    throw error;
  });
  const lines = writes.slice(0, LATE_WRITES_SHOWN).map((write) => printable(`  ${describeLateWrite(write)}`));
  return [...lines, `to list the writes that the branch lacks, run: strata follow late-writes ${project}`];
}

function forgetCommand(context: CliContext): Command {
  const notes = `
Strata reports a slot that it could not drop until it sees that the slot is gone.
Use this if Strata cannot reach that server, after you have dropped the slot or
removed the server. The command changes nothing in the source.`;
  const help = { notes, examples: ['strata follow forget strata_0123456789abcdef'] };
  return platformCommand('forget', 'stop reporting a slot that was left in a source', help)
    .argument('<slot>', 'name of the slot, as "strata doctor" shows it')
    .action(async (slot: string, options: CommonOptions) => {
      const { api } = openPlatform(context, options);
      const result = await api.request('POST /follows/forget', { body: { slot_name: slot } });
      const lines = result.forgotten.map(({ source }) => `Strata no longer reports the slot ${slot} in ${source}`);
      show(context, options, result, () => lines.map(printable).join('\n'));
    });
}

async function readPasswords(path: string): Promise<Record<string, string>> {
  const bytes = await (path === '-' ? buffer(process.stdin) : readFile(path)).catch((error: NodeJS.ErrnoException) => {
    // The path is not shown, because it may be a password that was given by mistake.
    throw new CliError(`could not read the file that --passwords names: ${error.code}`);
  });
  return parseRolePasswords(legacyHookDecode(bytes));
}

async function findFollow(api: PlatformClient, wanted: string | undefined): Promise<Follow> {
  if (wanted !== undefined) {
    const { id } = await findProject(api, wanted);
    return (await api.request('GET /projects/:project/follow', { project: id })).follow;
  }
  const all = await listFollows(api);
  const active = all.filter(({ state }) => state !== 'ended');
  const follows = active.length > 0 ? active : all;
  if (follows.length === 1) return follows[0]!;
  if (follows.length === 0) throw new CliError('no branch follows a source', 1, { code: 'NOT_FOUND' });
  throw new CliError(`several projects follow a source; name one: ${follows.map((f) => f.project_name).join(', ')}`, 2);
}

function excludedOf({ exclude: { schemas, tables, extensions } }: Follow): string[] {
  return Object.entries({ schema: schemas, table: tables, extension: extensions }).flatMap(([kind, names]) =>
    names.map((name) => `${kind} ${name}`),
  );
}

function statusText(follow: Follow): string {
  const { safe_wal_bytes: safe } = follow;
  const unlimited = follow.retained_wal_bytes === undefined ? '' : ', without a limit on retained WAL';
  const limit = safe === undefined ? unlimited : `, lost after ${formatBytes(safe)} more of retained WAL`;
  const fields: (readonly [string, string | undefined])[] = [
    ['branch', `${follow.branch_name} of project ${follow.project_name} (${follow.project_id})`],
    ['source', follow.source],
    ['method', follow.method],
    ['copy jobs', follow.copy_jobs?.toString()],
    ['state', followSummary(follow)],
    ['slot', `${follow.slot_name}${follow.is_slot_dropped ? ', dropped' : limit}`],
    ['history since', follow.copied_at],
    ['excluded', excludedOf(follow).join(', ') || undefined],
    ...follow.scheduled_tables.map(
      ({ table }) => ['no identity', `${table} is read again after each update or deletion`] as const,
    ),
    ...follow.notes.map((note) => ['note', note] as const),
  ];
  return formatFields(fields.flatMap(([name, value]) => (value === undefined ? [] : [[name, printable(value)]])));
}
