/**
 * API routes for the roles and databases of a branch. Each request first refreshes them from the cluster, because SQL
 * can change them too.
 */
import type { DatabaseChange, RoleChange } from '../catalog-changes.ts';
import type { Control } from '../../control.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import { remoteHostOf } from '../../routes/answers.ts';
import type { ApiScope } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';

export function registerCatalog({ serve, show, control }: ApiScope): void {
  const { catalog, catalogChanges } = control;
  const roleChanged = ({ role, password, operationIds }: RoleChange) => ({
    role: shapes.role(role, password),
    operations: show.operations(operationIds),
  });
  const databaseChanged = ({ database, operationIds }: DatabaseChange) => ({
    database: shapes.database(database),
    operations: show.operations(operationIds),
  });

  serve('GET /projects/:project/branches/:branch/roles', async ({ branch }) => ({
    roles: catalog.roles(await refreshedId(control, branch)).map((row) => shapes.role(row)),
  }));

  serve('POST /projects/:project/branches/:branch/roles', async ({ params, body }) =>
    roleChanged(await catalogChanges.createRole(params.project, params.branch, body.role)),
  );

  serve('GET /projects/:project/branches/:branch/roles/:role', async ({ params, branch }) => ({
    role: shapes.role(catalog.role(await refreshedId(control, branch), params.role)),
  }));

  serve('DELETE /projects/:project/branches/:branch/roles/:role', async ({ params }, reply) => {
    const deleted = await catalogChanges.deleteRole(params.project, params.branch, params.role);
    return deleted === undefined ? reply.code(204).send() : roleChanged(deleted);
  });

  serve('GET /projects/:project/branches/:branch/roles/:role/reveal_password', async ({ params, branch }) => ({
    password: control.knownPassword(await refreshedId(control, branch), params.role),
  }));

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
    await control.endpoints.catalogSync.refreshOrWake(control.branches.changeable(project, branch));
    // Build the connection string once before the password is reset, so that invalid arguments are rejected first.
    connection(undefined);
    const reset = await control.resetPassword(project, branch, role);
    return { ...roleChanged(reset), connection_uri: connection(reset.password) };
  });

  serve('GET /projects/:project/branches/:branch/databases', async ({ branch }) => ({
    databases: catalog.databases(await refreshedId(control, branch)).map(shapes.database),
  }));

  serve('POST /projects/:project/branches/:branch/databases', async ({ params, body }) =>
    databaseChanged(await catalogChanges.createDatabase(params.project, params.branch, body.database)),
  );

  serve('GET /projects/:project/branches/:branch/databases/:database', async ({ params, branch }) => ({
    database: shapes.database(catalog.database(await refreshedId(control, branch), params.database)),
  }));

  serve('PATCH /projects/:project/branches/:branch/databases/:database', async ({ params, body }) => {
    const { project, branch, database } = params;
    return databaseChanged(await catalogChanges.updateDatabase(project, branch, database, body.database));
  });

  serve('POST /projects/:project/branches/:branch/databases/:database/imported_grants', async ({ params, body }) => ({
    applied: await catalogChanges.applyGrants(params.project, params.branch, params.database, body.grants),
  }));

  serve('DELETE /projects/:project/branches/:branch/databases/:database', async ({ params }, reply) => {
    const deleted = await catalogChanges.deleteDatabase(params.project, params.branch, params.database);
    return deleted === undefined ? reply.code(204).send() : databaseChanged(deleted);
  });
}

/** Refreshes the control plane's copy of the branch's Postgres roles and databases, and returns the branch's ID. */
async function refreshedId(control: Control, branch: BranchRow): Promise<string> {
  await control.endpoints.catalogSync.refreshOrWake(branch);
  return branch.id;
}
