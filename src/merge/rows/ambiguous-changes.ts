/**
 * Builds notes on changes that merge without a conflict but may give a wrong result. A merge sees rows, not the
 * statements that wrote them. For example, two increments by the same amount look like one change.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Client } from 'pg';
import { SHOWN_LENGTH_MIN } from '../../api/merge/long-values.ts';
import type { Cells, MergeSide, RowChange } from '../../api/row-comparison.ts';
import { sequenceOf } from '../core/key-sequence.ts';
import { hasEqualNumberChange } from '../core/merge-json.ts';
import type { KeyedTable } from '../core/row-statements.ts';
import type { Column } from '../core/tables.ts';
import { AS_PICKED, type ResolutionPolicy, SUMMED_AS } from '../core/three-way.ts';
import { abbreviatedChange } from '../core/wide-rows.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import { findMoves } from './moved-rows.ts';

/** Describes the columns that a merge compares in one table. Each array has one entry per column, in order. */
export interface ComparedColumns {
  /** For each compared column, the target's column, if the target has it. */
  readonly inTarget: readonly (Column | undefined)[];
  /**
   * For each compared column that only the merge's source or only its target has, which of the two has it. Undefined
   * for the other columns.
   */
  readonly onlyIn: readonly (MergeSide | undefined)[];
  readonly rules: ResolutionPolicy['rules'];
}

/**
 * Summarizes the rows that one merge note applies to: the key of the first row, as an example, and the number of rows.
 */
interface Examples {
  readonly key: Cells;
  count: number;
}

type Subject = keyof typeof NOTES;
type Deletion = Extract<RowChange, { kind: 'delete' }>;

const DELETIONS_MAX = 1000;
/** Matches a number that is a whole field of a composite value, or a whole value of an hstore. */
const NUMBER_FIELD = /(?<=[(,{]|=>\\*")-?\d+(?:\.\d+)?(?=[),}]|\\*")/g;

const NOTES = {
  counter: (rows: string) =>
    `both branches changed the number to the same value in the row with ${rows}: that counts as one change, ` +
    'so use the sum rule if the column is a counter',
  nestedCounter: (rows: string) =>
    `both branches changed a number inside the value in the same way in the row with ${rows}: ` +
    'that counts as one change, so correct the value after the merge if the number is a counter',
  insertedCounter: (rows: string) =>
    `both branches inserted an identical row with ${rows}: each pair is merged into one row, ` +
    'so use the sum rule if the column is a counter',
  twin: (rows: string) =>
    `both branches inserted an identical row with ${rows}: each pair is merged into one row; ` +
    'the key comes from a sequence, so use the renumber rule if they are different rows',
  collision: (rows: string) =>
    `both branches inserted a different row with ${rows}: choosing a side keeps one row, which the rows of both ` +
    'branches then reference; the key comes from a sequence, so use the renumber rule to keep both',
  sharedColumn: () =>
    'both branches added this column: if one branch has since reset a cell to the initial default, ' +
    'the cell gets the value of the other branch',
  moved: (rows: string) =>
    `the source branch changed the key of the row with ${rows}, which the target branch deleted or gave another ` +
    `key: the merge inserts the row under the source's key`,
} as const;

const UNSURE =
  'both branches made identical changes, which count as one because an earlier merge or cherry-pick may ' +
  'have copied them';

export class AmbiguousChanges {
  readonly #sides: { readonly base: Client; readonly ours: Client };
  readonly #pair: TablePair;
  readonly #keyed: KeyedTable;
  readonly #columns: ComparedColumns;
  /** The positions, among the compared columns, of the columns that both sides of the merge added. */
  readonly #addedByBoth: readonly number[];
  /**
   * An example row and a row count for each note on ambiguous changes, keyed by the kind of note and then by column
   * name. The name is empty for a note that concerns no single column.
   */
  readonly #found = new Map<Subject, Map<string, Examples>>();
  readonly #deletions: Deletion[] = [];

  constructor(
    sides: { readonly base: Client; readonly ours: Client },
    pair: TablePair,
    keyed: KeyedTable,
    columns: ComparedColumns,
  ) {
    this.#sides = sides;
    this.#pair = pair;
    this.#keyed = keyed;
    this.#columns = columns;
    this.#addedByBoth = columns.inTarget.flatMap((column, at) => {
      const isNew = pair.beforeTable?.columns.every(({ name }) => name !== column?.name) === true;
      return column !== undefined && isNew && columns.onlyIn[at] === undefined ? [at] : [];
    });
  }

  /**
   * Records for a merge note whether the source updated a column that both sides added. Every row change of the source
   * must be passed to this method.
   */
  seeChanges(changes: readonly RowChange[]): void {
    for (const at of this.#addedByBoth) {
      const written = changes.find((change) => change.kind === 'update' && change.before[at] !== change.after[at]);
      if (written?.kind === 'update') this.#add('sharedColumn', written.before, at);
    }
  }

  /**
   * Inspects one row change from the merge's source, and records it for a note if it merges without a conflict but may
   * give a wrong result. `ours` is the target's current row. `change.source` is the change before its IDs were
   * renumbered.
   */
  seeRow(change: RowChange & { readonly source?: RowChange }, ours: Cells | undefined): void {
    if (change.kind === 'delete') {
      if (ours === undefined && this.#deletions.length < DELETIONS_MAX)
        this.#deletions.push(abbreviatedChange({ kind: 'delete', before: change.before }, SHOWN_LENGTH_MIN));
    } else if (ours !== undefined && change.kind === 'update') {
      this.#seeUpdate(change.before, change.after, ours);
    } else if (ours !== undefined) {
      const own = change.source?.kind === 'insert' ? change.source.after : change.after;
      if (isDeepStrictEqual(this.#keyOf(own), this.#keyOf(change.after))) this.#seeInsert(change.after, ours);
    }
  }

  #seeUpdate(before: Cells, theirs: Cells, ours: Cells): void {
    const { inTarget, rules } = this.#columns;
    theirs.forEach((cell, at) => {
      const [was, is, type] = [before[at]!, ours[at]!, inTarget[at]?.bareType ?? ''];
      if (cell === null || is === null || cell === was || is === was) return;
      // Merge rules do not apply to a cell whose value in the merge base is unknown.
      const rule = was === AS_PICKED ? undefined : rules.get(at)?.rule;
      if (rule !== 'json' && (rule !== undefined || cell !== is)) return;
      // Equal new values on both sides normally get a note, because a counter increment may have been lost. Omit that
      // note for a column that both sides added, where equal values come from running the same backfill.
      if (was === null && this.#addedByBoth.includes(at)) return;
      if (SUMMED_AS.has(type)) return this.#add('counter', before, at);
      const isNested = /^jsonb?$/.test(type)
        ? hasEqualNumberChange(was === AS_PICKED ? null : was, is, cell)
        : SUMMED_AS.has(type.slice(0, -2)) || (type.includes('.') && numbersIn(cell) !== numbersIn(was));
      if (isNested) this.#add('nestedCounter', before, at);
    });
  }

  #seeInsert(theirs: Cells, ours: Cells): void {
    const { inTarget, onlyIn, rules } = this.#columns;
    const isEqual = theirs.every((cell, at) => cell === ours[at] || onlyIn[at] !== undefined);
    this.#add(isEqual ? 'twin' : 'collision', theirs);
    inTarget.forEach((column, at) => {
      if (!isEqual || column === undefined || theirs[at] === null || rules.has(at)) return;
      if (SUMMED_AS.has(column.bareType) && !this.#pair.table.key.includes(column.name))
        this.#add('insertedCounter', theirs, at);
    });
  }

  /**
   * Returns notes on changes that merged without a conflict but may be wrong. The callback `inserted` supplies the rows
   * that the merge inserts. `isBaseUnsure` means that an earlier merge may have copied changes between the branches.
   * Identical changes on both sides then get just one note, which says so.
   */
  async notes(inserted: () => Iterable<Cells>, isBaseUnsure: boolean): Promise<string[]> {
    const { table, key } = this.#keyed;
    const name = `${table.schema}.${table.name}`;
    if (this.#deletions.length > 0) {
      const moves = await findMoves(this.#sides, { pair: this.#pair, target: table }, this.#deletions, inserted());
      moves.forEach((move, at) => move && this.#add('moved', this.#deletions[at]!.before));
    }
    if (isBaseUnsure) return this.#found.has('twin') || this.#found.has('counter') ? [`${name}: ${UNSURE}`] : [];
    if (this.#found.has('twin') || this.#found.has('collision')) {
      let hasSequence = false;
      for (const column of key) hasSequence ||= (await sequenceOf(this.#sides.ours, table, column)) !== undefined;
      this.#found.delete(hasSequence ? 'insertedCounter' : 'twin');
      if (!hasSequence || key.length > 1) this.#found.delete('collision');
    }
    return [...this.#found].flatMap(([subject, byColumn]) =>
      Array.from(byColumn, ([column, { key: values, count }]) => {
        const others = count === 1 ? '' : `, and ${count - 1} more`;
        const rows = `(${key.map((each) => each.name).join(', ')}) = (${values.join(', ')})${others}`;
        return `${name}${column === '' ? '' : `.${column}`}: ${NOTES[subject](rows)}`;
      }),
    );
  }

  #add(subject: Subject, row: Cells, at?: number): void {
    if (!this.#found.has(subject)) this.#found.set(subject, new Map());
    const [byColumn, column] = [this.#found.get(subject)!, at === undefined ? '' : this.#pair.table.columns[at]!];
    if (!byColumn.has(column)) byColumn.set(column, { key: this.#keyOf(row), count: 0 });
    byColumn.get(column)!.count++;
  }

  #keyOf(row: Cells): Cells {
    const { columns, key } = this.#pair.table;
    return key.map((name) => row[columns.indexOf(name)]!);
  }
}

function numbersIn(cell: string | null): string {
  return cell?.match(NUMBER_FIELD)?.join() ?? '';
}
