/**
 * Finds the recorded migrations of one side that have missed the other side's writes. The merge does not know which
 * rows and cells a statement has read. So if a migration has changed rows of a table, or has copied from it into a
 * table that references it, then every insert and update that the other side has made there is in doubt. So are the
 * writes to the linked tables that the migration may have read.
 *
 * The exception is a constant that has filled a new column, or has replaced every NULL. It misses only the rows that
 * lack it. backfills.ts finds those of a new column.
 */
import type { Cells, MergeSide, RowChange, RowMerge } from '../../../api/row-comparison.ts';
import { arrayLiteral, quoteName } from '../../../postgres/sql-text.ts';
import type { Conflicts } from '../../core/conflicts.ts';
import type { MergedSides } from '../../core/open-merge.ts';
import { lineOf } from '../../core/row-statements.ts';
import { readCells, readNamed, type Table } from '../../core/tables.ts';
import type { MergeRole } from '../../core/user-privileges.ts';
import { compareRows } from '../../diff/compare-rows.ts';
import { pairTables, type TablePair, WHOLE } from '../../diff/table-pairs.ts';
import { columnKey } from '../../schema/merge-schema.ts';
import { isShared, type TableWrite } from './migration-steps.ts';
import { nameOf, type RecordedMigrations } from './recorded-migrations.ts';
import { countOf, missedBackfill } from './backfills.ts';
import { type Link, readLinks } from './table-links.ts';

/** The number of changes that show which columns a migration has filled. */
const SAMPLED_CHANGES = 20_000;
/** The number of a column's values that are looked up in the table. */
const SAMPLED_VALUES = 1000;

const PARTLY_REVERTED = {
  problem: 'a migration would be reverted, but not in the rows that were written after it',
  advice: "run the migration's down step instead, or resolve with theirs and convert those rows afterwards",
};

interface Context {
  readonly sides: MergedSides;
  readonly merge: RowMerge;
  readonly conflicts: Conflicts;
  readonly role: MergeRole | undefined;
  readonly newColumns: ReadonlySet<string>;
}

/** The updates of one column. */
interface Fill {
  readonly name: string;
  readonly isNew: boolean;
  count: number;
  value?: Cells[number];
  /** True while all rows have got one value, and had none before. */
  isConstant: boolean;
  /** The new value for each of the first old values. */
  readonly mapping: Map<Cells[number], Cells[number]>;
  /** True if rows with one old value have got different ones. */
  isSplit?: true;
}

/** One side's version of a table, and its comparison with the merge base. */
interface Version {
  readonly side: MergeSide;
  readonly table: Table;
  readonly pair: TablePair;
}

export class MissedRows {
  readonly #context: Context;
  readonly #migrations: RecordedMigrations;
  readonly #links: Partial<Record<MergeSide, Link[]>> = {};

  constructor(context: Context, migrations: RecordedMigrations) {
    this.#context = context;
    this.#migrations = migrations;
  }

  /** Checks the migrations of `side` against a table of the merge base. Call it before the merge writes rows. */
  async check(side: MergeSide, pair: TablePair, target: Table): Promise<void> {
    const isChanged = pair.before.parts.length + pair.after.parts.length > 0;
    if (!this.#migrations.hasMigrated(side)) return;
    const { conflicts, merge, role, sides } = this.#context;
    const links = (this.#links[side] ??= await readLinks(sides[side]));
    const linked = this.#writtenLinks(side, target, links);
    if (side === 'ours' && !isChanged && linked.length === 0) return;
    const theirs = { side: 'theirs', table: pair.afterTable, pair } as const;
    const ours = { side: 'ours', table: target, pair: this.#pairOfTarget(pair.beforeTable!, target) } as const;
    const [migrated, other] = side === 'theirs' ? [theirs, ours] : [ours, theirs];
    const copies = await this.#copiesOf(migrated, links);
    await role?.actAsOwnerOf(target);
    const fills = isChanged || side === 'ours' ? await this.#fillsOf(migrated) : [];
    if (isChanged && (await this.#mayCopyItself(migrated, links)) && (await this.#hasWritten(other)))
      conflicts.doubt(missedBackfill(side, target));
    if (copies.length + fills.length === 0) return;
    const [filling, writing] = side === 'theirs' ? ['source', 'target'] : ['target', 'source'];
    const missing = (name: string): string =>
      `without the rows that the ${writing} branch has since written to ${name}`;
    const isSelective = linked.some(({ isChild }) => isChild) && (await this.#isSelective(migrated, fills));
    for (const { name, isChild } of linked) {
      if (!(isChild && isSelective) && !fills.some((fill) => mayHaveRead(fill, isChild))) continue;
      const problem = `a migration of the ${filling} branch changed this table ${missing(name)}`;
      conflicts.doubt({ ...missedBackfill(side, target), problem });
    }
    const nullable = fills.flatMap((fill) => (fill?.isConstant === true ? fill.name : []));
    const withNulls = await this.#writtenNulls(other, nullable);
    if (withNulls === undefined) return;
    const discarded = {
      problem: `the ${filling} branch reverted a migration, but not in the rows that the ${writing} branch has written`,
      advice: `run its down step on the ${writing} branch, or resolve with theirs and convert those rows afterwards`,
    };
    for (const fill of fills) {
      if (fill?.isConstant !== true || withNulls.has(fill.name))
        conflicts.doubt({
          ...missedBackfill(side, target, fill?.name),
          ...(this.#migrations.isReverted(side) && (merge.isUndo === true ? PARTLY_REVERTED : discarded)),
        });
    }
    for (const copy of copies) {
      const problem = `a migration of the ${filling} branch filled this table ${missing(nameOf(target))}`;
      conflicts.doubt({ ...missedBackfill(side, copy), problem });
    }
  }

  /** Checks the target's migrations of the tables that are linked to `inScope`, but outside the merge's scope. */
  async checkOutside(inScope: readonly Table[]): Promise<void> {
    const { sides, role } = this.#context;
    if (!this.#migrations.hasMigrated('ours')) return;
    const { tables } = this.#migrations.writesOf('ours');
    const names = new Set(inScope.map(nameOf));
    const outside = (this.#links.ours ?? []).flatMap((link) => {
      const ends = [link, link.referenced].filter((each) => !names.has(nameOf(each)));
      return ends.length === 1 && tables.get(nameOf(ends[0]!))?.some(isOwnStep) === true ? ends : [];
    });
    if (outside.length === 0) return;
    await role?.actAsMergeRole();
    const { pairs } = pairTables(await readNamed(sides.base, outside), await readNamed(sides.ours, outside), WHOLE);
    for (const pair of pairs.filter(({ beforeTable }) => beforeTable !== undefined)) {
      const unchanged = { ...pair, before: { ...pair.before, parts: [] }, after: { ...pair.after, parts: [] } };
      await this.check('ours', unchanged, pair.afterTable);
    }
  }

  /** Returns the referencing tables that the other side has written, and the referenced ones that it has updated. */
  #writtenLinks(side: MergeSide, table: Table, links: readonly Link[]): { name: string; isChild: boolean }[] {
    const { isUndo, pick } = this.#context.merge;
    if (isUndo === true || pick !== undefined) return [];
    const { tables, isComplete } = this.#migrations.writesOf(side === 'theirs' ? 'ours' : 'theirs');
    return links.flatMap((link) => {
      const isChild = nameOf(link.referenced) === nameOf(table);
      if (!isChild && nameOf(link) !== nameOf(table)) return [];
      const name = nameOf(isChild ? link : link.referenced);
      const isWritten = tables.get(name)?.some((write) => !isShared(write) && (isChild || write.updated > 0));
      return isWritten === true || !isComplete ? { name, isChild } : [];
    });
  }

  /** Returns the columns that migrations have updated. An undefined entry stands for deletions or unknown columns. */
  async #fillsOf({ side, table, pair }: Version): Promise<(Fill | undefined)[]> {
    const { sides, merge } = this.#context;
    const { tables, isComplete } = this.#migrations.writesOf(side);
    const isReverted = this.#migrations.isReverted(side);
    const writes = tables.get(nameOf(table));
    const updates = writes?.filter(({ updated }) => updated > 0) ?? [];
    const isUpdated = isReverted || updates.some(isOwnStep);
    const isPurged = writes?.some((write) => write.deleted > 0 && isOwnStep(write)) === true;
    const fillsNew = updates.some(({ step, isAltered }) => isAltered && step?.of === 'own' && step.is === 'between');
    const isKnown = isComplete && writes !== undefined;
    const mayFillMost =
      isUpdated ||
      (await this.#isMost(bulkCountOf(updates), pair)) ||
      (!isKnown && (await this.#migrations.hasWrittenMost(side, table)));
    if (!mayFillMost && !isPurged && !fillsNew) return [];
    const { columns, key } = pair.table;
    const fills = columns.map((name): Fill => ({
      name,
      isNew: !isOld(pair, name),
      count: 0,
      isConstant: true,
      mapping: new Map(),
    }));
    let [changeCount, deletedCount] = [0, 0];
    for await (const changes of compareRows(sides.base, sides[side], pair)) {
      for (const change of changes) {
        if (change.kind === 'delete') deletedCount++;
        if (change.kind === 'update')
          for (const [at, fill] of fills.entries()) see(fill, change.before[at]!, change.after[at]!);
      }
      if ((changeCount += changes.length) >= SAMPLED_CHANGES) break;
    }
    // Without a key, an update appears as a delete and an insert.
    if (key.length === 0) return deletedCount > 0 && (!isReverted || changeCount > deletedCount) ? [undefined] : [];
    const limit = changeCount >= SAMPLED_CHANGES ? changeCount : 2 * changeCount + 1;
    const keptCount = (await countOf(sides.base, pair.beforeTable!, 'true', limit)) - deletedCount;
    // A column that an undo brings back is checked in restored-columns.ts.
    const changed = fills.filter(({ count, isNew }) => count > 0 && !(isReverted && isNew && merge.isUndo === true));
    const isOnlyWriter = isReverted || (isComplete && updates.every(isOwnStep));
    const filled = changed.filter(
      ({ count, isNew }) =>
        (mayFillMost && 2 * count > keptCount) || (isNew ? isUpdated || fillsNew : isUpdated && isOnlyWriter),
    );
    const isUnknown = (isPurged && deletedCount > 0) || (filled.length === 0 && isUpdated && changed.length > 0);
    for (const fill of filled.filter(({ isConstant }) => isConstant)) {
      fill.isConstant = fill.isNew
        ? fill.count >= keptCount
        : (await countOf(sides[side], table, `${quoteName(fill.name)} IS NULL`, 1)) === 0;
    }
    return [...filled.filter(({ isNew, isConstant }) => !isNew || !isConstant), ...(isUnknown ? [undefined] : [])];
  }

  /** Returns true if the old values of a column do not explain its new ones, so that other rows may have decided. */
  async #isSelective({ side, table }: Version, fills: readonly (Fill | undefined)[]): Promise<boolean> {
    for (const fill of fills) {
      if (fill === undefined || fill.isNew || fill.isConstant) continue;
      const isKept = isAnyOf(fill.name, fill.mapping.keys());
      if (fill.isSplit === true || (await countOf(this.#context.sides[side], table, isKept, 1)) > 0) return true;
    }
    return false;
  }

  /** Returns true if a migration has inserted rows, and one shares a reference or part of its key with an old row. */
  async #mayCopyItself({ side, table, pair }: Version, links: readonly Link[]): Promise<boolean> {
    const { sides } = this.#context;
    const writes = this.#migrations.writesOf(side).tables.get(nameOf(table)) ?? [];
    if (!writes.some((write) => write.inserted > 0 && isOwnStep(write) && !write.isMixed)) return false;
    const { columns, key } = pair.table;
    const references = links.flatMap((link) => (nameOf(link) === nameOf(table) ? link.columns : []));
    const shared = columns.flatMap((name, at) => {
      const isShareable = references.includes(name) || (key.length > 1 && key.includes(name));
      return isShareable && isOld(pair, name) ? { name, at, values: new Set<string>() } : [];
    });
    if (shared.length === 0) return false;
    for await (const changes of compareRows(sides.base, sides[side], pair)) {
      for (const { after } of changes.filter((change) => change.kind === 'insert'))
        for (const { at, values } of shared)
          if (after[at] !== null && values.size < SAMPLED_VALUES) values.add(after[at]!);
      if (shared.every(({ values }) => values.size === SAMPLED_VALUES)) break;
    }
    const conditions = shared.flatMap(({ name, values }) => (values.size > 0 ? isAnyOf(name, values) : []));
    return conditions.length > 0 && (await countOf(sides.base, pair.beforeTable!, conditions.join(' OR '), 1)) > 0;
  }

  /** Returns true if this side has inserted, updated or deleted a row. */
  async #hasWritten({ side, pair }: Version): Promise<boolean> {
    const { sides } = this.#context;
    const isWrite = writeTestOf(pair);
    for await (const changes of compareRows(sides.base, sides[side], pair))
      if (changes.some((change) => change.kind === 'delete' || isWrite(change))) return true;
    return false;
  }

  /** Returns the tables that migrations may have filled from this one. */
  async #copiesOf({ side, table }: Version, links: readonly Link[]): Promise<Link[]> {
    const { sides, role } = this.#context;
    const { tables } = this.#migrations.writesOf(side);
    const copies: Link[] = [];
    for (const key of links.filter(({ referenced }) => nameOf(referenced) === nameOf(table))) {
      if (tables.get(nameOf(key))?.some((write) => write.inserted > 0 && isOwnStep(write)) !== true) continue;
      if (side === 'ours') await role?.actAsOwnerOf(key);
      const isSet = key.columns.map((name) => `${quoteName(name)} IS NOT NULL`).join(' AND ');
      const text = `SELECT FROM ${quoteName(key.schema, key.name)} WHERE ${isSet} LIMIT 1`;
      if ((await readCells(sides[side], text)).length > 0) copies.push(key);
    }
    return copies;
  }

  /**
   * Returns those of `columns` that are NULL in a row that this side has inserted or updated. Returns undefined if it
   * has no such row. The columns that it has added do not count.
   */
  async #writtenNulls({ side, pair }: Version, columns: readonly string[]): Promise<Set<string> | undefined> {
    const { sides } = this.#context;
    const isWrite = writeTestOf(pair);
    let found: Set<string> | undefined;
    for await (const changes of compareRows(sides.base, sides[side], pair)) {
      for (const change of changes.filter(isWrite)) {
        found ??= new Set();
        // The merge fills the cells that were NULL in the base.
        for (const name of columns) {
          const at = pair.table.columns.indexOf(name);
          if (change.after[at] === null && (change.kind === 'insert' || change.before[at] !== null)) found.add(name);
        }
      }
      if (found?.size === columns.length) break;
    }
    return found;
  }

  /** Omits the columns that the merge has added, and those whose type has changed. */
  #pairOfTarget(before: Table, target: Table): TablePair {
    const columns = target.columns.filter(({ name, type }) => {
      if (this.#context.newColumns.has(columnKey(target.schema, target.name, name))) return false;
      return (
        target.key?.includes(name) === true || before.columns.every((old) => old.name !== name || old.type === type)
      );
    });
    const renamed = { ...before, oid: target.oid };
    return pairTables([renamed], [{ ...target, columns }], { ...WHOLE, isBase: true, columnIn: () => undefined })
      .pairs[0]!;
  }

  async #isMost(count: number, { beforeTable }: TablePair): Promise<boolean> {
    return count > 0 && (await countOf(this.#context.sides.base, beforeTable!, 'true', 2 * count)) < 2 * count;
  }
}

function see(fill: Fill, before: Cells[number], after: Cells[number]): void {
  if (before === after) return;
  if (fill.count++ === 0) fill.value = after;
  fill.isConstant &&= fill.value === after && (fill.isNew || before === null);
  if (fill.mapping.has(before) && fill.mapping.get(before) !== after) fill.isSplit = true;
  else if (fill.mapping.size < SAMPLED_VALUES) fill.mapping.set(before, after);
}

/** Returns a test for inserts, and for updates of the merge base's columns. */
function writeTestOf(pair: TablePair) {
  const isCompared = pair.table.columns.map((name) => isOld(pair, name));
  return (change: RowChange): change is Exclude<RowChange, { kind: 'delete' }> =>
    change.kind === 'insert' ||
    (change.kind === 'update' && change.after.some((cell, at) => isCompared[at]! && cell !== change.before[at]));
}

function isAnyOf(column: string, values: Iterable<Cells[number]>): string {
  const lines = Array.from(values, (value) => JSON.stringify([value]));
  return `${lineOf([quoteName(column)])} = ANY (${arrayLiteral(lines)})`;
}

/** A new column may be computed from any linked table. A count or a deletion may depend on the referencing rows. */
function mayHaveRead(fill: Fill | undefined, isChild: boolean): boolean {
  if (fill === undefined) return isChild;
  return !fill.isConstant && (fill.isNew || (isChild && /^-?\d+(?:\.\d+)?$/.test(fill.value ?? '')));
}

/** Counts the rows of the largest update that may be a migration's. Its batches count as one. */
function bulkCountOf(updates: readonly TableWrite[]): number {
  let [largest, batched] = [0, 0];
  for (const { step, updated } of updates) {
    if (step?.of !== 'own' || step.is === 'possible') continue;
    largest = Math.max(largest, step.is === 'batch' ? (batched += updated) : updated);
  }
  return largest > 1 ? largest : 0;
}

function isOld({ beforeTable }: TablePair, column: string): boolean {
  return beforeTable!.columns.some(({ name }) => name === column);
}

function isOwnStep({ step }: TableWrite): boolean {
  return step?.of === 'own' && (step.is === 'certain' || step.is === 'likely');
}
