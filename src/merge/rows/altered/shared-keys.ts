/**
 * Tables whose key one side has added, dropped or replaced, as when a join table gains an id. Their rows are matched by
 * any key of the three states that is unique in all of them, preferably the base's. Matching by all cells would fail
 * where both sides changed a row, or one side added a column.
 *
 * The target needs an index on that key while rows are merged. If it has none, the merge builds one and drops it again.
 */
import { type Client, DatabaseError } from 'pg';
import { ownRows, quoteName } from '../../../postgres/sql-text.ts';
import type { MergedSides } from '../../core/open-merge.ts';
import { type Column, readNamed, type Table, withKey } from '../../core/tables.ts';
import { FUNCTION_REFUSED, type MergeRole } from '../../core/users-rights.ts';
import type { TablePair } from '../../diff/table-pairs.ts';

/** Duplicates, a type without equality, a partition key that is not part of the key, missing privileges. */
const NO_UNIQUE_INDEX: ReadonlySet<string> = new Set(['23505', '42704', '0A000', '42501', FUNCTION_REFUSED]);

export class SharedKeys {
  readonly #sides: MergedSides;
  readonly #role: MergeRole | undefined;
  readonly #indexes: string[] = [];

  constructor(sides: MergedSides, role: MergeRole | undefined) {
    this.#sides = sides;
    this.#role = role;
  }

  /** The three tables with one key. Undefined if the pair's own key serves, or if there is none. */
  async find(pair: TablePair, target: Table): Promise<Record<keyof MergedSides, Table> | undefined> {
    const { beforeTable, afterTable } = pair;
    if (beforeTable === undefined || pair.before.parts.length + pair.after.parts.length === 0) return undefined;
    if (withKey(target, pair.table.key) !== undefined) return undefined;
    for (const owner of [beforeTable, afterTable, target]) {
      for (const { key } of owner.keys) {
        const columns = key!.map((name) => columnOf(owner, name)!);
        if (!columns.every(({ name }) => columnOf(target, name)?.isNotNull)) continue;
        const base = await withUnique(this.#sides.base, beforeTable, columns);
        const theirs = base && (await withUnique(this.#sides.theirs, afterTable, columns));
        const ours = theirs && (withKey(target, key!) ?? (await this.#withIndex(target, key!)));
        if (ours !== undefined) return { base: base!, theirs: theirs!, ours };
      }
    }
    return undefined;
  }

  async dropIndexes(): Promise<void> {
    if (this.#indexes.length === 0) return;
    await this.#role?.actForAllAlone();
    await this.#sides.ours.query(`DROP INDEX ${this.#indexes.join(', ')}`);
  }

  async #withIndex(target: Table, key: readonly string[]): Promise<Table | undefined> {
    const { ours } = this.#sides;
    const index = `strata_merge_key_${target.oid}`;
    const columns = key.map((name) => quoteName(name)).join(', ');
    const create = `CREATE UNIQUE INDEX ${index} ON ${quoteName(target.schema, target.name)} (${columns})`;
    await this.#role?.actForAllAlone();
    try {
      await ours.query(`SAVEPOINT indexing; ${create}; RELEASE indexing`);
      this.#indexes.push(quoteName(target.schema, index));
    } catch (error) {
      if (!(error instanceof DatabaseError) || !NO_UNIQUE_INDEX.has(error.code ?? '')) throw error;
      await ours.query('ROLLBACK TO indexing; RELEASE indexing');
    }
    await this.#role?.actForAll();
    return withKey((await readNamed(ours, [target]))[0]!, key);
  }
}

/** The table with `columns` as its key, if they identify its rows. They are another side's, whose types have equality. */
async function withUnique(client: Client, table: Table, columns: readonly Column[]): Promise<Table | undefined> {
  const key = columns.map(({ name }) => name);
  const indexed = withKey(table, key);
  if (indexed !== undefined) return indexed;
  if (columns.some(({ name, bareType }) => columnOf(table, name)?.bareType !== bareType)) return undefined;
  const list = key.map((name) => quoteName(name)).join(', ');
  const text = `SELECT FROM ${ownRows(table)} GROUP BY ${list} HAVING count(*) > 1 OR num_nulls(${list}) > 0 LIMIT 1`;
  return (await client.query(text)).rowCount === 0 ? { ...table, key, keyIndex: null, keyOperators: [] } : undefined;
}

function columnOf({ columns }: Table, name: string): Column | undefined {
  return columns.find((column) => column.name === name);
}
