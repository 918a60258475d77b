/**
 * What the facts of pg-delta lack of columns and tables: how they are stored and analysed, what a view's columns have, and in what a partition or a table that inherits differs from its parent.
 * Each is known by the statement that gives it.
 */
import type { Client } from 'pg';
import { BOTH_SIDES, type Conflicts } from './conflicts.ts';
import { IS_USERS, readJson } from './tables.ts';

/** A relation, or a column of one. */
interface Described {
  readonly oid: number;
  readonly schema: string;
  readonly table: string;
  readonly column: string | null;
  /** By name. */
  readonly properties: Readonly<Record<string, readonly [give: string, takeAway: string]>>;
}

export interface MergedProperties {
  /** Of each relation and column, the statements that give it what it is to have, by name. */
  readonly wanted: ReadonlyMap<string, ReadonlyMap<string, string>>;
  /** Oids of ours' relations that have something else. */
  readonly differing: readonly number[];
}

const PARENTS =
  'FROM pg_inherits JOIN pg_attribute p ON p.attrelid = inhparent WHERE inhrelid = a.attrelid AND p.attname = a.attname';
const defaultOf = (column: string): string =>
  `SELECT COALESCE(min('SET DEFAULT ' || pg_get_expr(adbin, adrelid)), 'DROP DEFAULT') FROM pg_attrdef WHERE adrelid = ${column}.attrelid AND adnum = ${column}.attnum`;
const stateOf = (trigger: string): string =>
  `format('%s TRIGGER %I', CASE ${trigger}.tgenabled WHEN 'D' THEN 'DISABLE' WHEN 'R' THEN 'ENABLE REPLICA' WHEN 'A' THEN 'ENABLE ALWAYS' ELSE 'ENABLE' END, g.tgname)`;

const OF_COLUMN = `SELECT json_object_agg(name, ARRAY[give, take_away]) FROM (
  SELECT name, altered || give, altered || take_away
  FROM format('ALTER %s %s ALTER %I ', CASE relkind WHEN 'v' THEN 'VIEW' ELSE 'TABLE ONLY' END, c.oid::regclass, attname) AS altered, LATERAL (
    SELECT 'storage', 'SET STORAGE ' || (kinds ->> attstorage::text), 'SET STORAGE ' || (kinds ->> typstorage::text)
      FROM pg_type, CAST('{"p": "PLAIN", "e": "EXTERNAL", "m": "MAIN", "x": "EXTENDED"}' AS json) AS kinds WHERE oid = atttypid AND typstorage <> attstorage AND relkind <> 'v'
    UNION ALL SELECT 'statistics', 'SET STATISTICS ' || attstattarget, 'SET STATISTICS -1' WHERE attstattarget >= 0
    UNION ALL SELECT 'compression', 'SET COMPRESSION ' || CASE attcompression WHEN 'l' THEN 'lz4' ELSE 'pglz' END, 'SET COMPRESSION default' WHERE attcompression <> ''
    UNION ALL SELECT option_name, format('SET (%I = %L)', option_name, option_value), format('RESET (%I)', option_name) FROM pg_options_to_table(attoptions)
    UNION ALL SELECT 'default', 'SET DEFAULT ' || pg_get_expr(adbin, adrelid), 'DROP DEFAULT' FROM pg_attrdef WHERE relkind = 'v' AND adrelid = attrelid AND adnum = attnum
    UNION ALL SELECT 'default', own, inherited FROM CAST((${defaultOf('a')}) AS text) AS own, CAST((SELECT (${defaultOf('p')}) ${PARENTS} ORDER BY inhseqno LIMIT 1) AS text) AS inherited
      WHERE attinhcount > 0 AND attgenerated = '' AND own <> inherited
  ) AS parts (name, give, take_away)
  UNION ALL SELECT 'not null', head || 'SET NOT NULL', head || 'DROP NOT NULL' FROM format('ALTER TABLE %s ALTER %I ', c.oid::regclass, attname) AS head
    WHERE attinhcount > 0 AND attnotnull AND NOT EXISTS (SELECT ${PARENTS} AND p.attnotnull)
  UNION ALL SELECT 'comment', head || quote_literal(comment), head || 'NULL'
    FROM format('COMMENT ON COLUMN %s.%I IS ', c.oid::regclass, attname) AS head, col_description(attrelid, attnum) AS comment WHERE relkind = 'v' AND comment IS NOT NULL
  UNION ALL SELECT privilege_type || ' of ' || whom, format('GRANT %s TO %s', what, whom) || CASE WHEN is_grantable THEN ' WITH GRANT OPTION' ELSE '' END, format('REVOKE %s FROM %s', what, whom)
    FROM aclexplode(attacl), format('%s (%I) ON %s', privilege_type, attname, c.oid::regclass) AS what, COALESCE(NULLIF(grantee, 0)::regrole::text, 'PUBLIC') AS whom WHERE relkind = 'v'
) AS found (name, give, take_away)`;

const OF_RELATION = `SELECT json_object_agg(name, ARRAY[altered || give, altered || take_away]) FROM format('ALTER TABLE %s ', c.oid::regclass) AS altered, (
  SELECT 'cluster', format('CLUSTER ON %I', i.relname), 'SET WITHOUT CLUSTER' FROM pg_index JOIN pg_class i ON i.oid = indexrelid WHERE indrelid = c.oid AND indisclustered
  UNION ALL SELECT 'toast.' || option_name, format('SET (toast.%I = %L)', option_name, option_value), format('RESET (toast.%I)', option_name)
    FROM pg_class t, pg_options_to_table(t.reloptions) WHERE t.oid = c.reltoastrelid
  UNION ALL SELECT 'trigger ' || g.tgname, ${stateOf('g')}, ${stateOf('p')} FROM pg_trigger g JOIN pg_trigger p ON p.oid = g.tgparentid
    WHERE g.tgrelid = c.oid AND NOT g.tgisinternal AND g.tgenabled <> p.tgenabled
) AS found (name, give, take_away)`;

const describedWhere = (
  condition: string,
): string => `SELECT json_build_object('oid', c.oid::int8, 'schema', n.nspname, 'table', c.relname, 'column', holder.name, 'properties', COALESCE(holder.properties, '{}'))::text
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, LATERAL (
    SELECT NULL::name, (${OF_RELATION})
    UNION ALL SELECT attname, (${OF_COLUMN}) FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) AS holder (name, properties)
  WHERE c.relkind IN ('r', 'p', 'v') AND c.relpersistence <> 't' AND ${IS_USERS} AND ${condition} ORDER BY c.oid, holder.name`;

/** By this transaction. A grant takes no lock, and is a property of views alone. */
const IS_ALTERED = `c.relkind = 'v' OR c.oid IN (
  SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock'))`;

export async function mergeProperties(
  sides: Readonly<Record<'base' | 'theirs' | 'ours', Client>>,
  conflicts: Conflicts,
): Promise<MergedProperties> {
  const [base, theirs, ours] = await Promise.all([read(sides.base), read(sides.theirs), read(sides.ours)]);
  const merged = new Map<string, Map<string, string>>();
  const differing = new Set<number>();
  for (const [key, { schema, table, column, properties }] of theirs) {
    const all = [base.get(key)?.properties ?? {}, properties, ours.get(key)?.properties ?? {}];
    const wanted = new Map<string, string>();
    merged.set(key, wanted);
    for (const name of new Set(all.flatMap((each) => Object.keys(each)))) {
      const [was = null, there = null, here = null] = all.map((each) => each[name]?.[0]);
      let taken = there === was ? here : there;
      if (ours.has(key) && there !== was && here !== was && here !== there) {
        const where = { schema, table, ...(column === null ? {} : { column }) };
        const conflict = {
          kind: 'schema',
          ...where,
          base: was,
          ours: here,
          theirs: there,
          message: `both have changed this (${name})`,
        } as const;
        const side = conflicts.sideOf(conflict);
        if (side === undefined) conflicts.add(conflict, BOTH_SIDES);
        if (side !== 'theirs') taken = here;
      }
      if (taken !== null) wanted.set(name, taken);
      if (taken !== here && ours.has(key)) differing.add(ours.get(key)!.oid);
    }
  }
  return { wanted: merged, differing: [...differing] };
}

/** When all else is done: a view may have been made again by then, and what a table was given has reached its partitions. What others do meanwhile to other tables stays. */
export async function propertyStatements(ours: Client, merged: MergedProperties | undefined): Promise<string[]> {
  if (merged === undefined) return [];
  const touched = await read(ours, `(c.oid = ANY ('{${merged.differing.join()}}') OR ${IS_ALTERED})`);
  return [...touched].flatMap(([key, { properties }]) => {
    const wanted = merged.wanted.get(key);
    if (wanted === undefined) return [];
    return [
      ...Object.entries(properties).flatMap(([name, [, takeAway]]) => (wanted.has(name) ? [] : [takeAway])),
      ...[...wanted].flatMap(([name, give]) => (properties[name]?.[0] === give ? [] : [give])),
    ];
  });
}

async function read(client: Client, condition = 'true'): Promise<ReadonlyMap<string, Described>> {
  const all = await readJson<Described>(client, describedWhere(condition));
  return new Map(all.map((each) => [JSON.stringify([each.schema, each.table, each.column]), each]));
}
