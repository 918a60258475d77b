/**
 * The sessions that a masked copy opens on its source and its target. Both are superuser sessions that switch to a
 * user's role whenever user code can run.
 *
 * Invariant: an error message of the source's Postgres is passed on only if it does not come from reading rows, because
 * such messages quote values. The target sees only masked values, so its messages are safe.
 */
import { type Client, DatabaseError } from 'pg';
import { StrataError } from '../../base/errors.ts';
import { actAs, actAsPlatform, KEEP_ALONE, type UserPrivileges } from '../../merge/core/user-privileges.ts';

/** Opens a superuser session without a statement timeout. */
export type Open = (database: string) => Promise<Client>;

/** The values of Postgres settings, by their names in lower case. */
export type Settings = ReadonlyMap<string, string>;

/** Makes sessions print values alike and without loss. */
export const FORMATS = `SET DateStyle = 'ISO, YMD'; SET IntervalStyle = postgres; SET TimeZone = UTC;
  SET extra_float_digits = 3; SET bytea_output = hex; SET lc_monetary = 'C'`;
/** Overrides the settings of the database. */
const SETTINGS = `SET client_encoding = UTF8; ${FORMATS};
  SET xmloption = content; SET array_nulls = on; SET standard_conforming_strings = on; SET quote_all_identifiers = off;
  SET search_path = pg_catalog, pg_temp; SET row_security = off; SET jit = off; SET client_min_messages = error;
  SET idle_in_transaction_session_timeout = 0; SET client_connection_check_interval = 1000;
  SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'transaction_timeout'`;
/** The search path for user code. Functions often call others in `public` without naming the schema. */
export const USERS_PATH = 'SET search_path = pg_catalog, public, pg_temp';
/** The SQLSTATE classes that say nothing about the rules or the data: connections, resources, locks and the like. */
const IS_OPERATIONAL = /^(?:08|40|53|55P03|57|58|XX)/;

/** Thrown if an incremental refresh cannot apply a change, so that a full copy is needed. */
export class NeedsCopy extends Error {}

/** The sessions of one fill, refresh or inspection. */
export class Sessions implements AsyncDisposable {
  readonly rights: UserPrivileges;
  readonly signal: AbortSignal | undefined;
  readonly #clients = new Set<Client>();
  #isClosed = false;
  readonly #onAbort = (): void => void this.#closeAll();

  constructor(rights: UserPrivileges, signal?: AbortSignal) {
    this.rights = rights;
    this.signal = signal;
    signal?.addEventListener('abort', this.#onAbort);
  }

  /**
   * Opens a session on the source, in a read-only transaction with a user's privileges. Postgres does not log its
   * errors.
   */
  async source(open: Open, database: string): Promise<Client> {
    const client = await this.#open(open, database);
    await client.query('SET log_min_messages = panic; SET log_min_error_statement = panic');
    await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY');
    await this.rights.forReading(client);
    return client;
  }

  /** Opens a session on the masked branch, in a transaction in which ordinary triggers do not fire. */
  async target(open: Open, database: string, isHidden: boolean): Promise<Target> {
    const client = await this.#openTarget(open, database);
    return new Target(client, await this.rights.makeRole(client), isHidden);
  }

  /** Opens another session like `first`, whose role must have been committed. */
  async sibling(open: Open, database: string, first: Target): Promise<Target> {
    return first.inSession(await this.#openTarget(open, database));
  }

  /** Throws if the work was cancelled. From then on, the abort signal no longer closes the sessions. */
  ignoreAbort(): void {
    this.signal?.throwIfAborted();
    this.signal?.removeEventListener('abort', this.#onAbort);
  }

  async close(client: Client): Promise<void> {
    if (this.#clients.delete(client)) await client.end().catch(() => {});
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.signal?.removeEventListener('abort', this.#onAbort);
    await this.#closeAll();
  }

  async #closeAll(): Promise<void> {
    this.#isClosed = true;
    await Promise.all([...this.#clients].map((client) => this.close(client)));
  }

  async #openTarget(open: Open, database: string): Promise<Client> {
    const client = await this.#open(open, database);
    await client.query('SET session_replication_role = replica; SET check_function_bodies = off');
    await client.query(`SET default_transaction_isolation = 'read committed'; SET synchronous_commit = on`);
    await client.query('BEGIN');
    return client;
  }

  async #open(open: Open, database: string): Promise<Client> {
    const client = await open(database);
    this.#clients.add(client);
    if (this.#isClosed) await this.close(client);
    this.signal?.throwIfAborted();
    await client.query(SETTINGS);
    return client;
  }
}

/**
 * `schema` and `rows` use a temporary role with the privileges of all users. `platform` is the superuser, and
 * `guarded` is the superuser without the ability to call user functions.
 */
type Mode = 'schema' | 'rows' | 'platform' | 'guarded';

export class Target {
  readonly client: Client;
  readonly #role: string;
  readonly #isHidden: boolean;
  #mode: Mode | undefined;
  #rowSettings: Settings = new Map();
  /** The names of the source's settings that are in effect. */
  readonly #applied: string[] = [];

  constructor(client: Client, role: string, isHidden: boolean) {
    this.client = client;
    this.#role = role;
    this.#isHidden = isHidden;
  }

  /** Returns a target with the same role and settings, for another session. */
  inSession(client: Client): Target {
    const other = new Target(client, this.#role, this.#isHidden);
    other.#rowSettings = this.#rowSettings;
    return other;
  }

  /**
   * Switches the session's privileges, and returns it. The caller must not undo the switch by rolling back to an
   * earlier savepoint.
   */
  async as(mode: Mode): Promise<Client> {
    const { client } = this;
    if (this.#mode === mode) return client;
    await actAsPlatform(client);
    if (this.#applied.length > 0) {
      await client.query('SELECT set_config(unnest($1::text[]), NULL, true)', [this.#applied.splice(0)]);
      await client.query(SETTINGS);
    }
    if (mode === 'guarded') await actAs(client, 'NONE', KEEP_ALONE);
    else if (mode !== 'platform') await actAs(client, this.#role);
    if (mode === 'rows') await this.#apply(this.#rowSettings);
    this.#mode = mode;
    return client;
  }

  /** Sets the source's settings for the mode `rows`. Money arrives in the C locale, and must be read in it. */
  useSettings(settings: Settings): void {
    this.#rowSettings = new Map([...settings].filter(([name]) => name !== 'lc_monetary'));
  }

  /** Switches to the superuser with a user's settings, for a statement that Postgres runs as an object's owner. */
  async asPlatformWith(settings: Settings): Promise<Client> {
    const client = await this.as('schema');
    await this.#apply(settings);
    const { rows } = await client.query<{ search_path: string }>('SHOW search_path');
    await actAsPlatform(client);
    await client.query(`SELECT set_config('search_path', $1, true)`, [rows[0]!.search_path]);
    this.#mode = undefined;
    return client;
  }

  /**
   * During a full copy, which no client can see yet, commits and begins a new transaction. One transaction cannot hold
   * the locks of a large schema.
   */
  async releaseLocks(): Promise<void> {
    if (!this.#isHidden) return;
    await this.as('schema');
    await this.client.query('SET LOCAL synchronous_commit = off');
    await this.commit();
    await this.client.query('BEGIN');
  }

  async commit(): Promise<void> {
    // A commit can run user code, such as the query of a held cursor.
    await this.as('schema');
    await this.client.query('COMMIT');
    this.#mode = undefined;
  }

  /** Skips the settings that are invalid, as a login does, and those that need a superuser. */
  async #apply(settings: Settings): Promise<void> {
    const { client } = this;
    await client.query(USERS_PATH);
    for (const setting of settings) {
      const set = () => client.query('SELECT pg_catalog.set_config($1, $2, true)', setting);
      if ((await rejectionOf(client, set)) === undefined) this.#applied.push(setting[0]);
    }
  }
}

/** Returns true if Postgres rejected a statement because of its meaning, so that a retry would fail again. */
export function isRejection(error: unknown): error is DatabaseError {
  return error instanceof DatabaseError && !IS_OPERATIONAL.test(error.code ?? '');
}

/** Runs `work` in a savepoint. Returns the error if Postgres rejects it. */
export async function rejectionOf(client: Client, work: () => Promise<unknown>): Promise<DatabaseError | undefined> {
  await client.query('SAVEPOINT tried');
  try {
    await work();
  } catch (error) {
    if (!isRejection(error)) throw error;
    await client.query('ROLLBACK TO tried; RELEASE tried');
    return error;
  }
  await client.query('RELEASE tried');
  return undefined;
}

/** Replaces an error from reading the source's rows with one that has only its SQLSTATE. */
export function withoutValues(error: unknown, what: string, hint = 'try again'): unknown {
  if (!(error instanceof DatabaseError)) return error;
  const problem = `Postgres reported SQLSTATE ${error.code} (its message is withheld, because it may quote a value)`;
  const message = `could not read ${what} in the source: ${problem}: ${isRejection(error) ? hint : 'try again'}`;
  return new StrataError(isRejection(error) ? 'conflict' : 'unavailable', message);
}
