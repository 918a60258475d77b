/**
 * API keys. The metadata database stores a hash of each key, and the key itself is shown only when it is created. One
 * key is also stored for the CLI, in a file of the data directory with mode 0600.
 *
 * A key that was created with another key, its *parent*, ends with that key. The key in the file and a person's session
 * are no parents, because their end takes no access away.
 *
 * Invariant: the key in the file is valid. A revoked key must leave the file, or the next start would register it
 * again.
 */
import type { ApiKeyScope } from '../../api/access/policy.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import { db, type Parameter, prepared } from '../metadata/query.ts';
import { hashApiKey, newApiKey, readPrivateFile } from './secrets.ts';
import { formatTimestampMs } from './timestamps.ts';
import { isOutOfSpace } from '../metadata/sqlite-database.ts';
import type { ApiKeyRow, Metadata } from '../metadata/metadata.ts';

export const BROWSER_KEY_NAME = 'console in a browser';
export const CLI_KEY_PREFIX = 'strata login on ';
const BEARER = /^Bearer +(\S+)$/i;
const FILE_KEY_NAME = 'api-key file';
/** `last_used_at` is updated at most once per this interval, because each write costs an fsync. */
const LAST_USED_STEP_MS = 60_000;

/**
 * An API key's owner and expiry time and, for a sandbox key, its base branch and the limits on the branches that it
 * creates.
 */
export type KeyTerms = Pick<
  ApiKeyRow,
  | 'user_id'
  | 'expires_at'
  | 'sandbox_branch_id'
  | 'max_branches'
  | 'branch_ttl_seconds'
  | 'wal_timeline_id'
  | 'parent_key_id'
>;

const NO_TERMS: KeyTerms = {
  user_id: null,
  expires_at: null,
  sandbox_branch_id: null,
  max_branches: null,
  branch_ttl_seconds: null,
  wal_timeline_id: null,
  parent_key_id: null,
};

const keyWithHash = prepared((hash: Parameter<string>) =>
  db.selectFrom('api_keys').selectAll().where('hash', '=', hash),
);

/** Returns true for a key that is or was in the data directory. */
export function isFileKey(key: ApiKeyRow): boolean {
  return key.name === FILE_KEY_NAME && key.user_id === null && key.parent_key_id === null && key.expires_at === null;
}

/** Returns true for the key of a browser or of a CLI login. */
export function isSessionKey({ name }: ApiKeyRow): boolean {
  return name === BROWSER_KEY_NAME || name.startsWith(CLI_KEY_PREFIX);
}

/**
 * Returns the key whose end takes the access of `key` away: the key itself, or the parent of a session. Returns
 * undefined for a person's session, because the person can begin another.
 */
export function lastingKeyOf(metadata: Metadata, key: ApiKeyRow): ApiKeyRow | undefined {
  return isSessionKey(key) ? metadata.byId('api_keys', key.parent_key_id) : key;
}

/** Returns the keys that end with this key, at any depth, except the key `sparedId` and those that end with it. */
export function descendantsOf(metadata: Metadata, id: number, sparedId?: number): ApiKeyRow[] {
  const children = metadata.all(db.selectFrom('api_keys').selectAll().where('parent_key_id', '=', id));
  return children.flatMap((row) => (row.id === sparedId ? [] : [row, ...descendantsOf(metadata, row.id, sparedId)]));
}

export class ApiKeys {
  readonly #metadata: Metadata;
  readonly #path: string;
  readonly #now: () => number;

  constructor(metadata: Metadata, path: string, now: () => number) {
    this.#metadata = metadata;
    this.#path = path;
    this.#now = now;
  }

  /**
   * Ensures that the key file has a valid key. If the file is missing, a new key is created, and existing keys stay
   * valid until a user revokes them. A key in the file that the metadata database lacks, for example because the
   * database is new, is registered.
   *
   * If `mayBeRevoked` is set, another control plane may have revoked such an unknown key, so it is replaced instead.
   */
  ensureFileKey(mayBeRevoked = false): void {
    const retained = this.#keyInFile();
    if (retained !== undefined && this.#find(retained) !== undefined) return;
    if (retained === undefined || mayBeRevoked) this.#renewFile();
    else this.#insert(FILE_KEY_NAME, retained);
  }

  /** Returns all API keys, newest first. */
  list(): ApiKeyRow[] {
    return this.#metadata.all(db.selectFrom('api_keys').selectAll().orderBy('id', 'desc'));
  }

  /** Creates an API key. The result is the only place where the key itself appears. */
  create(
    name: string,
    scope: ApiKeyScope = 'all',
    projectId: string | null = null,
    terms: Partial<KeyTerms> = {},
  ): ApiKeyRow & { readonly key: string } {
    const key = newApiKey();
    this.#insert(name, key, { ...terms, scope, project_id: projectId });
    return { ...this.#find(key)!, key };
  }

  /** Returns the terms that keep a new key from outliving the key `creator`, with which it is created. */
  termsBelow(creator: ApiKeyRow | undefined, expiresAt: number | null): Pick<KeyTerms, 'parent_key_id' | 'expires_at'> {
    const lasting = creator && lastingKeyOf(this.#metadata, creator);
    const parent = lasting && isFileKey(lasting) ? undefined : lasting;
    const endMs = Math.min(expiresAt ?? Infinity, parent?.expires_at ?? Infinity);
    return { parent_key_id: parent?.id ?? null, expires_at: endMs === Infinity ? null : endMs };
  }

  /**
   * Revokes a key immediately, and gives its remaining children to its parent. If it is the key in the key file, the
   * file gets a new key. Throws `not-found`.
   */
  revoke(id: number): ApiKeyRow {
    const row = this.#metadata.byId('api_keys', id);
    if (row === undefined) throw new StrataError('not-found', `API key ${id} does not exist`);
    const retained = this.#keyInFile();
    if (retained === undefined || hashApiKey(retained) === row.hash) this.#renewFile();
    this.#metadata.run(
      db.updateTable('api_keys').set({ parent_key_id: row.parent_key_id }).where('parent_key_id', '=', id),
    );
    this.#metadata.run(db.deleteFrom('api_keys').where('id', '=', id));
    return row;
  }

  /**
   * Returns the row of the request's API key; access.ts decides what the key may access. Throws `unauthorized` if
   * the key is unknown or has expired.
   */
  authenticate(authorization: string | undefined, remoteAddress: string): ApiKeyRow {
    return this.#recordUse(this.validKey(authorization), remoteAddress);
  }

  #recordUse(row: ApiKeyRow, remoteAddress: string): ApiKeyRow {
    const now = this.#now();
    if (now - (row.last_used_at ?? 0) >= LAST_USED_STEP_MS) {
      try {
        this.#metadata.update('api_keys', row.id, { last_used_at: now, last_used_from_addr: remoteAddress });
      } catch (error) {
        // Ignore a full disk when recording the key's use, because read requests must still succeed.
        if (!isOutOfSpace(error)) throw error;
      }
    }
    return row;
  }

  /** Like `authenticate`, but does not record a use of the key. */
  validKey(authorization: string | undefined): ApiKeyRow {
    const row = this.identify(authorization);
    if (row === undefined) {
      const problem = BEARER.test(authorization ?? '') ? 'the API key is not valid' : 'the request has no API key';
      throw new StrataError('unauthorized', `${problem}: send "Authorization: Bearer <key>"`);
    }
    if (row.wal_timeline_id !== null) {
      throw new StrataError('unauthorized', `API key ${row.id} (${row.name}) can only stream WAL: use another key`);
    }
    return this.#requireCurrent(row);
  }

  /** Like `authenticate`, for the password of a WAL reader. */
  authenticateWalReader(password: string, remoteAddress: string): ApiKeyRow {
    const row = this.#find(password);
    if (row !== undefined && row.wal_timeline_id !== null)
      return this.#recordUse(this.#requireCurrent(row), remoteAddress);
    throw new StrataError('unauthorized', 'the password is not a valid WAL key: run "strata wal connection-string"');
  }

  #requireCurrent(row: ApiKeyRow): ApiKeyRow {
    const now = this.#now();
    if (row.expires_at !== null && row.expires_at <= now) {
      const message = `API key ${row.id} (${row.name}) expired at ${formatTimestampMs(row.expires_at)}`;
      throw new StrataError('unauthorized', `${message}: sign in again, or create a new key`);
    }
    const owner = row.user_id === null ? null : this.#metadata.byId('users', row.user_id);
    if (owner === undefined) {
      throw new StrataError('unauthorized', `the owner of API key ${row.id} (${row.name}) was removed: ask an admin`);
    }
    if (owner?.is_suspended === 1) {
      const problem = `the identity provider no longer confirms user ${owner.name}, who owns API key ${row.id}`;
      throw new StrataError('unauthorized', `${problem}: sign in to the console again with single sign-on`);
    }
    return row;
  }

  /** Returns the row of the key in an Authorization header, even if the key has expired. */
  identify(authorization: string | undefined): ApiKeyRow | undefined {
    const key = BEARER.exec(authorization ?? '')?.[1];
    return key === undefined ? undefined : this.#find(key);
  }

  #keyInFile(): string | undefined {
    const retained = readPrivateFile(this.#path)?.toString('utf8').trim();
    return retained === '' ? undefined : retained;
  }

  #renewFile(): void {
    const key = newApiKey();
    // Write the API key file before the key's metadata row. After a crash, the next start registers a key that is only
    // in the file, whereas a row without its key is useless.
    writeFileDurably(this.#path, `${key}\n`, 0o600);
    this.#insert(FILE_KEY_NAME, key);
  }

  #find(key: string): ApiKeyRow | undefined {
    return this.#metadata.get(keyWithHash(hashApiKey(key)));
  }

  #insert(name: string, key: string, limits: Partial<KeyTerms & Pick<ApiKeyRow, 'scope' | 'project_id'>> = {}): void {
    const unused = { last_used_at: null, last_used_from_addr: '' };
    const row = { name, hash: hashApiKey(key), created_at: this.#now(), ...unused, ...NO_TERMS };
    this.#metadata.insert('api_keys', { ...row, scope: 'all', project_id: null, ...limits });
  }
}
