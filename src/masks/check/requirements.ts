/**
 * Reads what the rows of each table must satisfy, as statements that impose it on another table. Postgres writes their
 * text. Constraints that are NOT VALID are left out, because a copy creates them after the rows.
 */
import type { Client } from 'pg';
import type { Table } from '../plan/catalog.ts';

export interface Requirement {
  readonly kind: 'generated' | 'not null' | 'check' | 'exclusion' | 'unique' | 'index' | 'bounds';
  /** The name of the constraint, the index or the column. */
  readonly name: string;
  readonly columns: readonly string[];
  /** The end of CREATE INDEX for an index, and otherwise of ALTER TABLE. */
  readonly definition: string;
  /** The condition for the rows to which it applies, if it belongs to a partition. */
  readonly bounds: string | null;
}

export interface DomainCheck {
  readonly schema: string;
  readonly name: string;
  readonly isValid: boolean;
}

const usedBy = (catalog: string, object: string): string => `ARRAY(SELECT refobjsubid::int2 FROM pg_depend
  WHERE classid = ${catalog} AND objid = ${object} AND refclassid = 'pg_class'::regclass AND refobjid = c.oid)`;

/** What a partition inherits is listed only for its parent. Generated columns come first, because others use them. */
const REQUIREMENTS = `SELECT kind, name, definition,
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (numbers) ORDER BY attnum)
      AS columns,
    CASE WHEN c.relispartition THEN pg_get_partition_constraintdef(c.oid) END AS bounds
  FROM pg_class AS c, LATERAL (
    SELECT 'generated', attname, ARRAY[attnum], format('ADD %I %s %s GENERATED ALWAYS AS (%s) %s', attname,
        format_type(atttypid, atttypmod), 'COLLATE ' || nullif(attcollation, 0)::regcollation::text,
        pg_get_expr(adbin, adrelid), CASE attgenerated WHEN 's' THEN 'STORED' ELSE 'VIRTUAL' END)
      FROM pg_attribute JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
      WHERE attrelid = c.oid AND attgenerated <> '' AND NOT c.relispartition
    UNION ALL SELECT 'not null', attname, ARRAY[attnum], format('ALTER %I SET NOT NULL', attname)
      FROM pg_attribute AS a WHERE attrelid = c.oid AND attnum > 0 AND attnotnull
        AND NOT EXISTS (SELECT FROM pg_constraint
          WHERE conrelid = c.oid AND contype = 'n' AND conkey = ARRAY[attnum] AND NOT convalidated)
        AND NOT (c.relispartition AND EXISTS (SELECT FROM pg_inherits JOIN pg_attribute AS up ON up.attrelid = inhparent
          WHERE inhrelid = c.oid AND up.attname = a.attname AND up.attnotnull))
    UNION ALL SELECT CASE contype WHEN 'c' THEN 'check' ELSE 'exclusion' END, conname,
        conkey || ${usedBy(`'pg_class'::regclass`, 'conindid')}, 'ADD ' || pg_get_constraintdef(k.oid)
      FROM pg_constraint AS k WHERE conrelid = c.oid AND convalidated AND NOT (c.relispartition AND coninhcount > 0)
        AND (contype = 'c' OR (contype IN ('x', 'p', 'u')
          AND (SELECT indisexclusion FROM pg_index WHERE indexrelid = conindid)))
    UNION ALL SELECT CASE WHEN indisunique THEN 'unique' ELSE 'index' END, i.relname,
        indkey::int2[] || ${usedBy('i.tableoid', 'i.oid')},
        substr(pg_get_indexdef(i.oid), 1 + length(format('CREATE %sINDEX %I ON %s%s.%I',
          CASE WHEN indisunique THEN 'UNIQUE ' END, i.relname, CASE WHEN i.relkind = 'I' THEN 'ONLY ' END,
          c.relnamespace::regnamespace, c.relname)))
      FROM pg_index JOIN pg_class AS i ON i.oid = indexrelid
      WHERE indrelid = c.oid AND indisvalid AND NOT indisexclusion
        AND (indisunique OR indexprs IS NOT NULL OR indpred IS NOT NULL)
        AND NOT EXISTS (SELECT FROM pg_inherits JOIN pg_index AS up ON up.indexrelid = inhparent
          WHERE inhrelid = i.oid AND up.indisvalid)
  ) AS found (kind, name, numbers, definition)
  WHERE c.oid = ANY ($1) ORDER BY kind <> 'generated', name`;

const BOUNDS = `SELECT string_agg(format('(%s)', coalesce(pg_get_partition_constraintdef(oid), 'true')), ' OR ') AS any
  FROM unnest($1::oid[]) AS oid`;

const DOMAIN_CHECKS = `SELECT nspname AS schema, conname AS name, convalidated AS "isValid"
  FROM pg_constraint AS k JOIN pg_namespace AS n ON n.oid = connamespace WHERE contypid <> 0`;

/** The statements are valid with the search path that the session has. */
export async function readRequirements(client: Client, table: Table): Promise<Requirement[]> {
  const oidsOf = (relations: Table['tree']): number[][] => [relations.map(({ oid }) => oid)];
  const query = { name: 'requirements', text: REQUIREMENTS, values: oidsOf(table.tree) };
  const { rows } = await client.query<Requirement>(query);
  if (!table.isPartitioned || table.parts.length === 0) return rows;
  const { any } = (await client.query<{ any: string }>(BOUNDS, oidsOf(table.parts))).rows[0]!;
  const columns = table.columns.filter(({ isPartitionKey }) => isPartitionKey).map(({ name }) => name);
  const definition = `ADD CHECK (${any})`;
  return [...rows, { kind: 'bounds', name: table.name, columns, definition, bounds: null }];
}

export async function readDomainChecks(client: Client): Promise<DomainCheck[]> {
  return (await client.query<DomainCheck>(DOMAIN_CHECKS)).rows;
}

/** `table` is a quoted name. */
export function statementFor({ kind, definition }: Requirement, table: string): string {
  if (kind !== 'unique' && kind !== 'index') return `ALTER TABLE ${table} ${definition}`;
  return `CREATE ${kind === 'unique' ? 'UNIQUE ' : ''}INDEX ON ${table} ${definition}`;
}
