/**
 * The `renumber` rule. A new source row whose ID the target has also used gets the next value of the target's sequence,
 * and foreign keys that reference it are updated.
 *
 * The row retains its old ID in the source. The merge records the mapping between the IDs, and later merges use it to
 * translate the source's changes.
 *
 * A merge in the opposite direction gives the source's rows the target's IDs, after which the mapping is no longer
 * needed. That merge is correct only if the source has written nothing under the old IDs since the merge base, because
 * such a write would end up on a different row.
 */
import type { Client } from 'pg';
import type { EarlierTable, MergeSide, Renumbered, RowChange } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { pick, read } from '../../postgres/catalog/query.ts';
import {
  allForeignKeys,
  COLUMN,
  CONSTRAINT,
  constraintColumns,
  RELATION,
  relationAt,
  rootOf,
} from '../../postgres/catalog/relations.ts';
import { literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasKeyIn, keyColumns } from '../core/by-keys.ts';
import { sequenceOf } from '../core/key-sequence.ts';
import { columnKey } from '../schema/merge-schema.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import { type Column, readCells, type Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';

/** Maps a row's ID in one branch to the ID that it was given in the other. */
export type Ids = ReadonlyMap<string, string>;

/** A table of the merge's target, its key column, and the row IDs that the merge renumbers. */
export type RenumberedTable = readonly [Table, Column, Ids];

interface ColumnName {
  readonly schema: string;
  readonly table: string;
  readonly name: string;
}

interface Reference {
  readonly from: ColumnName & { readonly isGenerated: boolean };
  readonly to: ColumnName;
}

const ROOT = { schema: RELATION.schema, table: RELATION.name };
const FOREIGN_KEYS = allForeignKeys({
  child: relationAt(rootOf('k.conrelid'), ROOT),
  parent: relationAt(rootOf('k.confrelid'), ROOT),
  columns: constraintColumns(pick(COLUMN, 'name', 'isGenerated')).all,
  targetColumns: CONSTRAINT.targetColumns,
});

const BATCH = 5000;
/**
 * Maximum number of rounds of `nextval` calls to find unused IDs for renumbered rows. Each round takes twice as many
 * values as the previous one.
 */
const DRAWS_MAX = 20;

/** The columns that contain renumbered IDs: keys, and the foreign keys that reference them. */
export class Numbering {
  readonly #columns = new Map<string, Ids>();

  /** Finds all columns that contain the renumbered IDs, by following the foreign keys of the databases in `clients`. */
  static async of(keys: readonly RenumberedTable[], clients: readonly Client[]): Promise<Numbering> {
    const numbering = new Numbering();
    if (keys.length === 0) return numbering;
    const references = (await Promise.all(clients.map(readReferences))).flat();
    for (const [{ schema, name: table }, { name }, ids] of keys) {
      numbering.#follow({ schema, table, name }, ids, references);
    }
    return numbering;
  }

  #follow(column: ColumnName, ids: Ids, references: readonly Reference[]): void {
    const key = columnKey(column.schema, column.table, column.name);
    const known = this.#columns.get(key);
    if (known === ids) return;
    if (known !== undefined) {
      throw new StrataError('bad-request', `${key} cannot follow the new ids of two tables: renumber only one of them`);
    }
    this.#columns.set(key, ids);
    for (const { from } of references.filter(({ to }) => columnKey(to.schema, to.table, to.name) === key)) {
      if (from.isGenerated) {
        const message =
          `${columnKey(from.schema, from.table, from.name)} is a generated column and cannot follow the new ids of ` +
          `${key}: change the ids of the rows in their branch`;
        throw new StrataError('bad-request', message);
      }
      this.#follow(from, ids, references);
    }
  }

  /** Returns the names of the table's renumbered columns, each with its ID mapping. */
  columnsOf({ schema, name: table, columns }: Table): (readonly [string, Ids])[] {
    return columns.flatMap(({ name }) => {
      const ids = this.#columns.get(columnKey(schema, table, name));
      return ids === undefined ? [] : [[name, ids] as const];
    });
  }

  /**
   * Returns a function that replaces the old IDs in a row change of this table with their renumbered IDs. If the table
   * has no renumbered columns, the function returns each change unmodified.
   */
  translatorOf({ table, afterTable }: TablePair): (change: RowChange) => RowChange {
    const columns = this.columnsOf(afterTable).map(([name, ids]) => [table.columns.indexOf(name), ids] as const);
    if (columns.length === 0) return (change) => change;
    const translate = (row: readonly (string | null)[]) =>
      columns.reduce((cells, [at, ids]) => (ids.has(row[at]!) ? cells.with(at, ids.get(row[at]!)!) : cells), row);
    return (change) => ({
      ...change,
      ...('before' in change ? { before: translate(change.before) } : {}),
      ...('after' in change ? { after: translate(change.after) } : {}),
    });
  }
}

export const NOT_FOLLOWED = 'IDs that are stored without a foreign key are not updated';

export function renumberingNote(ids: Renumbered['ids']): string {
  const [from, to] = ids[0]!;
  const others = ids.length === 1 ? '' : `, and ${ids.length - 1} more rows were renumbered`;
  return `source row ${from} has id ${to} in the target branch${others}: ${NOT_FOLLOWED}`;
}

/**
 * Returns the table, its key column and the mapping from old to new IDs, for the rows that earlier merges into `side`
 * renumbered. Undefined if there are none.
 */
export function renumberedBefore(
  earlier: readonly EarlierTable[],
  side: MergeSide,
  table: Table,
): readonly [Table, Column, Map<string, string>] | undefined {
  const found = earlier.flatMap(({ side: into, oid, renumbered }) => {
    if (into !== side || renumbered === undefined) return [];
    const here = side === 'ours' ? { oid, column: renumbered.column } : renumbered.source;
    return here.oid === table.oid ? [{ column: here.column, ids: renumbered.ids }] : [];
  });
  const column = table.columns.find(({ number }) => number === found.at(-1)?.column);
  return column && [table, column, new Map(found.flatMap(({ ids }) => ids))];
}

/** A target table whose key is a single column with values from a sequence. */
export class RenumberedKey {
  readonly #client: Client;
  readonly #role: MergeRole | undefined;
  readonly #table: Table;
  readonly #column: Column;

  constructor(client: Client, role: MergeRole | undefined, table: Table, column: Column) {
    this.#client = client;
    this.#role = role;
    this.#table = table;
    this.#column = column;
  }

  /** Returns those of `ids` that rows of the table already use. */
  async taken(ids: readonly string[]): Promise<Set<string>> {
    await this.#role?.actAsOwnerOf(this.#table);
    const found = new Set<string>();
    for (let at = 0; at < ids.length; at += BATCH) {
      const keys = ids.slice(at, at + BATCH).map((id) => [id]);
      const from = `${ownRows(this.#table)} WHERE ${hasKeyIn(keyColumns(this.#table, [this.#column.name]), keys)}`;
      for (const id of await this.#read(`SELECT ${quoteName(this.#column.name)} FROM ${from}`)) found.add(id);
    }
    return found;
  }

  /**
   * Allocates new IDs for the rows with the IDs `ids`, preserving their order. The new IDs come from `nextval`, so no
   * concurrent client gets the same one. IDs in `avoided`, which has those of all new source rows, are skipped.
   */
  async draw(ids: readonly string[], avoided: ReadonlySet<string>): Promise<Renumbered['ids']> {
    const { schema, name } = this.#table;
    const sequence = await this.sequence();
    const free: string[] = [];
    for (let turn = 0; free.length < ids.length; turn++) {
      if (turn === DRAWS_MAX) {
        const message =
          `the next values of ${sequence} are already used in ${schema}.${name}: ` +
          'advance the sequence past them with setval()';
        throw new StrataError('conflict', message);
      }
      await this.#role?.actAsMergeRole();
      const count = Math.max(ids.length - free.length, 2 ** turn);
      const drawn = await this.#read(`SELECT nextval(${literal(sequence)}) FROM generate_series(1, ${count})`);
      const taken = await this.taken(drawn);
      for (const id of new Set(drawn)) if (!taken.has(id) && !avoided.has(id)) free.push(id);
    }
    const ordered = ids.toSorted((a, b) => Number(a) - Number(b));
    return ordered.map((id, at) => [id, free[at]!]);
  }

  async sequence(): Promise<string> {
    const { schema, name, key } = this.#table;
    const isKey = key?.length === 1 && key[0] === this.#column.name;
    const sequence = isKey ? await sequenceOf(this.#client, this.#table, this.#column) : undefined;
    if (sequence !== undefined) return sequence;
    const why = isKey ? 'has no sequence' : 'is not the table’s key';
    const message =
      `${schema}.${name}.${this.#column.name} ${why}: the renumber rule requires a single-column serial ` +
      'or identity key';
    throw new StrataError('bad-request', message);
  }

  async #read(text: string): Promise<string[]> {
    return (await readCells(this.#client, text)).map(([id]) => id!);
  }
}

/**
 * Returns a checksum of the rows that contain one of the old IDs that a merge renumbered. Comparing such checksums
 * shows whether any of those rows was written. `cells` are SQL expressions for the values to include.
 */
export async function sumOfRenumbered(
  client: Client,
  table: Table | undefined,
  columns: readonly (readonly [string, Ids])[],
  cells: readonly string[],
): Promise<string> {
  const there = columns.filter(([name]) => table?.columns.some((column) => column.name === name));
  if (table === undefined || there.length === 0) return '0';
  const has = there.map(([name, ids]) =>
    hasKeyIn(
      keyColumns(table, [name]),
      Array.from(ids.keys(), (id) => [id]),
    ),
  );
  const row = `ROW(${cells.join(', ')})::text COLLATE "C"`;
  const text = `SELECT COALESCE(sum(hashtextextended(${row}, 0)), 0)::text AS sum
    FROM ${ownRows(table)} WHERE ${has.join(' OR ')}`;
  return (await client.query<{ sum: string }>(text)).rows[0]!.sum;
}

async function readReferences(client: Client): Promise<Reference[]> {
  return (await read(client, FOREIGN_KEYS)).flatMap(({ child, parent, columns, targetColumns }) =>
    columns.map((column, at) => ({ from: { ...child, ...column }, to: { ...parent, name: targetColumns[at]! } })),
  );
}
