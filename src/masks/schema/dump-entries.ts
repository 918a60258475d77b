/** Reads a database's schema as the planner's objects, with what a masked copy needs in addition to create them. */
import { Readable } from 'node:stream';
import { buffer } from 'node:stream/consumers';
import type { Client } from 'pg';
import { runPgDump } from '../../pg-tools/pg-dump/pg-dump.ts';
import { BUNDLED } from '../../pg-tools/pg-dump/programs.ts';
import { readContents } from '../../pg-tools/restore/archive-contents.ts';
import { isOfDatabase, passOf } from '../../pg-tools/restore/archive-script.ts';
import { ByteReader } from '../../pg-tools/restore/byte-reader.ts';
import { ownerStatements } from '../../pg-tools/restore/owner-statements.ts';
import { beginningOf, readScript } from '../../pg-tools/restore/sql-script.ts';
import { catalogQueries, type SchemaCatalog } from '../../pg-tools/schema/catalog.ts';
import { keyOf, objectsOf, type SchemaObject } from '../../pg-tools/schema/objects.ts';
import { list } from '../../postgres/catalog/query.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import type { DatabaseRules } from '../../api/masks/rules.ts';
import type { Open } from '../core/sessions.ts';
import { IS_USERS } from '../plan/catalog.ts';

export interface Entry extends SchemaObject {
  readonly owner: string;
  readonly accessMethod: string;
  /** The key of the object's schema, unless that is the initial schema `public`. */
  readonly schemaKey: string | undefined;
  /** True if something that may be a credential was removed from the definition. */
  readonly isRedacted?: boolean;
}

export interface Schema {
  readonly major: number;
  /** In an order in which they can be created. */
  readonly entries: readonly Entry[];
}

/** The user's relations, for `tablesQuery`. */
export const RELATIONS = `(SELECT c.*, nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE ${IS_USERS})`;

/**
 * The options for pg_dump. Subscriptions and user mappings are omitted because they lead to other servers, and security
 * labels because they need their provider. Privileges are copied from the catalogs.
 */
const OPTIONS = [
  ...['--format=custom', '--compress=0', '--schema-only', '--encoding=UTF8'],
  ...['--no-subscriptions', '--no-security-labels', '--no-privileges'],
];

/** `source` is a session on the same database. The result is not redacted yet. */
export async function readSchema(
  open: Open,
  source: Client,
  rules: DatabaseRules,
  signal?: AbortSignal,
): Promise<Schema> {
  const session = async () => {
    const client = await open(rules.name);
    await client.query(`SET TimeZone = UTC; SET lc_monetary = 'C'; SET bytea_output = hex`);
    await client.query('SET standard_conforming_strings = on; SET quote_all_identifiers = off');
    return client;
  };
  const archive = await buffer(
    runPgDump({
      program: BUNDLED,
      options: [...OPTIONS, ...(rules.comments === 'keep' ? [] : ['--no-comments'])],
      session: { database: rules.name, open: session, environment: {} },
      ...(signal && { signal }),
    }),
  );
  const { entries } = await readContents(new ByteReader(Readable.from([archive])));
  const wanted = entries.filter((entry) => !isOfDatabase(entry)).toSorted((a, b) => passOf(a) - passOf(b));
  const dumped = new Map(wanted.map((entry) => [keyOf(entry), entry]));
  const catalog = await readCatalog(source);
  const utf8 = (text: string): string => Buffer.from(text, 'latin1').toString();
  const complete = (object: SchemaObject): Entry => ({
    ...object,
    owner: utf8(dumped.get(object.key)!.owner),
    accessMethod: utf8(dumped.get(object.key)!.tableAccessMethod),
    schemaKey: object.needs.find((key) => dumped.get(key)!.kind === 'SCHEMA'),
  });
  return { major: catalog.major, entries: objectsOf(wanted, catalog).map(complete) };
}

export async function majorOf(client: Client): Promise<number> {
  const text = `SELECT current_setting('server_version_num')::int / 10000 AS major`;
  return (await client.query<{ major: number }>(text)).rows[0]!.major;
}

async function readCatalog(client: Client): Promise<SchemaCatalog> {
  const major = await majorOf(client);
  const lists = Object.entries(catalogQueries(RELATIONS, major)).map(([name, query]) => `${list(query)} AS "${name}"`);
  const { rows } = await client.query<SchemaCatalog>(`SELECT ${lists.join(', ')}`);
  return { ...rows[0]!, major, excludedKeys: [] };
}

/** Names an entry for messages, and for the list of reviewed objects. */
export function labelOf({ kind, schema, name }: Entry): string {
  return `${kind} ${schema === '' ? '' : `${schema}.`}${name}`;
}

/** Returns the statements that create the object and set its owner. */
export async function creationOf(entry: Entry): Promise<string[]> {
  const { accessMethod } = entry;
  return [
    ...(accessMethod === '' ? [] : [`SET default_table_access_method = ${quoteName(accessMethod)}`]),
    ...(await statementsOf(entry.definition)),
    ...ownershipOf(entry),
  ];
}

export function ownershipOf(entry: Entry): string[] {
  return ownerStatements({ ...entry, dropStatement: entry.undo });
}

async function statementsOf(script: string): Promise<string[]> {
  const statements: string[] = [];
  for await (const item of readScript(Readable.from([Buffer.from(script)]))) {
    if (item.kind === 'statement' && beginningOf(item.sql) !== '') statements.push(item.sql.toString().trim());
  }
  return statements;
}
