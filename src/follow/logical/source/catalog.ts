/** What the engine reads from the source's catalogs in addition to pg_dump's output. Identities are OIDs. */
import type { Client } from 'pg';
import { catalogQueries, type SchemaCatalog, STORAGE, type Table } from '../../../pg-tools/schema/catalog.ts';
import { list } from '../../../postgres/catalog/query.ts';
import { arrayLiteral } from '../../../postgres/sql-text.ts';
import { NEEDS_FIRST_EPOCH } from '../../source/transaction-ids.ts';
import { CONFIGURATION_NOT_COPIED } from './extension-relations.ts';
import type { Scope } from './probe.ts';
import {
  dependentsQuery,
  IS_READABLE_OBJECT,
  isExcludedSchema,
  isNamedTable,
  oidsOf,
  USER_SCHEMA,
  withScope,
} from './scope.ts';
import { ask } from './sessions.ts';

export interface Catalog extends SchemaCatalog {
  readonly populatedViews: readonly number[];
  readonly excludedSchemas: readonly string[];
  /** The excluded tables outside the excluded schemas. */
  readonly excludedTables: readonly { readonly schema: string; readonly ownName: string }[];
  readonly unreadable: readonly string[];
  /** The tables of which row-level security hides rows from the source's role. */
  readonly filtered: readonly number[];
  /** Messages for the user about the parts of the source that the branch will not have. */
  readonly notes: readonly string[];
}

const XIDS_RESTART = 'these objects need transaction IDs of 32 bits, which only the physical method continues';
const COLUMNS_MOVE =
  'these tables get their inherited columns first, which changes SELECT * and INSERT without a column list';

/** What the branch always lacks: the text of each note, and a query for the names, for use after `withScope`. */
export const NOT_COPIED = {
  ...CONFIGURATION_NOT_COPIED,
  "the source's role cannot read the large objects of these roles, so they are left out": `SELECT DISTINCT
    lomowner::regrole::text FROM pg_largeobject_metadata WHERE NOT ${IS_READABLE_OBJECT}`,
  'the user mappings of these foreign servers are not copied': 'SELECT DISTINCT srvname::text FROM pg_user_mappings',
  'these publications are not copied': 'SELECT pubname::text FROM pg_publication',
  'these subscriptions are not copied': `SELECT subname::text FROM pg_subscription
    WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())`,
  [XIDS_RESTART]: NEEDS_FIRST_EPOCH,
  [COLUMNS_MOVE]: `SELECT name FROM followed c WHERE relkind = 'r' AND NOT relispartition
    AND CASE WHEN oid IN (SELECT inhrelid FROM pg_inherits) THEN (
      SELECT array_agg(attnum ORDER BY attnum) <> array_agg(attnum ORDER BY place, attnum)
        AND EXISTS (SELECT FROM pg_inherits
          WHERE inhrelid = c.oid AND inhparent NOT IN (SELECT oid FROM followed WHERE relkind = 'r'))
      FROM pg_attribute a, LATERAL (SELECT min(ARRAY[inhseqno, p.attnum]) AS place FROM pg_inherits
        JOIN pg_attribute p ON p.attrelid = inhparent AND p.attname = a.attname WHERE inhrelid = c.oid) AS inherited
      WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) END`,
};

const LISTED_MAX = 20;

/** The properties of a table that can change without changing the fingerprint. */
type TableFile = Pick<Table, 'oid' | 'file' | 'storage'>;
const FILES = `SELECT oid::int8, relfilenode::int8 AS file, ${STORAGE} AS storage FROM followed WHERE relkind = 'r'`;

/** `known` is a catalog of the same fingerprint. Its definitions, which take long to read, are used again. */
export async function readCatalog(client: Client, { exclusions }: Scope, known?: Catalog): Promise<Catalog> {
  const [server] = await ask<{ major: number }>(
    client,
    `SELECT current_setting('server_version_num')::int / 10000 AS major`,
  );
  const excludedTables = `FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE (c.tableoid, c.oid) IN (SELECT * FROM excluded) AND relkind IN ('r', 'p') AND ${USER_SCHEMA}
      AND NOT ${isExcludedSchema(exclusions)}`;
  const parts = {
    ...(known === undefined ? catalogQueries('followed', server!.major) : { files: FILES }),
    excludedTables: `SELECT nspname AS schema, relname AS "ownName" ${excludedTables}`,
  };
  const omissions = {
    'these tables and schemas were excluded under another name, schema or parent, and are left out': `SELECT
      format('%I.%I', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
      WHERE c.oid = ANY (${oidsOf(exclusions.bound?.tables.map(({ oid }) => oid) ?? [])})
        AND NOT ${isNamedTable(exclusions)}
      UNION ALL SELECT quote_ident(nspname) FROM pg_namespace n
        WHERE ${isExcludedSchema(exclusions)} AND nspname <> ALL (${arrayLiteral(exclusions.schemas)})`,
    'these tables depend on excluded objects, and are left out': `SELECT identity
      FROM (${dependentsQuery(exclusions)}) AS d WHERE type = 'table'`,
    'these objects depend on excluded objects, and are left out': `SELECT type || ' ' || identity
      FROM (${dependentsQuery(exclusions)}) AS d WHERE type <> 'table'`,
    'these unlogged tables are empty in the branch': `SELECT name FROM followed
      WHERE relkind = 'r' AND relpersistence = 'u'`,
    ...NOT_COPIED,
  };
  const [row] = await ask<Omit<Catalog, 'major' | 'notes'> & { omitted: string[][]; files?: TableFile[] }>(
    client,
    `${withScope(exclusions)} SELECT
      ${Object.entries(parts)
        .map(([field, query]) => `${list(query)} AS "${field}"`)
        .join(',\n')},
      ARRAY(SELECT oid FROM followed WHERE relkind = 'm' AND relispopulated) AS "populatedViews",
      ARRAY(SELECT nspname::text FROM pg_namespace n WHERE ${isExcludedSchema(exclusions)}) AS "excludedSchemas",
      ARRAY(SELECT classid || '/' || objid FROM excluded) AS "excludedKeys",
      ARRAY(SELECT name FROM followed WHERE relkind <> 'm'
        AND NOT (has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE'))) AS unreadable,
      ARRAY(SELECT oid FROM followed WHERE relrowsecurity AND row_security_active(oid)) AS filtered,
      json_build_array(${Object.values(omissions)
        .map((query) => `ARRAY(${query} ORDER BY 1)`)
        .join(',\n')}) AS omitted`,
  );
  const { omitted, files, ...found } = row!;
  const fileOf = new Map(files?.map((file) => [file.oid, file]));
  const tables = known?.tables.map((table) => ({ ...table, ...fileOf.get(table.oid) })) ?? found.tables;
  const notes = Object.keys(omissions).flatMap((text, i) =>
    omitted[i]!.length === 0 ? [] : [`${text}: ${omitted[i]!.join(', ')}`],
  );
  return { ...known, ...found, ...server!, tables, notes };
}

/** Joins names for a message, and shortens a long list. */
export function listed(names: readonly string[]): string {
  const rest = names.length > LISTED_MAX ? ` and ${names.length - LISTED_MAX} more` : '';
  return names.slice(0, LISTED_MAX).join(', ') + rest;
}
