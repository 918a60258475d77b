/**
 * Finds the recorded migrations of one side that have missed the other side's writes. The merge does not know which
 * rows and cells a statement has read. So if a migration has updated a table, or has copied from it into a table that
 * references it, then every insert and update that the other side has made there is in doubt.
 *
 * The exception is a constant that has filled a new column, or has replaced every NULL. It misses only the rows that
 * lack it. backfills.ts finds those of a new column.
 */
import type { Cells, MergeSide, RowChange } from '../../../api/row-comparison.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import type { Conflicts } from '../../core/conflicts.ts';
import type { MergedSides } from '../../core/open-merge.ts';
import { readCells, readJson, type Table } from '../../core/tables.ts';
import type { MergeRole } from '../../core/user-privileges.ts';
import { compareRows } from '../../diff/compare-rows.ts';
import { pairTables, type TablePair, WHOLE } from '../../diff/table-pairs.ts';
import { columnKey } from '../../schema/merge-schema.ts';
import type { TableWrite } from './migration-steps.ts';
import { nameOf, type RecordedMigrations } from './recorded-migrations.ts';
import { countOf, missedBackfill } from './backfills.ts';

/** The number of changes that show which columns a migration has filled. */
const SAMPLED_CHANGES = 20_000;

const FOREIGN_KEYS = `SELECT json_build_object('schema', nspname, 'name', relname, 'referenced', confrelid::int8,
    'columns', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = conrelid AND attnum = ANY (conkey)))::text
  FROM pg_constraint JOIN pg_class c ON c.oid = conrelid JOIN pg_namespace n ON n.oid = relnamespace
  WHERE contype = 'f' AND confrelid <> conrelid AND conparentid = 0`;
const RELATION = `SELECT FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = $1 AND relname = $2`;

interface Context {
  readonly sides: MergedSides;
  readonly conflicts: Conflicts;
  readonly role: MergeRole | undefined;
  readonly newColumns: ReadonlySet<string>;
}

interface ForeignKey extends Pick<Table, 'schema' | 'name'> {
  readonly referenced: number;
  readonly columns: readonly string[];
}

/** The updates of one column. */
interface Fill {
  readonly name: string;
  readonly isNew: boolean;
  count: number;
  value?: Cells[number];
  /** True while all rows have got one value, and had none before. */
  isConstant: boolean;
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
  readonly #foreignKeys: Partial<Record<MergeSide, ForeignKey[]>> = {};

  constructor(context: Context, migrations: RecordedMigrations) {
    this.#context = context;
    this.#migrations = migrations;
  }

  /** Checks the migrations of `side` against a table of the merge base. Call it before the merge writes rows. */
  async check(side: MergeSide, pair: TablePair, target: Table): Promise<void> {
    const isChanged = pair.before.parts.length + pair.after.parts.length > 0;
    if (!this.#migrations.has(side, 'own') || (side === 'ours' && !isChanged)) return;
    const { conflicts, role } = this.#context;
    const theirs = { side: 'theirs', table: pair.afterTable, pair } as const;
    const ours = { side: 'ours', table: target, pair: this.#pairOfTarget(pair.beforeTable!, target) } as const;
    const [migrated, other] = side === 'theirs' ? [theirs, ours] : [ours, theirs];
    const copies = await this.#copiesOf(migrated);
    await role?.actAsOwnerOf(target);
    const fills = isChanged ? await this.#fillsOf(migrated) : [];
    if (copies.length + fills.length === 0) return;
    const nullable = fills.flatMap((fill) => (fill?.isConstant === true ? fill.name : []));
    const withNulls = await this.#writtenNulls(other, nullable);
    if (withNulls === undefined) return;
    const [filling, writing] = side === 'theirs' ? ['source', 'target'] : ['target', 'source'];
    for (const fill of fills) {
      if (fill?.isConstant !== true || withNulls.has(fill.name))
        conflicts.doubt(missedBackfill(side, target, fill?.name));
    }
    for (const copy of copies) {
      const rows = `the rows that the ${writing} branch has since written to ${nameOf(target)}`;
      conflicts.doubt({
        ...missedBackfill(side, copy),
        problem: `a migration of the ${filling} branch filled this table without ${rows}`,
      });
    }
  }

  /** Returns the columns that migrations have updated. An undefined entry stands for columns that are unknown. */
  async #fillsOf({ side, table, pair }: Version): Promise<(Fill | undefined)[]> {
    const { sides } = this.#context;
    const { tables, isComplete } = this.#migrations.writesOf(side);
    const writes = tables.get(nameOf(table));
    const updates = writes?.filter(({ updated }) => updated > 0) ?? [];
    const isUpdated = updates.some(isOwnStep);
    if (!isUpdated) {
      // Writes that may be the application's count only if they cover most rows.
      const count = updates.reduce((sum, { step, updated }) => sum + (step?.of === 'own' ? updated : 0), 0);
      const isKnown = isComplete && writes !== undefined;
      if (!(await this.#isMost(count, pair)) && (isKnown || !(await this.#migrations.hasWrittenMost(side, table))))
        return [];
    }
    const { columns, key } = pair.table;
    const fills = columns.map((name): Fill => ({ name, isNew: !isOld(pair, name), count: 0, isConstant: true }));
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
    if (key.length === 0) return deletedCount > 0 ? [undefined] : [];
    const limit = changeCount >= SAMPLED_CHANGES ? changeCount : 2 * changeCount + 1;
    const keptCount = (await countOf(sides.base, pair.beforeTable!, 'true', limit)) - deletedCount;
    const changed = fills.filter(({ count }) => count > 0);
    const isOnlyWriter = isComplete && updates.every(isOwnStep);
    const filled = changed.filter(
      ({ count, isNew }) => 2 * count > keptCount || (isUpdated && (isNew || isOnlyWriter)),
    );
    if (filled.length === 0) return isUpdated && changed.length > 0 ? [undefined] : [];
    for (const fill of filled.filter(({ isConstant }) => isConstant)) {
      fill.isConstant = fill.isNew
        ? fill.count >= keptCount
        : (await countOf(sides[side], table, `${quoteName(fill.name)} IS NULL`, 1)) === 0;
    }
    return filled.filter(({ isNew, isConstant }) => !isNew || !isConstant);
  }

  /** Returns the tables that migrations may have filled from this one. */
  async #copiesOf({ side, table, pair }: Version): Promise<ForeignKey[]> {
    const { sides, role } = this.#context;
    const { tables } = this.#migrations.writesOf(side);
    const copies: ForeignKey[] = [];
    for (const key of (this.#foreignKeys[side] ??= await readJson<ForeignKey>(sides[side], FOREIGN_KEYS))) {
      const steps = key.referenced === table.oid ? (tables.get(nameOf(key))?.filter(isOwnStep) ?? []) : [];
      const count = steps.reduce((sum, { inserted }) => sum + inserted, 0);
      if (count === 0) continue;
      const isNew = (await readCells(sides.base, RELATION, [key.schema, key.name])).length === 0;
      if (!isNew && !(await this.#isMost(count, pair))) continue;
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
    const isCompared = pair.table.columns.map((name) => isOld(pair, name));
    const isWrite = (change: RowChange): change is Exclude<RowChange, { kind: 'delete' }> =>
      change.kind === 'insert' ||
      (change.kind === 'update' && change.after.some((cell, at) => isCompared[at]! && cell !== change.before[at]));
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
}

function isOld({ beforeTable }: TablePair, column: string): boolean {
  return beforeTable!.columns.some(({ name }) => name === column);
}

function isOwnStep({ step }: TableWrite): boolean {
  return step?.of === 'own' && step.is !== 'possible';
}
