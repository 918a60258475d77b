/**
 * Knows what the recorded migrations of a merge's two sides have written since the merge base. The `xmin` of a record
 * identifies its transaction among the branch's commits (migration-steps.ts). It is all read before the merge
 * takes its locks.
 */
import { NO_COMMITS } from '../../../api/history/side-commits.ts';
import type { MergeSide, RowMerge } from '../../../api/row-comparison.ts';
import { ownRows, quoteName } from '../../../postgres/sql-text.ts';
import type { MergedSides } from '../../core/open-merge.ts';
import { readCells, type Table } from '../../core/tables.ts';
import type { MergeRole } from '../../core/user-privileges.ts';
import { type PairOptions, pairTables, type TablePair } from '../../diff/table-pairs.ts';
import { isMadeByShared, type Recorded, type Records, type TableWrite, writesByTable } from './migration-steps.ts';
import { historyOf, toolTableOf } from '../migration-tools.ts';

const SAMPLED_ROWS = 1000;

interface Context {
  readonly sides: MergedSides;
  readonly merge: RowMerge;
  readonly role: MergeRole | undefined;
}

interface SideWrites {
  /** By `schema.name`. */
  readonly tables: ReadonlyMap<string, readonly TableWrite[]>;
  readonly isComplete: boolean;
}

type RecordIds = ReadonlyMap<string, readonly number[]>;
type Tables = Readonly<Record<keyof MergedSides, readonly Table[]>>;

export class RecordedMigrations {
  readonly #context: Context;
  readonly #records: Partial<Record<MergeSide, Records>> = {};
  readonly #writes: Partial<Record<MergeSide, SideWrites>> = {};

  constructor(context: Context) {
    this.#context = context;
  }

  /** Reads nothing, so that no side has a migration, unless the source has written rows to merge. */
  async read(tables: Tables, options: PairOptions): Promise<void> {
    const { merge, role } = this.#context;
    const isWritten = ({ before, after, afterTable }: TablePair): boolean =>
      before.parts.length + after.parts.length > 0 && toolTableOf(afterTable) === undefined;
    if (merge.isSchemaOnly === true) return;
    if (!pairTables(tables.base, tables.theirs, options).pairs.some(isWritten)) return;
    const histories = (side: keyof Tables) => tables[side].filter((table) => historyOf(table) !== undefined);
    const base = await this.#readRecords('base', histories('base'));
    const theirs = await this.#readRecords('theirs', histories('theirs'));
    const ours = await this.#readRecords('ours', histories('ours'));
    await role?.actAsMergeRole();
    const isUndo = merge.isUndo === true;
    const shortened = {
      theirs: shortenedHistories(base, theirs, ours, isUndo),
      ours: isUndo ? [] : shortenedHistories(base, ours, theirs, false),
    };
    // The source is an earlier state of the target, so it has run no migration since the base.
    if (isUndo) theirs.clear();
    for (const [side, own, other] of [
      ['theirs', theirs, ours],
      ['ours', ours, theirs],
    ] as const) {
      const xids = new Map<number, Recorded>();
      for (const [name, ids] of own) {
        const recorded = base.has(name) ? 'old' : other.has(name) ? 'shared' : 'own';
        // One transaction can record several migrations.
        for (const xid of ids)
          if (xids.get(xid) !== 'own' && (recorded !== 'old' || !xids.has(xid))) xids.set(xid, recorded);
      }
      this.#records[side] = { histories: histories(side).map(nameOf), xids, shortened: shortened[side] };
    }
    if (!this.hasMigrated('theirs') && !this.hasMigrated('ours') && !this.has('theirs', 'shared')) return;
    if (!isUndo) await this.#readWrites('theirs');
    await this.#readWrites('ours');
  }

  has(side: MergeSide, recorded: Recorded): boolean {
    return this.#xidsOf(side, recorded).length > 0;
  }

  /** Returns true if only `side` has added or removed a record. */
  hasMigrated(side: MergeSide): boolean {
    return this.has(side, 'own') || (this.#records[side]?.shortened.length ?? 0) > 0;
  }

  /**
   * Returns true if `side` has lost a record without a commit that deletes one: by an undo, a revert or a restore. All
   * its changes then count as a migration's.
   */
  isReverted(side: MergeSide): boolean {
    const { tables } = this.writesOf(side);
    const isDeletedFrom = (name: string): boolean => tables.get(name)?.some(({ deleted }) => deleted > 0) === true;
    return this.#records[side]?.shortened.every(isDeletedFrom) === false;
  }

  writesOf(side: MergeSide): SideWrites {
    return this.#writes[side] ?? { tables: new Map(), isComplete: false };
  }

  async #readWrites(side: MergeSide): Promise<void> {
    const records = this.#records[side]!;
    const { commits, isComplete } = (await this.#context.merge.readCommits?.(side, records.histories)) ?? NO_COMMITS;
    const renamesSchema = commits.some(({ schemaChanges }) =>
      schemaChanges.some(({ kind, formerName }) => kind === 'schema' && formerName !== undefined),
    );
    this.#writes[side] = { tables: writesByTable(commits, records), isComplete: isComplete && !renamesSchema };
  }

  /** Returns true if most rows of `side`'s table were last written together with a record that only `side` has. */
  async hasWrittenMost(side: MergeSide, table: Table): Promise<boolean> {
    const text = `SELECT 2 * count(*) FILTER (WHERE writer = ANY ($1::xid[])) > count(*)
      FROM (SELECT xmin AS writer FROM ${ownRows(table)} LIMIT ${SAMPLED_ROWS}) AS sample`;
    return (await readCells(this.#context.sides[side], text, [this.#xidsOf(side, 'own')]))[0]![0] === 't';
  }

  /** Returns a test of the source's changes in `table` (`isMadeByShared`), or undefined if none can pass it. */
  sharedChangesOf(table: Table) {
    if (!this.has('theirs', 'shared')) return undefined;
    const { tables, isComplete } = this.writesOf('theirs');
    const writes = tables.get(nameOf(table));
    if (!isComplete || writes === undefined) return undefined;
    const known = new Map<string, boolean>();
    return (xmin: number, change: Parameters<typeof isMadeByShared>[2]): boolean => {
      const key = `${xmin} ${change}`;
      if (!known.has(key)) known.set(key, isMadeByShared(writes, xmin, change));
      return known.get(key)!;
    };
  }

  /** Returns true if a migration that both sides have run may have written this table of the source. */
  mayHaveShared(table: Table): boolean {
    if (!this.has('theirs', 'shared')) return false;
    const { tables, isComplete } = this.writesOf('theirs');
    return !isComplete || tables.get(nameOf(table))?.some(({ step }) => step?.of === 'shared') !== false;
  }

  #xidsOf(side: MergeSide, recorded: Recorded): number[] {
    return [...(this.#records[side]?.xids ?? [])].flatMap(([xid, each]) => (each === recorded ? xid : []));
  }

  /** Returns the IDs of each migration's transactions, by a name that it has on all sides. */
  async #readRecords(side: keyof Tables, histories: readonly Table[]): Promise<Map<string, number[]>> {
    const { sides, role } = this.#context;
    const records = new Map<string, number[]>();
    for (const table of histories) {
      const { columns, identity, recordedAfter = 0 } = historyOf(table)!;
      if (side === 'ours') await role?.actAsOwnerOf(table);
      const text = `SELECT xmin, cmin, ${columns.map((name) => quoteName(name)).join(', ')} FROM ${ownRows(table)}`;
      for (const [xid, command, ...cells] of await readCells(sides[side], text)) {
        const row = Object.fromEntries(columns.map((name, at) => [name, cells[at]!]));
        const length = 1 + (command === '0' ? recordedAfter : 0);
        const xids = Array.from({ length }, (_, back) => Number(xid) - back);
        records.set(JSON.stringify([nameOf(table), ...identity(row)]), xids);
      }
    }
    return records;
  }
}

/**
 * Returns the tables in which only `own` lacks a record of the merge base. Tools such as Alembic replace their only
 * record in each migration, so that counts only in an undo.
 */
function shortenedHistories(base: RecordIds, own: RecordIds, other: RecordIds, isUndo: boolean): string[] {
  const tableOf = (name: string): string => (JSON.parse(name) as string[])[0]!;
  const kept = Map.groupBy(own.keys(), tableOf);
  const isReplaced = (name: string): boolean => kept.get(tableOf(name))?.every((each) => !base.has(each)) === true;
  const removed = [...base.keys()].filter((name) => !own.has(name) && other.has(name) && (isUndo || !isReplaced(name)));
  return [...new Set(removed.map(tableOf))];
}

export function nameOf({ schema, name }: Pick<Table, 'schema' | 'name'>): string {
  return `${schema}.${name}`;
}
