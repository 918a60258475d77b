/** `strata branches upgrade`, and the code that it shares with `branches create --pg-version`. */
import { type Command, Option } from 'commander';
import type { Branch, UpgradeMethod, UpgradeReport } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { formatFields, quoteForShell } from '../../base/format.ts';
import { type Ask, confirm } from '../client/ask.ts';
import { withRisks } from '../client/consent.ts';
import {
  type CliContext,
  type CommonOptions,
  openProject,
  projectCommand,
  type ProjectOptions,
  type ProjectScope,
  show,
} from '../client/context.ts';
import { findBranch } from '../client/entities.ts';
import type { CommandHelp } from '../client/help.ts';
import { majorVersion } from '../client/numbers.ts';
import { withBackupName } from './restore-branch.ts';

interface UpgradeOptions extends ProjectOptions {
  readonly to: number;
  readonly pgBuild?: string;
  readonly upgradeMethod?: UpgradeMethod;
  readonly preserveUnderName?: string;
  readonly preview?: true;
  readonly yes?: true;
}

const HELP: CommandHelp = {
  notes: `
Open connections are closed, and new ones wait until the upgrade is done.
Connection strings, passwords and settings do not change. The previous state is
kept as a backup branch; to undo the upgrade, restore from that branch.

Replication slots are not kept, and subscriptions are disabled. To try the new
version first, create a branch with --pg-version.`,
  examples: ['strata branches upgrade main --to 18 --preview', 'strata branches upgrade main --to 18'],
};

export function upgradeCommand(context: CliContext, ask: () => Ask): Command {
  const command = projectCommand('upgrade', 'upgrade a branch in place to a later Postgres major version', HELP);
  return withBackupName(withRisks(command, 'accept_loss'))
    .argument('<branch>', 'name or ID of the branch')
    .requiredOption('--to <major>', 'Postgres major version to upgrade to', majorVersion)
    .option('--pg-build <build>', 'build of that version (default: one with the features of the present build)')
    .addOption(upgradeMethodOption())
    .option('--preview', 'show the method and the warnings, and change nothing')
    .option('-y, --yes', 'do not ask for confirmation of an upgrade by dump and restore')
    .action(async (wanted: string, options: UpgradeOptions) => {
      const scope = await openProject(context, options);
      const branch = await findBranch(scope.api, scope.project, wanted);
      const plan = await announceUpgrade(context, scope, branch, { ...options, isNewBranch: false });
      if (options.preview) {
        return show(context, options, { upgrade: plan }, () =>
          formatFields([['would upgrade', branch.name], ...upgradeFields(plan)]),
        );
      }
      if (plan.upgrade_method === 'dump' && !options.yes) {
        await confirm(`Upgrade branch ${branch.name}?`, [branch.name], ask(), 'upgraded');
      }
      reportStart(context, options, plan);
      const upgraded = await scope.api.request('POST /projects/:project/branches/:branch/upgrade', {
        ...branchParams(branch),
        body: {
          pg_version: options.to,
          pg_build: options.pgBuild,
          upgrade_method: plan.upgrade_method,
          preserve_under_name: options.preserveUnderName,
        },
      });
      const { name: backup } = upgraded.backup;
      show(context, options, upgraded, () =>
        formatFields([
          ['upgraded', branch.name],
          ...upgradeFields(upgraded.upgrade),
          ['previous state', `kept as branch ${backup}`],
          ['to undo', `strata branches restore ${quoteForShell(branch.name)} ${quoteForShell(backup)}`],
        ]),
      );
    });
}

export function upgradeMethodOption(): Option {
  return new Option('--upgrade-method <method>', 'how to upgrade (default: pg_upgrade where it is available)').choices([
    'pg_upgrade',
    'dump',
  ]);
}

/** Prints the warnings of an upgrade before it begins. */
export async function announceUpgrade(
  context: CliContext,
  { api }: Pick<ProjectScope, 'api'>,
  branch: Branch,
  {
    to,
    pgBuild,
    upgradeMethod,
    isNewBranch,
  }: Pick<UpgradeOptions, 'to' | 'pgBuild' | 'upgradeMethod'> & { readonly isNewBranch: boolean },
): Promise<UpgradeReport> {
  const { upgrade } = await api.request('GET /projects/:project/branches/:branch/upgrade', {
    ...branchParams(branch),
    query: { pg_version: to, pg_build: pgBuild, new_branch: isNewBranch, upgrade_method: upgradeMethod },
  });
  for (const warning of upgrade.warnings) context.printError(`warning: ${warning}`);
  return upgrade;
}

export function reportStart(context: CliContext, { output }: CommonOptions, plan: UpgradeReport): void {
  if (output === 'json') return;
  const download = plan.upgrade_method === 'pg_upgrade' ? '; the first upgrade may download pg_upgrade' : '';
  context.printError(`upgrading from Postgres ${plan.from_pg_version} to ${plan.pg_version}${download} …`);
}

export function upgradeFields(upgrade: UpgradeReport): (readonly [string, string])[] {
  const method = upgrade.upgrade_method === 'dump' ? 'dump and restore' : 'pg_upgrade';
  return [
    ['Postgres', `${upgrade.from_pg_version} to ${upgrade.pg_version}, with ${method}`],
    ...upgrade.notes.map((note) => ['note', note] as const),
  ];
}
