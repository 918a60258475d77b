/**
 * The engine's session in the followed branch. It logs in as a superuser, but every transaction runs as the project's
 * role, because the source supplies code: functions in indexes, checks and generated columns.
 */
import { type Client, DatabaseError } from 'pg';
import { literal, quoteName } from '../../../postgres/sql-text.ts';
import { isMissingSrid } from '../../../pg-tools/restore-errors.ts';
import { EXPRESSION_DEFAULTS } from '../../../pg-tools/server-settings.ts';
import { CONFIG_PARTS, toMap } from '../../source/settings.ts';
import { closeOnAbort, COMMON_SETTINGS } from '../source/sessions.ts';

export interface Target {
  readonly database: string;
  /** The role that owns the copied objects. It needs CREATEROLE, BYPASSRLS, pg_read_all_data and pg_write_all_data. */
  readonly ownerName: string;
  /** Opens a superuser session. */
  readonly connect: (database: string) => Promise<Client>;
  /** Switches to a role until the open transaction ends, so that no function can switch back. */
  readonly actAs: (client: Client, quotedRole: string) => Promise<void>;
  /** Undoes `actAs`, and sets a search path without users' schemas. */
  readonly actAsPlatform: (client: Client) => Promise<void>;
}

/**
 * The replica role keeps foreign keys and ordinary triggers from repeating what they did in the source. The source's
 * timeouts and planner settings must not hinder the engine. Neither must pgaudit: PostGIS cannot be created while it
 * logs, and the source has already logged the same changes.
 */
const SETTINGS = `SET session_replication_role = replica; SET synchronous_commit = on; SET check_function_bodies = off;
  SET client_min_messages = error; SET client_connection_check_interval = 1000; SET default_tablespace = '';
  SET lock_timeout = 0; SET exit_on_error = off; SET plan_cache_mode = auto; SET enable_indexscan = on;
  SET enable_tidscan = on; SET enable_hashjoin = on; SET enable_nestloop = on; SET maintenance_work_mem = '256MB';
  SET pgaudit.log = none`;
/** The settings under which the source's sessions print values and names, as in `COMMON_SETTINGS`. */
const OUTPUT_SETTINGS = {
  ...{ DateStyle: 'ISO, YMD', IntervalStyle: 'postgres', TimeZone: 'UTC' },
  ...{ extra_float_digits: '3', bytea_output: 'hex', search_path: '' },
};
const SET_OUTPUT = Object.entries(OUTPUT_SETTINGS)
  .map(([name, value]) => `SET LOCAL ${name} = '${value}'`)
  .join('; ');
/** The SQLSTATE classes that describe the server's condition instead of the statement. */
const TRANSIENT = /^(?:08|40|53|57|58|XX|55P03)/;

/** True if the target rejected a statement, and would reject it again. */
export function isRejection(error: unknown): error is DatabaseError {
  return error instanceof DatabaseError && (!TRANSIENT.test(error.code ?? '') || isMissingSrid(error));
}

export class TargetSession {
  readonly client: Client;
  readonly database: string;
  readonly ownerName: string;
  readonly #target: Target;
  readonly #searchPath: string;
  /** The settings that the session takes from its database, each with its value if the database has none. */
  readonly #defaults = new Map(Object.entries(EXPRESSION_DEFAULTS));
  #roleSettings: ReadonlyMap<string, string> = new Map();

  /** `searchPath` is the following role's. It comes after the database's, for functions that rely on it. */
  static async open(
    target: Target,
    searchPath: string,
    signal: AbortSignal,
    roleSettings: ReadonlyMap<string, string> = new Map(),
  ): Promise<TargetSession> {
    const client = closeOnAbort(await target.connect(target.database), signal);
    await client.query(`${COMMON_SETTINGS}; ${SETTINGS}`);
    const session = new TargetSession(client, target, searchPath);
    await session.adoptSettings(roleSettings);
    return session;
  }

  private constructor(client: Client, target: Target, searchPath: string) {
    this.client = client;
    this.database = target.database;
    this.ownerName = target.ownerName;
    this.#target = target;
    this.#searchPath = searchPath;
  }

  /** Opens a further session with the same settings. */
  another(signal: AbortSignal): Promise<TargetSession> {
    return TargetSession.open(this.#target, this.#searchPath, signal, this.#roleSettings);
  }

  /** Returns the settings that ALTER DATABASE has stored, by their names in lower case. */
  async storedSettings(): Promise<Map<string, string>> {
    const { rows } = await this.client.query<{ name: string; value: string }>(
      `SELECT ${CONFIG_PARTS} FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase,
         unnest(setconfig) AS config WHERE setrole = 0 AND datname = current_database()`,
    );
    return toMap(rows);
  }

  /**
   * Makes the session evaluate expressions under the database's settings. None of these changes how the source's output
   * is parsed. A value that names a missing object, such as a text search configuration, waits for the next call.
   * `roleSettings` take precedence, and must be settings that the project's role may set.
   */
  async adoptSettings(roleSettings: ReadonlyMap<string, string>): Promise<void> {
    this.#roleSettings = roleSettings;
    const stored = new Map([...(await this.storedSettings()), ...roleSettings]);
    for (const name of stored.keys()) if (/^(?!pgaudit\.).*\./.test(name)) this.#defaults.set(name, '');
    const values = new Map([...this.#defaults].map(([name, value]) => [name, stored.get(name) ?? value]));
    const paths = ['pg_catalog', values.get('search_path')!, this.#searchPath];
    values.set('search_path', paths.filter((path) => path.trim() !== '').join(', '));
    const blocks = [...values].map(
      ([name, value]) => `BEGIN PERFORM pg_catalog.set_config(${literal(name)}, ${literal(value)}, false);
        EXCEPTION WHEN data_exception OR syntax_error_or_access_rule_violation THEN END;`,
    );
    await this.run([`DO ${literal(`BEGIN ${blocks.join(' ')} END`)}`]);
  }

  async begin(): Promise<void> {
    await this.client.query('BEGIN');
    await this.#target.actAs(this.client, quoteName(this.ownerName));
  }

  /**
   * Runs a part of the open transaction as the superuser. `work` must not evaluate any of the source's code. If it
   * throws, the caller must roll back.
   */
  async asPlatform<T>(work: () => Promise<T>): Promise<T> {
    const { rows } = await this.client.query<{ search_path: string }>('SHOW search_path');
    await this.#target.actAsPlatform(this.client);
    const result = await work();
    await this.client.query(`SELECT set_config('search_path', $1, false)`, [rows[0]!.search_path]);
    await this.#target.actAs(this.client, quoteName(this.ownerName));
    return result;
  }

  async run(statements: readonly string[]): Promise<void> {
    if (statements.length > 0) await this.client.query(statements.join(';\n'));
  }

  /** Runs SQL under a savepoint. Returns the error if the target rejects it. */
  async attempt(sql: string): Promise<DatabaseError | undefined> {
    await this.client.query('SAVEPOINT attempt');
    try {
      await this.client.query(`${sql}\n; RELEASE attempt`);
      return undefined;
    } catch (error) {
      if (!isRejection(error)) throw error;
      await this.client.query('ROLLBACK TO attempt; RELEASE attempt');
      return error;
    }
  }

  /** Runs a query in which values and names are printed as the source's sessions print them. */
  async readQualified<Row>(sql: string): Promise<Row[]> {
    const results = await this.client.query(
      `SAVEPOINT reading; ${SET_OUTPUT}; ${sql}; ROLLBACK TO reading; RELEASE reading`,
    );
    return [results].flat().at(-3)!.rows as Row[];
  }

  /** Like `readQualified`, for work that writes. If it throws, the caller must roll back. */
  async withSourceOutput<T>(work: () => Promise<T>): Promise<T> {
    const { rows } = await this.client.query<{ sql: string }>(
      `SELECT format('SELECT set_config(%L, %L, true)', name, current_setting(name)) AS sql
       FROM unnest($1::text[]) AS name`,
      [Object.keys(OUTPUT_SETTINGS)],
    );
    await this.run([SET_OUTPUT]);
    const result = await work();
    await this.run(rows.map(({ sql }) => sql));
    return result;
  }
}
