/**
 * `strata backup DIR`. A single-machine platform writes the backup itself. For a cluster, this process downloads the
 * backup.
 */
import { resolve } from 'node:path';
import type { Command } from 'commander';
import type { BackupJob, PullBackup } from '../../api/cluster/backups.ts';
import type { Backup } from '../../api/v2/backups.ts';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatBytes, formatDuration, formatFields } from '../../base/format.ts';
import type { SelectedPlatform } from '../client/platform.ts';
import { watchJob } from '../client/progress.ts';
import type { CommandHelp } from '../client/help.ts';

const HELP: CommandHelp = {
  notes: `
To restore a backup, copy it and start a platform with the copy as its data
directory, or create a cluster from it with "strata cluster load". The backup of
a cluster is written on the machine that runs this command.`,
  examples: [
    'strata backup /mnt/backups/strata',
    'cp -r /mnt/backups/strata restored',
    'strata start --data-dir restored',
  ],
};

export function backupCommand(context: CliContext, pull: PullBackup | undefined): Command {
  return platformCommand(
    'backup',
    'back up the running platform to a directory; a later backup to the same directory is incremental',
    HELP,
  )
    .argument('<directory>', 'a new or empty directory, or one that holds an earlier backup of this platform')
    .option('--encrypt', 'encrypt the backup under the recovery key; "strata recover --backup" restores it')
    .action(async (directory: string, options: CommonOptions & { readonly encrypt?: true }) => {
      if (directory === '') throw new CliError('the backup directory must not be an empty string', 2);
      if (directory.startsWith('s3://'))
        throw new CliError('only scheduled backups can go to a bucket: start the platform with --backup-to', 2);
      const wanted = { directory: resolve(directory), ...(options.encrypt && { encrypt: true }) };
      const backup = await follow(context, await begin(openPlatform(context, options), wanted, pull));
      if (options.encrypt)
        context.printError('note: only the recovery key opens this backup; see "strata recovery-key show"');
      show(context, options, backup, () =>
        formatFields([
          ['backup', backup.directory],
          ['branches', String(backup.branch_count)],
          ['size', `${formatBytes(backup.size_bytes ?? 0)}, ${formatBytes(backup.done_bytes)} copied`],
          ['duration', formatDuration(Date.parse(backup.finished_at!) - Date.parse(backup.started_at))],
        ]),
      );
    });
}

async function begin(
  { api, dataDirectory }: SelectedPlatform,
  wanted: { readonly directory: string; readonly encrypt?: boolean },
  pull?: PullBackup,
): Promise<BackupJob> {
  const isCluster = dataDirectory === undefined && (await api.request('GET /nodes')).nodes.length > 0;
  if (isCluster && wanted.encrypt) {
    throw new CliError('a cluster encrypts only its scheduled backups: set STRATA_BACKUP_TO on the control planes', 2);
  }
  if (isCluster && pull !== undefined) return pull(api, wanted.directory);
  const { backup } = await api.request('POST /backups', { body: { backup: wanted } });
  return {
    status: () => api.request('GET /backups/:id', { id: backup.id }),
    cancel: () => api.request('DELETE /backups/:id', { id: backup.id }),
  };
}

async function follow(context: CliContext, job: BackupJob): Promise<Backup> {
  let backup!: Backup;
  const cancel = () => job.cancel();
  await watchJob(context, 'backup', cancel, async (print) => {
    ({ backup } = await job.status());
    if (backup.total_bytes > 0) print({ doneBytes: backup.done_bytes, totalBytes: backup.total_bytes });
    return backup.state !== 'running';
  });
  if (backup.state === 'finished') return backup;
  throw new CliError(backup.error ?? 'the backup failed');
}
