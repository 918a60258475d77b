/** Reads a database's schema as the entries of a pg_dump archive. Each has its SQL and the entries that it needs. */
import { Readable } from 'node:stream';
import { buffer } from 'node:stream/consumers';
import { runPgDump } from '../../pg-tools/pg-dump/pg-dump.ts';
import { BUNDLED } from '../../pg-tools/pg-dump/programs.ts';
import { readContents } from '../../pg-tools/restore/archive-contents.ts';
import { isOfDatabase, passOf, SESSION_KINDS } from '../../pg-tools/restore/archive-script.ts';
import { ByteReader } from '../../pg-tools/restore/byte-reader.ts';
import { beginningOf, readScript } from '../../pg-tools/restore/sql-script.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import type { DatabaseRules } from '../../api/masks/rules.ts';
import type { Open } from '../core/sessions.ts';

export interface Entry {
  readonly id: number;
  /** pg_dump's kind, such as `TABLE` or `FK CONSTRAINT`. */
  readonly kind: string;
  readonly schema: string;
  readonly name: string;
  readonly definition: string;
  readonly dropStatement: string;
  readonly owner: string;
  readonly accessMethod: string;
  /** True if the entry is created after the rows have been written. */
  readonly isLate: boolean;
  readonly dependencies: readonly number[];
  /** True if something that may be a credential was removed from the definition. */
  readonly isRedacted?: boolean;
}

/** The kind of an entry that adds columns or checks to an existing table. */
export const ALTERATION = 'TABLE ALTERATION';

/**
 * The options for pg_dump. Subscriptions and user mappings are omitted because they lead to other servers, and security
 * labels because they need their provider.
 */
const OPTIONS = [
  ...['--format=custom', '--compress=0', '--schema-only', '--encoding=UTF8'],
  ...['--no-subscriptions', '--no-security-labels'],
];
/** The kinds of objects that have an owner of their own (_getObjectDescription in pg_backup_archiver.c). */
const HAS_OWNER = new RegExp(
  '^(?:AGGREGATE|COLLATION|CONVERSION|DOMAIN|EVENT TRIGGER|FOREIGN DATA WRAPPER|FOREIGN TABLE|FUNCTION|' +
    'MATERIALIZED VIEW|OPERATOR|OPERATOR CLASS|OPERATOR FAMILY|PROCEDURAL LANGUAGE|PROCEDURE|PUBLICATION|SEQUENCE|' +
    'SERVER|STATISTICS|TABLE|TEXT SEARCH CONFIGURATION|TEXT SEARCH DICTIONARY|TYPE|VIEW)$',
);

/** Returns the entries in the order in which they must be created. */
export async function readEntries(open: Open, rules: DatabaseRules, signal: AbortSignal | undefined): Promise<Entry[]> {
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
  const wanted = entries
    .filter((entry) => !SESSION_KINDS.has(entry.kind) && !isOfDatabase(entry) && entry.kind !== 'USER MAPPING')
    .toSorted((a, b) => passOf(a) - passOf(b));
  const ids = new Set(wanted.map(({ id }) => id));
  const utf8 = (text: string): string => Buffer.from(text, 'latin1').toString();
  let isLate = false;
  return wanted.map((entry) => ({
    id: entry.id,
    kind: entry.kind,
    schema: utf8(entry.schema),
    name: utf8(entry.name),
    definition: utf8(entry.definition),
    dropStatement: utf8(entry.dropStatement),
    owner: utf8(entry.owner),
    accessMethod: utf8(entry.tableAccessMethod),
    isLate: (isLate ||= entry.section === 'post-data' || passOf(entry) > 0),
    dependencies: entry.dependencies.filter((id) => ids.has(id)),
  }));
}

/** Names an entry for messages, and for the list of reviewed objects. */
export function labelOf({ kind, schema, name }: Entry): string {
  return `${kind === ALTERATION ? 'TABLE' : kind} ${schema === '' ? '' : `${schema}.`}${name}`;
}

/** Returns the statements that create the object and set its owner. */
export async function creationOf(entry: Entry): Promise<string[]> {
  const { kind, name, owner, accessMethod, dropStatement } = entry;
  const dropped = HAS_OWNER.test(kind) ? /^DROP (.*?)(?: CASCADE)?;\s*$/s.exec(dropStatement)?.[1] : undefined;
  const owned = kind === 'SCHEMA' ? `SCHEMA ${quoteName(name)}` : dropped;
  return [
    ...(accessMethod === '' ? [] : [`SET default_table_access_method = ${quoteName(accessMethod)}`]),
    ...(await statementsOf(entry.definition)),
    ...(owned === undefined || owner === '' ? [] : [`ALTER ${owned} OWNER TO ${quoteName(owner)}`]),
  ];
}

export async function statementsOf(script: string): Promise<string[]> {
  const statements: string[] = [];
  for await (const item of readScript(Readable.from([Buffer.from(script)]))) {
    if (item.kind === 'statement' && beginningOf(item.sql) !== '') statements.push(item.sql.toString().trim());
  }
  return statements;
}
