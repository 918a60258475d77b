/**
 * API routes for users, the members of projects and invitations, and those with which a signed-in client starts another
 * session. Admins manage all users, and maintainers the members of their projects.
 */
import type { User } from '../../../api/v2/team/users.ts';
import type { Access } from '../../access/access.ts';
import type { Control } from '../../control.ts';
import { formatTimestampMs } from '../../core/timestamps.ts';
import type { UserRow } from '../../metadata/metadata.ts';
import { db } from '../../metadata/query.ts';
import type { ApiRequest, ApiScope } from '../../routes/serve.ts';
import type { Accounts } from '../accounts.ts';
import { hasSeenPasswords, seenPasswords, withdrawnPasswords } from '../../access/seen-passwords.ts';
import { PLATFORM } from '../role-grants.ts';

type PasswordsRequest = ApiRequest<'GET /users/:user/passwords'>;

export function registerUsers(api: ApiScope, accounts: Accounts): void {
  const { serve, control } = api;
  const { metadata } = control.context;
  const { withdrawals } = control;
  const { users, invitations } = accounts;
  const shown = (user: UserRow, access: Access) => shownUser(control, accounts, user, access);
  const invite = (user: UserRow, access: Access) => {
    const { code, expiresAt } = invitations.create(user, access);
    const root = accounts.rootCertificate();
    const fingerprint = root?.fingerprint256.replaceAll(':', '').toLowerCase();
    const path = `/#invitation=${code}${fingerprint === undefined ? '' : `&ca=${fingerprint}`}`;
    const invitation = { ...accounts.link(path), expires_at: formatTimestampMs(expiresAt) };
    return {
      user: shown(user, access),
      invitation: { ...invitation, ...(root && { root_certificate: root.toString() }) },
    };
  };

  serve('GET /users', ({ access }) => ({ users: users.list().map((user) => shown(user, access)) }));

  serve('POST /users', ({ body, access }) =>
    metadata.transaction(() => {
      const user = users.create(body.name, 'invitation');
      if (body.is_admin) users.grants.set(user, PLATFORM, 'admin', access.user);
      return invite(users.get(user.id), access);
    }),
  );

  serve('PATCH /users/:user', ({ params, body, access }) =>
    withdrawals.commit(() => {
      const user = users.get(params.user);
      const lowered = users.grants.set(user, PLATFORM, body.is_admin ? 'admin' : undefined, access.user);
      return { user: shown(users.get(user.id), access), ...withdrawals.ofUsers(lowered, { access }) };
    }),
  );

  serve('DELETE /users/:user', ({ params, access }) =>
    withdrawals.commit(() => {
      const row = users.get(params.user);
      const user = shown(row, access);
      const { loweredIds, revokedCount } = users.remove(row);
      const holders = [{ name: row.name }, ...withdrawals.holdersOf(loweredIds)];
      return { user, revoked_keys: revokedCount, ...withdrawals.of(holders, { access }) };
    }),
  );

  serve('POST /users/:user/invitation', ({ params, access }) => invite(users.get(params.user), access));

  const selected = ({ params, query: { project_id: only, withdrawn }, access }: PasswordsRequest) => {
    if (only !== undefined) access.require('members.manage', only);
    const name = hasSeenPasswords(metadata, params.user) ? params.user : users.get(params.user).name;
    const projectIds = only === undefined ? access.projects('members.manage') : [control.projects.get(only).id];
    return { name, projectIds, user: withdrawn === 'true' ? users.find(name) : undefined };
  };

  serve('GET /users/:user/passwords', (request) => {
    const { name, projectIds, user } = selected(request);
    return {
      passwords: user ? withdrawnPasswords(metadata, user, projectIds) : seenPasswords(metadata, name, projectIds),
    };
  });

  serve('POST /users/:user/passwords/rotate', (request) => {
    const { name, projectIds, user } = selected(request);
    const holders = user ? withdrawals.holdersOf([user.id]) : [{ name }];
    return withdrawals.commit(() => withdrawals.of(holders, { access: request.access, projectIds, isRotation: true }));
  });

  serve('GET /projects/:project/members', ({ project, access }) => {
    const memberIds = db.selectFrom('members').select('user_id').where('project_id', '=', project.id);
    const members = metadata.all(db.selectFrom('users').selectAll().where('id', 'in', memberIds).orderBy('name'));
    return { users: members.map((user) => shown(user, access)) };
  });

  serve('POST /projects/:project/members', ({ project, body, access }) =>
    metadata.transaction(() => {
      const user = users.create(body.name, 'invitation');
      users.grants.set(user, project.id, body.role, access.user);
      return invite(user, access);
    }),
  );

  serve('PUT /projects/:project/members/:user', ({ params, project, body, access }) =>
    withdrawals.commit(() => {
      const user = users.get(params.user);
      const lowered = users.grants.set(user, project.id, body.role, access.user);
      return { user: shown(user, access), ...withdrawals.ofUsers(lowered, { access, projectIds: [project.id] }) };
    }),
  );

  serve('DELETE /projects/:project/members/:user', ({ params, project, access }) =>
    withdrawals.commit(() => {
      const user = users.get(params.user);
      const { loweredIds, revokedCount } = users.removeMember(user, project.id);
      const withdrawal = withdrawals.ofUsers(loweredIds, { access, projectIds: [project.id] });
      return { user: shown(user, access), revoked_keys: revokedCount, ...withdrawal };
    }),
  );

  registerSessions(api, accounts);
}

function registerSessions({ serve }: ApiScope, accounts: Accounts): void {
  const { sessions } = accounts;
  serve('POST /console/links', ({ access }) => accounts.link(sessions.createLink(access.key)));

  serve('GET /logins/:code', ({ params }) => {
    const { host, address } = sessions.waitingLogin(params.code);
    return { login: { host, address } };
  });

  serve('POST /logins/:code/approve', ({ params, access }) => {
    const login = sessions.waitingLogin(params.code);
    login.approver = access.key;
    return { login: { host: login.host, address: login.address } };
  });
}

function shownUser({ context: { metadata } }: Control, accounts: Accounts, user: UserRow, access: Access): User {
  const managed = access.projects('members.manage');
  const memberships = accounts.users
    .memberships(user.id)
    .filter(({ project_id: id }) => (managed?.includes(id) ?? true) && !metadata.byId('projects', id)?.deleted_at);
  const keys = metadata.all(db.selectFrom('api_keys').select('last_used_at').where('user_id', '=', user.id));
  const activeMs = keys.reduce((latest, key) => Math.max(latest, key.last_used_at ?? 0), 0);
  const invitedUntilMs = accounts.invitations.expiryOf(user.id);
  const conditional = accounts.users.grants
    .conditionalOf(user.id)
    .flatMap(({ project_id: id, granted_by: by, role }) => {
      const held = memberships.find((each) => each.project_id === id && each.role === role);
      if ((id === PLATFORM ? user.is_admin_by_group : held?.is_by_group) !== 1) return [];
      return [[id || 'admin', metadata.byId('users', by)?.name ?? 'group'] as const];
    });
  return {
    id: user.id,
    name: user.name,
    is_admin: user.is_admin === 1,
    projects: Object.fromEntries(memberships.map(({ project_id: id, role }) => [id, role])),
    uses_sso: user.subject !== null,
    created_at: formatTimestampMs(user.created_at),
    ...(user.is_suspended === 1 && { is_suspended: true }),
    ...(conditional.length > 0 && { conditional_roles: Object.fromEntries(conditional) }),
    ...(activeMs > 0 && { last_active_at: formatTimestampMs(activeMs) }),
    ...(invitedUntilMs !== undefined && { invitation_expires_at: formatTimestampMs(invitedUntilMs) }),
  };
}
