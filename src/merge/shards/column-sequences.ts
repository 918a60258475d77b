/**
 * Finds the sharded tables in which a merge has given a column another sequence. The merge could advance that sequence
 * only past the IDs on the home shard, so it would repeat those on the others.
 */
import type { Client } from 'pg';
import { pick, read } from '../../postgres/catalog/query.ts';
import { COLUMN, columns, RELATION, relations } from '../../postgres/catalog/relations.ts';
import type { Relation } from '../../sharding/schema/catalog.ts';
import type { ShardedSchema } from '../../sharding/schema/declaration.ts';

const COLUMNS = relations(columns({ table: RELATION.oid, ...pick(COLUMN, 'number', 'name', 'sequences') }).all, {
  where: 'c.oid = ANY ($1::oid[])',
});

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

  private constructor(client: Client, before: ShardedSchema, earlier: readonly Column[]) {
    this.#client = client;
    this.#before = before;
    this.#earlier = new Map(earlier.map((column) => [idOf(column), column.sequences]));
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

async function readColumns(client: Client, schema: ShardedSchema): Promise<Column[]> {
  const sharded = schema.catalog.relations.filter((table) => schema.classOf(table).kind === 'sharded');
  return (await read(client, COLUMNS, [sharded.map(({ oid }) => oid)])).flat();
}

function idOf({ table, number }: Column): string {
  return `${table} ${number}`;
}
