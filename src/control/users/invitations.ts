/**
 * Single-use invitation links. A user has at most one, and the metadata database stores only a hash of its code.
 *
 * Invariant: a link never grants more than its creator has, because the creator could use it. This is checked when the
 * link is created and again when it is used, since the roles of both users can change in between. For the
 * same reason, the link and its session end with the API key that created the link (core/api-keys.ts).
 */
import { randomBytes } from 'node:crypto';
import { StrataError } from '../../base/errors.ts';
import type { Access } from '../access/access.ts';
import type { ApiKeys } from '../core/api-keys.ts';
import { hashApiKey } from '../core/secrets.ts';
import type { ApiKeyRow, Metadata, UserRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import type { Users } from './users.ts';

const LIFETIME_MS = 7 * 24 * 60 * 60 * 1000;

export class Invitations {
  readonly #metadata: Metadata;
  readonly #users: Users;
  readonly #keys: ApiKeys;
  readonly #now: () => number;

  constructor(metadata: Metadata, users: Users, keys: ApiKeys, now: () => number) {
    this.#metadata = metadata;
    this.#users = users;
    this.#keys = keys;
    this.#now = now;
  }

  /**
   * Creates an invitation link for `user`, replacing any earlier one. `creator` is the user who requests it, or
   * undefined if the request's API key has no owner. Throws `forbidden` if the creator is not allowed to act as `user`.
   */
  create(user: UserRow, { user: creator, key }: Access): { readonly code: string; readonly expiresAt: number } {
    if (!this.#mayActAs(creator, user)) {
      throw new StrataError(
        'forbidden',
        `cannot create a link for user ${user.name}, who uses single sign-on or has rights that ` +
          `${creator?.name} lacks or has only through a group: ask an admin whose role is not from a group`,
      );
    }
    const code = randomBytes(24).toString('base64url');
    const terms = this.#keys.termsBelow(key, this.#now() + LIFETIME_MS);
    const expiresAt = terms.expires_at!;
    const row = { hash: hashApiKey(code), user_id: user.id, created_by: creator?.id ?? null, expires_at: expiresAt };
    this.#metadata.transaction(() => {
      this.#metadata.run(db.deleteFrom('invitations').where('user_id', '=', user.id));
      this.#metadata.insert('invitations', { ...row, parent_key_id: terms.parent_key_id });
    });
    return { code, expiresAt };
  }

  /**
   * Returns the expiration time of the user's invitation link, or undefined if the user has no unused, unexpired link.
   */
  expiryOf(userId: string): number | undefined {
    return this.#metadata.get(this.#valid().where('user_id', '=', userId))?.expires_at;
  }

  /**
   * Returns the user for whom the invitation link with this code was created. Throws `unauthorized` unless the link is
   * valid.
   */
  userOf(code: string): UserRow {
    const row = this.#metadata.get(this.#valid().where('hash', '=', hashApiKey(code)));
    if (row === undefined) {
      const problem = 'this invitation was already used, has expired or was replaced, or its API key was revoked';
      throw new StrataError('unauthorized', `${problem}: ask a maintainer or an admin for a new link`);
    }
    const user = this.#users.get(row.user_id);
    if (this.#mayActAs(row.created_by === null ? undefined : this.#users.get(row.created_by), user)) return user;
    throw new StrataError(
      'unauthorized',
      `user ${user.name} now has rights that the creator of this invitation lacks: ask an admin for a new link`,
    );
  }

  /**
   * Accepts an invitation: returns the invited user, as `userOf` does, and the key with which the session must end.
   * Invalidates the link. Call it in the transaction that creates the user's session.
   */
  accept(code: string): { readonly user: UserRow; readonly creator: ApiKeyRow | undefined } {
    const user = this.userOf(code);
    const { parent_key_id: keyId } = this.#metadata.get(
      db.selectFrom('invitations').selectAll().where('user_id', '=', user.id),
    )!;
    this.#metadata.run(db.deleteFrom('invitations').where('user_id', '=', user.id));
    return { user, creator: this.#metadata.byId('api_keys', keyId) };
  }

  #valid() {
    const keyIds = db.selectFrom('api_keys').select('id');
    return db
      .selectFrom('invitations')
      .selectAll()
      .where('expires_at', '>', this.#now())
      .where((eb) => eb('parent_key_id', 'is', null).or('parent_key_id', 'in', keyIds));
  }

  /** Returns true if `creator` may hold an invitation link that signs in as `user`. A key without an owner may. */
  #mayActAs(creator: UserRow | undefined, user: UserRow): boolean {
    return creator === undefined || this.#users.grants.covers(creator, user);
  }
}
