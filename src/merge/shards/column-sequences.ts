/**
 * Finds the sharded tables in which a merge has given a column another sequence. The merge could advance that sequence
 * only past the IDs on the home shard, so it would repeat those on the others.
 */
import type { Client } from 'pg';
import type { Relation } from '../../sharding/schema/catalog.ts';
import type { ShardedSchema } from '../../sharding/schema/declaration.ts';
import { readJson } from '../core/tables.ts';

/** Selects each column of the tables with these OIDs, with the sequences of its identity or its default. */
const selectColumns = (tables: readonly number[]): string => `
  SELECT json_build_object('table', attrelid::int8, 'number', attnum, 'name', attname, 'sequences', ARRAY(
    SELECT seqrelid::int8 FROM pg_sequence WHERE seqrelid IN (
      SELECT objid FROM pg_depend
      WHERE refclassid = 'pg_class'::regclass AND refobjid = attrelid AND refobjsubid = attnum
        AND classid = 'pg_class'::regclass AND deptype = 'i'
      UNION ALL
      SELECT refobjid FROM pg_attrdef d JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid
      WHERE adrelid = attrelid AND adnum = attnum AND refclassid = 'pg_class'::regclass)))::text
  FROM pg_attribute WHERE attrelid = ANY ('{${tables.join()}}') AND attnum > 0 AND NOT attisdropped`;

interface Column {
  readonly table: number;
  readonly number: number;
  readonly name: string;
  readonly sequences: readonly number[];
}

export class ColumnSequences {
  readonly #client: Client;
  readonly #before: ShardedSchema;
  /** The sequences that each column had before the merge, by `idOf()`. */
  readonly #earlier: ReadonlyMap<string, readonly number[]>;

  private constructor(client: Client, before: ShardedSchema, columns: readonly Column[]) {
    this.#client = client;
    this.#before = before;
    this.#earlier = new Map(columns.map((column) => [idOf(column), column.sequences]));
  }

  /** Call it before the merge changes the schema, which `before` describes. */
  static async read(client: Client, before: ShardedSchema): Promise<ColumnSequences> {
    return new ColumnSequences(client, before, await readColumns(client, before));
  }

  /** `after` is the merged schema. A new column can use any sequence that the shards already had. */
  async tablesWithNew(after: ShardedSchema): Promise<Relation[]> {
    const existing = this.#before.catalog.relations.map(({ oid }) => oid);
    const changed = (await readColumns(this.#client, this.#before)).filter((column) => {
      const allowed = this.#earlier.get(idOf(column)) ?? existing;
      if (column.sequences.every((sequence) => allowed.includes(sequence))) return false;
      return after.relation(column.table).columns.some(({ name, hasSequence }) => name === column.name && hasSequence);
    });
    return [...new Set(changed.map(({ table }) => after.relation(table)))];
  }
}

function readColumns(client: Client, schema: ShardedSchema): Promise<Column[]> {
  const sharded = schema.catalog.relations.filter((table) => schema.classOf(table).kind === 'sharded');
  return readJson(client, selectColumns(sharded.map(({ oid }) => oid)));
}

function idOf({ table, number }: Column): string {
  return `${table} ${number}`;
}
