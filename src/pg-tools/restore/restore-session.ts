/** The settings of the session in which a restore runs. */
import type { Client } from 'pg';

/**
 * These override the database's own. `lc_monetary` is fixed because a money value such as `1.234,50` means a different
 * amount in another locale.
 */
const SETTINGS = `SET default_transaction_read_only = off; SET idle_session_timeout = 0; SET statement_timeout = 0;
  SET lock_timeout = '1min'; SET lc_monetary = 'C'`;
const OWN_SETTINGS = `SELECT pg_catalog.json_object_agg(name, setting)::text AS json FROM (
  SELECT name, setting FROM pg_catalog.pg_settings WHERE source = 'session' AND name !~ '^transaction_'
  UNION ALL SELECT 'role', pg_catalog.current_setting('role')) AS own`;
/** As at a login, the most specific value wins, and an invalid one is no error. */
const LOG_IN = `DO $$ DECLARE config text; BEGIN
  FOR config IN SELECT pair FROM pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) AS pair
    WHERE setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()))
      AND setrole IN (0, (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = session_user))
      AND pair !~ '^client_encoding=' ORDER BY setrole, setdatabase
  LOOP BEGIN
    PERFORM pg_catalog.set_config(pg_catalog.split_part(config, '=', 1), substring(config FROM '=(.*)'), false);
  EXCEPTION WHEN OTHERS THEN END; END LOOP; END $$`;
const LOGIN_PATH = 'strata_import.search_path';

export class RestoreSession {
  readonly #client: Client;
  readonly #ownSettings: string;

  private constructor(client: Client, ownSettings: string) {
    this.#client = client;
    this.#ownSettings = ownSettings;
  }

  static async open(client: Client): Promise<RestoreSession> {
    await client.query(`${SETTINGS}; ${copying('search_path', LOGIN_PATH)}`);
    return new RestoreSession(client, (await client.query<{ json: string }>(OWN_SETTINGS)).rows[0]!.json);
  }

  /**
   * Gives the session the state of a new connection, as after `\connect`. `setPath` is the SET statement for a search
   * path that the script has given to its database, but the target did not get.
   */
  async reconnect(setPath = ''): Promise<void> {
    const client = this.#client;
    await client.query(`RESET ROLE; RESET ALL; DISCARD TEMP; DEALLOCATE ALL; ${LOG_IN}`);
    await client.query(`${setPath}\n; ${copying('search_path', LOGIN_PATH)}`);
    await client.query('SELECT pg_catalog.set_config(key, value, false) FROM pg_catalog.json_each_text($1)', [
      this.#ownSettings,
    ]);
  }

  /**
   * Runs a statement of pg_dump with the search path of a login. pg_dump empties the path, but the functions that
   * generated columns, constraints and indexes call were written for the application's sessions.
   */
  async withLoginPath<T>(run: () => Promise<T>): Promise<T> {
    const previous = 'strata_import.previous_path';
    // The names in a dump from before 2018 need the path that it sets.
    await this.#client.query(`${copying('search_path', previous)};
      ${copying(LOGIN_PATH, 'search_path')} WHERE pg_catalog.current_setting('search_path') = ''`);
    const reset = () => this.#client.query(copying(previous, 'search_path'));
    const result = await run().catch(async (error: unknown) => {
      // This fails in an aborted transaction, whose rollback resets the path.
      await reset().catch(() => {});
      throw error;
    });
    await reset();
    return result;
  }
}

/** The value stays in the server, because the session has the dump's encoding. */
function copying(from: string, to: string): string {
  return `SELECT pg_catalog.set_config('${to}', pg_catalog.current_setting('${from}'), false)`;
}
