/** The options of scheduled backups, for `strata start` and `strata run control`. */
import { resolve } from 'node:path';
import { type Command, InvalidArgumentError, Option } from 'commander';
import type { BackupSchedule } from '../../api/start-options.ts';
import { CliError } from '../../base/cli-error.ts';
import { interval, wholeNumber } from '../client/numbers.ts';

export function backupOptions(locations: string): Option[] {
  return [
    new Option(
      '--backup-to <location>',
      `write encrypted backups on a schedule to ${locations}; remembered until set to none`,
    )
      .env('STRATA_BACKUP_TO')
      .argParser((text) => (text === 'none' ? text : backupLocation(text))),
    new Option('--backup-interval <time>', 'time between scheduled backups, such as 6h (default: 1d, at midnight UTC)')
      .env('STRATA_BACKUP_INTERVAL')
      .argParser(interval('365d')),
    new Option('--backup-keep <count>', 'number of scheduled backups to keep (default: 7)')
      .env('STRATA_BACKUP_KEEP')
      .argParser(wholeNumber(1, 1000)),
  ];
}

export function backupSchedule(command: Command): { readonly backups?: BackupSchedule } {
  const given = command.opts<{ backupTo?: string; backupInterval?: number; backupKeep?: number }>();
  const { backupTo: location, backupInterval: intervalMs, backupKeep: keptCount } = given;
  if (location !== undefined) return { backups: { location, intervalMs, keptCount } };
  if (given.backupInterval === undefined && given.backupKeep === undefined) return {};
  throw new CliError('--backup-interval and --backup-keep need --backup-to', 2);
}

export function backupLocation(text: string): string {
  // Commander's own error would repeat the value.
  if (/^\w+:\/\/[^?]*@/.test(text)) throw new CliError('the URL of the backups must not contain credentials', 2);
  if (/^s3:\/\/[^/?]/.test(text)) return text;
  if (text !== '' && !/^\w+:/.test(text)) return resolve(text);
  throw new InvalidArgumentError('It must be a directory, or s3://bucket/prefix.');
}
