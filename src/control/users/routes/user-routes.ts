/**
 * Neon-compatible routes for the caller's account and for organizations. All users are members of the only
 * organization, and so is a stand-in user for the keys that have no owner. Neon's clients look for an organization, and
 * select it if there is just one.
 */
import { StrataError } from '../../../base/errors.ts';
import type { UserRow } from '../../metadata/metadata.ts';
import { db } from '../../metadata/query.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { ORGANIZATION_ID, REGION_ID, USER_ID } from '../../routes/shapes.ts';
import { formatTimestampMs } from '../../core/timestamps.ts';
import type { Accounts } from '../accounts.ts';

const INSTALLATION = { id: USER_ID, name: 'strata', email: null, is_admin: 1 } as const;

type Person = Pick<UserRow, 'id' | 'name' | 'email' | 'is_admin'>;

export function registerUser({ serve, control }: ApiScope, accounts: Accounts): void {
  const { metadata } = control.context;
  const organization = () => {
    // The organization's creation time is that of the oldest remaining project or API key.
    const created = db
      .selectFrom('projects')
      .select('created_at')
      .unionAll(db.selectFrom('api_keys').select('created_at'));
    const { createdAt } = metadata.get(
      db.selectFrom(created.as('created')).select((eb) => eb.fn.min('created_at').as('createdAt')),
    )!;
    const at = formatTimestampMs(createdAt);
    const names = { id: ORGANIZATION_ID, name: 'Strata', handle: 'strata' };
    return { ...names, plan: 'self-hosted', managed_by: 'strata', created_at: at, updated_at: at };
  };

  serve('GET /users/me', ({ access: { user } }) => ({
    active_seconds_limit: -1,
    auth_accounts: [],
    email: emailOf(user ?? INSTALLATION),
    id: user?.id ?? USER_ID,
    image: '',
    login: user?.name ?? INSTALLATION.name,
    name: user?.name ?? 'Strata',
    last_name: '',
    projects_limit: 1_000_000,
    branches_limit: 1_000_000,
    max_autoscaling_limit: 64,
    plan: 'self-hosted',
  }));
  serve('GET /users/me/access', ({ access }) => ({ principal: access.principal }));
  serve('GET /root_certificate', () => ({ root_certificate: accounts.rootCertificate()?.toString() }));
  serve('GET /users/me/organizations', () => ({ organizations: [organization()] }));
  serve('GET /auth', ({ access }) => ({
    account_id: access.user?.id ?? USER_ID,
    auth_method: 'api_key_user',
    auth_data: String(access.key.id),
  }));
  serve('GET /regions', () => ({
    regions: [{ region_id: REGION_ID, name: 'This machine', default: true, geo_lat: '0', geo_long: '0' }],
  }));

  serve('GET /organizations/:organization', organization);
  serve('GET /organizations/:organization/members', () => {
    const people = [INSTALLATION, ...metadata.all(db.selectFrom('users').selectAll().orderBy('name'))];
    const members = people.map((person) => ({ member: memberOf(person), user: { email: emailOf(person) } }));
    return { members, pagination: {} };
  });
  serve('GET /organizations/:organization/members/:member', ({ params }) => {
    const person = params.member === USER_ID ? INSTALLATION : metadata.byId('users', params.member);
    if (person !== undefined) return memberOf(person);
    const next = `list the members with GET /organizations/${ORGANIZATION_ID}/members`;
    throw new StrataError('not-found', `member ${params.member} does not exist: ${next}`);
  });
}

function memberOf({ id, is_admin: isAdmin }: Person) {
  return { id, user_id: id, org_id: ORGANIZATION_ID, role: isAdmin === 1 ? 'admin' : 'member' };
}

/**
 * Returns the user's e-mail address. Neon's API requires one, so for an invited user who has none, an address is
 * derived from the user's name.
 */
function emailOf({ name, email }: Person): string {
  return email ?? (name.includes('@') ? name : `${name}@localhost.localdomain`);
}
