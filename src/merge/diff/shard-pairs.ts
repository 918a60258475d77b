/**
 * Divides the comparison of a table among the shards of a sharded database (docs/internals/sharding.md).
 *
 * The home shards decide which tables and columns correspond. Each range of buckets then contributes the rows that its
 * two shards own, so leftover rows never count. Reference and unsharded tables are read only on the home shards.
 */
import type { Client } from 'pg';
import type { ComparedRange } from '../../api/row-comparison.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { bucketExpression } from '../../sharding/buckets.ts';
import { readStoredSchema } from '../../sharding/schema/stored-schema.ts';
import { readTables, type Table } from '../core/tables.ts';
import type { PairInSessions } from './compare-rows.ts';
import { type PairOptions, pairTables, type Side, type TablePair } from './table-pairs.ts';

const OTHER_KEY = 'the table is not sharded by the same column on both sides';

interface ShardKey {
  readonly column: string;
  /** An SQL expression for the bucket of a row of the alias `t`. */
  readonly bucket: string;
}

type ShardKeys = ReadonlyMap<string, ShardKey>;

interface RangeTables extends ComparedRange<Client> {
  /** The tables of the range's two shards, by quoted name. */
  readonly tables: readonly ReadonlyMap<string, Table>[];
}

/**
 * Reads the shard key of each sharded table, by quoted name, for each of the two states. The result is empty for a
 * state whose home shard has all rows. The sessions must still have the superuser's privileges.
 */
export function readShardKeys({ computes, hasAllRows }: ComparedRange<Client>): Promise<ShardKeys[]> {
  const read = async (client: Client, side: number): Promise<ShardKeys> => {
    const keys = new Map<string, ShardKey>();
    if (hasAllRows[side]) return keys;
    const schema = (await readStoredSchema(client))!;
    for (const table of schema.catalog.relations) {
      const tableClass = schema.classOf(table);
      if (tableClass.kind !== 'sharded') continue;
      const column = tableClass.key;
      keys.set(nameOf(table), { column, bucket: bucketExpression(schema.keyType, quoteName('t', column)) });
    }
    return keys;
  };
  return Promise.all(computes.map(read));
}

export class ShardPairs {
  readonly #ranges: readonly RangeTables[];
  readonly #keys: readonly ShardKeys[];
  readonly #options: PairOptions;

  private constructor(ranges: readonly RangeTables[], keys: readonly ShardKeys[], options: PairOptions) {
    this.#ranges = ranges;
    this.#keys = keys;
    this.#options = options;
  }

  /** `ranges` are in the order of their buckets. The first has the home shards, and `options` belong to it. */
  static async of(
    ranges: readonly ComparedRange<Client>[],
    keys: readonly ShardKeys[],
    options: PairOptions,
  ): Promise<ShardPairs> {
    const byName = async (client: Client) => new Map((await readTables(client)).map((each) => [nameOf(each), each]));
    const read = ranges.map(async (range) => ({ ...range, tables: await Promise.all(range.computes.map(byName)) }));
    return new ShardPairs(await Promise.all(read), keys, options);
  }

  /** Returns the parts of the comparison of one table. `home` is its pair on the home shards. */
  divide(home: TablePair): PairInSessions[] {
    const versions = [home.beforeTable, home.afterTable];
    const keys = versions.map((table, side) => table && this.#keys[side]!.get(nameOf(table)));
    const known = keys[1] ?? keys[0];
    if (known === undefined) return [{ clients: this.#ranges[0]!.computes, pair: home }];
    // The changed pages of two shards locate a range's differences only if an unchanged row has the same bucket on both
    // sides. Otherwise, each side is read in full.
    const [was, is] = versions.map((table) => table?.columns.find(({ name }) => name === known.column)?.number);
    const fits = (side: number): boolean => keys[side]?.bucket === known.bucket || this.#ranges[0]!.hasAllRows[side]!;
    const isAligned = home.beforeTable === undefined || (was === is && fits(0) && fits(1));
    return this.#ranges.map((range) => {
      // Keep the home shard's OIDs, by which renamed tables and columns are recognized, and use this shard's files.
      const [before, after] = versions.map((table, side) =>
        table === undefined ? [] : [{ ...table, parts: range.tables[side]!.get(nameOf(table))!.parts }],
      );
      const changed = isAligned ? range.changed : OTHER_KEY;
      const pair = pairTables(before!, after!, { ...this.#options, changed }).pairs[0]!;
      const owned = (side: Side, index: number) => within(side, range, isAligned ? known : keys[index]);
      return { clients: range.computes, pair: { ...pair, before: owned(pair.before, 0), after: owned(pair.after, 1) } };
    });
  }
}

/**
 * Restricts one side of a comparison to the rows in a range of buckets. Without a shard key, the first range has all
 * rows. It also has the rows with a NULL key, which a table can have before it is sharded.
 */
function within(side: Side, { first, end }: ComparedRange<Client>, key: ShardKey | undefined): Side {
  if (key === undefined) return first === 0 ? side : { ...side, parts: [] };
  const filter = `WHERE COALESCE(${key.bucket}, 0) <@ int4range(${first}, ${end})`;
  return { ...side, parts: side.parts.map((part) => ({ ...part, filter: `AS t ${filter}` })) };
}

function nameOf({ schema, name }: Pick<Table, 'schema' | 'name'>): string {
  return quoteName(schema, name);
}
