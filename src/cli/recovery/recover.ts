/** `strata recover`: rebuilds a lost data directory from the object store. */
import { resolve } from 'node:path';
import { Command } from 'commander';
import type { RecoveryReport, RecoveryRequest } from '../../api/recovery/report.ts';
import { formatFields, formatTable, quoteForShell } from '../../base/format.ts';
import { notEmpty } from '../admin/start.ts';
import { type CliContext, type CommonOptions, outputOption, show } from '../client/context.ts';
import { type CommandHelp, helpText } from '../client/help.ts';
import { chooseDataDirectory } from '../client/platform.ts';
import { readTextFile } from '../client/text-file.ts';

export interface RecoveryTools {
  readonly recover: (request: RecoveryRequest) => Promise<RecoveryReport>;
}

interface GivenOptions extends CommonOptions {
  readonly objectStore: string;
  readonly keyFile: string;
  readonly yes?: true;
  readonly acceptLoss?: true;
}

const HELP: CommandHelp = {
  notes: `
The command writes a data directory and exits. Then run "strata start" with your
usual options. The previous platform can never write to the object store again.`,
  examples: ['strata recover --object-store s3://my-bucket/strata --key-file recovery-key', 'strata start'],
};

export function recoverCommand(context: CliContext, tools: RecoveryTools): Command {
  return new Command('recover')
    .description('recover a lost platform from its object store')
    .requiredOption('--object-store <url>', 'object store of the lost platform', notEmpty)
    .requiredOption('--key-file <file>', 'file that contains the recovery key', notEmpty)
    .option('--data-dir <directory>', 'new data directory (default: STRATA_DATA_DIR, else .strata)')
    .option('--yes', 'confirm the recovery even if a platform still uses the object store')
    .option('--accept-loss', 'continue if objects are corrupt or missing, and abandon the data that needs them')
    .addOption(outputOption())
    .addHelpText('after', helpText(HELP))
    .action(async (options: GivenOptions) => {
      const report = await tools.recover({
        objectStore: options.objectStore,
        recoveryKey: readTextFile(options.keyFile, `the recovery key in ${options.keyFile}`, 'check --key-file'),
        dataDirectory: resolve(chooseDataDirectory(options.dataDir, context.environment)),
        isConfirmed: options.yes === true,
        acceptsDamage: options.acceptLoss,
        progress: (text) => options.output !== 'json' && context.printError(`${text} …`),
      });
      const start = `strata start --data-dir ${quoteForShell(report.data_directory)}`;
      const next = `Now start the platform, with your usual options: ${start}`;
      show(context, options, report, () => `${reportText(report)}\n\n${next}`);
    });
}

export function reportText(report: RecoveryReport): string {
  const extensions = report.extensions.map(({ name, pg_version: major }) => `${name} (Postgres ${major})`);
  return [
    formatTable(
      ['PROJECT', 'BRANCH', 'RECOVERED TO', 'LSN'],
      report.branches.map((each) => [each.project_name, each.name, each.recovered_to ?? '-', each.lsn ?? '-']),
    ),
    formatFields([
      ['last metadata change', report.metadata_changed_at],
      ['Postgres versions', report.pg_versions.join(', ')],
      ['extension packages', extensions.join(', ') || 'none'],
    ]),
    ...report.warnings.map((text) => `warning: ${text}`),
  ].join('\n\n');
}
