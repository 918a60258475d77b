/**
 * The sessions of browsers and of the CLI. A session is an API key that belongs to the user and expires.
 *
 * A signed-in client can start another session of the same user: `strata console` creates a link for a browser, and a
 * browser approves `strata login`, as in the device flow of RFC 8628. Both are pending only in memory, so a restart or
 * a failover invalidates them. So does revoking the key that created the link or gave the approval.
 */
import { createHash, randomBytes, randomInt } from 'node:crypto';
import { StrataError } from '../../base/errors.ts';
import { networkOf, plainAddress } from '../../base/net/addresses.ts';
import { type ApiKeys, BROWSER_KEY_NAME, CLI_KEY_PREFIX, isSessionKey } from '../core/api-keys.ts';
import type { ApiKeyRow, Metadata, UserRow } from '../metadata/metadata.ts';
import { PendingCodes } from './pending-codes.ts';

const HOUR_MS = 60 * 60 * 1000;
const DAY_MS = 24 * HOUR_MS;
/** How long a session lasts, by kind of client and of user. */
const LIFETIMES_MS = {
  browser: { invited: 30 * DAY_MS, sso: 12 * HOUR_MS },
  cli: { invited: 90 * DAY_MS, sso: 30 * DAY_MS },
} as const;
/**
 * A browser session that belongs to no user has an API key without an expiration time. That key is revoked once it has
 * been unused for this long.
 */
const UNUSED_MS = 30 * DAY_MS;
export const LOGIN_LIFETIME_MS = 10 * 60 * 1000;
/**
 * The letters of the code that a user confirms in a CLI login. They are all consonants, as RFC 8628 suggests, so that a
 * code is easy to compare and never spells a word.
 */
const USER_CODE_LETTERS = 'BCDFGHJKLMNPQRSTVWXZ';

export interface PendingLogin {
  /** The host name that the CLI reported when it began the login. It is not verified. */
  readonly host: string;
  readonly address: string;
  readonly deviceHash: string;
  approver?: ApiKeyRow;
}

export class Sessions {
  readonly #metadata: Metadata;
  readonly #keys: ApiKeys;
  readonly #now: () => number;
  /**
   * The pending sign-in links, each with the API key that created it. The key is null for the link that `strata start`
   * prints.
   */
  readonly #links: PendingCodes<ApiKeyRow | null>;
  /** The pending CLI logins, keyed by the code that the user confirms. */
  readonly #logins: PendingCodes<PendingLogin>;

  constructor(metadata: Metadata, keys: ApiKeys, now: () => number) {
    this.#metadata = metadata;
    this.#keys = keys;
    this.#now = now;
    this.#links = new PendingCodes(DAY_MS, now);
    this.#logins = new PendingCodes(LOGIN_LIFETIME_MS, now);
  }

  /**
   * Starts a session by creating an API key for `user`. The session is for the CLI on `host`, or for a browser if
   * `host` is omitted. If `user` is undefined, the key has no owner. `creator` is the key that created the link or gave
   * the approval. Also deletes the keys of sessions that have ended.
   */
  open(user: UserRow | undefined, host?: string, creator?: ApiKeyRow): ApiKeyRow & { readonly key: string } {
    const nowMs = this.#now();
    for (const row of this.#keys.list()) {
      const isBrowser = row.name === BROWSER_KEY_NAME;
      const endMs = row.expires_at ?? (isBrowser ? (row.last_used_at ?? row.created_at) + UNUSED_MS : Infinity);
      if (isSessionKey(row) && endMs < nowMs) this.#keys.revoke(row.id);
    }
    const name = host === undefined ? BROWSER_KEY_NAME : `${CLI_KEY_PREFIX}${host}`;
    if (user === undefined && host === undefined)
      return this.#keys.create(name, 'all', null, this.#keys.termsBelow(creator, null));
    const lifetimeMs = LIFETIMES_MS[host === undefined ? 'browser' : 'cli'][user?.subject ? 'sso' : 'invited'];
    return this.#keys.create(name, 'all', null, {
      user_id: user?.id ?? null,
      ...this.#keys.termsBelow(creator, nowMs + lifetimeMs),
    });
  }

  /** Creates a link that signs a browser in as the owner of `creator`, and returns its path. */
  createLink(creator: ApiKeyRow | null): string {
    const code = randomBytes(18).toString('base64url');
    this.#links.add(code, creator?.user_id ?? '', creator);
    return `/#sign-in=${code}`;
  }

  /**
   * Redeems a single-use sign-in link, and returns the user that it signs in, if any. Throws `unauthorized` if the link
   * is already used, expired or unknown.
   */
  useLink(code: string): { readonly user?: UserRow | undefined; readonly creator?: ApiKeyRow } {
    const creator = this.#links.get(code);
    this.#links.delete(code);
    if (creator === null) return {};
    if (creator !== undefined && this.#isValid(creator)) return { user: this.#ownerOf(creator), creator };
    const problem = 'this sign-in link was already used or has expired';
    throw new StrataError('unauthorized', `${problem}: run "strata console" to create a new one`);
  }

  /**
   * Begins a CLI login, and returns its two codes. The user confirms `userCode` to approve the login. `deviceCode` is a
   * secret that only the CLI knows, and it begins with `userCode`.
   */
  beginLogin(host: string, address: string): { readonly userCode: string; readonly deviceCode: string } {
    const letters = () => Array.from({ length: 4 }, () => USER_CODE_LETTERS[randomInt(USER_CODE_LETTERS.length)]);
    const userCode = `${letters().join('')}-${letters().join('')}`;
    const deviceCode = `${userCode}.${randomBytes(24).toString('base64url')}`;
    const login = { host, address: plainAddress(address), deviceHash: hashOf(deviceCode) };
    this.#logins.add(userCode, networkOf(login.address), login);
    return { userCode, deviceCode };
  }

  /** Returns the CLI login with this user code if it is still waiting for approval. Otherwise throws `not-found`. */
  waitingLogin(userCode: string): PendingLogin {
    const login = this.#logins.get(userCode.toUpperCase());
    if (login !== undefined && login.approver === undefined) return login;
    throw new StrataError('not-found', `login code ${userCode} was used or has expired: run "strata login" again`);
  }

  /**
   * Completes a CLI login that has been approved, and returns its user and host. Returns undefined while it still waits
   * for approval. Throws `unauthorized` if the login is expired or unknown.
   */
  finishLogin(
    deviceCode: string,
  ): { readonly user: UserRow | undefined; readonly host: string; readonly creator: ApiKeyRow } | undefined {
    const userCode = deviceCode.split('.')[0]!;
    const login = this.#logins.get(userCode);
    if (login?.deviceHash === hashOf(deviceCode)) {
      if (login.approver === undefined) return undefined;
      this.#logins.delete(userCode);
      if (this.#isValid(login.approver))
        return { user: this.#ownerOf(login.approver), host: login.host, creator: login.approver };
    }
    throw new StrataError(
      'unauthorized',
      'this login has expired, or the platform restarted: run "strata login" again',
    );
  }

  #isValid({ id, expires_at: expiresAt }: ApiKeyRow): boolean {
    return this.#metadata.byId('api_keys', id) !== undefined && (expiresAt ?? Infinity) > this.#now();
  }

  #ownerOf({ user_id: userId }: ApiKeyRow): UserRow | undefined {
    const user = this.#metadata.byId('users', userId);
    if (userId === null || user !== undefined) return user;
    throw new StrataError('unauthorized', 'the user who began this sign-in was removed: ask an admin');
  }
}

function hashOf(code: string): string {
  return createHash('sha256').update(code).digest('hex');
}
