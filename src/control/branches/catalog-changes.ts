/**
 * Creates, changes and deletes roles and databases for the API. Each change runs at once as SQL in the branch's
 * Postgres, which validates it. The result is then read back into the metadata (catalog.ts). Roles and databases that
 * belong to Postgres or Strata cannot be created or changed.
 */
import type { CatalogChange } from '../../api/control.ts';
import type { ImportedGrant } from '../../api/v2/imports.ts';
import { StrataError } from '../../base/errors.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { type ListedDatabase, prepareRole } from '../endpoints/catalog.ts';
import { assertDatabaseName, assertRoleName, isClusterDatabase, isReservedRole } from '../core/identifiers.ts';
import { currentLayout, servingShards } from '../metadata/shard-layouts.ts';
import type { BranchRow, RoleRow } from '../metadata/metadata.ts';
import { clusterVersionObstacle } from '../metadata/settings.ts';
import type { BranchParts } from './branch-parts.ts';
import { changeOnAllShards, concernsAllShards, rejectShardedDatabase } from './shard-catalogs.ts';

const GRANTS_CLUSTER_VERSION = 10;

export interface RoleChange {
  readonly role: RoleRow;
  /** The role's password. Present only in the response to the request that creates or resets it. */
  readonly password?: string;
  readonly operationIds: readonly string[];
}

export interface DatabaseChange {
  readonly database: ListedDatabase;
  readonly operationIds: readonly string[];
}

export class CatalogChanges {
  readonly #parts: BranchParts;

  constructor(parts: BranchParts) {
    this.#parts = parts;
  }

  /** Creates a role with the privileges of a project owner. The role gets a random password unless it cannot log in. */
  async createRole(
    projectId: string,
    branchId: string,
    { name, no_login: cannotLogIn = false }: { readonly name: string; readonly no_login?: boolean },
  ): Promise<RoleChange> {
    assertRoleName(name);
    const branch = this.#parts.branches.changeable(projectId, branchId);
    if (cannotLogIn) {
      const role = { name, scramVerifier: '', cannotLogIn } as const;
      const operationId = await this.#change(branch, { kind: 'create-role', role });
      return { role: this.#parts.catalog.role(branchId, name), operationIds: [operationId] };
    }
    const made = await prepareRole(name);
    this.#parts.catalog.keepPassword(branch, made);
    try {
      const role = { name, scramVerifier: made.verifier };
      const operationId = await this.#change(branch, { kind: 'create-role', role });
      return { role: this.#parts.catalog.role(branchId, name), password: made.password, operationIds: [operationId] };
    } catch (error) {
      // Discard the stored password only for errors that prove that the role was not created. After any other error,
      // the role may exist with this password.
      if (error instanceof StrataError && ['conflict', 'locked'].includes(error.code))
        this.#parts.catalog.forgetPassword(branch, made);
      throw error;
    }
  }

  /** Drops a role. Returns undefined if it does not exist. */
  async deleteRole(projectId: string, branchId: string, name: string): Promise<RoleChange | undefined> {
    const branch = await this.#refreshCatalog(projectId, branchId);
    const role = this.#parts.catalog.roles(branchId).find((each) => each.name === name);
    if (role === undefined) {
      if (isReservedRole(name)) throw belongsToPlatform('role', name);
      return undefined;
    }
    const operationId = await unlessGone(this.#change(branch, { kind: 'drop-role', name }));
    return operationId === undefined ? undefined : { role, operationIds: [operationId] };
  }

  async createDatabase(
    projectId: string,
    branchId: string,
    { name, owner_name: ownerName }: { readonly name: string; readonly owner_name: string },
  ): Promise<DatabaseChange> {
    assertDatabaseName(name);
    const branch = await this.#refreshCatalog(projectId, branchId);
    const owner = this.#parts.catalog.role(branchId, ownerName);
    const change = { kind: 'create-database', name, ownerName: owner.name } as const;
    const operationId = await this.#change(branch, change);
    return { database: this.#parts.catalog.database(branchId, name), operationIds: [operationId] };
  }

  /** Renames a database, changes its owner, or both. */
  async updateDatabase(
    projectId: string,
    branchId: string,
    name: string,
    asked: { readonly name?: string; readonly owner_name?: string },
  ): Promise<DatabaseChange> {
    const branch = await this.#refreshCatalog(projectId, branchId);
    if (isClusterDatabase(name)) throw belongsToPlatform('database', name);
    const database = this.#parts.catalog.database(branchId, name);
    const newName = asked.name === name ? undefined : asked.name;
    if (newName !== undefined) assertDatabaseName(newName);
    const ownerName = asked.owner_name && this.#parts.catalog.role(branchId, asked.owner_name).name;
    if (newName === undefined && ownerName === undefined) return { database, operationIds: [] };
    const change = { kind: 'change-database', name, newName, ownerName } as const;
    const operationId = await this.#change(branch, change, () => {
      if (newName !== undefined) this.#parts.catalog.renameDatabase(database.id, newName);
    });
    return { database: this.#parts.catalog.database(branchId, newName ?? name), operationIds: [operationId] };
  }

  /** Drops a database. Returns undefined if it does not exist. */
  async deleteDatabase(projectId: string, branchId: string, name: string): Promise<DatabaseChange | undefined> {
    const branch = await this.#refreshCatalog(projectId, branchId);
    if (isClusterDatabase(name)) throw belongsToPlatform('database', name);
    const database = this.#parts.catalog.databases(branchId).find((each) => each.name === name);
    if (database === undefined) return undefined;
    const operationId = await unlessGone(this.#change(branch, { kind: 'drop-database', name }));
    return operationId === undefined ? undefined : { database, operationIds: [operationId] };
  }

  /** Applies the grants of an import that need Strata's role. Resolves to whether each was applied in full. */
  async applyGrants(projectId: string, branchId: string, database: string, grants: readonly ImportedGrant[]) {
    const { metadata, computeAdmin } = this.#parts.context;
    const branch = await this.#refreshCatalog(projectId, branchId);
    if (isClusterDatabase(database)) throw belongsToPlatform('database', database);
    this.#parts.catalog.database(branchId, database);
    const obstacle = clusterVersionObstacle(metadata, GRANTS_CLUSTER_VERSION);
    if (obstacle !== undefined) {
      throw new StrataError('conflict', `cannot restore privileges in branch ${branch.name}, because ${obstacle}`);
    }
    return this.#parts.endpoints.lifecycle.withAwakeCompute(branch, ({ id }) =>
      computeAdmin.applyGrants(id, database, grants),
    );
  }

  async #refreshCatalog(projectId: string, branchId: string): Promise<BranchRow> {
    const branch = this.#parts.branches.changeable(projectId, branchId);
    await this.#parts.endpoints.catalogSync.refreshOrFail(branch);
    return branch;
  }

  /**
   * Applies a change to a role or database. First checks again that the branch may be changed, because a restore may
   * have started since the request arrived.
   */
  #change({ project_id: projectId, id }: BranchRow, change: CatalogChange, also?: () => void): Promise<string> {
    const { metadata, computeAdmin } = this.#parts.context;
    const { catalogSync } = this.#parts.endpoints;
    const { shardLocks } = this.#parts.branches;
    const apply = async (): Promise<string> => {
      const home = this.#parts.branches.changeable(projectId, id);
      requireAllowed(metadata, home, 'change_catalog');
      const [layout, others] = [currentLayout(metadata, home), servingShards(metadata, home)];
      if (layout !== undefined) rejectShardedDatabase(home, layout, change);
      const run = (homeId: string) =>
        others.length > 0 && concernsAllShards(layout!, change)
          ? changeOnAllShards(this.#parts.context, this.#parts.endpoints, { homeId, others }, change)
          : computeAdmin.changeCatalog(homeId, change);
      return catalogSync.changeCatalog(home, run, also);
    };
    const isSharded =
      shardLocks.hasOperation(id) || currentLayout(metadata, this.#parts.branches.changeable(projectId, id));
    return isSharded ? shardLocks.holdingLayout(id, apply) : apply();
  }
}

function belongsToPlatform(what: string, name: string): StrataError {
  return new StrataError(
    'forbidden',
    `${what} ${JSON.stringify(name)} cannot be changed or deleted: the platform requires it`,
  );
}

/**
 * Awaits a change to a role or database, and returns its operation ID. Returns undefined if the change fails with
 * `not-found`, which happens if a SQL client has already dropped the role or database.
 */
async function unlessGone(operationId: Promise<string>): Promise<string | undefined> {
  try {
    return await operationId;
  } catch (error) {
    if (error instanceof StrataError && error.code === 'not-found') return undefined;
    throw error;
  }
}
