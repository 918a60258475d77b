/**
 * Merges one table's changes into the target. Each row that the source changed is compared with its current state in
 * the target, and written in replica mode.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Client, DatabaseError } from 'pg';
import { abbreviated, SHOWN_LENGTH_MIN } from '../../api/merge/long-values.ts';
import type {
  Cells,
  ColumnRule,
  MergeConflictKind,
  MergedTable,
  MergeRule,
  MergeSide,
  RowChange,
  Resolution,
} from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { tunable } from '../../base/process/tunable.ts';
import { ownRows } from '../../postgres/sql-text.ts';
import { VIOLATIONS } from '../core/attempt.ts';
import { hasKeyIn, keyColumns } from '../core/by-keys.ts';
import { type ConflictMessage, conflictMessage, verbatimMessage } from '../core/conflict-messages.ts';
import { BOTH_SIDES, type Conflicts, type FoundConflict } from '../core/conflicts.ts';
import { Backfills } from './altered/backfills.ts';
import { MissingColumns } from './altered/missing-columns.ts';
import { AmbiguousChanges } from './ambiguous-changes.ts';
import { EqualChanges, type EqualConflict } from './equal-changes.ts';
import type { RecordedMigrations } from './altered/recorded-migrations.ts';
import { toolTableOf } from './migration-tools.ts';
import { RepeatedSteps } from './altered/repeated-steps.ts';
import type { MergedSides } from '../core/open-merge.ts';
import type { WrittenRow, WrittenTable } from './constraints.ts';
import { KeylessDeletes } from './keyless-deletes.ts';
import { ListedRows } from '../core/listed-rows.ts';
import { lockTables } from '../core/lock-tables.ts';
import { columnKey } from '../schema/merge-schema.ts';
import { oldCellOf } from '../core/added-column-values.ts';
import { withOwnersPath, type WithPath } from '../core/owners-path.ts';
import { withKnownCells } from './earlier-cherry-picks.ts';
import { prefetchRows } from '../diff/prefetch.ts';
import {
  deleteRow,
  insertRow,
  insertRows,
  type KeyedTable,
  type PlacedCells,
  type RowSql,
  textOf,
  updateRow,
} from '../core/row-statements.ts';
import { expectedRow, RowVerifier } from './verify-rows.ts';
import { TableConflicts } from './table-conflicts.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import { type Column, readCells, type Table } from '../core/tables.ts';
import {
  type CellConflict,
  type CellRule,
  decide,
  type Decision,
  type MergedCell,
  type ResolutionPolicy,
  SUMMED_AS,
} from '../core/three-way.ts';
import { type CellWrites, writeUntouched } from './untouched-rows.ts';
import { SetDigest } from '../core/set-digest.ts';
import { inBatches, Spool, type SpoolStore } from '../core/spool.ts';
import { BATCH_BYTES, halvesOf, isNotRead, readIfNarrow, requireWhole, sized } from '../core/wide-rows.ts';
import type { RepairedRow, RepairScript } from '../repair/repair-script.ts';

/** The hint for a row above the size limit. */
export const TOO_LARGE = 'nothing was changed; select the other rows, and change this one with psql';

const BATCH_ROWS = 500;
const INSERTED_ROWS = 2500;
/** From this many inserts or deletes in a batch, the merge first tries to apply them without reading the rows. */
const UNREAD_ROWS_MIN = tunable('MERGE_UNREAD_COUNT', 100);
/**
 * Updates that change the same columns form a group, which is written in one statement without reading the rows first.
 * A group with less than 1/`GROUPS_MAX` of a batch's changes is read and merged row by row instead.
 */
const GROUPS_MAX = 16;
/** The number of chunks of postponed rows that are sorted together by their unique values. */
const SORTED_CHUNKS = 8;

const NO_CELLS: Cells = [];
const NO_KEY = conflictMessage('noKey');
const ALREADY_GONE =
  'the source branch deleted or updated this row, and the target branch no longer has it: ' +
  'resolve with ours to skip the deletion';
const BOTH_VERSIONS = {
  problem: 'the table has no key, so if both branches updated the same row, the merge keeps both versions',
  advice: 'add a key, or resolve with theirs and delete the unwanted versions afterwards',
};
const NO_EARLIER_VERSION =
  'the table has no key, and some rows that the reverted commits wrote were changed or deleted later, so their ' +
  'earlier versions would return too: resolve this conflict individually with theirs and delete those versions ' +
  'afterwards, or revert only the other tables';
const NEW_DEFAULTS = {
  problem: 'the branches share no key for this table, so a row that the source updated loses its value in this column',
  advice: 'merge the target into the source first, or resolve with theirs to give such rows a new default value',
};

const CHECK_VIOLATION = '23514';
const WRITE_SUPPRESSED = conflictMessage('writeSuppressed');
const CONCURRENT_CHANGE = 'other sessions changed the same rows during the merge, so nothing was merged: try again';
const NO_SUM = conflictMessage('sumMayBeApplied');
const CONVERTED = conflictMessage('sumOfConvertedValues');
const BY_NUMBER = new Intl.Collator('en', { numeric: true });

/** A row change from the merge's source, with renumbered IDs translated to the target's. */
export type MergedChange = RowChange & {
  /**
   * The same row change with the IDs that it has in the source. Set only if the merge gave it different IDs for the
   * target.
   */
  readonly source?: RowChange;
  /** True if the change is relative to an earlier cherry-pick rather than to the base (earlier-cherry-picks.ts). */
  readonly isPicked?: boolean;
};

export interface TableMergeOptions {
  /** The merge rule of each compared column. */
  readonly rules: readonly (MergeRule | undefined)[];
  /**
   * True if an earlier merge may have copied changes between the branches without advancing the merge base. A change
   * that is newer than the base can then be present on both sides (`RowMerge.isBaseUnsure`).
   */
  readonly isBaseUnsure: boolean;
  /** The columns that the schema merge adds, as `columnKey()` values. */
  readonly newColumns: ReadonlySet<string>;
  /** The columns whose values both sides converted to a new type (`RetypedColumns.converted`). */
  readonly converted: ReadonlySet<string>;
  /**
   * The hint for merge conflicts in this table, if it is a migration tool's bookkeeping table
   * (`ToolTable.conflictAdvice`).
   */
  readonly conflictAdvice: string | undefined;
  /** How many of the written rows to list in the result (`RowMerge.listedRows`). */
  readonly listedRows: number | undefined;
  /**
   * True if the merge must compute a hash of the rows that it writes to this table (`MergedTable.digest`), for
   * comparison with a reviewed merge.
   */
  readonly isReviewed: boolean;
  readonly isRevert: boolean;
  readonly isUndo: boolean;
  /** True if identical changes of both sides count as one, whatever has made them. */
  readonly countsEqualOnce: boolean;
  readonly migrations: RecordedMigrations;
  readonly spools: SpoolStore;
  /** Receives each write, if the merge produces a repair script. */
  readonly repair: RepairScript | undefined;
}

export class TableMerge {
  readonly counts: MergedTable;
  readonly written: WrittenTable;
  readonly #client: Client;
  readonly #pair: TablePair;
  readonly #target: Table;
  readonly #keyed: KeyedTable;
  readonly #rules: ResolutionPolicy['rules'];
  readonly #conflicts: Conflicts;
  /** The index of each compared column in the target's columns, or undefined if the target lacks it. */
  readonly #places: readonly (number | undefined)[];
  /** The inverse: the index of each of the target's columns among the compared ones, or -1. */
  readonly #comparedAt: readonly number[];
  /**
   * For each compared column, whether this merge adds it to the target. The target's values in such a column never
   * count as changes by the target.
   */
  readonly #isNew: readonly boolean[];
  /**
   * For each compared column that only the source or only the target has, which of the two has it. The merged row takes
   * its value from that side, even if both sides inserted the row.
   */
  readonly #onlyIn: readonly (MergeSide | undefined)[];
  readonly #keyAt: readonly number[];
  /** The indexes, in the list of compared columns, of the columns that the target already had before the merge. */
  readonly #sharedAt: readonly number[];
  readonly #ownRows: string;
  /** Inserts, and updates that change a row's value in a unique index. They are written after all other changes. */
  readonly #placed: Spool<PlacedRow>;
  /** True if `#placed` includes an update. */
  #isAnyMoved = false;
  /** True if one of those updates changes a column that UPDATE cannot set. */
  #isAnyMadeAnew = false;
  readonly #writtenRows: Spool<WrittenRow>;
  readonly #goneRows: Spool<Cells>;
  readonly #heldBack: Spool<Cells>;
  readonly #repair: RepairScript | undefined;
  readonly #isRevert: boolean;
  #isAnyDeleteMissing = false;
  #isAnyDeleteSkipped = false;
  /** In a table without a key that gets a column back: how many rows with these other cells the target has removed. */
  readonly #removed = new Map<string, number>();
  /** The positions in `#placed` of the rows that are left out, because they would bring back such a row. */
  readonly #skipped = new Set<number>();
  readonly #keylessDeletes: KeylessDeletes<Exclude<RowChange, { kind: 'insert' }>>;
  readonly #missing: MissingColumns;
  readonly #secondDiff: RowVerifier;
  readonly #listed: ListedRows;
  readonly #digest: SetDigest | undefined;
  readonly #told: TableConflicts;
  /**
   * Finds changes that merge without a row conflict but may be wrong. Undefined for a migration tool's
   * bookkeeping table, which has its own hints.
   */
  readonly #ambiguous: AmbiguousChanges | undefined;
  readonly #equal: EqualChanges | undefined;
  readonly #backfills: Backfills;
  readonly #repeated: RepeatedSteps | undefined;
  /**
   * Runs statements with the search path of the table's owner. It is needed for statements that can call user-defined
   * functions.
   */
  readonly #withPath: WithPath;

  constructor(sides: MergedSides, pair: TablePair, target: Table, conflicts: Conflicts, options: TableMergeOptions) {
    this.#client = sides.ours;
    this.#withPath = withOwnersPath(sides.ours, target);
    this.#pair = pair;
    this.#target = target;
    this.#conflicts = conflicts;
    const { columns, key } = pair.table;
    this.#places = columns.map((name) => {
      const at = target.columns.findIndex((column) => column.name === name);
      return at < 0 ? undefined : at;
    });
    this.#comparedAt = target.columns.map((_, place) => this.#places.lastIndexOf(place));
    this.#isNew = columns.map((name) => options.newColumns.has(columnKey(target.schema, target.name, name)));
    this.#keyAt = key.map((name) => columns.indexOf(name));
    this.#sharedAt = columns.flatMap((_, at) => (this.#places[at] === undefined || this.#isNew[at]! ? [] : [at]));
    this.#keylessDeletes = new KeylessDeletes(
      target,
      this.#sharedAt.map((at) => columns[at]!),
    );
    this.#ownRows = ownRows(target);
    this.#keyed = { table: target, key: keyColumns(target, key) };
    this.#secondDiff = new RowVerifier(sides.ours, this.#keyed);
    this.#told = new TableConflicts(sides, pair, this.#keyed, conflicts, options.conflictAdvice);
    this.#onlyIn = columns.map((name, at) =>
      this.#isNew[at]! ? 'theirs' : pair.ownColumns.includes(name) ? 'ours' : undefined,
    );
    const rules = options.rules.flatMap((given, at) => {
      const rule = this.#onlyIn[at] ?? given;
      const isOfCells = rule !== undefined && rule !== 'renumber' && rule !== 'once' && !this.#keyAt.includes(at);
      if (!isOfCells || this.#places[at] === undefined) return [];
      const found = this.#ruleFor(at, rule);
      const isConverted = options.converted.has(columnKey(target.schema, target.name, columns[at]!));
      const whyUnsure = isConverted ? CONVERTED : options.isBaseUnsure ? NO_SUM : undefined;
      return [[at, found.rule === 'sum' ? { ...found, whyUnsure } : found] as const];
    });
    this.#rules = new Map(rules);
    const compared = { inTarget: columns.map((_, at) => this.#columnAt(at)), onlyIn: this.#onlyIn, rules: this.#rules };
    if (options.conflictAdvice === undefined) {
      this.#ambiguous = new AmbiguousChanges(sides, pair, this.#keyed, compared);
      if (!options.countsEqualOnce) this.#equal = new EqualChanges(sides, pair, this.#keyed, compared, options);
    }
    if (toolTableOf(target) === undefined) this.#repeated = new RepeatedSteps(pair, options.migrations);
    this.#backfills = new Backfills(sides, pair, target, compared);
    this.#missing = new MissingColumns(sides.base, pair, target);
    this.counts = { schema: target.schema, name: target.name, inserted: 0, updated: 0, deleted: 0 };
    this.#listed = new ListedRows(columns, this.#keyAt, options.listedRows ?? 0);
    if (options.isReviewed) this.#digest = new SetDigest();
    if (options.listedRows !== undefined) this.counts.listed = { key, rows: this.#listed.rows };
    this.#placed = new Spool(options.spools);
    this.#writtenRows = new Spool(options.spools);
    this.#goneRows = new Spool(options.spools);
    this.#heldBack = new Spool(options.spools);
    this.#repair = options.repair;
    this.#isRevert = options.isRevert;
    this.written = { table: target, key, written: this.#writtenRows, gone: this.#goneRows, heldBack: this.#heldBack };
  }

  async fetchPages(changes: readonly RowChange[]): Promise<void> {
    if (this.#keyAt.length === 0) return;
    const keys = changes.flatMap((change) => (change.kind === 'insert' ? [] : [this.#keyOf(change.before)]));
    await prefetchRows(this.#client, this.#keyed, keys);
  }

  async apply(given: readonly MergedChange[]): Promise<void> {
    await this.#missing.see(given);
    await this.#backfills.see(given);
    const changes = this.#backfills.withDefaults(given);
    if (this.#keyAt.length === 0) return this.#applyWhole(changes);
    this.#ambiguous?.seeChanges(changes);
    const others = this.#repeated?.needsRows === true ? changes : await this.#updateUntouched(changes);
    const left = await this.#postponeAbsent(await this.#deleteUntouched(others));
    for (let at = 0; at < left.length; at += BATCH_ROWS) await this.#applyBatch(left.slice(at, at + BATCH_ROWS));
  }

  /** Call it if a deletion from a table without a key is left out, because the target no longer has the row. */
  noteSkippedDelete(): void {
    this.#isAnyDeleteSkipped = true;
  }

  /**
   * Finishes merging the table: writes the postponed inserts and updates of unique values, and adds the notes. Call it
   * after all changes are applied.
   */
  async finish(): Promise<void> {
    this.#missing.report(this.#conflicts);
    this.#repeated?.report(this.#conflicts);
    await this.#deleteWhole();
    this.#skipRemoved();
    this.#refuseBothVersions();
    this.#doubtReplacedRows();
    const inserted = () => this.#insertedRows();
    await this.#told.explainGone(inserted);
    await this.#place();
    for (const spool of [this.#writtenRows, this.#goneRows, this.#heldBack]) spool.flush();
    if (this.#digest !== undefined) this.counts.digest = this.#digest.text();
    await this.#told.explainNotUnique();
    await this.#ambiguous?.report(inserted, this.#conflicts);
    if (this.#conflicts.all.length === 0) await this.#backfills.report(inserted, this.counts, this.#conflicts);
  }

  /** Reads the written rows back now if they take more than `characters` of memory. Returns what they still take. */
  async verifyAbove(characters: number): Promise<number> {
    if (this.#secondDiff.bufferedCharacters > characters) await this.#secondDiff.compare();
    return this.#secondDiff.bufferedCharacters;
  }

  /**
   * Reads the written rows back and returns how many differ from their expected values. Any difference is a conflict,
   * unless it is resolved in favour of the target.
   */
  async verify(): Promise<number> {
    await this.#secondDiff.compare();
    const { remaining, example } = this.#secondDiff;
    if (remaining === 0) return 0;
    const row = `(${this.written.key.join(', ')}) = (${example.join(', ')})`;
    const why =
      example.length === 0
        ? conflictMessage('verificationFailed', String(remaining))
        : conflictMessage('verificationFailedAt', String(remaining), row);
    const conflict = { kind: 'check', schema: this.#target.schema, table: this.#target.name, ...why } as const;
    if (this.#conflicts.sideOf(conflict) !== 'ours') this.#conflicts.add(conflict, ['ours']);
    return remaining;
  }

  /**
   * Adds a written row to the digest (hash) of the merge's changes. `places` are the indexes of the target's columns
   * that were written. The digest uses the row's IDs in the source, because renumbered IDs differ in each attempt of
   * the merge.
   */
  #addToDigest(change: MergedChange, counted: Statement['counted'], places: Iterable<number> = []): void {
    if (this.#digest === undefined) return;
    const { before, after } = (change.source ?? change) as { readonly before?: Cells; readonly after?: Cells };
    const columns = Array.from(places, (place) => this.#target.columns[place]!.name).sort();
    this.#digest.add([counted, before, after, columns]);
  }

  async #expect(written: readonly Statement[]): Promise<void> {
    for (const { change, counted, cells } of written) this.#addToDigest(change, counted, cells?.keys());
    for (const { ours, cells } of written) this.#listed.add(ours, cells && ((at) => cells.get(this.#places[at] ?? -1)));
    await this.#secondDiff.expect(written.map(({ change, cells }) => expectedRow(this.#keyOfChange(change), cells)));
  }

  /**
   * The fast path: applies updates in bulk, without reading the rows first. It handles an update only if the target has
   * not changed the same cells, and no unique index covers their columns. Returns the changes that it did not apply.
   */
  async #updateUntouched(changes: readonly MergedChange[]): Promise<readonly MergedChange[]> {
    const written: MergedChange[] = [];
    const groups = Map.groupBy(changes, changedPlaces);
    for (const [key, group] of groups) {
      const changed = key === '' ? [] : key.slice(1).split(',').map(Number);
      const columns = changed.flatMap((at) => (this.#isNew[at]! ? [] : (this.#columnAt(at) ?? [])));
      const isPlaced = columns.some(({ name }) => this.#target.constrained.includes(name));
      const isFew = group.length * GROUPS_MAX < changes.length;
      if (isFew || columns.length < changed.length || columns.length === 0 || isPlaced) continue;
      const updates = group as Extract<RowChange, { kind: 'update' }>[];
      const rows = updates.map(({ before, after }) => ({
        key: this.#keyOf(before),
        before: changed.map((at) => before[at]!),
        after: changed.map((at) => after[at]!),
      }));
      const found = await this.#writeUntouched({ columns, rows });
      const places = changed.map((at) => this.#places[at]!);
      for (const at of found) {
        written.push(updates[at]!);
        this.#addToDigest(updates[at]!, 'updated', places);
        const { before, after } = updates[at]!;
        this.#listed.add(before, (column) => (changed.includes(column) ? after[column] : undefined));
      }
      this.#writtenRows.pushAll(found.map((at) => [rows[at]!.key, places]));
      this.counts.updated += found.length;
      const placed = (cells: Cells) => new Map(places.map((place, at) => [place, cells[at]!]));
      await this.#repair?.add(
        this.#keyed,
        found.map((at) => ({ ...rows[at]!, before: placed(rows[at]!.before), after: placed(rows[at]!.after) })),
      );
      await this.#secondDiff.expect(found.map((at) => ({ key: rows[at]!.key, places, cells: rows[at]!.after })));
    }
    return without(changes, written);
  }

  /**
   * Like `#updateUntouched`, for deletes. The checks of foreign keys need the whole deleted row, so the base must have
   * a value for each of the target's columns.
   */
  async #deleteUntouched(changes: readonly MergedChange[]): Promise<readonly MergedChange[]> {
    const deletes = changes.filter(
      (change): change is MergedChange & { kind: 'delete' } =>
        change.kind === 'delete' && change.isPicked !== true && !change.before.some(isNotRead),
    );
    if (deletes.length < UNREAD_ROWS_MIN || this.#sharedAt.length < this.#target.columns.length) return changes;
    const rows = deletes.map(({ before }) => ({ key: this.#keyOf(before), before: this.#asInTarget(before) }));
    const found = await this.#writeUntouched({ columns: this.#target.columns, rows });
    const deleted = found.map((at) => deletes[at]!);
    await this.#countDeleted(deleted);
    this.#goneRows.pushAll(found.map((at) => rows[at]!.before));
    await this.#secondDiff.expect(found.map((at) => ({ key: rows[at]!.key, places: undefined, cells: NO_CELLS })));
    return without(changes, deleted);
  }

  /** Writes nothing if that violates a constraint. The rows are then merged individually, which finds the cause. */
  async #writeUntouched(writes: Pick<CellWrites, 'columns' | 'rows'>): Promise<number[]> {
    let found: number[] = [];
    await this.#client.query('SAVEPOINT merged');
    await this.#tryToEnd(async () => {
      found = await this.#withPath(() => writeUntouched(this.#client, { ...this.#keyed, ...writes }));
      await this.#client.query('RELEASE merged');
    });
    return found;
  }

  /** The fast path for inserts: postpones them all if the target has none of their keys. Returns the other changes. */
  async #postponeAbsent(changes: readonly MergedChange[]): Promise<readonly MergedChange[]> {
    const inserts = changes.filter((change) => change.kind === 'insert' && change.isPicked !== true);
    if (inserts.length < UNREAD_ROWS_MIN || this.#places.includes(undefined)) return changes;
    const keys = inserts.map((change) => this.#keyOfChange(change));
    const text = `SELECT count(*) = 0 FROM ${this.#ownRows} WHERE ${hasKeyIn(this.#keyed.key, keys)}`;
    if ((await readCells(this.#client, text))[0]![0] === 'f') return changes;
    for (const change of inserts) this.#repeated?.seeRow(change, undefined);
    this.counts.inserted += inserts.length;
    this.#writtenRows.pushAll(keys.map((key) => [key]));
    this.#placed.pushAll(inserts.map((change, at) => ({ index: this.#placed.length + at, change })));
    return without(changes, inserts);
  }

  async #applyBatch(changes: readonly MergedChange[]): Promise<void> {
    // Lock the rows and write them in the same subtransaction. If different subtransactions did so, Postgres would
    // allocate a multixact for each row.
    await this.#client.query('SAVEPOINT merged');
    const present = await this.#present(changes);
    if (present === undefined) {
      await this.#client.query('ROLLBACK TO merged; RELEASE merged');
      for (const half of halvesOf(changes)) await this.#applyBatch(half);
      return;
    }
    const statements: Statement[] = [];
    const rows = changes.flatMap((given) => {
      const found = present.get(JSON.stringify(this.#keyOfChange(given)));
      const change = given.isPicked === true ? this.#withKnownCells(given, found) : given;
      const row = change.kind === 'insert' ? change.after : change.before;
      if (found === undefined && this.#isOnlyFilled(change)) return [];
      const isOther = (place: number | undefined, at: number): place is undefined =>
        place === undefined || (this.#isNew[at]! && change.kind !== 'insert');
      // Build the target's row for comparison. For a column that the target did not have before the merge, use the
      // value from the change itself, so that the target does not appear to have changed it.
      const ours = found && this.#places.map((place, at) => (isOther(place, at) ? row[at]! : found[place]!));
      return { change, row, found, ours };
    });
    const equal = await this.#equal?.conflictsOf(rows);
    for (const { change, row, found, ours } of rows) {
      const { action, conflicts } = this.#decide(change, ours, equal?.get(change));
      for (const conflict of conflicts) {
        const index = this.#conflicts.add(conflict, BOTH_SIDES);
        this.#told.explainRow(index, change, ours);
        const isGone = change.kind === 'delete' || (change.kind === 'update' && ours === undefined);
        if (isGone) this.#told.isGone(index, change);
      }
      this.#ambiguous?.seeRow(change, ours);
      this.#backfills.seeRow(change, ours);
      this.#repeated?.seeRow(change, ours);
      if (conflicts.length > 0) this.#holdBack(change);
      if (conflicts.length > 0 || action.kind === 'none') continue;
      if (action.kind === 'insert') {
        this.#postponeInsert(change, this.#keyOf(row));
        continue;
      }
      const statement = this.#changeExisting(action, { change, ours: ours!, found: found! });
      if (statement !== undefined) statements.push(statement);
    }
    await this.#told.checkResolvedValues();
    const error = await this.#tryToEnd(() => this.#write(statements.map(({ sql }) => sql)));
    if (error !== undefined && !isDeepStrictEqual(await this.#present(changes), present)) {
      throw new StrataError('unavailable', CONCURRENT_CHANGE);
    }
    const refused = new Set(error && (await this.#executeHalves(statements, error)));
    const written = statements.filter((each) => !refused.has(each));
    await this.#addToScript(written);
    await this.#expect(written);
  }

  /**
   * Returns true if the update only reflects the initial values of columns that the merge adds, rather than a user's
   * write. That applies to a column that an undo restores, and to a new column whose default computed a separate value
   * for each row.
   */
  #isOnlyFilled(change: RowChange): boolean {
    const { table, beforeTable, afterTable } = this.#pair;
    const isFilled = (at: number): boolean => {
      const column = afterTable.columns.find(({ name }) => name === table.columns[at]);
      if (column === undefined) return false;
      return column.isBack === true || (this.#isNew[at]! && oldCellOf(beforeTable, afterTable, column) === undefined);
    };
    return change.kind === 'update' && change.after.every((cell, at) => cell === change.before[at] || isFilled(at));
  }

  #withKnownCells(change: MergedChange, found: Cells | undefined): MergedChange {
    const ours = found && this.#places.map((place) => (place === undefined ? null : found[place]!));
    return { ...withKnownCells(change, ours), source: withKnownCells(change.source!, ours) };
  }

  /**
   * Decides how to merge a source row change into the target, using the merge rules and then the stored resolutions.
   */
  #decide(
    change: MergedChange,
    ours: Cells | undefined,
    equal: readonly EqualConflict[] = [],
  ): { readonly action: Decision['action']; readonly conflicts: readonly FoundConflict[] } {
    const { action, conflicts: unequal, ruled = [] } = decide(change, ours, { rules: this.#rules });
    const conflicts: (CellConflict & Partial<EqualConflict>)[] = [
      ...unequal,
      ...equal.filter(({ column }) => unequal.every((each) => each.column !== column)),
    ];
    for (const column of ruled) {
      if (this.#onlyIn[column] === undefined) this.counts.ruledCells = (this.counts.ruledCells ?? 0) + 1;
    }
    if (conflicts.length === 0) return { action, conflicts: [] };
    const left: FoundConflict[] = [];
    const rules = new Map(this.#rules);
    let prefer: ResolutionPolicy['prefer'];
    for (const { kind, column, why: cause } of conflicts) {
      const why = cause ?? (column === undefined ? undefined : this.#rules.get(column)?.whyUnsure);
      const conflict = this.#told.describe(kind, change.source ?? change, ours, column, why);
      const resolution = this.#conflicts.resolutionOf(conflict);
      if (resolution === undefined) left.push(conflict);
      else if (column !== undefined) rules.set(column, this.#ruleBy(resolution, conflict, column));
      else if ('take' in resolution) prefer = resolution.take;
      else left.push(conflict);
    }
    return left.length > 0
      ? { action, conflicts: left }
      : { action: decide(change, ours, { prefer, rules }).action, conflicts: [] };
  }

  #ruleBy(resolution: Resolution, conflict: FoundConflict, column: number): CellRule {
    if ('value' in resolution) {
      this.#told.recordResolvedValue(conflict, this.#columnAt(column)!, resolution.value);
      return this.#ruleFor(column, resolution);
    }
    // With the `json` merge rule, `--ours` or `--theirs` decides only the JSON keys that both sides changed, not the
    // whole value.
    const rule = this.#rules.get(column);
    const isByKey = rule?.rule === 'json' && !this.#conflicts.isResolvedIndividually(conflict);
    return isByKey ? { ...rule, prefer: resolution.take } : this.#ruleFor(column, resolution);
  }

  #ruleFor(column: number, rule: ColumnRule | Resolution): CellRule {
    const { name, bareType, collation } = this.#target.columns[this.#places[column]!]!;
    if (rule === 'sum' && !SUMMED_AS.has(bareType)) {
      throw new StrataError(
        'bad-request',
        `column ${name} has type ${bareType}: the sum rule applies only to numbers, money and intervals`,
      );
    }
    if (rule === 'json' && !/^jsonb?$/.test(bareType)) {
      throw new StrataError(
        'bad-request',
        `column ${name} has type ${bareType}: the json rule applies only to json and jsonb`,
      );
    }
    return { rule: typeof rule === 'object' && 'take' in rule ? rule.take : rule, type: bareType, collation };
  }

  /** Writes the row changes that can collide in a unique index: inserts, and updates of an indexed value. */
  async #place(): Promise<void> {
    if (!this.#isAnyMoved) {
      for (const rows of this.#placedRows())
        for (const some of inBatches(rows, INSERTED_ROWS)) await this.#insert(some);
      return;
    }
    const isInPlace = await this.#placeAtOnce();
    const refused = isInPlace ? undefined : await this.#reinsert();
    const placed = () => this.#placedStatements(refused);
    for (const rows of placed()) await this.#expect(rows);
    if (this.#repair === undefined) return;
    for (const rows of placed()) {
      const moved = rows.filter(({ left }) => left !== undefined);
      await (isInPlace
        ? this.#addToScript(moved)
        : this.#repair.add(
            this.#keyed,
            moved.map(({ change, left }) => this.#deletionOf(change, left!.found)),
          ));
    }
    for (const rows of placed()) {
      const inserted = rows.flatMap(({ left, cells }) => (left === undefined ? cells! : isInPlace ? [] : left.row));
      await this.#repair.add(
        this.#keyed,
        inserted.map((after) => ({ key: [], after })),
      );
    }
  }

  /** Writes postponed inserts. It needs a `Statement` for each row only after a failure, or for a repair script. */
  async #insert(rows: readonly PlacedRow[]): Promise<void> {
    const kept = this.#places.flatMap((place, at) => (place === undefined ? [] : at));
    const places = kept.map((at) => this.#places[at]!);
    const inserts = rows.map(({ change }) => change as MergedChange & { kind: 'insert' | 'update' });
    const values = inserts.map(({ after }) => kept.map((at) => after[at]!));
    const error = await this.#violationBy(insertRows(this.#keyed, places, values), INSERTED_ROWS);
    if (error !== undefined || this.#repair !== undefined) {
      const statements = rows.map((row) => this.#statementOf(row));
      const refused = new Set(error && (await this.#executeHalves(statements, error)));
      const written = statements.filter((each) => !refused.has(each));
      await this.#addToScript(written);
      return this.#expect(written);
    }
    for (const change of inserts) {
      this.#addToDigest(change, 'inserted', places);
      this.#listed.add(undefined, (at) => (this.#places[at] === undefined ? undefined : change.after[at]));
    }
    await this.#secondDiff.expect(
      inserts.map((change, at) => ({ key: this.#keyOfChange(change), places, cells: values[at]! })),
    );
  }

  /** Tries to write all postponed rows with plain UPDATE and INSERT. Returns false if that violates a constraint. */
  async #placeAtOnce(): Promise<boolean> {
    if (this.#isAnyMadeAnew) return false;
    await this.#client.query('SAVEPOINT merged');
    const error = await this.#tryToEnd(async () => {
      for (const rows of this.#placedStatements()) await this.#run(rows.flatMap(({ left }) => left?.stay ?? []));
      for (const rows of this.#placedStatements()) await this.#run(rows.flatMap(({ left, sql }) => (left ? [] : sql)));
      await this.#client.query('RELEASE merged');
    });
    return error === undefined;
  }

  /**
   * Writes postponed rows that collide with each other: the updated rows are deleted first, and then reinserted.
   * Returns a flag for each row of `#placed`, which is 1 if the row was rejected.
   *
   * An update can still fail. If that conflict is resolved in favour of the target, the row keeps its old unique value,
   * which another row may have taken. All other changes are then rolled back and written again.
   */
  async #reinsert(): Promise<Uint8Array> {
    // If a foreign key references this table, lock the whole table before rows are deleted and reinserted. Otherwise, a
    // client's foreign key check could wait for such a row, and then fail because it sees the row as deleted.
    if (this.#target.isReferenced) await lockTables(this.#client, [this.#ownRows], 'EXCLUSIVE');
    const refused = new Uint8Array(this.#placed.length);
    // After the first attempt, sort the rows by their values in unique indexes, alternating between ascending and
    // descending order. If all values were shifted up or down, one of the two orders frees each value before another
    // row takes it.
    const placeOf = ({ left }: Statement): string => left?.place ?? '';
    for (let direction = 0; ; direction = direction === 1 ? -1 : 1) {
      await this.#client.query('SAVEPOINT placed');
      for (const rows of this.#placedStatements(refused)) {
        await this.#executeAll(rows.flatMap((row) => (row.left ? [{ ...row, sql: row.left.leave }] : [])));
      }
      let isAnyBack = false;
      const placed = this.#placedStatements(refused, direction < 0);
      for (const chunks of inBatches(placed, direction ? SORTED_CHUNKS : 1, weightOf)) {
        const rows = chunks.flat();
        if (direction !== 0) rows.sort((a, b) => direction * BY_NUMBER.compare(placeOf(a), placeOf(b)));
        for (const { index, left } of await this.#executeAll(rows)) {
          refused[index!] = 1;
          isAnyBack ||= left !== undefined;
        }
      }
      if (this.#conflicts.all.length > 0 || !isAnyBack) break;
      await this.#client.query('ROLLBACK TO placed; RELEASE placed');
    }
    await this.#client.query('RELEASE placed');
    return refused;
  }

  *#placedStatements(refused?: Uint8Array, isLastFirst = false): Generator<Statement[]> {
    for (const rows of this.#placedRows(refused, isLastFirst)) yield rows.map((row) => this.#statementOf(row));
  }

  /** Yields the postponed rows, except those flagged in `refused`, one chunk at a time. */
  *#placedRows(refused?: Uint8Array, isLastFirst = false): Generator<PlacedRow[]> {
    for (const rows of this.#placed.chunks(isLastFirst)) {
      if (this.#conflicts.isFull) return;
      yield rows.filter(({ index }) => refused?.[index] !== 1 && !this.#skipped.has(index));
    }
  }

  *#insertedRows(): Generator<Cells> {
    for (const { change } of this.#placed) if (change.kind === 'insert') yield change.after;
  }

  #statementOf({ index, change, moved }: PlacedRow): Statement {
    const keyed = this.#keyed;
    if (moved === undefined) {
      const cells = this.#inTarget(new Map((change as Exclude<RowChange, { kind: 'delete' }>).after.entries()));
      return { index, change, ours: undefined, sql: insertRow(keyed, cells), counted: 'inserted', cells };
    }
    const { ours, found } = moved;
    const [key, cells] = [this.#keyOfChange(change), new Map(moved.cells)];
    const row = new Map<number, MergedCell>([...found.entries(), ...cells]);
    const place = this.#target.columns.flatMap(({ name }, at) =>
      this.#target.constrained.includes(name) ? [row.get(at)!] : [],
    );
    const left = {
      ...{ leave: deleteRow(keyed, key), stay: updateRow(keyed, key, cells) },
      ...{ place: JSON.stringify(place), row, found },
    };
    return { index, change, ours, sql: insertRow(keyed, row), counted: 'updated', left, cells };
  }

  #postponeInsert(change: MergedChange, key: Cells): void {
    // Register the values for columns that the target lacks now, because they are reported before the row is written.
    if (change.kind !== 'delete' && this.#places.includes(undefined)) this.#inTarget(new Map(change.after.entries()));
    this.counts.inserted++;
    if (key.length > 0) this.#writtenRows.push([key]);
    this.#placed.push({ index: this.#placed.length, change });
  }

  /** Returns the statement that updates or deletes a row. Undefined if there is nothing to write, or not yet. */
  #changeExisting(
    action: Extract<Decision['action'], { kind: 'update' | 'delete' }>,
    { change, ours, found }: { readonly change: MergedChange; readonly ours: Cells; readonly found: Cells },
  ): Statement | undefined {
    const key = this.#keyOfChange(change);
    if (action.kind === 'delete') {
      this.counts.deleted++;
      this.#goneRows.push(found);
      return { change, ours, sql: deleteRow(this.#keyed, key), counted: 'deleted', cells: undefined };
    }
    const cells = this.#inTarget(action.cells);
    if (cells.size === 0) return undefined;
    this.counts.updated++;
    this.#writtenRows.push([key, [...cells.keys()]]);
    this.#goneRows.push(found);
    const columns = [...cells.keys()].map((place) => this.#target.columns[place]!);
    if (!columns.some(({ name }) => this.#target.constrained.includes(name))) {
      return { change, ours, sql: updateRow(this.#keyed, key, cells), counted: 'updated', cells };
    }
    this.#isAnyMoved = true;
    this.#isAnyMadeAnew ||= columns.some(({ isAlwaysGenerated }) => isAlwaysGenerated);
    this.#placed.push({ index: this.#placed.length, change, moved: { ours, found, cells: [...cells] } });
    return undefined;
  }

  /** Adds plain inserts, updates and deletes to the repair script, with the values that each of them replaced. */
  async #addToScript(written: readonly Pick<Statement, 'change' | 'ours' | 'cells'>[]): Promise<void> {
    await this.#repair?.add(
      this.#keyed,
      written.map(({ change, ours, cells: after }): RepairedRow => {
        if (ours === undefined) return { key: [], after: after! };
        const shared = this.#sharedAt.map((at) => [this.#places[at]!, ours[at]!] as const);
        const before = new Map(shared.filter(([place]) => after?.has(place) !== false));
        return { key: this.#keyOfChange(change), before, ...(after && { after }) };
      }),
    );
  }

  /** Describes the deletion of a row that is reinserted. The new row repeats all old values, so all are checked. */
  #deletionOf(change: RowChange, found: Cells): RepairedRow {
    const isNew = (place: number): boolean => this.#isNew[this.#places.indexOf(place)] === true;
    return { key: this.#keyOfChange(change), before: new Map([...found.entries()].filter(([at]) => !isNew(at))) };
  }

  #asInTarget(row: Cells): Cells {
    return this.#comparedAt.map((at) => (at < 0 ? null : row[at]!));
  }

  /**
   * Re-keys a row's cells: from each column's position among the compared columns to its position in the target's
   * table.
   */
  #inTarget(cells: ReadonlyMap<number, MergedCell>): ReadonlyMap<number, MergedCell> {
    const found = new Map<number, MergedCell>();
    for (const [at, cell] of cells) {
      const place = this.#places[at];
      if (place !== undefined) found.set(place, cell);
      else if (cell !== null) this.#missing.skipped.add(this.#pair.table.columns[at]!);
    }
    return found;
  }

  /** Reads and locks the target's current rows that have the keys of the changes. Undefined if they are too wide. */
  async #present(changes: readonly RowChange[]): Promise<Map<string, Cells> | undefined> {
    const keys = changes.map((change) => this.#keyOfChange(change));
    const from = `${this.#ownRows} WHERE ${hasKeyIn(this.#keyed.key, keys)} FOR UPDATE`;
    const found = await readIfNarrow(this.#client, sized(this.#target.columns), from, keys.length);
    if (found === undefined) return undefined;
    const table = { ...this.#target, key: this.written.key, columns: this.#target.columns.map(({ name }) => name) };
    const places = this.#keyAt.map((at) => this.#places[at]!);
    const present = new Map(found.map((row) => [JSON.stringify(places.map((place) => row[place])), row]));
    const deleted = new Set(keys.flatMap((key, at) => (changes[at]!.kind === 'delete' ? JSON.stringify(key) : [])));
    // Of a deleted row, the checks of foreign keys need the values that can be referenced.
    for (const [key, row] of present)
      requireWhole(table, row, TOO_LARGE, deleted.has(key) ? this.#target.constrained : undefined);
    return present;
  }

  /**
   * Applies row changes to a table without a key. Such a table can have duplicate rows, so each change inserts or
   * deletes one copy of a row.
   */
  async #applyWhole(changes: readonly RowChange[]): Promise<void> {
    for (const change of changes) {
      if (change.kind === 'insert') {
        this.#postponeInsert(change, []);
        continue;
      }
      this.#keylessDeletes.add(
        this.#sharedAt.map((at) => change.before[at]!),
        change,
      );
    }
    if (this.#keylessDeletes.isFull) await this.#deleteWhole();
  }

  async #deleteWhole(): Promise<void> {
    const { deleted, missing } = await this.#keylessDeletes.run(this.#client, this.#withPath);
    const isAnyBack = this.#pair.afterTable.columns.some(({ isBack }) => isBack);
    for (const change of missing) {
      const line = this.#sharedLine(change.before);
      if (isAnyBack) this.#removed.set(line, (this.#removed.get(line) ?? 0) + 1);
      const index = this.#refuse('count', change, undefined);
      if (index !== undefined) this.#conflicts.explain(index, { kind: 'count', message: ALREADY_GONE });
    }
    this.#isAnyDeleteMissing ||= missing.length > 0;
    await this.#countDeleted(deleted);
    // In a column that the merge adds, the old row can have a placeholder instead of a value.
    const oldRow = (row: Cells) => this.#comparedAt.map((at) => (at < 0 || this.#isNew[at]! ? null : row[at]!));
    for (const { before } of deleted) this.#goneRows.push(oldRow(before));
  }

  /** `deleted` are changes whose old row the target had, with the same cells. */
  async #countDeleted(deleted: readonly (MergedChange & { readonly before: Cells })[]): Promise<void> {
    this.counts.deleted += deleted.length;
    for (const change of deleted) this.#addToDigest(change, 'deleted');
    for (const { before } of deleted) this.#listed.add(before, undefined);
    if (this.#repair === undefined) return;
    await this.#addToScript(deleted.map((change) => ({ change, ours: change.before, cells: undefined })));
  }

  #skipRemoved(): void {
    for (const { index, change } of this.#removed.size === 0 ? [] : this.#placed) {
      const line = change.kind === 'insert' ? this.#sharedLine(change.after) : '';
      const count = this.#removed.get(line) ?? 0;
      if (count === 0) continue;
      this.#removed.set(line, count - 1);
      this.#skipped.add(index);
      this.counts.inserted--;
    }
    if (this.#skipped.size > 0) this.#isAnyDeleteMissing = [...this.#removed.values()].some((count) => count > 0);
  }

  #sharedLine(row: Cells): string {
    return abbreviated(JSON.stringify(this.#sharedAt.map((at) => row[at])), SHOWN_LENGTH_MIN);
  }

  /**
   * Without a key, a revert cannot tell which of its new rows is the earlier version of a row that has changed since.
   * Preferring a side does not resolve that, because the result would have both versions.
   */
  #refuseBothVersions(): void {
    const isAnyGone = this.#isAnyDeleteMissing || this.#isAnyDeleteSkipped;
    if (!this.#isRevert || !isAnyGone || this.counts.inserted === 0) return;
    const { schema, name: table } = this.#target;
    const conflict = { kind: 'count', schema, table, ...verbatimMessage(NO_EARLIER_VERSION) } as const;
    const isAccepted =
      this.#conflicts.isResolvedIndividually(conflict) && this.#conflicts.sideOf(conflict) === 'theirs';
    if (!isAccepted) this.#conflicts.add(conflict, ['theirs']);
  }

  /** In a table without a key, an update appears as a delete and an insert. */
  #doubtReplacedRows(): void {
    if (this.#keyAt.length > 0 || this.#placed.length === 0) return;
    const subject = { schema: this.#target.schema, table: this.#target.name };
    if (this.#isAnyDeleteMissing && !this.#isRevert) this.#conflicts.doubt({ ...subject, ...BOTH_VERSIONS });
    const uncompared = this.#target.columns.filter(({ name }) => !this.#pair.table.columns.includes(name));
    for (const { name } of this.counts.deleted > 0 ? uncompared : [])
      this.#conflicts.doubt({ ...subject, column: name, ...NEW_DEFAULTS });
  }

  async #executeAll(statements: readonly Statement[]): Promise<Statement[]> {
    const refused: Statement[] = [];
    for (let at = 0; at < statements.length; at += BATCH_ROWS) {
      refused.push(...(await this.#execute(statements.slice(at, at + BATCH_ROWS))));
    }
    return refused;
  }

  /**
   * Runs the statements together, and bisects after a failure so that each violation is reported. Returns the rejected
   * statements.
   */
  async #execute(statements: readonly Statement[]): Promise<readonly Statement[]> {
    if (statements.length === 0) return [];
    const error = await this.#violationBy(statements.map(({ sql }) => sql));
    return error === undefined ? [] : this.#executeHalves(statements, error);
  }

  async #executeHalves(statements: readonly Statement[], error: DatabaseError): Promise<readonly Statement[]> {
    if (statements.length > 1) {
      const half = statements.length >> 1;
      return [...(await this.#execute(statements.slice(0, half))), ...(await this.#execute(statements.slice(half)))];
    }
    const statement = statements[0]!;
    const { message, detail, code } = error;
    const told =
      message === WRITE_SUPPRESSED.message
        ? WRITE_SUPPRESSED
        : verbatimMessage(detail === undefined ? message : `${message}: ${detail}`);
    const index = this.#refuse(VIOLATIONS[code!]!, statement.change, statement.ours, told);
    if (index !== undefined && VIOLATIONS[code!] === 'unique') {
      this.#told.isNotUnique(index, statement.left?.row ?? statement.cells ?? new Map());
    }
    this.counts[statement.counted]--;
    const { left } = statement;
    if (left !== undefined) await this.#violationBy([insertRow(this.#keyed, new Map(left.found.entries()))]);
    return [statement];
  }

  /** Runs the statements. On a constraint violation, rolls them back and returns the error. */
  async #violationBy(statements: readonly RowSql[], batchRows?: number): Promise<DatabaseError | undefined> {
    await this.#client.query('SAVEPOINT merged');
    return this.#tryToEnd(() => this.#write(statements, batchRows));
  }

  /** Writes the rows, and releases the savepoint that the caller created. */
  async #write(statements: readonly RowSql[], batchRows?: number): Promise<void> {
    await this.#run(statements, batchRows);
    await this.#client.query('RELEASE merged');
  }

  async #run(statements: readonly RowSql[], batchRows = BATCH_ROWS): Promise<void> {
    for (let at = 0; at < statements.length; at += batchRows) {
      const some = statements.slice(at, at + batchRows);
      const results = [await this.#withPath(() => this.#client.query<{ ctid: string }>(textOf(some)))].flat();
      const written = results.reduce((sum, { rowCount }) => sum + (rowCount ?? 0), 0);
      if (written !== some.length) throw Object.assign(new Error(WRITE_SUPPRESSED.message), { code: CHECK_VIOLATION });
      for (const { ctid } of results.flatMap(({ rows }) => rows)) this.#secondDiff.isAt(ctid);
    }
  }

  /**
   * Runs `work`, which must release the caller's savepoint. On a constraint violation, rolls back to that savepoint and
   * returns the error.
   */
  async #tryToEnd(work: () => Promise<unknown>): Promise<DatabaseError | undefined> {
    try {
      await work();
      return undefined;
    } catch (error) {
      await this.#client.query('ROLLBACK TO merged; RELEASE merged');
      if (VIOLATIONS[(error as DatabaseError).code ?? ''] === undefined) throw error;
      return error as DatabaseError;
    }
  }

  /**
   * Reports a source row change that cannot be applied as a conflict, unless it is resolved in favour of the target.
   * Returns the conflict's index.
   */
  #refuse(
    kind: MergeConflictKind,
    change: MergedChange,
    ours: Cells | undefined,
    cause?: ConflictMessage,
  ): number | undefined {
    // In a table without a key, an update appears as a delete and an insert. If the merge has deleted rows, a rejected
    // insert may be the second half of an update. Skipping it would lose the row, so `--ours` cannot resolve this
    // conflict.
    const isLoss = this.#keyAt.length === 0 && change.kind === 'insert' && this.counts.deleted > 0;
    const why = isLoss
      ? { message: `${cause?.message}; ${NO_KEY.message}`, idText: `${cause?.idText}; ${NO_KEY.idText}` }
      : cause;
    const conflict = this.#told.describe(kind, change.source ?? change, ours, undefined, why);
    if (!isLoss && this.#conflicts.sideOf(conflict) === 'ours') return undefined;
    this.#holdBack(change);
    return this.#conflicts.add(conflict, isLoss ? [] : ['ours']);
  }

  #holdBack(change: RowChange): void {
    if (change.kind !== 'delete') this.#heldBack.push(this.#asInTarget(change.after));
  }

  /**
   * Returns the target's column that corresponds to the compared column at index `at`, or undefined if the target lacks
   * it.
   */
  #columnAt(at: number): Column | undefined {
    const place = this.#places[at];
    return place === undefined ? undefined : this.#target.columns[place];
  }

  #keyOfChange(change: RowChange): Cells {
    return this.#keyOf(change.kind === 'insert' ? change.after : change.before);
  }

  #keyOf(row: Cells): Cells {
    return this.#keyAt.map((at) => row[at]!);
  }
}

/** A write that waits until the table's other changes are applied. It is stored as JSON. */
interface PlacedRow {
  readonly index: number;
  readonly change: MergedChange;
  /** Absent for an insert. `found` is the target's row in the order of its own columns. */
  readonly moved?: {
    readonly ours: Cells;
    readonly found: Cells;
    readonly cells: readonly (readonly [place: number, MergedCell])[];
  };
}

interface Statement {
  /** The row's position among the postponed rows, if it is one of them. */
  readonly index?: number;
  readonly sql: RowSql;
  readonly counted: 'inserted' | 'updated' | 'deleted';
  /**
   * Set for an update that changes a value in a unique index. Holds the statements that delete and reinsert the row,
   * which may be needed so that another row can take the old value.
   */
  readonly left?: {
    readonly leave: RowSql;
    /** The UPDATE that changes the row in place. */
    readonly stay: RowSql;
    readonly found: Cells;
    /** The row's new values in the columns of unique indexes. */
    readonly place: string;
    readonly row: PlacedCells;
  };
  /** The cells that the statement writes. Undefined for a delete. */
  readonly cells: PlacedCells | undefined;
  readonly change: MergedChange;
  readonly ours: Cells | undefined;
}

/** `some` are distinct items of `all`. */
function without<T>(all: readonly T[], some: readonly T[]): readonly T[] {
  if (some.length === all.length) return [];
  const taken = new Set(some);
  return all.filter((each) => !taken.has(each));
}

/** Returns the share of a chunk of postponed rows in the memory for those that are sorted together. */
function weightOf(chunk: readonly Statement[]): number {
  return chunk.reduce((sum, { sql }) => sum + sql.row.length, 0) / (2 * BATCH_BYTES);
}

/**
 * Identifies the set of columns that an update changes. The result lists their positions, as in `,1,3`. It is empty for
 * an insert, a delete or a cherry-picked row.
 */
function changedPlaces(change: MergedChange): string {
  if (change.kind !== 'update' || change.isPicked === true) return '';
  let places = '';
  for (let at = 0; at < change.after.length; at++) if (change.after[at] !== change.before[at]) places += `,${at}`;
  return places;
}
