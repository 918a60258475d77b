/**
 * Finds the settings of a database's extensions. Postgres lists them only in a session that has loaded the library.
 * LOAD needs a superuser, but any role that may call one of its functions may validate it, which loads it too.
 */
import { type Client, DatabaseError } from 'pg';
import type { CatalogSessions } from './visit.ts';

const ONE_FUNCTION_PER_LIBRARY = `SELECT min(p.oid) AS oid FROM pg_depend JOIN pg_proc p ON p.oid = objid
  WHERE refclassid = 'pg_extension'::regclass AND classid = 'pg_proc'::regclass AND deptype = 'e'
    AND probin IS NOT NULL AND has_function_privilege(p.oid, 'EXECUTE') GROUP BY probin ORDER BY 1`;
const NAMES = `SELECT lower(name) AS name FROM pg_settings
  WHERE name ~ '[.]' AND context = 'user' OR name = 'plpgsql.variable_conflict'`;
const TIMEOUT_MS = 60_000;
/** The SQLSTATEs of failures that are not the library's. */
const TRANSIENT = /^(?:08|25P03|53|57)/;

export class ExtensionSettings {
  /** By the OID of a function of each library. */
  readonly #names = new Map<number, string[]>();

  /** Each library is loaded once, in a session of its own. */
  async names(sessions: CatalogSessions): Promise<string[]> {
    const { rows } = await sessions.read((client) => client.query<{ oid: number }>(timed(ONE_FUNCTION_PER_LIBRARY)));
    for (const { oid } of rows) {
      if (!this.#names.has(oid)) this.#names.set(oid, await sessions.readAlone((own) => namesIn(own, oid)));
    }
    return [...new Set(rows.flatMap(({ oid }) => this.#names.get(oid)!))];
  }
}

async function namesIn(client: Client, functionOid: number): Promise<string[]> {
  try {
    const sql = `SET search_path = pg_catalog; SELECT fmgr_c_validator(${Number(functionOid)}); ${NAMES}`;
    const { rows } = [await client.query<{ name: string }>(timed(sql))].flat().at(-1)!;
    return rows.map(({ name }) => name);
  } catch (error) {
    // The settings of a library that cannot be loaded have no effect.
    if (error instanceof DatabaseError && !TRANSIENT.test(error.code ?? '')) return [];
    throw error;
  }
}

function timed(text: string) {
  return { text, query_timeout: TIMEOUT_MS };
}
