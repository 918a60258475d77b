/** Reads the facts about tables that decide whether a statement has an equivalent form that does not block. */
import type { Client } from 'pg';

export interface TableShape {
  readonly oid: number;
  /** The quoted and qualified name, as a report lists it. */
  readonly name: string;
  readonly schemaname: string;
  readonly relname: string;
  readonly isPartitioned: boolean;
  /** For a partition, the tables above it. */
  readonly ancestors: readonly number[];
  readonly hasChildren: boolean;
  /** From the statistics, which a session reports at the latest when it ends. */
  readonly hasInserts: boolean;
  /** For each column, whether its type can be composite. */
  readonly columns: Readonly<Record<string, boolean>>;
  readonly constraints: readonly { readonly oid: number; readonly name: string }[];
  readonly indexes: readonly {
    readonly name: string;
    readonly isUnique: boolean;
    readonly isExclusion: boolean;
    readonly isValid: boolean;
  }[];
}

/** Takes no lock on a user's table, so a prepared transaction cannot block it. */
const SHAPES = `
  SELECT c.oid::int8::float8 AS oid, format('%I.%I', nspname, relname) AS name, nspname AS schemaname, relname,
    relkind = 'p' AS "isPartitioned", relhassubclass AS "hasChildren",
    pg_stat_get_tuples_inserted(c.oid) > 0 AS "hasInserts",
    to_json(ARRAY(SELECT relid::int8 FROM pg_partition_ancestors(c.oid) WHERE relid <> c.oid)) AS ancestors,
    (SELECT coalesce(json_object_agg(attname, typcategory = 'C'), '{}')
      FROM pg_attribute JOIN pg_type AS t ON t.oid = atttypid WHERE attrelid = c.oid AND attnum > 0) AS columns,
    (SELECT coalesce(json_agg(json_build_object('oid', oid::int8, 'name', conname)), '[]')
      FROM pg_constraint WHERE conrelid = c.oid) AS constraints,
    (SELECT coalesce(json_agg(json_build_object(
        'name', i.relname, 'isUnique', indisunique, 'isExclusion', indisexclusion, 'isValid', indisvalid)), '[]')
      FROM pg_index JOIN pg_class AS i ON i.oid = indexrelid WHERE indrelid = c.oid) AS indexes
  FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
  WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'm') AND relpersistence <> 't'
  ORDER BY c.oid`;

export async function readTableShapes(client: Client): Promise<TableShape[]> {
  return (await client.query<TableShape>(SHAPES)).rows;
}
