/** `strata api-keys [list] | create | revoke | rotate-passwords`: manages the keys that grant access to the API. */
import { Command, Option } from 'commander';
import { INSTALLATION_USER_ID } from '../../api/access/policy.ts';
import type { ApiKey } from '../../api/v2/accounts.ts';
import type { BodyOf } from '../../api/v2/routes.ts';
import { type Ask, confirm, terminalAsk } from '../client/ask.ts';
import { withRisks } from '../client/consent.ts';
import {
  type CliContext,
  type CommonOptions,
  openPlatform,
  openProject,
  platformCommand,
  show,
} from '../client/context.ts';
import { findBranch, findProject } from '../client/entities.ts';
import { timeMs, wholeNumber } from '../client/numbers.ts';
import { expiresAt, type ExpiryOptions } from '../branches/branch-expiry.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatCount, formatDuration, formatTable } from '../../base/format.ts';
import { withNewName } from '../client/new-name.ts';
import {
  describeWithdrawal,
  projectNames,
  rotatePasswords,
  type RotationOptions,
  withPasswordChoice,
} from '../projects/seen-passwords.ts';
import { type LimitOptions, limitsOf, withLimitOptions } from './quotas.ts';

const SCOPES = { all: 'full', read: 'read-only', metrics: 'metrics' } as const;

interface CreateOptions extends CommonOptions, ExpiryOptions, LimitOptions {
  readonly name: string;
  readonly readOnly?: true;
  readonly metrics?: true;
  readonly project?: string;
  readonly sandbox?: string;
  readonly maxBranches?: number;
  /** The lifetime of a sandbox key's branches, in milliseconds. */
  readonly branchTtl?: number;
  readonly outbound: boolean;
}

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
    .addOption(
      new Option(
        '--sandbox <branch>',
        'create a key that can only create, use and delete its own branches of this one',
      ).conflicts(['readOnly', 'metrics']),
    )
    .option('--max-branches <count>', 'most branches that a sandbox key can have (default: 20)', wholeNumber(1, 10_000))
    .option('--branch-ttl <time>', "lifetime of a sandbox key's branches, such as 90m, 36h or 2d (default: 7d)", timeMs)
    .option('--no-outbound', "keep maintainers from allowing outbound connections on a sandbox key's branches");
  withLimitOptions(create)
    .option('--expires-at <time>', "let the key expire at this time, such as '2027-06-30'")
    .option('--expires-in <time>', 'let the key expire after this duration, such as 36h or 90d', timeMs)
    .action(async (_, options: CreateOptions) => {
      const { api } = openPlatform(context, options);
      const created = await api.request('POST /api_keys', {
        body: {
          key_name: options.name,
          ...(options.readOnly ? { scope: 'read' } : {}),
          ...(options.metrics ? { scope: 'metrics' } : {}),
          expires_at: expiresAt(options, context),
          ...(await reachOf(context, options)),
        },
      });
      show(context, options, created, () => created.key);
      context.printError(
        `created key ${created.id}; it will not be shown again. To revoke it: strata api-keys revoke ${created.id}`,
      );
      if (created.parent_key_id !== undefined) {
        const expiry = created.expires_at === undefined ? '' : `expires at ${created.expires_at}, and `;
        context.printError(`note: the key ${expiry}is revoked with key ${created.parent_key_id}`);
      }
    });
  return new Command('api-keys')
    .description('list, create and revoke API keys')
    .addCommand(list, { isDefault: true })
    .addCommand(create)
    .addCommand(revokeCommand(context, ask))
    .addCommand(rotateCommand(context, ask))
    .addHelpText('after', '\nExample:\n  $ strata api-keys create deploy');
}

function revokeCommand(context: CliContext, ask: () => Ask): Command {
  const description = 'revoke an API key, and replace the passwords that it knows; the api-key file gets a new key';
  return withRisks(withPasswordChoice(platformCommand('revoke', description, 'api-keys revoke 2')), 'accept_lockout')
    .argument('<id>', 'ID of the key, as listed by "strata api-keys"')
    .option('--yes', 'do not ask for confirmation')
    .action(async (id: string, options: RotationOptions) => {
      assertKeyId(id);
      const { api } = openPlatform(context, options);
      // If no API key has this ID, skip the confirmation prompt, and let the DELETE request report the error.
      const keys = options.yes ? [] : await api.request('GET /api_keys');
      const key = keys.find((each) => String(each.id) === id);
      const others = keys.some((each) => String(each.parent_key_id) === id) ? ', and the keys created with it,' : '';
      if (key) await confirm(`Revoke key ${id} (${key.name})${others} permanently?`, [key.name, id], ask(), 'revoked');
      const names = await projectNames(api);
      const revoked = await api.request('DELETE /api_keys/:key', { key: id });
      const lines = describeWithdrawal(
        { holder: `key ${id}`, names },
        revoked,
        `strata api-keys rotate-passwords ${id}`,
      );
      const ended = [revoked, ...(revoked.revoked_keys ?? [])].map((each) => `revoked key ${each.id} (${each.name})`);
      show(context, options, revoked, () => [...ended, ...lines].join('\n'));
    });
}

function rotateCommand(context: CliContext, ask: () => Ask): Command {
  const description = 'reset every password that a key has seen; applications then need new connection strings';
  return platformCommand('rotate-passwords', description, 'api-keys rotate-passwords 2')
    .argument('<id>', 'ID of the key, which may be revoked or expired')
    .option('--yes', 'do not ask for confirmation')
    .action(async (id: string, options: RotationOptions) => {
      assertKeyId(id);
      const { api } = openPlatform(context, options);
      const { passwords } = await api.request('GET /api_keys/:key/passwords', { key: id });
      const seen = { holder: `key ${id}`, passwords, names: await projectNames(api) };
      const rotate = () => api.request('POST /api_keys/:key/passwords/rotate', { key: id });
      await rotatePasswords(context, options, seen, ask, rotate);
    });
}

function assertKeyId(id: string): void {
  if (/^[1-9]\d{0,14}$/.test(id)) return;
  throw new CliError(`"${id}" is not an API key ID: run "strata api-keys" to list the IDs`, 2);
}

/** Returns the request fields that limit a new key to a project or a sandbox. */
async function reachOf(
  context: CliContext,
  options: CreateOptions,
): Promise<Pick<BodyOf<'POST /api_keys'>, 'project_id' | 'sandbox'>> {
  const { sandbox, maxBranches, branchTtl, outbound } = options;
  const quota = limitsOf(options);
  if (sandbox === undefined) {
    if (maxBranches !== undefined || branchTtl !== undefined) {
      throw new CliError('--max-branches and --branch-ttl apply only to a sandbox key: add --sandbox BRANCH', 2);
    }
    if (quota !== undefined || !outbound) {
      throw new CliError('a quota and --no-outbound apply only to a sandbox key: add --sandbox BRANCH', 2);
    }
    if (options.project === undefined) return {};
    return { project_id: (await findProject(openPlatform(context, options).api, options.project)).id };
  }
  const { api, project } = await openProject(context, options);
  const base = await findBranch(api, project, sandbox);
  if (base.restricted && project.restricted_branching !== 'developers') {
    context.printError(
      `note: branch ${base.name} is restricted, so the key can create only schema-only branches of it`,
    );
  }
  const limits = { max_branches: maxBranches, branch_ttl_seconds: branchTtl && branchTtl / 1000 };
  return {
    project_id: project.id,
    sandbox: { branch_id: base.id, ...limits, quota, ...(!outbound && { outbound_connections: false }) },
  };
}

function accessOf({ scope, project_id: projectId, sandbox, wal_timeline_id: walId }: ApiKey): string {
  if (walId !== undefined) return `WAL on ${projectId}`;
  if (sandbox === undefined) return [SCOPES[scope ?? 'all'], projectId ?? []].flat().join(' on ');
  const lifetime = formatDuration(sandbox.branch_ttl_seconds * 1000);
  const limits = [formatCount(sandbox.max_branches, 'branch', 'branches'), lifetime];
  if (sandbox.outbound_connections === false) limits.push('no outbound');
  return `sandbox of ${sandbox.branch_id} (${limits.join(', ')})`;
}

function tableOf(keys: readonly ApiKey[], nowMs: number): string {
  const hasOwners = keys.some((key) => key.created_by.id !== INSTALLATION_USER_ID);
  const isAnyExpiring = keys.some((key) => key.expires_at !== undefined);
  return formatTable(
    [
      'ID',
      'NAME',
      'ACCESS',
      'CREATED',
      'LAST USED',
      'LAST ADDRESS',
      ...(hasOwners ? ['OWNER'] : []),
      ...(isAnyExpiring ? ['EXPIRES'] : []),
    ],
    keys.map((key) => [
      String(key.id),
      key.name,
      accessOf(key),
      formatAgo(key.created_at, nowMs),
      formatAgo(key.last_used_at, nowMs),
      key.last_used_from_addr || '-',
      ...(hasOwners ? [key.created_by.id === INSTALLATION_USER_ID ? '-' : key.created_by.name] : []),
      ...(isAnyExpiring ? [key.expires_at ?? 'never'] : []),
    ]),
  );
}
