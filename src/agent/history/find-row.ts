/** Looks up one row by its key in a past state. The key is the primary key, or else that of a diff. */
import type { Client } from 'pg';
import type { KeyedTable, RowLookup, RowResult, StoredRow } from '../../api/history/past-queries.ts';
import { SHOWN_LENGTH_MAX } from '../../api/merge/long-values.ts';
import { StrataError } from '../../base/errors.ts';
import { ADMIN_DATABASE, type AdminAddress } from '../../compute/admin/admin.ts';
import { IS_USERS, readCells, readNamed, type Table } from '../../merge/core/tables.ts';
import { boundedText } from '../../merge/core/wide-rows.ts';
import { pick } from '../../postgres/catalog/query.ts';
import { COLUMN, columns, readRelation, RELATION } from '../../postgres/catalog/relations.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { unquoted } from '../../postgres/catalog/unquoted.ts';
import { type KeyColumn, keyedFiles } from './keyed-files.ts';
import { rejectionOf, withPastSession } from './past-session.ts';
import { parseRowKey } from './row-key.ts';

const NO_DATABASE = '3D000';
/** The class of SQLSTATEs for a value that its type does not accept. */
const DATA_EXCEPTION = '22';
/** The values of one row are truncated to this total length. */
const ROW_CHARACTERS_MAX = 8 * 1024 * 1024;
const TABLES = `SELECT n.nspname AS schema, c.relname AS name, c.relpersistence = 'u' AS "isUnlogged"
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace,
    LATERAL (SELECT c.relname = ANY ($1::text[]) OR n.nspname || '.' || c.relname = ANY ($1::text[])) AS f (is_named)
  WHERE c.relkind IN ('r', 'p') AND (is_named OR c.oid = $2) AND ${IS_USERS} ORDER BY is_named DESC, 1`;
/** Unlike `Table`, this covers generated columns and a deferrable primary key. */
const KEY_CANDIDATES = {
  all: columns(pick(COLUMN, 'name', 'number', 'bareType')).all,
  primaryKey: RELATION.primaryKey,
};
const DATABASE = `SELECT oid, datname AS name FROM pg_database
  WHERE datname = $1 OR oid = $2 ORDER BY datname = $1 DESC LIMIT 1`;
/** The files of the tables that inherit from a table that is not partitioned. */
const CHILD_FILES = `WITH RECURSIVE tree (oid) AS (SELECT oid FROM pg_class WHERE oid = $1 AND relkind = 'r'
    UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid)
  SELECT relfilenode FROM tree JOIN pg_class USING (oid) WHERE oid <> $1 AND relkind = 'r'`;
/** A table's row type is renamed with it, and changes less often than its row in pg_class. */
const DEFINITION_XIDS = `SELECT xmin FROM pg_attribute WHERE attrelid = $1 AND attnum > 0
  UNION SELECT xmin FROM pg_inherits
    WHERE (inhrelid = $2 AND $2 <> $1) OR inhrelid IN (SELECT relid FROM pg_partition_ancestors($2::oid))
  UNION SELECT unnest(ARRAY[t.xmin, n.xmin])
    FROM pg_class c JOIN pg_type t ON t.oid = reltype JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = $1
  UNION SELECT xmin FROM pg_database WHERE datname = current_database()`;

export async function findRow(address: AdminAddress, lookup: RowLookup, signal: AbortSignal): Promise<RowResult> {
  const { later } = lookup;
  try {
    return await withPastSession(address, later?.database.name ?? lookup.database, signal, (client) =>
      findIn(client, lookup),
    );
  } catch (error) {
    const { sqlState, message } = rejectionOf(error);
    if (message.startsWith('cannot connect to invalid database')) return { kind: 'no-table', isBeingDropped: true };
    if (sqlState === NO_DATABASE) {
      const database =
        later && (await withPastSession(address, ADMIN_DATABASE, signal, (each) => findDatabase(each, later.database)));
      if (later === undefined || database === undefined || database.name === later.database.name) {
        return { kind: 'no-table' };
      }
      return findRow(address, { ...lookup, later: { ...later, database } }, signal);
    }
    const isKey = sqlState.startsWith(DATA_EXCEPTION);
    if (isKey && later !== undefined) return { kind: 'other-key' };
    const problem = isKey ? `invalid key ${JSON.stringify(lookup.key)} for` : 'could not read';
    throw new StrataError('bad-request', `${problem} table ${lookup.table}: ${message}`, { cause: error });
  }
}

async function findIn(client: Client, lookup: RowLookup): Promise<RowResult> {
  const { later } = lookup;
  const found = await findTable(client, lookup);
  if (found === undefined) return { kind: 'no-table' };
  const { oid, schema, name } = found;
  const key = await keyColumns(client, found, later);
  if (key.length === 0 && later !== undefined) return { kind: 'other-key' };
  if (key.length === 0) {
    throw new StrataError(
      'bad-request',
      `table ${schema}.${name} has no primary key and no unique index on NOT NULL columns: ` +
        'find its commits with "strata history --table"',
    );
  }
  const database = (await findDatabase(client, later?.database ?? { oid: 0, name: lookup.database }))!;
  const table = { database, oid, schema, name, key: key.map(({ name, number }) => ({ name, number })) };
  const values = parseRowKey(lookup.key, table, lookup.keyNames ?? key.map(({ name }) => name));
  const read = (from: string) => readRow(client, found, from, key, values, lookup.valueLength);
  const row = await read(ownRows(found));
  if (row === 'several') return { kind: 'other-key' };
  if (row !== undefined) return { kind: 'row', table, row };
  const childFiles = (await readCells(client, CHILD_FILES, [oid])).map(([file]) => Number(file));
  const inherited = childFiles.length === 0 ? undefined : await read(quoteName(schema, name));
  if (inherited === 'several') {
    const problem = `several rows in children of table ${schema}.${name} have had key ${JSON.stringify(lookup.key)}`;
    throw new StrataError('bad-request', `${problem}: specify the child table`);
  }
  if (inherited !== undefined) return { kind: 'row', table, row: inherited };
  return { kind: 'no-row', table, files: await keyedFiles(client, found, childFiles, key, values) };
}

async function findDatabase(client: Client, { oid, name }: KeyedTable['database']) {
  return (await client.query<KeyedTable['database']>(DATABASE, [name, oid])).rows.at(0);
}

async function findTable(client: Client, { table, later }: RowLookup): Promise<Table | undefined> {
  const names = later === undefined ? [table, unquoted(table)] : [`${later.schema}.${later.name}`];
  const values = [names, later?.oid ?? 0];
  const { rows } = await client.query<{ schema: string; name: string; isUnlogged: boolean }>(TABLES, values);
  if (later === undefined && rows.length > 1) {
    const all = rows.map(({ schema, name }) => `${schema}.${name}`).join(', ');
    throw new StrataError('bad-request', `several tables are named ${JSON.stringify(table)}: specify one of ${all}`);
  }
  if (later === undefined && rows[0]?.isUnlogged === true) {
    const next = 'to record it from now on, run ALTER TABLE … SET LOGGED';
    throw new StrataError('bad-request', `table ${table} is unlogged, so its rows have no history: ${next}`);
  }
  return rows[0] && (await readNamed(client, [rows[0]]))[0];
}

/** Returns no columns if the table has no key, or lacks a column of the later key. That key needs no index yet. */
async function keyColumns(client: Client, table: Table, later: KeyedTable | undefined): Promise<KeyColumn[]> {
  const { all, primaryKey } = await readRelation(client, table.oid, KEY_CANDIDATES);
  const named = (name: string) => all.find((column) => column.name === name);
  if (later === undefined) return (primaryKey.length > 0 ? primaryKey : (table.key ?? [])).map((name) => named(name)!);
  const found = later.key.flatMap(
    ({ name, number }) => named(name) ?? all.find((each) => table.oid === later.oid && each.number === number) ?? [],
  );
  return found.length === later.key.length ? found : [];
}

async function readRow(
  client: Client,
  table: Table,
  from: string,
  key: readonly KeyColumn[],
  values: readonly string[],
  lengthMax: number,
): Promise<StoredRow | 'several' | undefined> {
  const hasKey = key.map(({ name, bareType }, i) => {
    const operator = table.keyOperators[table.key?.indexOf(name) ?? -1] ?? '=';
    return `t.${quoteName(name)} ${operator} $${i + 1}::${bareType}`;
  });
  const valueLength = Math.min(lengthMax, Math.floor(ROW_CHARACTERS_MAX / table.columns.length));
  // A character has up to four bytes, so a value that Postgres shortens is still longer than `valueLength`.
  const texts = table.columns.map(({ name, bareType }) =>
    boundedText({ name: `t.${quoteName(name)}`, bareType }, 4 * SHOWN_LENGTH_MAX, SHOWN_LENGTH_MAX),
  );
  const rows = await readCells(
    client,
    `SELECT found.xmin, found.tableoid, pg_relation_filenode(found.tableoid), left(cell.value, ${valueLength}),
       hashtextextended(cell.value, 0), length(cell.value) > ${valueLength}
     FROM (SELECT t.xmin, t.tableoid, ARRAY[${texts.join()}] AS texts
         FROM ${from} AS t WHERE ${hasKey.join(' AND ')} LIMIT 2) AS found,
       unnest(texts) WITH ORDINALITY AS cell (value, place)
     ORDER BY cell.place`,
    values,
  );
  if (rows.length === 0) return undefined;
  if (rows.length > table.columns.length) return 'several';
  const cells = table.columns.map(({ name: column }, i) => {
    const [, , , value = null, hash = null, isTruncated] = rows[i]!;
    return { column, value, hash, isTruncated: isTruncated === 't' };
  });
  const [xmin = 0, tableOid = 0, relfilenode = 0] = rows[0]!.map(Number);
  const definitionXids = (await readCells(client, DEFINITION_XIDS, [table.oid, tableOid])).map(([xid]) => Number(xid));
  return { xmin, tableOid, relfilenode, definitionXids, cells };
}
