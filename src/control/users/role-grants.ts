/**
 * Gives and takes the roles of users. A role is *conditional* if it comes from a group at the identity provider, or
 * from a user whose own right to give it is conditional. All other roles are the user's *own*.
 *
 * `members` and `users.is_admin` hold the effective roles, which are the least fixed point of the own and the
 * conditional ones. A role therefore ends with the group behind it, even if users have given it to each other.
 */
import { isDeepStrictEqual } from 'node:util';
import { PROJECT_ROLES, type ProjectRole } from '../../api/access/policy.ts';
import { StrataError } from '../../base/errors.ts';
import { descendantsOf } from '../core/api-keys.ts';
import type { Metadata, Row, UserRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';

/** The `projectId` of the admin role. */
export const PLATFORM = '';
/** The `granted_by` of a role that comes from a group. */
const GROUP = '';
const RANKED = [undefined, ...PROJECT_ROLES, 'admin'] as const;

export type UserRole = ProjectRole | 'admin';
type Conditional = Row<'conditional_roles'>;
/** Roles by `keyOf`. */
type Roles = Map<string, UserRole>;

/** Each method that changes roles needs a transaction, and returns the IDs of the users who have lost a role. */
export class RoleGrants {
  readonly #metadata: Metadata;

  constructor(metadata: Metadata) {
    this.#metadata = metadata;
  }

  /**
   * Sets a role by hand, or removes it. `grantor` is undefined for a key without an owner. Throws `conflict` if a group
   * gives a higher role, because the next check with the provider would undo the change.
   */
  set(user: UserRow, projectId: string, role: UserRole | undefined, grantor: UserRow | undefined): string[] {
    const byGroup = this.conditionalOf(user.id).find((row) => row.project_id === projectId && row.granted_by === GROUP);
    if (byGroup !== undefined && rankOf(byGroup.role) > rankOf(role)) {
      throw new StrataError(
        'conflict',
        `user ${user.name} has the role ${byGroup.role} from a group at the identity provider: take the user out of ` +
          'that group, or remove the user from the platform with "strata users remove"',
      );
    }
    return this.#change((own) => {
      const key = keyOf(user.id, projectId);
      const given = db.deleteFrom('conditional_roles').where('user_id', '=', user.id).where('granted_by', '<>', GROUP);
      this.#metadata.run(given.where('project_id', '=', projectId));
      if (role === undefined) own.delete(key);
      else if (grantor === undefined || manages(own, grantor.id, projectId) || rankOf(role) <= rankOf(own.get(key)))
        own.set(key, role);
      else {
        const row = { user_id: user.id, project_id: projectId, role, granted_by: grantor.id };
        this.#metadata.insert('conditional_roles', row);
      }
    });
  }

  /** Replaces the roles that come from the user's groups, by project ID. Roles in deleted projects stay. */
  setGroupRoles(userId: string, roles: ReadonlyMap<string, UserRole>): string[] {
    const metadata = this.#metadata;
    const held = this.conditionalOf(userId).filter((row) => row.granted_by === GROUP);
    const isDeleted = (id: string) => (metadata.byId('projects', id)?.deleted_at ?? null) !== null;
    const stale = held.filter((row) => roles.get(row.project_id) !== row.role && !isDeleted(row.project_id));
    const added = [...roles].filter(([id, role]) => !held.some((row) => row.project_id === id && row.role === role));
    if (stale.length + added.length === 0) return [];
    return this.#change(() => {
      for (const row of stale) this.#delete(row);
      for (const [id, role] of added) {
        const row = { user_id: userId, project_id: id, role, granted_by: GROUP };
        this.#delete(row);
        metadata.insert('conditional_roles', row);
      }
    });
  }

  /** Applies the removal or suspension of users to the roles that depend on them. */
  settle(): string[] {
    return this.#change(() => {});
  }

  /** Lowers each role to what it is in a later state of the metadata, unless that state lacks the project. */
  limitTo(later: Metadata): string[] {
    const { own: laterOwn } = new RoleGrants(later).#read();
    const isKnown = (projectId: string) => projectId === PLATFORM || later.byId('projects', projectId) !== undefined;
    const laterRows = later.all(db.selectFrom('conditional_roles').selectAll());
    return this.#change((own) => {
      for (const row of this.#metadata.all(db.selectFrom('conditional_roles').selectAll())) {
        if (isKnown(row.project_id) && !laterRows.some((each) => isDeepStrictEqual(each, row))) this.#delete(row);
      }
      for (const [key, role] of own) {
        const laterRole = laterOwn.get(key);
        if (!isKnown(partsOf(key)[1]) || rankOf(laterRole) >= rankOf(role)) continue;
        if (laterRole === undefined) own.delete(key);
        else own.set(key, laterRole);
      }
    });
  }

  /** Returns the user's conditional roles, including those that are not in effect. */
  conditionalOf(userId: string): Conditional[] {
    return this.#metadata.all(db.selectFrom('conditional_roles').selectAll().where('user_id', '=', userId));
  }

  /** Returns the IDs of the users who hold a role from this user, directly or through others. */
  dependentsOf(userId: string): string[] {
    const rows = this.#metadata.all(db.selectFrom('conditional_roles').selectAll().where('granted_by', '<>', GROUP));
    const found = new Set([userId]);
    for (const id of found) for (const row of rows) if (row.granted_by === id) found.add(row.user_id);
    return [...found].slice(1);
  }

  /**
   * Returns true if a session as `user` gives `actor` no right beyond their own, now or after a group has changed. An
   * equal role is not enough, because a developer can use only their own branches.
   */
  covers(actor: UserRow, user: UserRow): boolean {
    const { own, effective } = this.#read();
    if (actor.is_suspended === 1) return false;
    if (manages(own, actor.id, PLATFORM)) return true;
    // A user of single sign-on could gain any role through a group.
    if (user.subject !== null) return false;
    const owned = [...own.keys()].map(partsOf).filter(([id]) => id === user.id);
    const roles = [...owned.map(([, id]) => ({ project_id: id, granted_by: null })), ...this.conditionalOf(user.id)];
    if (roles.length === 0) return actor.is_admin === 1;
    return roles.every((row) => manages(row.granted_by === actor.id ? effective : own, actor.id, row.project_id));
  }

  #change(change: (own: Roles) => void): string[] {
    const metadata = this.#metadata;
    const before = this.#read();
    const own = new Map(before.own);
    change(own);
    const conditional = metadata.all(db.selectFrom('conditional_roles').selectAll());
    // A suspension can end, so the roles that it takes away stay on record.
    const possible = derive(own, conditional, new Set());
    const ended = conditional.filter(
      (row) => !holds(possible, row) || (row.project_id !== PLATFORM && !metadata.byId('projects', row.project_id)),
    );
    for (const row of ended) this.#delete(row);
    const left = conditional.filter((row) => !ended.includes(row));
    const effective = derive(own, left, before.suspended);
    const lowered = new Set(ended.map((row) => row.user_id));
    for (const key of new Set([...before.effective.keys(), ...effective.keys()])) {
      const [role, ownRole] = [effective.get(key), own.get(key)];
      if (role !== before.effective.get(key) || ownRole !== before.own.get(key)) this.#write(key, role, ownRole);
      if (rankOf(role) < rankOf(before.effective.get(key))) lowered.add(partsOf(key)[0]);
    }
    // The grantor may hold the sessions of a user whom they invited. These must not return with a later role.
    const holders = new Set([...possible.keys()].map((key) => partsOf(key)[0]));
    for (const { user_id: id } of ended) {
      if (!holders.has(id) && metadata.byId('users', id)?.subject === null) signOut(metadata, id);
    }
    return [...lowered];
  }

  #read(): { readonly own: Roles; readonly effective: Roles; readonly suspended: ReadonlySet<string> } {
    const [own, effective]: [Roles, Roles] = [new Map(), new Map()];
    const add = (key: string, role: UserRole, ownRole: UserRole | null): void => {
      effective.set(key, role);
      if (ownRole !== null) own.set(key, ownRole);
    };
    const users = this.#metadata.all(db.selectFrom('users').selectAll());
    for (const { id, is_admin: isAdmin, is_admin_by_group: isConditional } of users) {
      if (isAdmin === 1) add(keyOf(id, PLATFORM), 'admin', isConditional === 1 ? null : 'admin');
    }
    for (const row of this.#metadata.all(db.selectFrom('members').selectAll())) {
      add(keyOf(row.user_id, row.project_id), row.role, row.is_by_group === 1 ? row.own_role : row.role);
    }
    return { own, effective, suspended: new Set(users.flatMap((user) => (user.is_suspended === 1 ? user.id : []))) };
  }

  #write(key: string, role: UserRole | undefined, ownRole: UserRole | undefined): void {
    const metadata = this.#metadata;
    const [userId, projectId] = partsOf(key);
    const isConditional = Number(role !== ownRole);
    if (projectId === PLATFORM)
      return metadata.update('users', userId, { is_admin: Number(role === 'admin'), is_admin_by_group: isConditional });
    metadata.run(db.deleteFrom('members').where('user_id', '=', userId).where('project_id', '=', projectId));
    if (role === undefined) return;
    metadata.insert('members', {
      ...{ user_id: userId, project_id: projectId, role: role as ProjectRole, is_by_group: isConditional },
      own_role: isConditional === 1 ? ((ownRole as ProjectRole | undefined) ?? null) : null,
    });
  }

  #delete({ user_id: userId, project_id: projectId, granted_by: grantorId }: Conditional): void {
    const rows = db.deleteFrom('conditional_roles').where('user_id', '=', userId).where('project_id', '=', projectId);
    this.#metadata.run(rows.where('granted_by', '=', grantorId));
  }
}

/** Revokes all of a user's keys and their invitation link. Returns the number of keys. */
export function signOut(metadata: Metadata, userId: string): number {
  metadata.run(db.deleteFrom('invitations').where('user_id', '=', userId));
  return revokeKeysOf(metadata, userId);
}

/** Revokes a user's keys, or only those for one project, and the keys that end with them. Returns their number. */
export function revokeKeysOf(metadata: Metadata, userId: string, projectId?: string): number {
  const owned = metadata.all(db.selectFrom('api_keys').selectAll().where('user_id', '=', userId));
  return owned
    .filter((key) => projectId === undefined || key.project_id === projectId)
    .flatMap((key) => [key, ...descendantsOf(metadata, key.id)])
    .reduce((count, { id }) => count + metadata.run(db.deleteFrom('api_keys').where('id', '=', id)), 0);
}

export function rankOf(role: UserRole | undefined): number {
  return RANKED.indexOf(role);
}

/** A suspended user gets nothing from groups, and gives nothing to others. */
function derive(own: Roles, conditional: readonly Conditional[], suspended: ReadonlySet<string>): Roles {
  const roles = new Map(own);
  const rows = conditional.filter((row) => !suspended.has(row.granted_by === GROUP ? row.user_id : row.granted_by));
  for (let hasGrown = true; hasGrown;) {
    hasGrown = false;
    for (const row of rows) {
      const key = keyOf(row.user_id, row.project_id);
      if (rankOf(row.role) <= rankOf(roles.get(key)) || !holds(roles, row)) continue;
      roles.set(key, row.role);
      hasGrown = true;
    }
  }
  return roles;
}

function holds(roles: Roles, row: Conditional): boolean {
  return row.granted_by === GROUP || manages(roles, row.granted_by, row.project_id);
}

function manages(roles: Roles, userId: string, projectId: string): boolean {
  return roles.has(keyOf(userId, PLATFORM)) || roles.get(keyOf(userId, projectId)) === 'maintainer';
}

function keyOf(userId: string, projectId: string): string {
  return `${userId} ${projectId}`;
}

function partsOf(key: string): [userId: string, projectId: string] {
  return key.split(' ') as [string, string];
}
