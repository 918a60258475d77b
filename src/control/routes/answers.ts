/** Request defaults and parts of responses that the routes of several features share. */
import type { ConnectionDetails } from '../../api/v2/endpoints.ts';
import type { PageQuery } from '../../api/v2/request-values.ts';
import { StrataError } from '../../base/errors.ts';
import type { Access } from '../access/access.ts';
import type { Control } from '../control.ts';
import * as shapes from './shapes.ts';
import type { EndpointRow, RoleRow } from '../metadata/metadata.ts';

/**
 * Returns the ID of the branch to use if a request names none. That is the project's default branch or, for a sandbox
 * key, the branch that the sandbox is based on.
 */
export function defaultBranchId({ branches }: Control, access: Access, projectId: string): string {
  return access.key.sandbox_branch_id ?? branches.defaultBranch(projectId).id;
}

export function pageOf(query: PageQuery, limits: { default: number; max: number }): { limit: number; cursor?: string } {
  const limit = query.limit === undefined ? limits.default : Number(query.limit);
  if (limit < 1 || limit > limits.max) {
    throw new StrataError('bad-request', `limit must be from 1 to ${limits.max}, not ${limit}`);
  }
  return { limit, ...(query.cursor === undefined ? {} : { cursor: query.cursor }) };
}

export function operationsOf(control: Control, ids: readonly string[]) {
  return control.operations.byIds(ids).map(shapes.operation);
}

export type PasswordOf = (role: RoleRow) => string | undefined;

export function rolesWithPasswords(control: Control, branchId: string, passwordOf: PasswordOf) {
  return control.catalog.roles(branchId).map((row) => shapes.role(row, passwordOf(row)));
}

/** Returns the connection details for each database whose login role has a known password. */
export function connectionDetails(
  control: Control,
  endpoint: EndpointRow,
  passwordOf: PasswordOf = (role) => control.catalog.password(role),
): ConnectionDetails[] {
  const { catalog, context } = control;
  const roles = new Map(catalog.roles(endpoint.branch_id).map((row) => [row.name, row]));
  return catalog.databases(endpoint.branch_id).flatMap((database) => {
    const owner = roles.get(database.login_role);
    const password = owner && passwordOf(owner);
    if (password === undefined) return [];
    return {
      connection_uri: control.connectionUri(endpoint, database.login_role, database.name, { passwordOf }),
      connection_parameters: {
        database: database.name,
        password,
        role: database.login_role,
        host: shapes.endpointHost(endpoint, false, context.config),
        pooler_host: shapes.endpointHost(endpoint, true, context.config),
      },
    };
  });
}
