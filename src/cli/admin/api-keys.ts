/** `strata api-keys [list] | create | revoke`: manages the keys that grant access to the API. */
import { Command, Option } from 'commander';
import type { ApiKey } from '../../api/v2/accounts.ts';
import { type Ask, confirm, terminalAsk } from '../client/ask.ts';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { findProject } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatTable } from '../../base/format.ts';
import { withNewName } from '../client/new-name.ts';

const SCOPES = { all: 'full', read: 'read-only', metrics: 'metrics' } as const;

export function apiKeysCommand(context: CliContext, ask: () => Ask = terminalAsk): Command {
  const list = platformCommand(
    'list',
    'list the API keys and when each was last used (default subcommand)',
    'api-keys list',
  ).action(async (options: CommonOptions) => {
    const keys = await openPlatform(context, options).api.request('GET /api_keys');
    show(context, options, keys, () => tableOf(keys, context.now()));
  });
  const create = withNewName(
    platformCommand(
      'create',
      'create an API key and print it; the key is shown only once',
      'api-keys create deploy --project shop',
    ),
    'name that identifies the key',
    true,
  )
    .option('--project <project>', 'restrict the key to the project with this name or ID (default: no restriction)')
    .option('--read-only', 'create a key that cannot make changes or read passwords')
    .addOption(new Option('--metrics', 'create a key that can only read metrics').conflicts('readOnly'))
    .action(async (_, options: CommonOptions & { name: string; readOnly?: true; metrics?: true; project?: string }) => {
      const { api } = openPlatform(context, options);
      const created = await api.request('POST /api_keys', {
        body: {
          key_name: options.name,
          ...(options.readOnly ? { scope: 'read' } : {}),
          ...(options.metrics ? { scope: 'metrics' } : {}),
          ...(options.project === undefined ? {} : { project_id: (await findProject(api, options.project)).id }),
        },
      });
      show(context, options, created, () => created.key);
      context.printError(
        `created key ${created.id}; it will not be shown again. To revoke it: strata api-keys revoke ${created.id}`,
      );
    });
  const revoke = platformCommand(
    'revoke',
    'revoke an API key immediately; the key in the api-key file of the data directory is replaced if you revoke it',
    'api-keys revoke 2',
  )
    .argument('<id>', 'ID of the key, as listed by "strata api-keys"')
    .option('--yes', 'do not ask for confirmation')
    .action(async (id: string, options: CommonOptions & { readonly yes?: true }) => {
      if (!/^[1-9]\d{0,14}$/.test(id)) {
        throw new CliError(`"${id}" is not an API key ID: run "strata api-keys" to list the IDs`, 2);
      }
      const { api } = openPlatform(context, options);
      const asked = options.yes ? undefined : ask();
      // If no API key has this ID, skip the confirmation prompt, and let the DELETE request report the error.
      const key = asked && (await api.request('GET /api_keys')).find((each) => String(each.id) === id);
      if (key) await confirm(`Revoke key ${id} (${key.name}) permanently?`, [key.name, id], asked, 'revoked');
      const revoked = await api.request('DELETE /api_keys/:key', { key: id });
      show(context, options, revoked, () => `revoked key ${revoked.id} (${revoked.name})`);
    });
  return new Command('api-keys')
    .description('list, create and revoke API keys')
    .addCommand(list, { isDefault: true })
    .addCommand(create)
    .addCommand(revoke)
    .addHelpText('after', '\nExample:\n  $ strata api-keys create deploy');
}

function tableOf(keys: readonly ApiKey[], nowMs: number): string {
  return formatTable(
    ['ID', 'NAME', 'ACCESS', 'CREATED', 'LAST USED', 'LAST ADDRESS'],
    keys.map((key) => [
      String(key.id),
      key.name,
      [SCOPES[key.scope ?? 'all'], key.project_id ?? []].flat().join(' on '),
      formatAgo(key.created_at, nowMs),
      formatAgo(key.last_used_at, nowMs),
      key.last_used_from_addr || '-',
    ]),
  );
}
