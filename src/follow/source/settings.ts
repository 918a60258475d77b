/**
 * Reads the settings that a source gives to every role. Of the server's configuration, only those count that change
 * results or plans. The others describe its machine.
 */
import { type Client, DatabaseError } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import { EXPRESSION_DEFAULTS, isPortable } from '../../pg-tools/server-settings.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { connectToSource } from './connect.ts';
import type { ExtensionSettings } from './extension-settings.ts';
import type { CatalogSessions } from './visit.ts';

export interface SourceSettings {
  /** The names are in lower case. A value can be a secret. */
  readonly values: Map<string, string>;
  /** The settings whose values are unknown, because the following role overrides them. */
  readonly hidden: readonly string[];
}

const OF_DATABASE = 'setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))';
/** An expression that changes whenever the settings may have changed. */
export const SETTINGS_VERSION = `concat(extract(epoch FROM pg_conf_load_time())::numeric, ARRAY(
  SELECT xmin::text FROM pg_db_role_setting WHERE ${OF_DATABASE} ORDER BY setrole, setdatabase))`;
/** The select list for the name and the value of `config`, an element of `setconfig`. */
export const CONFIG_PARTS = `lower(split_part(config, '=', 1)) AS name,
  substr(config, strpos(config, '=') + 1) AS value`;

const SHOWN = `SELECT pg_catalog.lower(name) AS name, pg_catalog.current_setting(name) AS value, setting, boot_val,
  category, context, source FROM pg_catalog.pg_settings`;
const STORED = `SELECT ${CONFIG_PARTS}, setrole = 0 AS "isShared" FROM pg_db_role_setting, unnest(setconfig) AS config
  WHERE ${OF_DATABASE} AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user))
  ORDER BY setdatabase`;
const EXPRESSIONS = {
  ...{ pg_policy: 'concat(polqual, polwithcheck)', pg_rewrite: 'ev_action', pg_attrdef: 'adbin' },
  ...{ pg_constraint: 'conbin', pg_trigger: 'tgqual', pg_proc: `to_json(c) ->> 'prosqlbody'` },
};
/** An expression that changes whenever the result of `readCustomNames` may have changed. */
export const CODE_VERSION = `concat(${[...Object.keys(EXPRESSIONS), 'pg_extension']
  .map((catalog) => `(SELECT (count(*), sum(xmin::text::int8)) FROM ${catalog} WHERE oid >= ${FIRST_NORMAL_OID})`)
  .join()})`;
/** The bytes of the constant in a parsed call of `current_setting`. Printing the expression would lock its tables. */
const PARSED_CALL = ':funcid (?:2077|3294) [^{]*[{]CONST [^[}]*[[](?: -?[0-9]+){4} ([0-9 ]+) []]';
const CUSTOM_NAME = /^[a-z_][\w$]*(?:\.[a-z_][\w$]*)+$/;
export const ANSWER_TIMEOUT_MS = 60_000;

type Setting = Readonly<Record<'name' | 'value', string>>;
type Shown = Setting & Readonly<Record<'setting' | 'boot_val' | 'category' | 'context' | 'source', string>>;

/** Returns the settings that Postgres does not list, but the database's code or extensions read, as `app.region`. */
export async function readCustomNames(sessions: CatalogSessions, extensions: ExtensionSettings): Promise<string[]> {
  const calls = (catalog: string, text: string, pattern: string): string =>
    `SELECT (regexp_matches((${text})::text, $$${pattern}$$, 'gi'))[1] AS found
     FROM ${catalog} c WHERE oid >= ${FIRST_NORMAL_OID}`;
  const queries = Object.entries(EXPRESSIONS).map(([catalog, tree]) => calls(catalog, tree, PARSED_CALL));
  queries.push(calls('pg_proc', 'prosrc', String.raw`current_setting\s*\(\s*'+([^']+)'`));
  const ofExtensions = await extensions.names(sessions);
  return (await sessions.read((client) => rowsOf<{ found: string }>(client, queries.join(' UNION '))))
    .map(({ found }) => (/^\d/.test(found) ? Buffer.from(found.split(' ').map(Number)).toString() : found))
    .map((name) => name.toLowerCase())
    .filter((name) => CUSTOM_NAME.test(name))
    .concat(ofExtensions)
    .sort();
}

/**
 * Returns the server's settings that differ from a compute's. The level `database` adds those of ALTER DATABASE and
 * ALTER ROLE ALL. This needs a new session, because an older one keeps the overrides that it found at its login.
 */
export async function readSettings(
  source: SourceConnection,
  level: 'server' | 'database',
  customNames: readonly string[],
): Promise<SourceSettings> {
  const client = await connectToSource(source, { settings: '' });
  try {
    const shown = new Map((await rowsOf<Shown>(client, SHOWN)).map((row) => [row.name, row]));
    await client.query(`SET search_path = ''; SET statement_timeout = 0`);
    const stored = await rowsOf<Setting & { isShared: boolean }>(client, STORED);
    const shared = toMap(stored.filter(({ isShared }) => isShared && level === 'database'));
    const files = await readFiles(client);
    const customs = [...customNames, ...(files?.keys() ?? []), ...stored.map(({ name }) => name)];
    const names = new Set([
      ...[...shown.values()].filter(isPortable).map(({ name }) => name),
      ...customs.filter((name) => CUSTOM_NAME.test(name) && !shown.has(name)),
    ]);
    for (const name of shared.keys()) names.delete(name);
    const overridden = [...names].filter(
      (name) => stored.some((each) => each.name === name) || shown.get(name)?.source === 'client',
    );
    const underlying = overridden.length === 0 ? undefined : ((await showWithoutRole(source, overridden)) ?? files);
    const values = new Map<string, string>();
    for (const name of names) {
      const [row, isOverridden] = [shown.get(name), overridden.includes(name)];
      const value = isOverridden ? underlying?.get(name) : (row?.value ?? (await readCustom(client, name)));
      const isDefault = (isOverridden ? value : row?.setting) === (EXPRESSION_DEFAULTS[name] ?? row?.boot_val ?? '');
      if (value !== undefined && !isDefault) values.set(name, value);
    }
    return { values: new Map([...values, ...shared]), hidden: underlying === undefined ? overridden : [] };
  } finally {
    await client.end().catch(() => {});
  }
}

export function hiddenSettingsNotes({ hidden }: SourceSettings): string[] {
  if (hidden.length === 0) return [];
  const problem = `could not read the server's value of ${hidden.join(', ')}, which the following role overrides`;
  return [`${problem}: set the value with ALTER DATABASE in the source, or follow with another role`];
}

export function toMap(settings: readonly Setting[]): Map<string, string> {
  return new Map(settings.map(({ name, value }) => [name, value]));
}

/** Returns undefined if the role may not read the configuration files. */
async function readFiles(client: Client): Promise<Map<string, string> | undefined> {
  const mayRead = `SELECT WHERE has_table_privilege('pg_file_settings', 'SELECT')
    AND has_function_privilege('pg_show_all_file_settings()', 'EXECUTE')`;
  if ((await rowsOf(client, mayRead)).length === 0) return undefined;
  return toMap(
    await rowsOf(client, 'SELECT lower(name) AS name, setting AS value FROM pg_file_settings WHERE applied'),
  );
}

async function readCustom(client: Client, name: string): Promise<string | undefined> {
  const reading = client.query<{ value: string | null }>('SELECT current_setting($1, true) AS value', [name]);
  return (await reading.catch(ignoreUnreadable))?.rows[0]!.value ?? undefined;
}

/**
 * A physical replication connection gets no settings of roles or databases (InitPostgres). Returns undefined if the
 * source does not allow one.
 */
async function showWithoutRole(source: SourceConnection, names: readonly string[]) {
  const client = await connectToSource({ ...source, options: '' }, { replication: 'physical' }).catch(() => undefined);
  if (client === undefined) return undefined;
  try {
    const values = new Map<string, string>();
    for (const name of names) {
      const sql = `SHOW ${quoteName(...name.split('.'))}`;
      const rows = await rowsOf<Record<string, string>>(client, sql).catch(ignoreUnreadable);
      if (rows !== undefined) values.set(name, Object.values(rows[0]!)[0]!);
    }
    return values;
  } finally {
    await client.end().catch(() => {});
  }
}

/** Ignores the errors for a setting that does not exist, or that only superusers may read. */
function ignoreUnreadable(error: unknown): undefined {
  if (error instanceof DatabaseError && error.code?.startsWith('42')) return undefined;
  throw error;
}

async function rowsOf<Row>(client: Client, text: string): Promise<Row[]> {
  const query = { text, query_timeout: ANSWER_TIMEOUT_MS };
  return (await client.query(query)).rows as Row[];
}
