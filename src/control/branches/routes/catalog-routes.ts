/**
 * API routes for the roles and databases of a branch. Each request first refreshes them from the cluster, because SQL
 * can change them too. Roles and databases that belong to Postgres or Strata cannot be created or changed.
 */
import { StrataError } from '../../../base/errors.ts';
import { changeCatalog, createRole, resetPassword } from '../catalog-changes.ts';
import { providePassword } from '../new-passwords.ts';
import { separatePasswords } from '../shared-passwords.ts';
import { assertDatabaseName, assertRoleName, isClusterDatabase, isReservedRole } from '../../core/identifiers.ts';
import type { ListedDatabase } from '../../endpoints/catalog.ts';
import type { BranchRow, RoleRow } from '../../metadata/metadata.ts';
import { remoteHostOf } from '../../routes/answers.ts';
import type { ApiScope } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';

export function registerCatalog({ serve, show, control }: ApiScope): void {
  const { catalog, branches, endpoints, context } = control;
  const roleChanged = (role: RoleRow, operationId: string, password?: string) => ({
    role: shapes.role(role, password),
    operations: show.operations([operationId]),
  });
  const databaseChanged = (database: ListedDatabase, operationIds: readonly string[]) => ({
    database: shapes.database(database),
    operations: show.operations(operationIds),
  });
  /** Refreshes the control plane's copy of the branch's Postgres roles and databases, and returns the branch's ID. */
  const refreshedId = async (branch: BranchRow): Promise<string> => {
    await endpoints.catalogSync.refreshOrWake(branch);
    return branch.id;
  };
  /** Returns the branch for a change. Unlike a read, a change fails if the refresh does. */
  const branchToChange = async (params: { project: string; branch: string; database?: string }) => {
    const branch = branches.changeable(params.project, params.branch);
    await endpoints.catalogSync.refreshOrFail(branch);
    const { database } = params;
    if (database !== undefined && isClusterDatabase(database)) throw belongsToPlatform('database', database);
    return branch;
  };

  serve('GET /projects/:project/branches/:branch/roles', async ({ branch }) => ({
    roles: catalog.roles(await refreshedId(branch)).map((row) => shapes.role(row)),
  }));

  serve('POST /projects/:project/branches/:branch/roles', async ({ params, body: { role } }) => {
    assertRoleName(role.name);
    const branch = branches.changeable(params.project, params.branch);
    const { operationId, password } = await createRole(control, branch, role);
    return roleChanged(catalog.role(branch.id, role.name), operationId, password);
  });

  serve('GET /projects/:project/branches/:branch/roles/:role', async ({ params, branch }) => ({
    role: shapes.role(catalog.role(await refreshedId(branch), params.role)),
  }));

  serve('DELETE /projects/:project/branches/:branch/roles/:role', async ({ params }, reply) => {
    const { role: name } = params;
    const branch = await branchToChange(params);
    const role = catalog.roles(branch.id).find((each) => each.name === name);
    if (role === undefined && isReservedRole(name)) throw belongsToPlatform('role', name);
    if (role === undefined) return reply.code(204).send();
    const operationId = await unlessGone(changeCatalog(control, branch, { kind: 'drop-role', name }));
    return operationId === undefined ? reply.code(204).send() : roleChanged(role, operationId);
  });

  serve(
    'GET /projects/:project/branches/:branch/roles/:role/reveal_password',
    async ({ params, branch, query, access }) => {
      if (query.shared !== 'true' && control.personalLogins.holderOf(access, branch) !== undefined) {
        throw new StrataError(
          'conflict',
          `the password of role ${JSON.stringify(params.role)} on branch ${branch.name} would outlast your access: ` +
            'get a personal login from connection_uri, or add shared=true if the password is for an application',
        );
      }
      await endpoints.catalogSync.refreshOrWake(branch);
      await providePassword(control, branch, params.role);
      return { password: control.knownPassword(branch.id, params.role) };
    },
  );

  // An extension to Neon's API: with `database_name`, the response includes the connection string. For a project that
  // stores no passwords, no other route can provide it.
  serve('POST /projects/:project/branches/:branch/roles/:role/reset_password', async (request) => {
    const { project, branch, role } = request.params;
    const { database_name: database } = request.query;
    const connection = (password: string | undefined) => {
      if (database === undefined) return undefined;
      const options = { remoteHost: remoteHostOf(request), passwordOf: () => password };
      return control.connectionUri(control.endpointFor(project, branch), role, database, options);
    };
    const home = branches.changeable(project, branch);
    await endpoints.catalogSync.refreshOrWake(home);
    // Build the connection string once before the password is reset, so that invalid arguments are rejected first.
    connection(undefined);
    const { role: row, operationId, password } = await resetPassword(control, home, role);
    return { ...roleChanged(row, operationId, password), connection_uri: connection(password) };
  });

  serve('POST /separate_passwords', () => separatePasswords(control));

  serve('GET /projects/:project/branches/:branch/databases', async ({ branch }) => ({
    databases: catalog.databases(await refreshedId(branch)).map(shapes.database),
  }));

  serve('POST /projects/:project/branches/:branch/databases', async ({ params, body }) => {
    const { name, owner_name: ownerName } = body.database;
    assertDatabaseName(name);
    const branch = await branchToChange(params);
    const owner = catalog.role(branch.id, ownerName);
    const operationId = await changeCatalog(control, branch, { kind: 'create-database', name, ownerName: owner.name });
    return databaseChanged(catalog.database(branch.id, name), [operationId]);
  });

  serve('GET /projects/:project/branches/:branch/databases/:database', async ({ params, branch }) => ({
    database: shapes.database(catalog.database(await refreshedId(branch), params.database)),
  }));

  // Renames a database, changes its owner, or both.
  serve('PATCH /projects/:project/branches/:branch/databases/:database', async ({ params, body }) => {
    const { database: name } = params;
    const branch = await branchToChange(params);
    const database = catalog.database(branch.id, name);
    const newName = body.database.name === name ? undefined : body.database.name;
    if (newName !== undefined) assertDatabaseName(newName);
    const { owner_name: ownerName } = body.database;
    if (ownerName !== undefined) catalog.role(branch.id, ownerName);
    if (newName === undefined && ownerName === undefined) return databaseChanged(database, []);
    const change = { kind: 'change-database', name, newName, ownerName } as const;
    const operationId = await changeCatalog(control, branch, change, () => {
      if (newName !== undefined) catalog.renameDatabase(database.id, newName);
    });
    return databaseChanged(catalog.database(branch.id, newName ?? name), [operationId]);
  });

  // Applies the grants of an import that need Strata's role, and reports whether each was applied in full.
  serve('POST /projects/:project/branches/:branch/databases/:database/imported_grants', async ({ params, body }) => {
    const branch = await branchToChange(params);
    const { name } = catalog.database(branch.id, params.database);
    const applied = await endpoints.lifecycle.withAwakeCompute(branch, ({ id }) =>
      context.computeAdmin.applyGrants(id, name, body.grants),
    );
    return { applied };
  });

  serve('DELETE /projects/:project/branches/:branch/databases/:database', async ({ params }, reply) => {
    const { database: name } = params;
    const branch = await branchToChange(params);
    const database = catalog.databases(branch.id).find((each) => each.name === name);
    if (database === undefined) return reply.code(204).send();
    const operationId = await unlessGone(changeCatalog(control, branch, { kind: 'drop-database', name }));
    return operationId === undefined ? reply.code(204).send() : databaseChanged(database, [operationId]);
  });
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
