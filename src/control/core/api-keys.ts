/**
 * API keys: who may call the API. The state keeps a hash of each; the key itself is shown once, when it is made. One is also
 * kept in a file of the data directory, mode 0600, for the command line.
 *
 * Invariant: the file's key works. One that was revoked is not in the file, from where the next start would take it up again.
 */
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import { db, type Parameter, prepared } from '../state/query.ts';
import { hashApiKey, newApiKey, readPrivateFile } from './secrets.ts';
import { isOutOfSpace } from '../state/sqlite-database.ts';
import type { ApiKeyRow, ApiKeyScope, State } from '../state/state.ts';

const FILE_KEY_NAME = 'api-key file';
/** `last_used_at` is written when it moved by this much: each write is an fsync. */
const LAST_USED_STEP_MS = 60_000;

const keyWithHash = prepared((hash: Parameter<string>) =>
  db.selectFrom('api_keys').selectAll().where('hash', '=', hash),
);

export class ApiKeys {
  readonly #state: State;
  readonly #path: string;
  readonly #now: () => number;

  /** `path`: of the file. */
  constructor(state: State, path: string, now: () => number) {
    this.#state = state;
    this.#path = path;
    this.#now = now;
  }

  /**
   * Makes sure that the file holds a key that works. A missing file gets a new key beside those that clients have: they go on, and whoever knows that a key
   * was lost revokes it. A key in the file that the state does not know (a new state beside an old file) is taken up.
   *
   * `mayBeRevoked`: another control plane may have revoked that key, so it is replaced instead.
   */
  ensureFileKey(mayBeRevoked = false): void {
    const kept = this.#keyInFile();
    if (kept !== undefined && this.#find(kept) !== undefined) return;
    if (kept === undefined || mayBeRevoked) this.#renewFile();
    else this.#insert(FILE_KEY_NAME, kept);
  }

  /** The newest first. */
  list(): ApiKeyRow[] {
    return this.#state.all(db.selectFrom('api_keys').selectAll().orderBy('id', 'desc'));
  }

  /** Nobody is told the key again. */
  create(
    name: string,
    scope: ApiKeyScope = 'all',
    projectId: string | null = null,
  ): ApiKeyRow & { readonly key: string } {
    const key = newApiKey();
    this.#insert(name, key, scope, projectId);
    return { ...this.#find(key)!, key };
  }

  /** From now on the key opens nothing. The file gets another when it was the file's. Throws `not-found`. */
  revoke(id: number): ApiKeyRow {
    const row = this.#state.byId('api_keys', id);
    if (row === undefined) throw new StrataError('not-found', `API key ${id} does not exist`);
    const kept = this.#keyInFile();
    if (kept === undefined || hashApiKey(kept) === row.hash) this.#renewFile();
    this.#state.run(db.deleteFrom('api_keys').where('id', '=', id));
    return row;
  }

  /** What it opens is said in access.ts. Throws `unauthorized`, and never says what was wrong with the key. */
  authenticate(authorization: string | undefined, remoteAddress: string): ApiKeyRow {
    const key = /^Bearer +(\S+)$/i.exec(authorization ?? '')?.[1];
    const row = key === undefined ? undefined : this.#find(key);
    if (row === undefined) {
      const problem = key === undefined ? 'the request has no API key' : 'the API key is not valid';
      throw new StrataError('unauthorized', `${problem}: send "Authorization: Bearer <key>"`);
    }
    const now = this.#now();
    if (now - (row.last_used_at ?? 0) >= LAST_USED_STEP_MS) {
      try {
        this.#state.update('api_keys', row.id, { last_used_at: now, last_used_from_addr: remoteAddress });
      } catch (error) {
        if (!isOutOfSpace(error)) throw error; // Reads must work on a full disk.
      }
    }
    return row;
  }

  #keyInFile(): string | undefined {
    const kept = readPrivateFile(this.#path)?.toString('utf8').trim();
    return kept === '' ? undefined : kept;
  }

  #renewFile(): void {
    const key = newApiKey();
    // The file first: a key that nobody knows yet is taken up by the next start, a row without its key is of no use.
    writeFileDurably(this.#path, `${key}\n`, 0o600);
    this.#insert(FILE_KEY_NAME, key);
  }

  #find(key: string): ApiKeyRow | undefined {
    return this.#state.get(keyWithHash(hashApiKey(key)));
  }

  #insert(name: string, key: string, scope: ApiKeyScope = 'all', projectId: string | null = null): void {
    const unused = { last_used_at: null, last_used_from_addr: '' };
    const row = { name, hash: hashApiKey(key), created_at: this.#now(), ...unused, scope, project_id: projectId };
    this.#state.insert('api_keys', row);
  }
}
