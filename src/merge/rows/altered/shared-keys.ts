/**
 * Handles tables whose key one side added, dropped or replaced, as when a join table gains an ID. Rows are matched by
 * any key that is unique in the base, the source and the target, preferably the base's key. Matching by all cells would
 * fail if both sides changed a row, or if one side added a column.
 *
 * The target needs an index on that key while rows are merged. If it has none, the merge builds a temporary one.
 */
import { type Client, DatabaseError } from 'pg';
import { ownRows, quoteName } from '../../../postgres/sql-text.ts';
import type { MergedSides } from '../../core/open-merge.ts';
import { type Column, readNamed, type Table, withKey } from '../../core/tables.ts';
import { FUNCTION_REFUSED, type MergeRole } from '../../core/user-privileges.ts';
import type { TablePair } from '../../diff/table-pairs.ts';

/**
 * The SQLSTATEs for which a unique index cannot be built: duplicates, a type without equality, a key that omits the
 * partition key, and missing privileges.
 */
const NO_UNIQUE_INDEX: ReadonlySet<string> = new Set(['23505', '42704', '0A000', '42501', FUNCTION_REFUSED]);

export class SharedKeys {
  readonly #sides: MergedSides;
  readonly #role: MergeRole | undefined;
  readonly #indexes: string[] = [];

  constructor(sides: MergedSides, role: MergeRole | undefined) {
    this.#sides = sides;
    this.#role = role;
  }

  /**
   * Finds a key by which rows can be matched when the target lacks the key that `pair` uses. The key must be unique in
   * the base, the source and the target. Returns the table's definition in each of the three, with that key. Returns
   * undefined if no such key exists or none is needed.
   */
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
    await this.#role?.actAsMergeRoleWithoutFunctions();
    await this.#sides.ours.query(`DROP INDEX ${this.#indexes.join(', ')}`);
  }

  async #withIndex(target: Table, key: readonly string[]): Promise<Table | undefined> {
    const { ours } = this.#sides;
    const index = `strata_merge_key_${target.oid}`;
    const columns = key.map((name) => quoteName(name)).join(', ');
    const create = `CREATE UNIQUE INDEX ${index} ON ${quoteName(target.schema, target.name)} (${columns})`;
    await this.#role?.actAsMergeRoleWithoutFunctions();
    try {
      await ours.query(`SAVEPOINT indexing; ${create}; RELEASE indexing`);
      this.#indexes.push(quoteName(target.schema, index));
    } catch (error) {
      if (!(error instanceof DatabaseError) || !NO_UNIQUE_INDEX.has(error.code ?? '')) throw error;
      await ours.query('ROLLBACK TO indexing; RELEASE indexing');
    }
    await this.#role?.actAsMergeRole();
    return withKey((await readNamed(ours, [target]))[0]!, key);
  }
}

/**
 * Returns the table with `columns` as its key, or undefined if their values are not unique and non-null. Grouping by
 * these columns is safe: they are a key on another side of the merge, so their types have an equality operator.
 */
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
