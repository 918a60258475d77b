/**
 * Tables whose key one side has dropped or replaced, as when a join table gains an id. Their rows are still matched by
 * the base's key if it is unique on both sides. Matching by all cells would fail where a side has added a column.
 *
 * The target needs an index on that key while rows are merged. If it has none, the merge builds one and drops it again.
 */
import { DatabaseError } from 'pg';
import { ownRows, quoteName } from '../../../postgres/sql-text.ts';
import type { MergedSides } from '../../core/open-merge.ts';
import { readNamed, type Table, withKey } from '../../core/tables.ts';
import { FUNCTION_REFUSED, type MergeRole } from '../../core/users-rights.ts';
import type { TablePair } from '../../diff/table-pairs.ts';

/** Duplicates, a type without equality, a partition key that is not part of the key, missing privileges. */
const NO_UNIQUE_INDEX: ReadonlySet<string> = new Set(['23505', '42704', '0A000', '42501', FUNCTION_REFUSED]);

export class FormerKeys {
  readonly #sides: MergedSides;
  readonly #role: MergeRole | undefined;
  readonly #indexes: string[] = [];

  constructor(sides: MergedSides, role: MergeRole | undefined) {
    this.#sides = sides;
    this.#role = role;
  }

  /** Both sides' tables with the base's key. Undefined if the pair needs no other key, or cannot have this one. */
  async restore(pair: TablePair, target: Table): Promise<Record<'theirs' | 'ours', Table> | undefined> {
    const { beforeTable: base, afterTable: source } = pair;
    const key = base?.key ?? null;
    if (key === null || pair.before.parts.length + pair.after.parts.length === 0) return undefined;
    const [theirs, ours] = [withKey(source, key), withKey(target, key)];
    if (theirs !== undefined && ours !== undefined) return pair.table.key.length > 0 ? undefined : { theirs, ours };
    const hasNewColumn = target.columns.some(({ name }) => base!.columns.every((column) => column.name !== name));
    const hasKeyColumns = ({ columns }: Table): boolean =>
      key.every((name) => columns.some((column) => column.name === name && column.isNotNull));
    if (!hasNewColumn || !hasKeyColumns(source) || !hasKeyColumns(target)) return undefined;
    if (theirs === undefined && (await this.#hasDuplicates(source, key))) return undefined;
    const indexed = ours ?? (await this.#withIndex(target, key));
    return indexed && { theirs: theirs ?? { ...source, key, keyIndex: null, keyOperators: [] }, ours: indexed };
  }

  async dropIndexes(): Promise<void> {
    if (this.#indexes.length === 0) return;
    await this.#role?.actForAllAlone();
    await this.#sides.ours.query(`DROP INDEX ${this.#indexes.join(', ')}`);
  }

  async #hasDuplicates(source: Table, key: readonly string[]): Promise<boolean> {
    const columns = key.map((name) => quoteName(name)).join(', ');
    const text = `SELECT FROM ${ownRows(source)} GROUP BY ${columns} HAVING count(*) > 1 LIMIT 1`;
    return (await this.#sides.theirs.query(text)).rowCount === 1;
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
