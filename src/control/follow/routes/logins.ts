/** Sets the passwords of a followed source's roles at the cutover. The logical method cannot read them. */
import type { Login } from '../../../api/v2/follow/follows.ts';
import { StrataError } from '../../../base/errors.ts';
import type { Control } from '../../control.ts';
import { DEFAULT_ROLE_NAME, isReservedRole } from '../../core/identifiers.ts';
import { type NewRole, prepareRole } from '../../endpoints/catalog.ts';
import type { BranchRow, RoleRow } from '../../metadata/metadata.ts';
import { targetDatabase } from '../follow-run.ts';
import { loadSourceCode } from '../source-code.ts';

/**
 * Checks the operator's passwords and computes the verifiers, while the application still runs. Call `store` in the
 * transaction that ends following, so that no crash loses those passwords. Call `finish` afterwards: it sets the other
 * passwords, and returns the login roles' connection strings, with the known passwords.
 */
export async function prepareLogins(control: Control, projectId: string, passwords: ReadonlyMap<string, string>) {
  const { context, catalog, endpoints, branches, follows } = control;
  const follow = follows.get(projectId);
  const current = (): BranchRow => branches.get(projectId, follow.branch_id);
  if (follow.ended_at !== null) {
    throw new StrataError('conflict', `branch ${current().name} no longer follows its source`);
  }
  const source = follows.records.sourceOf(follow);
  const loginRoles = (): RoleRow[] => catalog.roles(follow.branch_id).filter((role) => role.can_log_in === 1);
  await endpoints.catalogSync.look(follow.branch_id);
  const names = new Set(loginRoles().map(({ name }) => name));
  if ([...passwords.keys()].some((name) => !names.has(name))) {
    const { withSource } = await loadSourceCode();
    const sql = 'SELECT rolname FROM pg_catalog.pg_roles WHERE rolcanlogin';
    const { rows } = await withSource(source, (client) => client.query<{ rolname: string }>(sql));
    for (const { rolname } of rows) names.add(rolname);
  }
  for (const name of passwords.keys()) {
    if (name !== DEFAULT_ROLE_NAME && names.has(name)) continue;
    const others = [...names].filter((each) => each !== DEFAULT_ROLE_NAME).join(', ');
    const problem = `cannot set the password of ${JSON.stringify(name)}`;
    throw new StrataError('bad-request', `${problem}: name one of the source's login roles (${others})`);
  }
  const prepared = new Map<string, NewRole>();
  for (const name of names) prepared.set(name, await prepareRole(name, passwords.get(name)));

  const given = new Map<string, NewRole>();
  const store = (): void => {
    // The roles of a physical copy are first read when it starts.
    const listed = new Set(catalog.roles(follow.branch_id).map(({ name }) => name));
    for (const role of prepared.values()) {
      // Only Postgres can tell whether a reserved name belongs to the source's role or to the platform's.
      if (!passwords.has(role.name) || isReservedRole(role.name)) continue;
      if (listed.has(role.name)) catalog.setPassword(current(), role);
      else catalog.insertRole(current(), role);
      given.set(role.name, role);
    }
  };
  const setPasswords = async (): Promise<void> => {
    // The proxy cannot check an MD5 password, which a physical copy can have.
    const renewed = loginRoles().filter(
      ({ name, scram_verifier: verifier }) =>
        !given.has(name) && (passwords.has(name) || !verifier.startsWith('SCRAM')),
    );
    const roles = await Promise.all(renewed.map(async ({ name }) => prepared.get(name) ?? prepareRole(name)));
    context.metadata.transaction(() => roles.forEach((role) => catalog.setPassword(current(), role)));
    for (const role of roles) given.set(role.name, role);
    if (roles.length > 0) await endpoints.catalogSync.applyCatalog(current());
  };

  const finish = async (remoteHost: string | undefined): Promise<Login[]> => {
    // The compute's start then sets the passwords of the known roles, which shortens the application's pause.
    if (follow.method === 'logical') await setPasswords();
    await endpoints.catalogSync.refreshOrFail(current());
    await setPasswords();
    const database = targetDatabase(follow.method, source);
    return loginRoles().map((row) => {
      const password = given.get(row.name)?.password ?? catalog.password(row);
      const endpoint = control.endpointFor(projectId, follow.branch_id);
      const uriOf = (isPooled: boolean): string =>
        control.connectionUri(endpoint, row.name, database, { remoteHost, isPooled, passwordOf: () => password });
      return { role: row.name, connection_uri: uriOf(false), pooled_connection_uri: uriOf(true) };
    });
  };
  return { store, finish };
}
