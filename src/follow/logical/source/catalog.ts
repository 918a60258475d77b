/** What the engine reads from the source's catalogs in addition to pg_dump's output. Identities are OIDs. */
import type { Client } from 'pg';
import { arrayLiteral } from '../../../postgres/sql-text.ts';
import type { Scope } from './probe.ts';
import { dependentsQuery, IS_READABLE_OBJECT, SCHEMA_VERSION, STORAGE, USER_SCHEMA, withScope } from './scope.ts';
import { ask } from './sessions.ts';

export interface Column {
  /** The `attnum`, which survives a rename and is never used again. */
  readonly number: number;
  readonly name: string;
  /** The type's name without its modifier, as test_decoding prints it. */
  readonly typeName: string;
  /** The type's OID, its modifier and the collation's OID. */
  readonly typeId: string;
  readonly type: string;
  /** A COLLATE clause, or empty. */
  readonly collation: string;
  readonly isNotNull: boolean;
  readonly isGenerated: boolean;
  readonly isInherited: boolean;
  /** The default or generation expression. Setting one gives it a new OID. */
  readonly default: { readonly oid: number; readonly sql: string } | null;
  /** The column's value in rows that were stored before it was added (`attmissingval`). */
  readonly missing: string | null;
  /** Clauses of ALTER COLUMN that set the statistics target, storage and compression. */
  readonly settings: readonly string[];
  readonly hasDefaultSettings: boolean;
  readonly options: readonly string[];
}

/** A validated constraint that is part of CREATE TABLE: a check or, from Postgres 18, NOT NULL. */
export interface Constraint {
  readonly oid: number;
  readonly name: string;
  readonly sql: string;
  readonly isCheck: boolean;
  readonly isInherited: boolean;
}

/** An object's identity. `name` is qualified and quoted. */
export interface Named {
  readonly oid: number;
  readonly schema: string;
  readonly ownName: string;
  readonly name: string;
}

export interface Table extends Named {
  /** False for partitioned and unlogged tables. */
  readonly hasRows: boolean;
  readonly file: number;
  /** See `STORAGE`. */
  readonly storage: string;
  /**
   * Versions that change whenever the table, or respectively its schema, is renamed. Some other DDL changes them too.
   */
  readonly nameVersion: string;
  readonly schemaVersion: string;
  /** The unique index by which streamed changes find their rows. `oid` is that of its constraint, if it has one. */
  readonly key: { readonly oid: number; readonly columns: readonly number[]; readonly columnsVersion: string } | null;
  /** False if the stream cannot tell which rows an update or a deletion has changed. */
  readonly hasIdentity: boolean;
  /** Changes whenever a column's row in pg_attribute does. */
  readonly columnsVersion: string;
  /** The number of columns that the table has ever had. */
  readonly columnCount: number;
  readonly columns: readonly Column[];
  readonly constraints: readonly Constraint[];
  readonly parents: readonly number[];
  /** The root of the partition tree, if the table is in one. */
  readonly root: number | null;
  /** Clauses of ALTER TABLE that set the replica identity and FORCE ROW LEVEL SECURITY. */
  readonly settings: readonly string[];
  readonly options: readonly string[];
  /** The table's properties that cannot be altered in place. If they differ, the table is recreated. */
  readonly fixed: string;
}

export interface Sequence extends Named {
  /** The clauses of ALTER SEQUENCE. */
  readonly options: string;
  readonly isLogged: boolean;
  readonly isAscending: boolean;
}

export interface EnumType extends Named {
  readonly labels: readonly { readonly oid: number; readonly label: string }[];
}

/** An index of a partition that is attached to an index of the parent. Keys are `catalog/oid`, as `keyOf` has them. */
export interface AttachedIndex {
  readonly schema: string;
  readonly name: string;
  readonly key: string;
  readonly parentKey: string;
  readonly table: number;
}

export interface Catalog {
  readonly major: number;
  readonly tables: readonly Table[];
  readonly sequences: readonly Sequence[];
  readonly enums: readonly EnumType[];
  readonly attachedIndexes: readonly AttachedIndex[];
  readonly populatedViews: readonly number[];
  readonly excludedKeys: readonly string[];
  /** The excluded tables outside the excluded schemas. */
  readonly excludedTables: readonly { readonly schema: string; readonly ownName: string }[];
  readonly unreadable: readonly string[];
  /** The tables of which row-level security hides rows from the source's role. */
  readonly filtered: readonly number[];
  /** The quoted names of the source's roles. */
  readonly roles: readonly string[];
  /** Messages for the user about the parts of the source that the branch will not have. */
  readonly notes: readonly string[];
}

const LISTED_MAX = 20;
const NAMED = `c.oid::int8 AS oid, nspname AS schema, relname AS "ownName", format('%I.%I', nspname, relname) AS name`;

export const columnsVersion = (table: string): string =>
  `(SELECT count(*) || ':' || coalesce(sum(xmin::text::int8), 0) FROM pg_attribute WHERE attrelid = ${table})`;

/** Returns a query for `Table` rows. `from` has the columns of pg_class, and `nspname`. */
export function tablesQuery(from: string, major: number): string {
  const compression = major >= 14 ? 'attcompression' : `''::"char"`;
  const columns = `SELECT attnum AS number, attname AS name, format_type(atttypid, NULL) AS "typeName",
      concat_ws(' ', atttypid, atttypmod, attcollation) AS "typeId", format_type(atttypid, atttypmod) AS type,
      CASE WHEN attcollation <> typcollation THEN ' COLLATE ' || attcollation::regcollation ELSE '' END AS collation,
      attnotnull AS "isNotNull", attgenerated <> '' AS "isGenerated", attinhcount > 0 AS "isInherited",
      (SELECT json_build_object('oid', d.oid::int8, 'sql', pg_get_expr(adbin, adrelid)) FROM pg_attrdef d
        WHERE adrelid = attrelid AND adnum = attnum) AS default,
      CASE WHEN atthasmissing THEN array_to_string(attmissingval, '') END AS missing,
      array_remove(ARRAY['SET STATISTICS ' || coalesce(attstattarget, -1),
        'SET STORAGE ' || CASE attstorage WHEN 'p' THEN 'PLAIN' WHEN 'e' THEN 'EXTERNAL' WHEN 'm' THEN 'MAIN'
          ELSE 'EXTENDED' END,
        CASE WHEN typstorage <> 'p' THEN 'SET COMPRESSION ' ||
          CASE ${compression} WHEN 'p' THEN 'pglz' WHEN 'l' THEN 'lz4' ELSE 'default' END END], NULL) AS settings,
      coalesce(attstattarget, -1) = -1 AND attstorage = typstorage AND ${compression} = '' AS "hasDefaultSettings",
      ARRAY(SELECT o FROM unnest(attoptions) AS o WHERE o !~ '^pg_attver=') AS options
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum`;
  const constraints = `SELECT k.oid::int8, conname AS name, pg_get_constraintdef(k.oid) AS sql,
      contype = 'c' AS "isCheck", NOT conislocal AS "isInherited"
    FROM pg_constraint k WHERE conrelid = c.oid AND contype IN ('c', 'n') AND convalidated ORDER BY k.oid`;
  const keyColumns = `pg_attribute WHERE attrelid = c.oid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])`;
  // Identify a key by its constraint's OID if it has one, because REINDEX CONCURRENTLY changes the index's OID.
  const key = `SELECT json_build_object('oid', coalesce(k.oid, indexrelid)::int8,
      'columns', ARRAY(SELECT attnum FROM ${keyColumns}),
      'columnsVersion', (SELECT sum(xmin::text::int8)::text FROM ${keyColumns}))
    FROM pg_index LEFT JOIN pg_constraint k ON conrelid = indrelid AND conindid = indexrelid AND contype IN ('p', 'u')
    WHERE indrelid = c.oid AND indisvalid AND indimmediate
      AND CASE relreplident WHEN 'i' THEN indisreplident WHEN 'n' THEN false ELSE indisprimary END
      AND NOT EXISTS (SELECT FROM ${keyColumns} AND attgenerated <> '') LIMIT 1`;
  return `SELECT ${NAMED}, relkind = 'r' AND relpersistence = 'p' AS "hasRows", relfilenode::int8 AS file,
      ${STORAGE} AS storage, (SELECT xmin::text FROM pg_type WHERE oid = reltype) AS "nameVersion",
      ${SCHEMA_VERSION} AS "schemaVersion",
      (${key}) AS key, relreplident = 'f' OR EXISTS (${key}) AS "hasIdentity",
      ${columnsVersion('c.oid')} AS "columnsVersion", relnatts AS "columnCount",
      ${list(columns)} AS columns, ${list(constraints)} AS constraints,
      ARRAY(SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno) AS parents,
      pg_partition_root(c.oid)::oid::int8 AS root,
      array_remove(ARRAY[CASE WHEN relforcerowsecurity THEN '' ELSE 'NO ' END || 'FORCE ROW LEVEL SECURITY',
        'REPLICA IDENTITY ' || CASE relreplident WHEN 'd' THEN 'DEFAULT' WHEN 'f' THEN 'FULL' WHEN 'n' THEN 'NOTHING'
        END], NULL) AS settings,
      coalesce(reloptions, '{}') ||
        ARRAY(SELECT 'toast.' || unnest(t.reloptions) FROM pg_class t WHERE t.oid = c.reltoastrelid) AS options,
      concat_ws(' ', relkind, relpersistence, reloftype) AS fixed
    FROM ${from} AS c WHERE relkind IN ('r', 'p') ORDER BY c.oid`;
}

export async function readCatalog(client: Client, { exclusions }: Scope): Promise<Catalog> {
  const [server] = await ask<{ major: number }>(
    client,
    `SELECT current_setting('server_version_num')::int / 10000 AS major`,
  );
  const indexKey = (index: string): string => `coalesce((SELECT '2606/' || oid FROM pg_constraint
    WHERE conindid = ${index} AND contype IN ('p', 'u', 'x')), '1259/' || ${index})`;
  const excludedTables = `FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE (c.tableoid, c.oid) IN (SELECT * FROM excluded) AND relkind IN ('r', 'p') AND ${USER_SCHEMA}
      AND nspname <> ALL (${arrayLiteral(exclusions.schemas)})`;
  const parts = {
    tables: tablesQuery('followed', server!.major),
    sequences: `SELECT ${NAMED}, relpersistence = 'p' AS "isLogged", seqincrement > 0 AS "isAscending",
        format('AS %s INCREMENT %s MINVALUE %s MAXVALUE %s START %s CACHE %s %s', seqtypid::regtype, seqincrement,
          seqmin, seqmax, seqstart, seqcache, CASE WHEN seqcycle THEN 'CYCLE' ELSE 'NO CYCLE' END) AS options
      FROM followed c JOIN pg_sequence ON seqrelid = c.oid ORDER BY c.oid`,
    enums: `SELECT t.oid::int8, nspname AS schema, typname AS "ownName", format('%I.%I', nspname, typname) AS name,
        ${list(`SELECT e.oid::int8, enumlabel AS label FROM pg_enum e WHERE enumtypid = t.oid ORDER BY enumsortorder`)}
          AS labels
      FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace WHERE typtype = 'e'`,
    attachedIndexes: `SELECT nspname AS schema, relname AS name, ${indexKey('c.oid')} AS key,
        ${indexKey('inhparent')} AS "parentKey", indrelid::int8 AS table
      FROM pg_inherits JOIN pg_index ON indexrelid = inhrelid JOIN pg_class c ON c.oid = inhrelid
        JOIN pg_namespace n ON n.oid = relnamespace`,
    excludedTables: `SELECT nspname AS schema, relname AS "ownName" ${excludedTables}`,
  };
  const omissions = {
    'these tables depend on excluded objects, and are left out': `SELECT identity
      FROM (${dependentsQuery(exclusions)}) AS d WHERE type = 'table'`,
    'these objects depend on excluded objects, and are left out': `SELECT type || ' ' || identity
      FROM (${dependentsQuery(exclusions)}) AS d WHERE type <> 'table'`,
    'these unlogged tables are empty in the branch': `SELECT name FROM followed
      WHERE relkind = 'r' AND relpersistence = 'u'`,
    'these tables of extensions have only their initial rows in the branch': `SELECT c.oid::regclass::text
      FROM pg_extension JOIN pg_class c ON c.oid = ANY (extconfig)
      WHERE relkind = 'r' AND (c.tableoid, c.oid) NOT IN (SELECT * FROM excluded)`,
    "the source's role cannot read the large objects of these roles, so they are left out": `SELECT DISTINCT
      lomowner::regrole::text FROM pg_largeobject_metadata WHERE NOT ${IS_READABLE_OBJECT}`,
    'the user mappings of these foreign servers are not copied': 'SELECT DISTINCT srvname::text FROM pg_user_mappings',
    'these publications are not copied': 'SELECT pubname::text FROM pg_publication',
    'these subscriptions are not copied': `SELECT subname::text FROM pg_subscription
      WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())`,
  };
  const [row] = await ask<Omit<Catalog, 'major' | 'notes'> & { omitted: string[][] }>(
    client,
    `${withScope(exclusions)} SELECT
      ${Object.entries(parts)
        .map(([field, query]) => `${list(query)} AS "${field}"`)
        .join(',\n')},
      ARRAY(SELECT oid FROM followed WHERE relkind = 'm' AND relispopulated) AS "populatedViews",
      ARRAY(SELECT classid || '/' || objid FROM excluded) AS "excludedKeys",
      ARRAY(SELECT name FROM followed WHERE relkind <> 'm'
        AND NOT (has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE'))) AS unreadable,
      ARRAY(SELECT oid FROM followed WHERE relrowsecurity AND row_security_active(oid)) AS filtered,
      ARRAY(SELECT quote_ident(rolname) FROM pg_roles WHERE rolname !~ '^pg_') AS roles,
      json_build_array(${Object.values(omissions)
        .map((query) => `ARRAY(${query} ORDER BY 1)`)
        .join(',\n')}) AS omitted`,
  );
  const { omitted, ...found } = row!;
  const notes = Object.keys(omissions).flatMap((text, i) =>
    omitted[i]!.length === 0 ? [] : [`${text}: ${omitted[i]!.join(', ')}`],
  );
  return { ...found, ...server!, notes };
}

/** Joins names for a message, and shortens a long list. */
export function listed(names: readonly string[]): string {
  const rest = names.length > LISTED_MAX ? ` and ${names.length - LISTED_MAX} more` : '';
  return names.slice(0, LISTED_MAX).join(', ') + rest;
}

/** Returns an SQL expression for a query's rows as a JSON array. */
export function list(query: string): string {
  return `(SELECT coalesce(json_agg(item), '[]') FROM (${query}) AS item)`;
}
