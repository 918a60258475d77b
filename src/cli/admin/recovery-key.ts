/** `strata recovery-key [status] | show | confirm | change`: manages the key that a recovery needs. */
import { realpathSync, statSync } from 'node:fs';
import { sep } from 'node:path';
import { Command } from 'commander';
import type { RecoveryKeyStatus } from '../../api/v2/accounts.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatFields } from '../../base/format.ts';
import { readKeyFile } from '../../base/trust/recovery-key-file.ts';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { helpText } from '../client/help.ts';

const SAVE = 'save this key on another machine, then run "strata recovery-key confirm --key-file FILE"';

export function recoveryKeyCommand(context: CliContext): Command {
  const status = platformCommand(
    'status',
    'show the ID of the key and whether it is confirmed (default subcommand)',
    'recovery-key status',
  ).action(async (options: CommonOptions) => {
    const found = await openPlatform(context, options).api.request('GET /recovery_key');
    show(context, options, found, () => describe(found));
  });
  const reveal = platformCommand('show', 'print the recovery key', 'recovery-key show > strata.key').action(
    async (options: CommonOptions) => {
      const found = await openPlatform(context, options).api.request('POST /recovery_key/reveal');
      show(context, options, found, () => found.key);
    },
  );
  const confirm = platformCommand(
    'confirm',
    'check your saved copy of the key; this ends the reminder and revokes all earlier keys',
    'recovery-key confirm --key-file strata.key',
  )
    .requiredOption('--key-file <file>', 'file with your copy of the recovery key; - reads standard input')
    .action(async (options: CommonOptions & { readonly keyFile: string }) => {
      const { api, dataDirectory } = openPlatform(context, options);
      const body = { key: await readCopy(options.keyFile, dataDirectory) };
      const found = await api.request('POST /recovery_key/confirm', { body });
      show(context, options, found, () => describe(found));
    });
  const change = platformCommand(
    'change',
    'create a new recovery key and print it; the previous key works until you confirm the new one',
    'recovery-key change > new.key',
  ).action(async (options: CommonOptions) => {
    const made = await openPlatform(context, options).api.request('POST /recovery_key/change');
    show(context, options, made, () => made.key);
    context.printError(`${SAVE}; the previous key works until then`);
    context.printError('keep the previous key for encrypted backups outside the current location of --backup-to');
  });
  return new Command('recovery-key')
    .description('show, confirm or change the key that a recovery needs')
    .addHelpText('after', helpText('recovery-key show > strata.key'))
    .addCommand(status, { isDefault: true })
    .addCommand(reveal)
    .addCommand(confirm)
    .addCommand(change);
}

async function readCopy(path: string, dataDirectory: string | undefined): Promise<string> {
  const key = await readKeyFile(path);
  if (dataDirectory === undefined || path === '-' || !statSync(path).isFile()) return key;
  if (!realpathSync(path).startsWith(realpathSync(dataDirectory) + sep)) return key;
  throw new CliError(`${path} would be lost with the data directory: ${SAVE}`, 2);
}

function describe({ id, confirmed, encrypted }: RecoveryKeyStatus): string {
  return formatFields([
    ['key ID', id ?? 'none yet'],
    ['confirmed', confirmed ? 'yes' : 'no'],
    ['object store', encrypted ? 'encrypted' : 'not encrypted'],
  ]);
}
