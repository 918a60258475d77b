/**
 * Creates, changes and deletes roles and databases for the API. Each change runs at once as SQL in the branch's
 * Postgres, which validates it. The result is then read back into the metadata (catalog.ts).
 */
import type { CatalogChange } from '../../api/control.ts';
import { StrataError } from '../../base/errors.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { requireCaller } from '../core/caller.ts';
import { prepareRole } from '../endpoints/catalog.ts';
import { currentLayout, servingShards } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { BranchParts } from './branch-parts.ts';
import { changeOnAllShards, concernsAllShards, rejectShardedDatabase } from './shard-catalogs.ts';

/** Creates a role with the privileges of a project owner. The role gets a random password unless it cannot log in. */
export async function createRole(
  parts: BranchParts,
  branch: BranchRow,
  { name, no_login: cannotLogIn = false }: { readonly name: string; readonly no_login?: boolean },
): Promise<{ readonly operationId: string; readonly password?: string }> {
  if (cannotLogIn) {
    const role = { name, scramVerifier: '', cannotLogIn } as const;
    return { operationId: await changeCatalog(parts, branch, { kind: 'create-role', role }) };
  }
  const made = await prepareRole(name);
  parts.catalog.keepPassword(branch, made);
  try {
    const role = { name, scramVerifier: made.verifier };
    return { operationId: await changeCatalog(parts, branch, { kind: 'create-role', role }), password: made.password };
  } catch (error) {
    // Discard the stored password only for errors that prove that the role was not created. After any other error,
    // the role may exist with this password.
    if (error instanceof StrataError && ['conflict', 'locked'].includes(error.code))
      parts.catalog.forgetPassword(branch, made);
    throw error;
  }
}

/** Gives the role a new random password. A running compute accepts it once the returned operation has finished. */
export async function resetPassword(parts: BranchParts, { project_id: projectId, id }: BranchRow, name: string) {
  const { context, catalog, branches, endpoints } = parts;
  const { metadata, operations } = context;
  catalog.loginRole(id, name);
  const renewed = await prepareRole(name);
  const { branch, operationId } = metadata.transaction(() => {
    requireCaller();
    const row = branches.changeable(projectId, id);
    catalog.role(id, name);
    catalog.setPassword(row, renewed);
    return { branch: row, operationId: operations.begin('apply_config', { projectId, branchId: id }) };
  });
  operations.inBackground(`password change of role ${name}`, endpoints.catalogSync.applyCatalog(branch, operationId));
  return { role: catalog.role(id, name), password: renewed.password, operationId };
}

/**
 * Applies a change to a role or database, and resolves to its operation ID. First checks again that the branch may be
 * changed, because a restore may have started since the request arrived.
 */
export function changeCatalog(
  { context, branches, endpoints }: BranchParts,
  { project_id: projectId, id }: BranchRow,
  change: CatalogChange,
  also?: () => void,
): Promise<string> {
  const { metadata, computeAdmin } = context;
  const { locks } = context.operations;
  const apply = async (): Promise<string> => {
    const home = branches.changeable(projectId, id);
    requireAllowed(metadata, home, 'change_catalog');
    const [layout, others] = [currentLayout(metadata, home), servingShards(metadata, home)];
    if (layout !== undefined) rejectShardedDatabase(home, layout, change);
    const run = async (homeId: string) => {
      requireCaller();
      return others.length > 0 && concernsAllShards(layout!, change)
        ? changeOnAllShards(context, endpoints, { homeId, others }, change)
        : computeAdmin.changeCatalog(homeId, change);
    };
    return endpoints.catalogSync.changeCatalog(home, run, also);
  };
  const isSharded = locks.has('reshard', id) || currentLayout(metadata, branches.changeable(projectId, id));
  return isSharded ? locks.hold('layout', { branchId: id }, apply) : apply();
}
