/**
 * The users of the platform, and their roles in projects. A user's name is unique regardless of case, and never
 * changes. A user has no password: each of their sessions is an API key that they own (sessions.ts).
 */
import { randomUUID } from 'node:crypto';
import type { ProjectRole } from '../../api/access/policy.ts';
import { StrataError } from '../../base/errors.ts';
import type { Metadata, Row, UserRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { requireClusterVersion } from '../metadata/settings.ts';

/**
 * The first cluster version that supports users. An earlier control plane would give every user's API key the rights of
 * an admin.
 */
const USERS_CLUSTER_VERSION = 8;
/**
 * Matches the names that a user cannot have: `me` and UUIDs. In an API path, they would be mistaken for `/users/me` or
 * for a user's ID.
 */
const RESERVED_NAME = /^(me|[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12})$/i;

export class Users {
  readonly #metadata: Metadata;
  readonly #now: () => number;

  constructor(metadata: Metadata, now: () => number) {
    this.#metadata = metadata;
    this.#now = now;
  }

  list(): UserRow[] {
    return this.#metadata.all(db.selectFrom('users').selectAll().orderBy('name'));
  }

  find(nameOrId: string): UserRow | undefined {
    const named = db.selectFrom('users').selectAll();
    return (
      this.#metadata.byId('users', nameOrId) ??
      this.#metadata.get(named.where((eb) => eb(eb.fn('lower', ['name']), '=', nameOrId.toLowerCase())))
    );
  }

  /** Returns the user with this name or ID. Throws `not-found` if there is none. */
  get(nameOrId: string): UserRow {
    const user = this.find(nameOrId);
    if (user !== undefined) return user;
    throw new StrataError('not-found', `user ${nameOrId} does not exist: run "strata users" to list the users`);
  }

  isFree(name: string): boolean {
    return !RESERVED_NAME.test(name) && this.find(name) === undefined;
  }

  /**
   * Creates a user. Throws `bad-request` if the name is reserved. Throws `conflict` if the name is taken, or if the
   * Strata cluster's version does not support users yet.
   */
  create(name: string, origin: UserRow['origin'], isAdmin = false): UserRow {
    assertUsersPossible(this.#metadata, 'create a user');
    if (RESERVED_NAME.test(name)) throw new StrataError('bad-request', `the name ${name} is reserved: choose another`);
    if (!this.isFree(name)) {
      const next = `change their role with "strata users set-role", or create a new link with "strata users link"`;
      throw new StrataError('conflict', `user ${name} already exists: ${next}`);
    }
    const identity = { issuer: null, subject: null, email: null };
    const rights = { is_admin: isAdmin ? 1 : 0, is_admin_by_group: 0 };
    const user = { id: randomUUID(), name, origin, ...identity, ...rights, created_at: this.#now() };
    this.#metadata.insert('users', user);
    return user;
  }

  memberships(userId: string): Row<'members'>[] {
    return this.#metadata.all(db.selectFrom('members').selectAll().where('user_id', '=', userId));
  }

  /**
   * Grants or revokes a user's admin rights. `isByGroup` means that the rights come from membership in a group at the
   * identity provider, and end with that membership.
   */
  setAdmin(userId: string, isAdmin: boolean, isByGroup = false): void {
    this.#metadata.update('users', userId, { is_admin: isAdmin ? 1 : 0, is_admin_by_group: isByGroup ? 1 : 0 });
  }

  setRole(userId: string, projectId: string, role: ProjectRole, isByGroup = false): void {
    const change = { role, is_by_group: isByGroup ? 1 : 0 };
    this.#metadata.run(
      db
        .insertInto('members')
        .values({ user_id: userId, project_id: projectId, ...change })
        .onConflict((conflict) => conflict.columns(['user_id', 'project_id']).doUpdateSet(change)),
    );
  }

  /** Removes the user's role in the project. Returns false if the user had no role there. */
  dropRole(userId: string, projectId: string): boolean {
    const membership = db.deleteFrom('members').where('user_id', '=', userId).where('project_id', '=', projectId);
    return this.#metadata.run(membership) > 0;
  }

  /**
   * Removes a user from a project, and revokes their keys that are limited to it. A user who has no other role loses
   * all keys. Returns the number of revoked keys. Throws `not-found` unless the user is a member.
   */
  removeMember(user: UserRow, projectId: string): number {
    return this.#metadata.transaction(() => {
      if (!this.dropRole(user.id, projectId)) {
        throw new StrataError('not-found', `user ${user.name} is not a member of project ${projectId}`);
      }
      if (user.is_admin === 1) return 0;
      if (this.memberships(user.id).length === 0) return this.signOut(user.id);
      const keys = db.deleteFrom('api_keys').where('user_id', '=', user.id).where('project_id', '=', projectId);
      return this.#metadata.run(keys);
    });
  }

  /** Removes a user, and the unused invitations that they created. Returns the number of revoked keys. */
  remove(userId: string): number {
    return this.#metadata.transaction(() => {
      const revokedCount = this.signOut(userId);
      // Add "(removed)" to the owner name of the user's branches, because a later user can get the same name.
      const owned = db.updateTable('branches').where('owner_user_id', '=', userId).where('owner_key_id', 'is', null);
      this.#metadata.run(owned.set({ owner_name: `${this.get(userId).name} (removed)` }));
      this.#metadata.run(db.deleteFrom('users').where('id', '=', userId));
      return revokedCount;
    });
  }

  /** Revokes all of a user's keys and their invitation link. Returns the number of keys. */
  signOut(userId: string): number {
    this.#metadata.run(db.deleteFrom('invitations').where('user_id', '=', userId));
    return this.#metadata.run(db.deleteFrom('api_keys').where('user_id', '=', userId));
  }
}

/**
 * Throws `conflict` if the Strata cluster has not yet been upgraded to a version that supports users. `attempt` names
 * the rejected action, for the message "cannot … yet".
 */
export function assertUsersPossible(metadata: Metadata, attempt: string): void {
  requireClusterVersion(metadata, USERS_CLUSTER_VERSION, attempt);
}
