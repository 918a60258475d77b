/**
 * Chooses the method of a major upgrade, rejects conditions that would make it fail, and warns about what it does not
 * preserve.
 */
import type { ComputeAdmin, UpgradeInventory } from '../../api/agent.ts';
import { describeMissingBuild, installCommandOf, type PackageBuild } from '../../api/settings/extensions.ts';
import type { UpgradeMethod } from '../../api/v2/branches.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import type { ControlContext } from '../core/context.ts';
import { preloadLibrariesOf } from '../endpoints/compute-specs.ts';
import { refusePgVersion } from '../projects/projects.ts';
import { clusterVersionObstacle } from '../metadata/settings.ts';
import { hasShardHistory } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { BuildChange } from './build-differences.ts';

const NAMES_MAX = 10;

export interface Upgrade extends BuildChange {
  /** The branch to upgrade in place, or the parent of the new branch. */
  readonly branch: BranchRow;
  readonly from: number;
  readonly to: number;
  readonly method: UpgradeMethod;
}

export function rejection(
  { branch, from, to, toBuild, isAskedFor }: Omit<Upgrade, 'method'>,
  reason: string,
  code: 'conflict' | 'bad-request' = 'conflict',
): StrataError {
  const isBuildChange = from === to && isAskedFor;
  const action = isBuildChange
    ? `move branch ${branch.name} to the build ${toBuild}`
    : `upgrade branch ${branch.name} to Postgres ${to}`;
  return new StrataError(code, `cannot ${action}: ${reason}`);
}

/** Chooses between pg_upgrade and dump and restore, from the metadata alone. */
export function chooseMethod(
  { metadata, storage, config }: ControlContext,
  asked: Omit<Upgrade, 'method'>,
  method: UpgradeMethod | undefined,
): Upgrade {
  const { branch, from, to } = asked;
  if (to === from && !asked.isAskedFor) throw rejection(asked, 'it already has that version', 'bad-request');
  if (method !== undefined && (method === 'reindex') !== (to === from)) {
    throw rejection(asked, `the method "${method}" does not apply to that; omit the method`, 'bad-request');
  }
  if (to < from) {
    const nextStep = 'to undo an upgrade, restore the branch from its backup branch';
    throw rejection(asked, `it has Postgres ${from}, and a downgrade is not supported; ${nextStep}`, 'bad-request');
  }
  refusePgVersion({ config }, to);
  requireAllowed(metadata, branch, 'upgrade_copy');
  if (to === from) return { ...asked, method: 'reindex' };
  // A major upgrade of a formerly sharded branch needs dump and restore: the new timeline must not inherit history in
  // which other shards had some of the rows.
  const hadShards = hasShardHistory(metadata, branch.timeline_id);
  const hasPgUpgrade = !hadShards && storage.upgrades?.supports(from, to) === true;
  if (method === 'pg_upgrade' && !hasPgUpgrade) {
    const reason = hadShards ? 'its history has shards' : 'this platform has no pg_upgrade for that version';
    throw rejection(asked, `${reason}; use the method "dump"`);
  }
  return { ...asked, method: method ?? (hasPgUpgrade ? 'pg_upgrade' : 'dump') };
}

/** Throws a single error that lists all obstacles to the upgrade. */
export async function rejectObstacles(
  { metadata, computeAdmin, config }: ControlContext,
  upgrade: Upgrade,
  inventory: UpgradeInventory,
): Promise<void> {
  const { branch, from, to, fromBuild, toBuild } = upgrade;
  const libraries = await computeAdmin.preloadLibraries(to, toBuild);
  const { preloadLibraries = [] } = preloadLibrariesOf(metadata.byId('projects', branch.project_id)!);
  const missingExtensions = async (pgVersion: number, pgBuild: string | null): Promise<string[]> => {
    const available = await computeAdmin.extensions(pgVersion, pgBuild);
    const byAdvice = Map.groupBy(
      inventory.extensions.filter(({ name }) => !available.some((each) => each.name === name)),
      ({ name }) => adviceForMissing(name, pgVersion, pgBuild, config.extensionBuilds),
    );
    return [...byAdvice].flatMap(([advice, missing]) =>
      naming(
        missing.map(({ name, database }) => `${name} in database ${database}`),
        (names) => `Postgres ${pgVersion} lacks extensions (${names}): ${advice}`,
      ),
    );
  };
  const missingLibraries = preloadLibraries.filter((name) => !libraries.some((each) => each.name === name));
  const tooOld = clusterVersionObstacle(metadata);
  const obstacles = [
    ...naming(
      tooOld === undefined ? [] : inventory.unloggedTables,
      (names) => `it would lose the rows of unlogged tables (${names}), because ${tooOld}`,
    ),
    // Check that the old Postgres version has the extensions too, because it needs them to dump the schema.
    ...(from === to ? [] : await missingExtensions(from, fromBuild)),
    ...(await missingExtensions(to, toBuild)),
    ...naming(
      missingLibraries,
      (names) =>
        `Postgres ${to} lacks preloaded libraries (${names}): remove them with "strata projects update --preload"`,
    ),
    ...naming(
      await rejectedSettings(computeAdmin, upgrade, inventory),
      (names) => `Postgres ${to} rejects settings (${names}): RESET them with ALTER ROLE or ALTER DATABASE`,
    ),
    ...naming(
      inventory.preparedTransactions,
      (names) => `it has prepared transactions (${names}): run COMMIT PREPARED or ROLLBACK PREPARED`,
    ),
    ...naming(
      inventory.closedDatabases,
      (names) => `it has databases that accept no connections (${names}): set ALLOW_CONNECTIONS, or drop them`,
    ),
  ];
  if (obstacles.length > 0) throw rejection(upgrade, obstacles.join('; '));
}

/**
 * Finds the settings of roles and databases that the new Postgres version rejects. A setting is reported only if the
 * old version accepts it. If both versions reject a value, it may still be valid, because some values can be checked
 * only inside a session. The trial upgrade tests those.
 */
async function rejectedSettings(
  computeAdmin: ComputeAdmin,
  { from, to, fromBuild, toBuild, isStranded }: Upgrade,
  { settings }: UpgradeInventory,
): Promise<string[]> {
  const rejected: string[] = [];
  for (const { name, value, holders } of settings) {
    const accepts = (pgVersion: number, pgBuild: string | null): Promise<boolean> =>
      computeAdmin.checkSettings(pgVersion, { [name]: value }, pgBuild).then(
        () => true,
        (error: unknown) => (toStrataError(error).code === 'bad-request' ? false : Promise.reject(error)),
      );
    if (!(await accepts(to, toBuild)) && !isStranded && (await accepts(from, fromBuild)))
      rejected.push(...holders.map((each) => `${name} of ${each}`));
  }
  return rejected;
}

function adviceForMissing(
  extension: string,
  pgVersion: number,
  pgBuild: string | null,
  builds: readonly PackageBuild[],
): string {
  const target = `--pg-version ${pgVersion}${pgBuild === null ? '' : ` --pg-build ${pgBuild}`}`;
  const drop = 'drop them, or use your own Postgres build (--pg-bin-dir)';
  const name = builds.find((build) => `${extension}_`.startsWith(`${build.name}_`))?.name;
  if (name === undefined) return `compile them with "strata extensions install DIRECTORY ${target}", ${drop}`;
  const missing = describeMissingBuild(name, pgVersion, builds);
  return missing === undefined
    ? `run "${installCommandOf(name, pgVersion)}"`
    : `${missing}, so choose another version, ${drop}`;
}

/**
 * Returns the warnings for a major upgrade. `inventory` describes the cluster to upgrade, and is used to warn about
 * what the upgrade loses. It is absent for an upgrade into a new branch, because the original branch stays intact.
 */
export function warningsOf(upgrade: Upgrade, inventory?: UpgradeInventory): string[] {
  const { method } = upgrade;
  const dump = 'the upgrade uses dump and restore, which copies all data and takes longer than pg_upgrade';
  if (inventory === undefined) return method === 'dump' ? [dump] : [];
  const pause = method === 'dump' ? [`${dump}; the branch is unavailable meanwhile`] : [];
  return [...upgrade.buildWarnings, ...pause, ...lossesOf(upgrade, inventory)];
}

/** Returns the warnings about what an upgrade in place loses, which its request must accept. */
export function lossesOf(upgrade: Upgrade, inventory: UpgradeInventory): string[] {
  return [
    ...naming(
      upgrade.isStranded ? inventory.unloggedTables : [],
      (names) => `unlogged tables (${names}) are empty afterwards, unless the branch's last stop has stored them`,
    ),
    ...naming(
      inventory.logicalSlots,
      (names) => `replication slots are not kept (${names}); their subscribers must synchronize again`,
    ),
    ...naming(
      inventory.enabledSubscriptions,
      (names) =>
        `subscriptions are disabled, and may lose their position (${names}); synchronize them again afterwards`,
    ),
    ...roleWarningsOf(upgrade, inventory),
  ];
}

/**
 * Returns warnings about role privileges that Postgres 16 and later cannot express
 * (compute/admin/role-administration.ts).
 */
export function roleWarningsOf({ from, to }: Upgrade, inventory: UpgradeInventory): string[] {
  if (from >= 16 || from === to) return [];
  return [
    ...naming(
      inventory.membersOfOwners,
      (names) =>
        `an owner can no longer alter, drop or revoke the roles that are its members (${names}); ` +
        'to keep control of them, revoke these memberships before the upgrade',
    ),
    ...naming(
      inventory.otherRoleManagers,
      (names) =>
        `roles that are not project owners (${names}) can no longer revoke existing memberships, ` +
        'and need ADMIN on each role that they manage; an owner can revoke the memberships and grant ADMIN',
    ),
  ];
}

function naming(names: readonly string[], sentence: (names: string) => string): string[] {
  const more = names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : '';
  return names.length === 0 ? [] : [sentence(names.slice(0, NAMES_MAX).join(', ') + more)];
}
