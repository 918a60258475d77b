/**
 * The users of the platform, and their roles in projects. A user's name is unique regardless of case, and never
 * changes. A user has no password: each of their sessions is an API key that they own (sessions.ts).
 */
import { randomUUID } from 'node:crypto';
import { StrataError } from '../../base/errors.ts';
import type { Metadata, Row, UserRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { RoleGrants, revokeKeysOf, signOut } from './role-grants.ts';

/**
 * Matches the names that a user cannot have: `me` and UUIDs. In an API path, they would be mistaken for `/users/me` or
 * for a user's ID.
 */
const RESERVED_NAME = /^(me|[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12})$/i;

export interface Removal {
  /** The remaining users who have lost a role. */
  readonly loweredIds: readonly string[];
  /** The number of the user's keys that were revoked. */
  readonly revokedCount: number;
}

export class Users {
  readonly grants: RoleGrants;
  readonly #metadata: Metadata;
  readonly #now: () => number;

  constructor(metadata: Metadata, now: () => number) {
    this.#metadata = metadata;
    this.#now = now;
    this.grants = new RoleGrants(metadata);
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
  create(name: string, origin: UserRow['origin']): UserRow {
    if (RESERVED_NAME.test(name)) throw new StrataError('bad-request', `the name ${name} is reserved: choose another`);
    if (!this.isFree(name)) {
      const next = `change their role with "strata users set-role", or create a new link with "strata users link"`;
      throw new StrataError('conflict', `user ${name} already exists: ${next}`);
    }
    const identity = { issuer: null, subject: null, email: null, confirmed_at: null, sealed_refresh_token: null };
    const rights = { is_admin: 0, is_admin_by_group: 0, is_suspended: 0 };
    const user = { id: randomUUID(), name, origin, ...identity, ...rights, created_at: this.#now() };
    this.#metadata.insert('users', user);
    return user;
  }

  memberships(userId: string): Row<'members'>[] {
    return this.#metadata.all(db.selectFrom('members').selectAll().where('user_id', '=', userId));
  }

  /**
   * Removes a user from a project, and revokes their keys that are limited to it. A user who has no other role loses
   * all keys. Throws `not-found` unless the user is a member. Call it in a transaction.
   */
  removeMember(user: UserRow, projectId: string): Removal {
    const roles = () => [...this.memberships(user.id), ...this.grants.conditionalOf(user.id)];
    if (!roles().some((row) => row.project_id === projectId)) {
      throw new StrataError('not-found', `user ${user.name} is not a member of project ${projectId}`);
    }
    const loweredIds = [user.id, ...this.grants.set(user, projectId, undefined, undefined)];
    if (user.is_admin === 1) return { loweredIds, revokedCount: 0 };
    if (roles().length === 0) return { loweredIds, revokedCount: signOut(this.#metadata, user.id) };
    return { loweredIds, revokedCount: revokeKeysOf(this.#metadata, user.id, projectId) };
  }

  /** Removes a user, and the unused invitations that they created. Call it in a transaction. */
  remove({ id, name, issuer, subject }: UserRow): Removal {
    const metadata = this.#metadata;
    const revokedCount = signOut(metadata, id);
    // Add "(removed)" to the owner name of the user's branches, because a later user can get the same name.
    const owned = db.updateTable('branches').where('owner_user_id', '=', id).where('owner_key_id', 'is', null);
    metadata.run(owned.set({ owner_name: `${name} (removed)` }));
    metadata.run(db.deleteFrom('users').where('id', '=', id));
    if (issuer !== null && subject !== null) {
      const blocked = db.insertInto('removed_identities').values({ issuer, subject });
      metadata.run(blocked.onConflict((conflict) => conflict.doNothing()));
    }
    return { loweredIds: this.grants.settle(), revokedCount };
  }
}
