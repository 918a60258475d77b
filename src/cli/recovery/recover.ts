/** `strata recover`: rebuilds a lost data directory from the object store. */
import { resolve } from 'node:path';
import { Command, Option } from 'commander';
import type { RecoveryReport, RecoveryRequest } from '../../api/recovery/report.ts';
import {
  type DrillReport,
  type DrillRequest,
  failureOf,
  type ListedBackup,
  type UnpackRequest,
} from '../../api/recovery/tools.ts';
import { CliError } from '../../base/cli-error.ts';
import { toStrataError } from '../../base/errors.ts';
import { formatAgo, formatCount, formatTable, quoteForShell } from '../../base/format.ts';
import { readKeyFile } from '../../base/trust/recovery-key-file.ts';
import { backupLocation } from '../admin/backup-options.ts';
import { reportText } from '../admin/recovery-text.ts';
import { ignoredYesOption, riskOption, withConsent } from '../client/consent.ts';
import { notEmpty } from '../client/numbers.ts';
import { type CliContext, type CommonOptions, outputOption, show } from '../client/context.ts';
import { type CommandHelp, helpText } from '../client/help.ts';
import { chooseDataDirectory, selectPlatform } from '../client/platform.ts';
import { catchSignals } from '../client/progress.ts';

export interface RecoveryTools {
  readonly recover: (request: RecoveryRequest) => Promise<RecoveryReport>;
  readonly drill: (request: DrillRequest) => Promise<DrillReport>;
  readonly storeId: (url: string) => Promise<string | undefined>;
  readonly listBackups: (location: string) => Promise<ListedBackup[]>;
  readonly unpackBackup: (request: UnpackRequest) => Promise<ListedBackup>;
}

interface GivenOptions extends CommonOptions {
  readonly objectStore?: string;
  readonly keyFile?: string;
  readonly drill?: true;
  readonly backup?: string;
  readonly backupId?: string;
  readonly list?: true;
  readonly acceptTakeover?: true;
  readonly acceptLoss?: true;
}

const RECORD_TIMEOUT_MS = 5_000;
const ERROR_LENGTH_MAX = 1000;
const HELP: CommandHelp = {
  notes: `
The command writes a data directory and exits. Then run "strata start" with your
usual options. The previous platform can never write to the object store again.
--drill and --backup only read, and do not affect a running platform.`,
  examples: [
    'strata recover --object-store s3://my-bucket/strata --key-file recovery-key',
    'strata start',
    'strata recover --drill --object-store s3://my-bucket/strata --key-file key',
    'strata recover --backup /mnt/backups/strata --key-file recovery-key',
  ],
};

export function recoverCommand(context: CliContext, tools: RecoveryTools): Command {
  return new Command('recover')
    .description('recover a lost platform from its object store or from a backup')
    .option('--object-store <url>', 'object store of the lost platform', notEmpty)
    .option('--key-file <file>', 'file that contains the recovery key; - reads standard input', notEmpty)
    .option('--data-dir <directory>', 'new data directory (default: STRATA_DATA_DIR, else .strata)')
    .addOption(riskOption('accept_takeover'))
    .addOption(ignoredYesOption())
    .option('--accept-loss', 'continue if objects are corrupt or missing, and abandon the data that needs them')
    .addOption(
      new Option('--drill', 'only try the recovery in a temporary directory, and check each branch').conflicts(
        'dataDir',
      ),
    )
    .addOption(
      new Option('--backup <location>', 'restore a scheduled or encrypted backup from this directory or bucket')
        .argParser(backupLocation)
        .conflicts(['objectStore', 'drill', 'acceptLoss']),
    )
    .option('--backup-id <id>', 'backup to restore (default: the newest)', notEmpty)
    .option('--list', 'only list the backups of --backup')
    .addOption(outputOption())
    .addHelpText('after', helpText(HELP))
    .action(async (options: GivenOptions) => {
      const { objectStore, backup, backupId, list } = options;
      if (backup !== undefined)
        return list ? listBackups(context, tools, options, backup) : unpack(context, tools, options, backup);
      if (list || backupId !== undefined) throw new CliError('--list and --backup-id need --backup', 2);
      if (objectStore === undefined)
        throw new CliError('nothing to recover from: specify --object-store or --backup', 2);
      const request = { ...(await commonRequest(context, options)), objectStore };
      if (options.drill) return drill(context, tools, options, request);
      const report = await withConsent(options.acceptTakeover === true, (acceptsTakeover) =>
        tools.recover({ ...request, acceptsTakeover, acceptsDamage: options.acceptLoss === true }),
      );
      const next = `Now start the platform, with your usual options: ${startLine(report.data_directory)}`;
      show(context, options, report, () => `${reportText(report)}\n\n${next}`);
    });
}

async function commonRequest(context: CliContext, options: GivenOptions) {
  if (options.keyFile === undefined) throw new CliError('the recovery key is missing: specify --key-file', 2);
  return {
    recoveryKey: await readKeyFile(options.keyFile),
    dataDirectory: resolve(chooseDataDirectory(options.dataDir, context.environment)),
    progress: (text: string) => options.output !== 'json' && context.printError(`${text} …`),
  };
}

async function drill(
  context: CliContext,
  tools: RecoveryTools,
  options: GivenOptions,
  { objectStore, recoveryKey, progress }: Omit<DrillRequest, 'signal'>,
): Promise<void> {
  using interrupted = catchSignals(['SIGINT', 'SIGTERM', 'SIGHUP']);
  // A closed pipe or terminal must not end the process while the decrypted data is still on disk.
  process.stderr.on('error', () => {});
  const record = (error: string | undefined) =>
    recordDrill(context, tools, objectStore, error).catch(({ message }: Error) => {
      if (options.output !== 'json') context.printError(`note: "strata status" will not show this drill: ${message}`);
    });
  const { signal } = interrupted;
  const report = await tools.drill({ objectStore, recoveryKey, progress, signal }).catch(async (error: unknown) => {
    const { code, message } = toStrataError(error);
    // A wrong key, URL or credential says nothing about the store.
    if (!signal.aborted && code !== 'forbidden' && code !== 'bad-request') await record(message);
    throw error;
  });
  await record(failureOf(report));
  const rows = report.branches.map((each) => [
    ...[each.project_name, each.name, each.last_commit_at ?? '-', each.recovered_to ?? '-'],
    each.error ?? (each.table_count === null ? 'not ready' : `ok, ${formatCount(each.table_count, 'table')}`),
  ]);
  show(context, options, report, () =>
    [
      formatTable(['PROJECT', 'BRANCH', 'LAST COMMIT', 'WAL UPLOADED UNTIL', 'CHECK'], rows),
      ...report.warnings.map((text) => `warning of this trial recovery: ${text}`),
      ...(report.is_passed ? ['the drill has passed'] : []),
    ].join('\n\n'),
  );
  if (!report.is_passed) throw new CliError('the drill has failed: run "strata scrub" on the platform');
}

/** Tells the selected platform, because the drill must not write to the object store. */
async function recordDrill(context: CliContext, tools: RecoveryTools, url: string, error: string | undefined) {
  const { api } = selectPlatform(undefined, context);
  const id = await tools.storeId(url);
  if (id === undefined) throw new CliError('the object store names no platform');
  const location = /^\w+:/.test(url) ? url : resolve(url);
  const body = { object_store_id: id, location, error: error?.slice(0, ERROR_LENGTH_MAX) };
  await api.request('POST /drills', { body, timeoutMs: RECORD_TIMEOUT_MS });
}

async function listBackups(
  context: CliContext,
  tools: RecoveryTools,
  options: GivenOptions,
  location: string,
): Promise<void> {
  const backups = await tools.listBackups(location);
  const rows = backups.map(({ id, started_at: at }) => [id, formatAgo(at, context.now())]);
  show(context, options, backups, () => formatTable(['ID', 'STARTED'], rows));
}

async function unpack(
  context: CliContext,
  tools: RecoveryTools,
  options: GivenOptions,
  location: string,
): Promise<void> {
  const request = { ...(await commonRequest(context, options)), location, id: options.backupId };
  const backup = await tools.unpackBackup(request);
  context.printError('note: remove the users and keys again that have lost access since the newest backup');
  const next = `Now pass the directory to "strata cluster load", or run: ${startLine(request.dataDirectory)}`;
  show(
    context,
    options,
    { ...backup, data_directory: request.dataDirectory },
    () => `restored the backup of ${backup.started_at}\n\n${next}`,
  );
}

function startLine(dataDirectory: string): string {
  return `strata start --data-dir ${quoteForShell(dataDirectory)}`;
}
