/**
 * Checks the columns whose type one side of a merge changed. The values that the other side wrote are converted with a
 * plain cast, because Postgres does not record a `USING` clause.
 *
 * If the values on the side that changed the type are not the plain cast of the base's values, that side may have used
 * `USING`, and the merge reports a conflict. If only a few values differ, they may be treated as ordinary updates
 * instead. It is also a conflict if the side replaced the column with a new one.
 */
import { hash } from 'node:crypto';
import type { Client, DatabaseError } from 'pg';
import type { Cells, MergeSide, RowChange } from '../../../api/row-comparison.ts';
import { ownRows, quoteName } from '../../../postgres/sql-text.ts';
import { isNewValue, withoutOthers } from '../../core/column-changes.ts';
import { compareRows } from '../../diff/compare-rows.ts';
import { type ConflictMessage, conflictMessage, verbatimMessage } from '../../core/conflict-messages.ts';
import { BOTH_SIDES, type Conflicts } from '../../core/conflicts.ts';
import { lockTables } from '../../core/lock-tables.ts';
import { columnKey } from '../../schema/merge-schema.ts';
import { hasOldFile } from '../../core/added-column-values.ts';
import { OWN_PATH } from '../../core/owners-path.ts';
import { type PairOptions, pairTables, type Side, type TablePair, WHOLE } from '../../diff/table-pairs.ts';
import type { Column, Table } from '../../core/tables.ts';
import type { MergeRole } from '../../core/user-privileges.ts';

export interface RetypedSides extends Readonly<Record<Place, Client>> {
  /** The merge's temporary Postgres role, through which the session to the target also switches to a table's owner. */
  readonly role: MergeRole | undefined;
  /** The options for comparing the base with the source. */
  readonly comparison: PairOptions;
  readonly isTargetOfBase: boolean;
  readonly isUndo: boolean;
}

/** Sets of columns whose type one side of the merge changed, as `columnKey()` values. */
export interface RetypedColumns {
  /**
   * The columns whose values in the merge base cannot be cast to the column's new type. Their values are compared
   * without a cast, each in the type that its own database has.
   */
  readonly withoutCast: ReadonlySet<string>;
  /**
   * The columns whose values both sides converted to a new type. The `sum` rule does not apply to them, because a
   * side's increment cannot be computed by subtracting the merge base's value.
   */
  readonly converted: ReadonlySet<string>;
  /**
   * The columns in which the source's values can safely replace the target's, because only the source changed the
   * column's type and the target has not written to the column. The map's value is `table` if the column identifies
   * rows, in which case the target has not written any row of the table. Otherwise it is `column`.
   */
  readonly unwritten: ReadonlyMap<string, 'column' | 'table'>;
}

type Place = 'base' | MergeSide;

/** A column whose type one side changed, as the merge's base, source and target define it. */
interface Retyped {
  readonly tables: Readonly<Record<Place, Table>>;
  readonly columns: Readonly<Record<Place, Column>>;
  readonly name: string;
  /**
   * True if the merge matches rows by this column's value: the column is part of the table's key, or the table has no
   * key.
   */
  readonly isIdentity: boolean;
  /** The sides that dropped and recreated the column. */
  readonly remadeIn: readonly MergeSide[];
}

/** Matches the SQLSTATEs data_exception and cannot_coerce. */
export const NO_CAST = /^(?:22|42846)/;
/** The number of converted values to sample, which is enough to see that both sides ran the same conversion. */
const CONVERSIONS_MAX = 1000;
const MATCHED_ROWS_MAX = 100_000;
const MESSAGES: Readonly<Record<MergeSide, ConflictMessage>> = {
  theirs: conflictMessage('convertedInSource'),
  ours: conflictMessage('convertedInTarget'),
};

const REMADE: Readonly<Record<MergeSide, ConflictMessage>> = {
  theirs: conflictMessage('recreatedInSource'),
  ours: conflictMessage('recreatedInTarget'),
};

const ROUNDS_LATER = verbatimMessage(
  'the earlier type would round values that were written since: resolve with theirs to round them',
);
/** Matches the types whose values a cast can round without an error. */
const ROUNDED_TYPES = /^(?:numeric|real|double precision|interval|time(?:stamp)? with(?:out)? time zone)(?:\[\])?$/;
const WIDER: Readonly<Record<string, readonly string[]>> = { smallint: ['integer', 'bigint'], integer: ['bigint'] };

/**
 * Checks each column whose type one side changed, and reports conflicts. `pairs` matches the tables of the base and the
 * source.
 */
export async function checkRetyped(
  sides: RetypedSides,
  pairs: readonly TablePair[],
  ours: ReadonlyMap<string, Table>,
  conflicts: Conflicts,
): Promise<RetypedColumns> {
  const found = pairs
    .filter(({ before, after, table }) => before.parts.length + after.parts.length + table.notes.length > 0)
    .flatMap((pair) => retypedIn(sides, pair, ours.get(quoteName(pair.table.schema, pair.table.name))));
  const check = new RetypedCheck(sides, conflicts);
  // Check key columns first, because the checks of other columns match rows by key.
  for (const each of found.toSorted((a, b) => Number(b.isIdentity) - Number(a.isIdentity))) await check.look(each);
  if (found.length > 0) await sides.role?.actAsMergeRole();
  return check;
}

function retypedIn(
  sides: RetypedSides,
  { beforeTable: base, afterTable: theirs, table }: TablePair,
  ours: Table | undefined,
): Retyped[] {
  if (base === undefined || ours === undefined) return [];
  return theirs.columns.flatMap((column) => {
    const { name } = column;
    const [was, here] = [base, ours].map(({ columns }) => columns.find((each) => each.name === name));
    if (was === undefined || here === undefined) return [];
    const [tables, columns] = [
      { base, theirs, ours },
      { base: was, theirs: column, ours: here },
    ];
    const remadeIn = BOTH_SIDES.filter(
      (side) => isOfBase(sides, side) && tables[side].oid === base.oid && columns[side].number !== was.number,
    );
    if (was.type === column.type && was.type === here.type && remadeIn.length === 0) return [];
    return [{ tables, columns, name, remadeIn, isIdentity: table.key.length === 0 || table.key.includes(name) }];
  });
}

function isOfBase({ comparison, isTargetOfBase }: RetypedSides, side: MergeSide): boolean {
  return side === 'theirs' ? comparison.isBase : isTargetOfBase;
}

class RetypedCheck implements RetypedColumns {
  readonly withoutCast = new Set<string>();
  readonly converted = new Set<string>();
  readonly unwritten = new Map<string, 'column' | 'table'>();
  readonly #sides: RetypedSides;
  readonly #conflicts: Conflicts;

  constructor(sides: RetypedSides, conflicts: Conflicts) {
    this.#sides = sides;
    this.#conflicts = conflicts;
  }

  async look(retyped: Retyped): Promise<void> {
    const { tables, columns, name } = retyped;
    const { schema, name: table } = tables.theirs;
    this.#lookForSuccessor(retyped);
    await this.#sides.role?.actAsOwnerOf(tables.ours);
    // Skip the checks below, which scan the whole table, if only the target changed the column's type and the source
    // did not write the column.
    const isTheirs = columns.theirs.type !== columns.base.type || retyped.remadeIn.includes('theirs');
    if (!isTheirs && (await this.#hasWritten('theirs', retyped, columns.ours)) === false) return;
    if (this.#sides.isUndo) await this.#checkRounding(retyped);
    const [theirs, ours] = [await this.#conversions('theirs', retyped), await this.#conversions('ours', retyped)];
    if (theirs === undefined || ours === undefined) this.withoutCast.add(columnKey(schema, table, name));
    if (theirs?.size !== 0 && ours?.size !== 0) this.converted.add(columnKey(schema, table, name));
    // Assume that a cast to a user-defined type can fail. It cannot be tested yet, because the target may get the type
    // only from this merge.
    const mayNotCast = theirs?.size !== 0 || columns.theirs.bareType.includes('.');
    if (mayNotCast && (await this.#isUnwritten(retyped)))
      this.unwritten.set(columnKey(schema, table, name), retyped.isIdentity ? 'table' : 'column');
    // If both sides of the merge changed the column's type and converted its values in the same way, they ran the same
    // migration, so report no conflict.
    if (theirs === undefined ? ours === undefined : ours !== undefined && [...theirs].some((each) => ours.has(each)))
      return;
    for (const [side, other, conversions] of [
      ['theirs', 'ours', theirs],
      ['ours', 'theirs', ours],
    ] as const) {
      if (conversions?.size === 0) {
        await this.#checkPlainCast(side, other, retyped);
        continue;
      }
      // Lock the table, so that no client writes to it between the check for new values and the ALTER TABLE that
      // changes the column's type.
      if (other === 'ours') await lockTables(this.#sides.ours, [ownRows(tables.ours)], 'SHARE');
      if ((await this.#hasWritten(other, retyped, columns[other])) === false) continue;
      if (conversions !== undefined && (await this.#areUpdates(retyped, side, conversions.size))) continue;
      const types = { base: columns.base.type, ours: columns.ours.type, theirs: columns.theirs.type };
      const why = (retyped.remadeIn.includes(side) ? REMADE : MESSAGES)[side];
      const conflict = { kind: 'cast', schema, table, column: name, ...types, ...why } as const;
      if (this.#conflicts.sideOf(conflict) !== other) this.#conflicts.add(conflict, [other]);
    }
  }

  /** Reports a conflict if the type that an undo or a revert restores cannot hold the later values exactly. */
  async #checkRounding({ tables, columns: { base, theirs, ours }, name }: Retyped): Promise<void> {
    if (theirs.type === base.type || ours.type !== base.type || !ROUNDED_TYPES.test(ours.bareType)) return;
    // The merge base or the target may lack a user-defined type.
    for (const client of [this.#sides.base, this.#sides.ours])
      if ((await client.query('SELECT WHERE to_regtype($1) IS NULL', [theirs.type])).rowCount === 1) return;
    const pair = this.#pair(withoutOthers(tables.base, name)!, withoutOthers(tables.ours, name)!, WHOLE, ours);
    const filter = `WHERE ${quoteName(name)}::${theirs.type}::${ours.bareType} <> ${quoteName(name)}`;
    const rounded = (side: Side): Side => ({ ...side, parts: side.parts.map((part) => ({ ...part, filter })) });
    const at = pair.table.columns.indexOf(name);
    await lockTables(this.#sides.ours, [ownRows(tables.ours)], 'SHARE');
    const compared = { ...pair, before: rounded(pair.before), after: rounded(pair.after) };
    if ((await this.#some('ours', compared, (change) => isNewValue(change, at))) !== true) return;
    const { schema, name: table } = tables.ours;
    const types = { base: base.type, ours: ours.type, theirs: theirs.type };
    const conflict = { kind: 'cast', schema, table, column: name, ...types, ...ROUNDS_LATER } as const;
    if (this.#conflicts.sideOf(conflict) !== 'theirs') this.#conflicts.add(conflict, ['theirs']);
  }

  /**
   * The values that one side wrote get a plain cast, because the other side changed the column's type and rewrote the
   * table. That is a doubt if the merge base has no value that would show a `USING` clause.
   */
  async #checkPlainCast(side: MergeSide, other: MergeSide, retyped: Retyped): Promise<void> {
    const { tables, columns, name } = retyped;
    const { type } = columns[side];
    if (type === columns.base.type || type === columns[other].type || this.#hasSameFiles(side, tables)) return;
    const telling = `SELECT FROM ${ownRows(tables.base)}
      WHERE ${quoteName(name)}::text COLLATE "C" !~ '^[0.]*$' LIMIT 1`;
    if (isWidened(columns.base.type, type) || (await this.#sides.base.query(telling)).rowCount === 1) return;
    if (other === 'ours') await lockTables(this.#sides.ours, [ownRows(tables.ours)], 'SHARE');
    if ((await this.#hasWritten(other, retyped, columns[other])) === false) return;
    const [changer, writer] = side === 'theirs' ? ['source', 'target'] : ['target', 'source'];
    this.#conflicts.doubt({
      ...{ schema: tables.theirs.schema, table: tables.theirs.name, column: name },
      problem: `the ${changer} branch changed the type to ${type}, and no value shows whether it used USING`,
      advice: `run the same ALTER TABLE on the ${writer} branch, or resolve with theirs for a plain cast`,
    });
  }

  #hasSameFiles(side: MergeSide, tables: Retyped['tables']): boolean {
    return isOfBase(this.#sides, side) && filesOf(tables[side]) === filesOf(tables.base);
  }

  /**
   * Returns true if only the source changed the column's type, and the target has written no value in the column, so
   * that the source's values can replace the target's (`RetypedColumns.unwritten`). The table stays locked against
   * writes, so that the result remains true.
   */
  async #isUnwritten(retyped: Retyped): Promise<boolean> {
    const { tables, columns, remadeIn } = retyped;
    const isOnlyTheirs = columns.ours.type === columns.base.type && columns.theirs.type !== columns.base.type;
    // The source's values can replace the target's only if the merge reads every row of the source's table. The merge
    // reads every row if the source rewrote the table or recreated the column.
    const isReadWhole = remadeIn.includes('theirs') || !hasOldFile(tables.base, tables.theirs);
    if (!isOnlyTheirs || !isReadWhole) return false;
    await lockTables(this.#sides.ours, [ownRows(tables.ours)], 'SHARE');
    return (await this.#hasWritten('ours', retyped, columns.ours, true)) === false;
  }

  /**
   * Returns true if the values that differ from a plain cast count as ordinary updates. They must be few. Either both
   * sides have changed the type, so that the merge converts no value, or their rows have other changes too.
   */
  async #areUpdates(retyped: Retyped, side: MergeSide, differenceCount: number): Promise<boolean> {
    const { columns, remadeIn } = retyped;
    if (differenceCount >= CONVERSIONS_MAX || !(await this.#hasMoreValues(retyped, 2 * differenceCount))) return false;
    if (columns.theirs.type === columns.ours.type && columns.ours.type !== columns.base.type) return true;
    if (remadeIn.length > 0 || columns[side === 'ours' ? 'theirs' : 'ours'].type !== columns.base.type) return false;
    return this.#areInWrittenRows(retyped, side, differenceCount);
  }

  /** Returns true if the merge base has more than `count` non-null values in the column. */
  async #hasMoreValues({ tables, name }: Retyped, count: number): Promise<boolean> {
    const values = `SELECT FROM ${ownRows(tables.base)} WHERE ${quoteName(name)} IS NOT NULL OFFSET ${count} LIMIT 1`;
    return (await this.#sides.base.query(values)).rowCount === 1;
  }

  /**
   * Decides why some values differ from a plain cast after a column's type change. Returns true if ordinary updates are
   * the likely cause, and false if a `USING` clause may be.
   *
   * Two conditions indicate ordinary updates. Each affected row also differs in a column whose type is unchanged, which
   * `USING` cannot cause. And unchanged rows outnumber changed rows.
   */
  async #areInWrittenRows(retyped: Retyped, side: MergeSide, differenceCount: number): Promise<boolean> {
    const { tables, columns, name } = retyped;
    const pair = this.#pair(tables.base, tables[side], WHOLE, columns[side]);
    const { columns: names, key } = pair.table;
    const typeIn = (table: Table, column: string) => table.columns.find((each) => each.name === column)?.type;
    const othersAt = names.flatMap((each, at) => (typeIn(tables.base, each) === typeIn(tables[side], each) ? at : []));
    const othersOf = (row: Cells): string => hash('sha256', JSON.stringify(othersAt.map((at) => row[at])));
    const at = names.indexOf(name);
    const [deleted, inserted] = [new Set<string>(), new Set<string>()];
    let writtenCount = 0;
    const mayBeConverted = await this.#some(side, pair, (change) => {
      if (change.kind === 'update') {
        if (othersOf(change.before) === othersOf(change.after)) return change.before[at] !== change.after[at];
      } else if (key.length === 0 || key.includes(name)) {
        if (change.kind === 'delete') deleted.add(othersOf(change.before));
        else inserted.add(othersOf(change.after));
      }
      if (change.kind !== 'insert') writtenCount++;
      return deleted.size + inserted.size > MATCHED_ROWS_MAX;
    });
    if (mayBeConverted !== false || [...deleted].some((row) => inserted.has(row))) return false;
    return this.#hasMoreValues(retyped, writtenCount + differenceCount);
  }

  /**
   * Reports a conflict if both sides of the merge began to replace a column and only one finished. Such a migration
   * adds a new column, drops the old one, and gives the new one the old name. The unfinished side is recognized by a
   * column that resembles the replacement but still has a different name.
   */
  #lookForSuccessor({ tables, columns, name, remadeIn }: Retyped): void {
    const [side, both] = remadeIn;
    if (side === undefined || both !== undefined) return;
    const twin = tables[side === 'ours' ? 'theirs' : 'ours'].columns.find(
      (each) =>
        each.type === columns[side].type &&
        (each.number === columns[side].number || each.name.includes(name)) &&
        [tables.base, tables[side]].every((table) => table.columns.every((other) => other.name !== each.name)),
    );
    if (twin === undefined) return;
    const conflict = {
      kind: 'schema',
      schema: tables.theirs.schema,
      table: tables.theirs.name,
      column: name,
      ...conflictMessage(side === 'ours' ? 'replacedInTarget' : 'replacedInSource', twin.name),
    } as const;
    if (this.#conflicts.sideOf(conflict) === undefined) this.#conflicts.add(conflict, BOTH_SIDES);
  }

  /**
   * Looks for signs that one side of the merge changed the column's type with USING. Returns a sample of that side's
   * values that are not the plain cast of the merge base's value. Returns undefined if the base's values cannot be
   * cast.
   */
  async #conversions(side: MergeSide, retyped: Retyped): Promise<ReadonlySet<string> | undefined> {
    const { tables, columns, name } = retyped;
    // A type change that alters values rewrites the table, so unchanged files mean unchanged values.
    const isAsItWas = columns[side].type === columns.base.type || this.#hasSameFiles(side, tables);
    if (isAsItWas && !retyped.remadeIn.includes(side)) return new Set();
    const [was, is] = [tables.base, tables[side]].map((table) => withoutOthers(table, name)!);
    const pair = this.#pair(was!, is!, WHOLE, columns[side]);
    const at = pair.table.columns.indexOf(name);
    // True if rows are matched by the column whose type changed. A row whose value was converted then appears as a
    // delete and an insert, not as an update.
    const isIdentity = pair.table.key.length === 0 || pair.table.key.includes(name);
    const found = new Set<string>();
    let isAnyGone = false;
    const isEnough = await this.#some(side, pair, (change) => {
      isAnyGone ||= change.kind !== 'insert';
      if (change.kind === 'update' ? change.before[at] !== change.after[at] : isIdentity && change.kind === 'insert') {
        if (found.size < CONVERSIONS_MAX) found.add(JSON.stringify(change));
      }
      return isAnyGone && found.size === CONVERSIONS_MAX;
    });
    if (isEnough === undefined) return undefined;
    return isAnyGone ? found : new Set();
  }

  /**
   * Returns true if the given side has written the column since the merge base. If the column identifies rows, a write
   * to any column counts. Returns undefined if a value cannot be cast to the type of the column `as`.
   */
  #hasWritten(
    side: MergeSide,
    { tables, name, isIdentity, remadeIn }: Retyped,
    as: Column,
    countsNull = false,
  ): Promise<boolean | undefined> {
    const [was, is] = [tables.base, tables[side]].map((table) => (isIdentity ? table : withoutOthers(table, name)!));
    const pair = this.#pair(was!, is!, side === 'theirs' ? this.#sides.comparison : WHOLE, as);
    const at = pair.table.columns.indexOf(name);
    return this.#some(
      side,
      pair,
      (change) =>
        isIdentity ||
        isNewValue(change, at) ||
        (change.kind === 'insert' ? remadeIn.length > 0 : countsNull && change.kind === 'update'),
    );
  }

  /**
   * Builds the row comparison between two versions of a table, `was` and `is`. The column whose type changed is cast to
   * the type in the column definition `as`. Every other column is cast to the type that it has in the version `is`.
   */
  #pair(was: Table, is: Table, options: PairOptions, as: Column): TablePair {
    const columnIn = ({ schema, name: table, columns }: Table, name: string): Column | undefined => {
      if (name === as.name) return as;
      return this.withoutCast.has(columnKey(schema, table, name))
        ? undefined
        : columns.find((each) => each.name === name);
    };
    return pairTables([was], [is], { ...options, columnIn, isCutOff: true }).pairs[0]!;
  }

  /**
   * Returns true if any row change between the merge base and the given side satisfies the predicate `isOne`. Undefined
   * if a cast failed.
   */
  async #some(side: MergeSide, pair: TablePair, isOne: (change: RowChange) => boolean): Promise<boolean | undefined> {
    const clients = [this.#sides.base, this.#sides[side]] as const;
    const inBoth = (text: string) => Promise.all(clients.map((client) => client.query(text)));
    if (this.#sides.role !== undefined) await inBoth(OWN_PATH);
    await inBoth('SAVEPOINT casting');
    try {
      for await (const changes of compareRows(...clients, pair)) if (changes.some(isOne)) return true;
      return false;
    } catch (error) {
      if (!NO_CAST.test((error as DatabaseError).code ?? '')) throw error;
      return undefined;
    } finally {
      await inBoth('ROLLBACK TO casting; RELEASE casting');
    }
  }
}

/** Returns true if the new type is a wider integer or a longer varchar. Such a change needs no USING clause. */
export function isWidened(from: string, to: string): boolean {
  const lengthOf = (type: string): number =>
    type === 'text' || type === 'character varying' ? Infinity : Number(/^character varying\((\d+)\)$/.exec(type)?.[1]);
  return WIDER[from]?.includes(to) === true || lengthOf(from) < lengthOf(to);
}

function filesOf({ parts }: Table): string {
  return parts.map(({ relfilenode }) => relfilenode).join();
}
