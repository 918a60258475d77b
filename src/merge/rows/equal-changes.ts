/**
 * Finds the equal changes of both sides that may be two changes: two sales that leave the same stock, or two orders
 * that got the same ID. They are conflicts, unless a migration that both sides have recorded made them.
 *
 * A row's `xmin` shows that such a migration was the last to write it in the source. That does not explain all of the
 * row's changes if the migration has also filled a new column in the row, or has rewritten the table.
 */
import type { Cells, MergeRule, RowChange } from '../../api/row-comparison.ts';
import { arrayLiteral, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasOldFile } from '../core/added-column-values.ts';
import { hasKeyIn, keyColumns } from '../core/by-keys.ts';
import { type ConflictMessage, verbatimMessage } from '../core/conflict-messages.ts';
import { sequenceOf } from '../core/key-sequence.ts';
import { hasEqualNumberChange } from '../core/merge-json.ts';
import type { MergedSides } from '../core/open-merge.ts';
import type { KeyedTable } from '../core/row-statements.ts';
import { readCells } from '../core/tables.ts';
import { AS_PICKED, type CellConflict, SUMMED_AS } from '../core/three-way.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import type { ComparedColumns } from './ambiguous-changes.ts';
import type { MigrationXids } from './tool-tables.ts';

export interface EqualConflict extends CellConflict {
  readonly why: ConflictMessage;
}

interface Options {
  readonly rules: readonly (MergeRule | undefined)[];
  readonly migrationXids: MigrationXids;
  readonly isUndo: boolean;
}

/** `source` is the change before its IDs were renumbered. */
type Change = RowChange & { readonly source?: RowChange };
type Write = Exclude<Change, { kind: 'delete' }>;

/** Matches a number that is a whole field of a composite value, or a whole value of an hstore. */
const NUMBER_FIELD = /(?<=[(,{]|=>\\*")-?\d+(?:\.\d+)?(?=[),}]|\\*")/g;
const REFERENCING = `SELECT attname FROM pg_constraint
  JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey) WHERE conrelid = $1 AND contype = 'f'`;

const ONCE = "or the table's once rule if they are one change";
const NUMBER = verbatimMessage(
  `both branches changed the number equally: use the sum rule to add both changes, ${ONCE}`,
);
const NESTED = verbatimMessage(
  `both branches changed a number inside the value equally: give the correct value, ${ONCE}`,
);
const COUNTER_ROW = verbatimMessage(
  `both branches inserted this row with equal numbers: use the sum rule to add them, ${ONCE}`,
);
const GENERATED_KEY = verbatimMessage(
  `both branches took this key from a sequence: use the renumber rule to keep both rows, ${ONCE}`,
);

export class EqualChanges {
  readonly #sides: MergedSides;
  readonly #pair: TablePair;
  readonly #keyed: KeyedTable;
  readonly #columns: ComparedColumns;
  readonly #options: Options;
  /** The columns of foreign keys, whose numbers are no quantities, and whether a sequence generates the key. */
  #facts: { readonly referencing: readonly (string | null)[]; readonly isGenerated: boolean } | undefined;

  constructor(sides: MergedSides, pair: TablePair, keyed: KeyedTable, columns: ComparedColumns, options: Options) {
    this.#sides = sides;
    this.#pair = pair;
    this.#keyed = keyed;
    this.#columns = columns;
    this.#options = options;
  }

  /** `ours` is the target's current row. */
  async conflictsOf(
    rows: readonly { readonly change: Change; readonly ours: Cells | undefined }[],
  ): Promise<ReadonlyMap<Change, readonly EqualConflict[]>> {
    const found = new Map<Write, readonly EqualConflict[]>();
    for (const { change, ours } of rows) {
      if (ours === undefined || change.kind === 'delete') continue;
      const conflicts = await (change.kind === 'insert' ? this.#ofInsert(change, ours) : this.#ofUpdate(change, ours));
      if (conflicts.length > 0) found.set(change, conflicts);
    }
    for (const change of await this.#migrated([...found.keys()])) {
      found.set(
        change,
        found.get(change)!.filter(({ column }) => !this.#isExplained(change, column)),
      );
    }
    return found;
  }

  async #ofUpdate({ before, after }: Extract<Change, { kind: 'update' }>, ours: Cells): Promise<EqualConflict[]> {
    const columns = after.flatMap((cell, at) => (this.#isEqualNumber(at, before[at]!, cell, ours[at]!) ? at : []));
    return (await this.#quantities(columns)).map((column) => {
      const why = SUMMED_AS.has(this.#columns.inTarget[column]!.bareType) ? NUMBER : NESTED;
      return { kind: 'update_update', column, why };
    });
  }

  async #ofInsert(change: Extract<Change, { kind: 'insert' }>, ours: Cells): Promise<EqualConflict[]> {
    // A revert finds a deleted row that was put back. Under `renumber`, only rows that are the same share a key.
    if (this.#options.isUndo || this.#options.rules.includes('renumber')) return [];
    const { isGenerated } = await this.#readFacts();
    const isPaired = this.#keyOf(change).join() !== this.#keyOf(change.source ?? change).join();
    if (isGenerated) return isPaired ? [] : [{ kind: 'insert_exists', why: GENERATED_KEY }];
    if (this.#keyed.table.extension !== null) return []; // A configuration table has no counters.
    const { columns, key } = this.#pair.table;
    const equal = change.after.flatMap((cell, at) =>
      !key.includes(columns[at]!) && Number(cell) !== 0 && this.#isEqualNumber(at, null, cell, ours[at]!) ? at : [],
    );
    return (await this.#quantities(equal)).length > 0 ? [{ kind: 'insert_exists', why: COUNTER_ROW }] : [];
  }

  /** Returns true if both sides changed a number in the cell to the same value, and no rule decides the cell. */
  #isEqualNumber(at: number, was: string | null, theirs: string | null, ours: string | null): boolean {
    if (theirs === null || ours === null || theirs === was || ours === was) return false;
    // Merge rules do not apply to a cell whose value in the merge base is unknown.
    const rule = was === AS_PICKED ? undefined : this.#columns.rules.get(at)?.rule;
    if (rule !== 'json' && (rule !== undefined || theirs !== ours)) return false;
    const type = this.#columns.inTarget[at]?.bareType ?? '';
    if (/^jsonb?$/.test(type)) return hasEqualNumberChange(was === AS_PICKED ? null : was, ours, theirs);
    return SUMMED_AS.has(type.replace(/\[\]$/, '')) || (type.includes('.') && numbersIn(theirs) !== numbersIn(was));
  }

  async #quantities(columns: readonly number[]): Promise<number[]> {
    if (columns.length === 0) return [];
    const { referencing } = await this.#readFacts();
    return columns.filter((at) => !referencing.includes(this.#pair.table.columns[at]!));
  }

  async #readFacts() {
    if (this.#facts !== undefined) return this.#facts;
    const { table, key } = this.#keyed;
    let isGenerated = false;
    for (const column of key) isGenerated ||= (await sequenceOf(this.#sides.ours, table, column)) !== undefined;
    const referencing = (await readCells(this.#sides.ours, REFERENCING, [table.oid])).flat();
    return (this.#facts = { referencing, isGenerated });
  }

  /** Returns the changes whose rows a shared migration was the last to write in the source. */
  async #migrated(changes: readonly Write[]): Promise<Write[]> {
    const { shared } = this.#options.migrationXids;
    if (shared.length === 0 || changes.length === 0) return [];
    const { afterTable, table } = this.#pair;
    const keys = changes.map((change) => this.#keyOf(change.source ?? change));
    const text = `SELECT ${table.key.map((name) => quoteName(name)).join(', ')} FROM ${ownRows(afterTable)}
      WHERE ${hasKeyIn(keyColumns(afterTable, table.key), keys)} AND xmin = ANY (${arrayLiteral(shared)}::xid[])`;
    const found = new Set((await readCells(this.#sides.theirs, text)).map((key) => JSON.stringify(key)));
    return changes.filter((_, at) => found.has(JSON.stringify(keys[at])));
  }

  /** Returns true if a migration that wrote the row must have made the change in `column`, or inserted the row. */
  #isExplained(change: Write, column: number | undefined): boolean {
    const { beforeTable, afterTable, table } = this.#pair;
    if (beforeTable === undefined) return true;
    const isAltered = (at: number): boolean =>
      table.retyped?.includes(table.columns[at]!) === true ||
      beforeTable.columns.every(({ name }) => name !== table.columns[at]);
    if (column !== undefined && isAltered(column)) return true;
    if (!hasOldFile(beforeTable, afterTable)) return false;
    if (change.kind === 'update') return !change.after.some((cell, at) => cell !== change.before[at] && isAltered(at));
    return !table.columns.some((name, at) => isAltered(at) && !this.#pair.ownColumns.includes(name));
  }

  #keyOf(change: RowChange): Cells {
    const { columns, key } = this.#pair.table;
    return key.map((name) => (change.kind === 'delete' ? change.before : change.after)[columns.indexOf(name)]!);
  }
}

function numbersIn(cell: string | null): string {
  return cell?.match(NUMBER_FIELD)?.join() ?? '';
}
