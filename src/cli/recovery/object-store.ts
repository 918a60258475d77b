/** `strata object-store move`: moves a running platform to a bucket. */
import { resolve } from 'node:path';
import { Command } from 'commander';
import { CliError } from '../../base/cli-error.ts';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { type CommandHelp, helpText } from '../client/help.ts';
import { throttledPrinter, watchJob } from '../client/progress.ts';

const EXAMPLE = 'object-store move s3://my-bucket/strata';
const HELP: CommandHelp = {
  notes: `
Clients keep working. When the command has succeeded, a recovery from the new
store has all data, and later starts use that store. The platform reaches the
bucket with its own credentials, not with those of this command. After an
interruption, run the command again.`,
  examples: [`strata ${EXAMPLE}`, 'strata recovery-key show > strata.key'],
};

export function objectStoreCommand(context: CliContext): Command {
  const move = platformCommand('move', 'move the running platform from its directory to a new object store', HELP)
    .argument('<url>', 'an empty s3://bucket/prefix?endpoint=…, or an empty directory on another disk')
    .option('--no-encrypt', 'leave table data and WAL in the new store unencrypted')
    .action(async (url: string, options: CommonOptions & { readonly encrypt: boolean }) => {
      if (url === '') throw new CliError('the object store must not be an empty string', 2);
      if (/^\w+:\/\/[^?]*@/.test(url)) throw new CliError('the URL must not contain credentials', 2);
      const { api } = openPlatform(context, options);
      const body = { location: /^\w+:/.test(url) ? url : resolve(url), encrypt: options.encrypt };
      let { operation } = await api.request('POST /object_store/move', { body });
      const target = { operation: operation.id };
      const print = throttledPrinter<string>(context, (text) => text);
      const cancel = () => api.request('POST /operations/:operation/cancel', target);
      await watchJob(context, 'move', cancel, async () => {
        ({ operation } = await api.request('GET /operations/:operation', target));
        if (operation.progress !== undefined && options.output !== 'json') print(operation.progress);
        return !['running', 'cancelling'].includes(operation.status);
      });
      if (operation.status !== 'finished') throw new CliError(operation.error ?? 'the move was cancelled');
      const key = await api.request('GET /recovery_key');
      const kind = key.encrypted ? 'encrypted' : 'unencrypted';
      const moved = { location: body.location, recovery_key: key };
      show(context, options, moved, () => `the platform now uses the ${kind} object store ${body.location}`);
      if (key.confirmed) return;
      context.printError(
        'note: a recovery needs the recovery key: save the output of "strata recovery-key show" on another machine, ' +
          'then run "strata recovery-key confirm --key-file FILE"',
      );
    });
  return new Command('object-store')
    .description('move the platform to a bucket')
    .addHelpText('after', helpText(EXAMPLE))
    .addCommand(move);
}
