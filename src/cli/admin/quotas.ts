/** `strata quotas [list] | set`: shows and changes the quotas of projects, users and sandbox keys. */
import { Command, InvalidArgumentError, Option } from 'commander';
import { formatQuotaUse, QUOTA_FIELDS, QUOTA_LIMITS, type QuotaLimits } from '../../api/settings/quotas.ts';
import type { Quota } from '../../api/v2/team/quotas.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatTable } from '../../base/format.ts';
import {
  type CliContext,
  openPlatform,
  openProject,
  platformCommand,
  projectCommand,
  type ProjectOptions,
  show,
} from '../client/context.ts';
import { findProject } from '../client/entities.ts';
import { sizeInBytes, wholeNumber } from '../client/numbers.ts';

export interface LimitOptions {
  readonly maxStorage?: number;
  readonly maxLogicalSize?: number;
  readonly maxComputes?: number;
  readonly maxCu?: number;
}

interface SetOptions extends ProjectOptions, LimitOptions {
  readonly user?: string;
  readonly key?: number;
}

export function quotasCommand(context: CliContext): Command {
  const list = platformCommand('list', 'list the quotas and their use (default subcommand)', 'quotas list')
    .option('--project <project>', 'omit the quotas of other projects and of their keys')
    .action(async (options: ProjectOptions) => {
      const { api } = openPlatform(context, options);
      const project = options.project === undefined ? undefined : await findProject(api, options.project);
      const { quotas } = await api.request('GET /quotas', { query: { project_id: project?.id } });
      show(context, options, quotas, () => tableOf(quotas));
    });
  const update = projectCommand('update', "change a project's quota, or that of a user or a sandbox key", {
    notes: '\nLimits that you omit do not change. The value "none" removes a limit.',
    examples: [
      'strata quotas update --max-storage 500GB',
      'strata quotas update --user ada --max-computes 5 --max-cu 2',
    ],
  })
    .addOption(new Option('--user <user>', 'name or ID of the user').conflicts(['key', 'project']))
    .addOption(new Option('--key <id>', 'ID of the sandbox key').argParser(wholeNumber(1)).conflicts('project'));
  withLimitOptions(update).action(async (options: SetOptions) => {
    const quotas = await change(context, options);
    show(context, options, quotas, () => tableOf(quotas));
  });
  return new Command('quotas')
    .description('show and limit the storage and computes of projects, users and sandbox keys')
    .addCommand(list, { isDefault: true })
    .addCommand(update)
    .addHelpText('after', '\nExample:\n  $ strata quotas update --key 3 --max-storage 5GB');
}

export function withLimitOptions(command: Command): Command {
  return command
    .option('--max-storage <size>', 'storage that all branches together may add, such as 5GB', orNone(sizeInBytes))
    .option('--max-logical-size <size>', "size of one branch's tables and indexes, such as 50GB", orNone(sizeInBytes))
    .option('--max-computes <count>', 'most computes that can be active at once', orNone(wholeNumber(0)))
    .option('--max-cu <size>', 'largest compute size in compute units, such as 0.5', orNone(computeUnits));
}

/** Returns undefined if no option sets a limit. */
export function limitsOf(options: LimitOptions): Partial<QuotaLimits> | undefined {
  const { maxStorage, maxLogicalSize, maxComputes, maxCu } = options;
  if ((maxStorage ?? maxLogicalSize ?? maxComputes ?? maxCu) === undefined) return undefined;
  return {
    ...{ storage_bytes: maxStorage, logical_size_bytes: maxLogicalSize },
    ...{ active_computes: maxComputes, compute_size_cu: maxCu },
  };
}

/** Resolves to the changed quota, or to none if it has no limit left. */
async function change(context: CliContext, options: SetOptions): Promise<readonly Quota[]> {
  const quota = limitsOf(options);
  if (quota === undefined) {
    throw new CliError('no limit was specified: add --max-storage, --max-logical-size, --max-computes or --max-cu', 2);
  }
  const { user, key } = options;
  if (user === undefined && key === undefined) {
    const { api, project } = await openProject(context, options);
    await api.request('PATCH /projects/:project', { project: project.id, body: { project: { settings: { quota } } } });
    const { quotas } = await api.request('GET /quotas', { query: { project_id: project.id } });
    return quotas.filter(({ holder }) => holder.type === 'project');
  }
  const { api } = openPlatform(context, options);
  const changed = await (user === undefined
    ? api.request('PATCH /api_keys/:key/quota', { key: String(key), body: { quota } })
    : api.request('PATCH /users/:user/quota', { user, body: { quota } }));
  return [changed.quota].filter(({ limits }) => QUOTA_FIELDS.some((field) => limits[field] > 0));
}

/** The API takes 0 for no limit. This rejects a typed 0, which could also mean that nothing is allowed. */
function orNone(parse: (text: string) => number): (text: string) => number {
  return (text) => {
    const value = text.toLowerCase() === 'none' ? undefined : parse(text);
    if (value === 0) throw new InvalidArgumentError('It must be above 0, or "none" for no limit.');
    return value ?? 0;
  };
}

function computeUnits(text: string): number {
  if (/^\d{1,2}(\.\d{1,3})?$/.test(text) && Number(text) % 0.25 === 0) return Number(text);
  throw new InvalidArgumentError('It must be a multiple of 0.25, and below 100.');
}

function tableOf(quotas: readonly Quota[]): string {
  if (quotas.length === 0) return 'there is no quota: set one with "strata quotas update"';
  return formatTable(
    ['HOLDER', ...QUOTA_FIELDS.map((field) => QUOTA_LIMITS[field].name.toUpperCase())],
    quotas.map((quota) => {
      const { type, id, name } = quota.holder;
      const holder = type === 'api_key' ? `key ${id} (${name})` : `${type} ${name}`;
      return [holder, ...QUOTA_FIELDS.map((field) => formatQuotaUse(quota, field))];
    }),
  );
}
