/** `strata branches create --masked` and `strata branches refresh`. */
import type { Command } from 'commander';
import { risksOf } from '../../api/access/risks.ts';
import { lookUpBranch } from '../../api/client/lookup.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatFields, quoteForShell } from '../../base/format.ts';
import { ignoredYesOption, withRisks } from '../client/consent.ts';
import {
  type CliContext,
  openProject,
  projectCommand,
  type ProjectOptions,
  type ProjectScope,
  show,
} from '../client/context.ts';
import { findBranch } from '../client/entities.ts';
import type { CommandHelp } from '../client/help.ts';
import { adviceOn, checkRules, describeMasking, listMasked, printable, readRules, runFields } from './masking.ts';

export interface MaskedCreation extends ProjectOptions {
  readonly name?: string | undefined;
  /** The path of the rules file. */
  readonly masked: string;
  readonly refreshEvery?: number | undefined;
  readonly endpoint: boolean;
  readonly expiresAt: string | undefined;
}

interface RefreshOptions extends ProjectOptions {
  readonly rules?: string;
  readonly full?: true;
  readonly rereadReference?: true;
}

const REFRESH_HELP: CommandHelp = {
  notes: `
Applies the rows and the schema that changed in the source since the last
refresh. Child branches do not change until you reset them. If the source has a
column without a rule, nothing is applied: add the rule, and pass --rules.`,
  examples: ['strata branches refresh safe', 'strata branches refresh safe --rules masks.yaml'],
};

export async function createMasked(
  context: CliContext,
  { api, project }: ProjectScope,
  source: Branch,
  options: MaskedCreation,
): Promise<void> {
  const file = await readRules(context, options.masked);
  const named = { ...branchParams(source), name: source.name };
  // Only the platform knows the secret of the copy, so it makes the trial on a sample.
  await checkRules(api, named, file);
  const creation = api.request('POST /projects/:project/masked_branches', {
    project: project.id,
    body: {
      branch: { name: options.name, parent_id: source.id, expires_at: options.expiresAt },
      rules: file.document,
      refresh_interval_seconds: options.refreshEvery === undefined ? null : options.refreshEvery / 1000,
      endpoints: options.endpoint ? [{ type: 'read_only' }] : [],
    },
  });
  const created = await creation.catch(async (error: unknown) => {
    // A check reports the same problems with their lines, unless they depend on the secret.
    const isOfTrial = error instanceof CliError && error.message.includes(' fails on a sample');
    if (!isOfTrial) throw error;
    await checkRules(api, named, file, { onSampled: () => {} });
    throw new CliError(printable(error.message), 1, { cause: error, code: 'CONFLICT' });
  });
  const { branch, masking, run, endpoints } = created;
  const restrict = `run "strata branches restrict ${quoteForShell(source.name)}"`;
  const isOpen = (await lookUpBranch(api, source.project_id, source.id))?.restricted !== true;
  show(context, options, created, () =>
    formatFields([
      ['branch', `${branch.name} (masked)`],
      ['id', branch.id],
      ['source', `${source.name} at ${masking.source_lsn}`],
      ...runFields(run),
      ['state', describeMasking(masking, context.now())],
      ['endpoint', endpoints[0] === undefined ? '-' : `${endpoints[0].id} (read-only)`],
      ...(isOpen ? [['warning', `developers can read the source: ${restrict}`] as const] : []),
      ['next', `strata branches create NAME --parent ${quoteForShell(branch.name)}`],
    ]),
  );
}

export function refreshCommand(context: CliContext): Command {
  const command = projectCommand('refresh', 'bring a masked branch up to date with its source', REFRESH_HELP);
  return withRisks(command, 'accept_exposed', 'accept_replaced')
    .argument('<branch>', 'name or ID of the masked branch')
    .option('--rules <file>', 'use these rules from now on; a change other than to "keep" causes a full copy')
    .option('--full', 'copy everything again, instead of applying the changes')
    .option('--reread-reference', 'read the reference of the rules again, after it got new migrations or seeds')
    .addOption(ignoredYesOption())
    .action(async (wanted: string, options: RefreshOptions) => {
      const file = options.rules === undefined ? undefined : await readRules(context, options.rules);
      const { api, project } = await openProject(context, options);
      const [branch, masked] = await Promise.all([findBranch(api, project, wanted), listMasked(api, project)]);
      const before = masked.find((each) => each.branch_id === branch.id);
      const source = await lookUpBranch(api, project.id, before?.source_branch_id);
      if (file !== undefined && source !== undefined) {
        await checkRules(api, { ...branchParams(source), name: source.name }, file, {
          isIgnored: ({ kind }) => kind === 'unknown',
        });
      }
      const body = {
        rules: file?.document,
        full: options.full,
        reread_reference: options.rereadReference,
      };
      const refreshed = await api
        .request('POST /projects/:project/branches/:branch/refresh', { ...branchParams(branch), body })
        .catch((error: unknown) => {
          if (!(error instanceof CliError) || before === undefined || risksOf(error) !== undefined) throw error;
          throw new CliError(printable(`${error.message}${adviceOn(before, error.message)}`), 1, { cause: error });
        });
      const { masking, run } = refreshed;
      const purge = `if an earlier rule exposed data, run "strata masks purge ${quoteForShell(branch.name)}"`;
      show(context, options, refreshed, () =>
        formatFields([
          ['branch', `${branch.name} (masked)`],
          ['source', `${masking.source_branch_name} at ${masking.source_lsn}`],
          ...runFields(run),
          ...(file !== undefined && run.method === 'copy' ? [['next', purge] as const] : []),
        ]),
      );
    });
}
