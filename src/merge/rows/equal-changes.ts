/**
 * Finds the equal changes of both sides that may be two changes: two sales that leave the same stock, or two orders
 * that got the same ID. They are conflicts, unless only migrations that both sides have recorded can have made them
 * in the source.
 */
import type { Cells, MergeRule, RowChange } from '../../api/row-comparison.ts';
import { pick } from '../../postgres/catalog/query.ts';
import { CONSTRAINT, constraints, readRelation } from '../../postgres/catalog/relations.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasKeyIn, keyColumns } from '../core/by-keys.ts';
import { type ConflictMessage, verbatimMessage } from '../core/conflict-messages.ts';
import { mayUseSequence, sequenceOf } from '../core/key-sequence.ts';
import { hasEqualNumberChange } from '../core/merge-json.ts';
import type { MergedSides } from '../core/open-merge.ts';
import type { KeyedTable } from '../core/row-statements.ts';
import { readCells } from '../core/tables.ts';
import { AS_PICKED, type CellConflict, SUMMED_AS } from '../core/three-way.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import type { ComparedColumns } from './ambiguous-changes.ts';
import type { RecordedMigrations } from './altered/recorded-migrations.ts';

export interface EqualConflict extends CellConflict {
  readonly why: ConflictMessage;
}

interface Options {
  readonly rules: readonly (MergeRule | undefined)[];
  readonly migrations: RecordedMigrations;
  readonly isUndo: boolean;
}

/** `source` is the change before its IDs were renumbered. */
type Change = RowChange & { readonly source?: RowChange };
type Write = Exclude<Change, { kind: 'delete' }>;

/** Matches a number that is a whole field of a composite value, or a whole value of an hstore. */
const NUMBER_FIELD = /(?<=[(,{]|=>\\*")-?\d+(?:\.\d+)?(?=[),}]|\\*")/g;
const FOREIGN_KEYS = constraints(pick(CONSTRAINT, 'columns'), { where: `k.contype = 'f'` }).all;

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

const DERIVED_KEY = verbatimMessage(
  `both branches took this key from a sequence: to keep both rows, change the key in one branch; or use the table's ` +
    'once rule if they are one change',
);

export class EqualChanges {
  readonly #sides: MergedSides;
  readonly #pair: TablePair;
  readonly #keyed: KeyedTable;
  readonly #columns: ComparedColumns;
  readonly #options: Options;
  /** The columns of foreign keys, whose numbers are no quantities, and the message for a key from a sequence. */
  #facts: { readonly referencing: readonly string[]; readonly ofKey: ConflictMessage | undefined } | undefined;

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
    const isShared = found.size === 0 ? undefined : this.#options.migrations.sharedChangesOf(this.#pair.afterTable);
    if (isShared === undefined) return found;
    const xmins = await this.#readXmins([...found.keys()]);
    for (const [change, conflicts] of found) {
      const xmin = xmins.get(JSON.stringify(this.#keyOf(change.source ?? change)));
      if (xmin === undefined) continue;
      found.set(
        change,
        conflicts.filter(({ column }) => !isShared(xmin, this.#isNew(column) ? 'new column' : change.kind)),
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
    const { ofKey } = await this.#readFacts();
    const isPaired = this.#keyOf(change).join() !== this.#keyOf(change.source ?? change).join();
    if (ofKey !== undefined) return isPaired ? [] : [{ kind: 'insert_exists', why: ofKey }];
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
    let ofKey: ConflictMessage | undefined;
    for (const column of key) {
      if ((await sequenceOf(this.#sides.ours, table, column)) !== undefined) ofKey = GENERATED_KEY;
      else if (await mayUseSequence(this.#sides.ours, table, column)) ofKey ??= DERIVED_KEY;
    }
    const referencing = (await readRelation(this.#sides.ours, table.oid, FOREIGN_KEYS)).flatMap((each) => each.columns);
    return (this.#facts = { referencing, ofKey });
  }

  /** Returns the last writer of each change's row in the source, by its key as JSON. */
  async #readXmins(changes: readonly Write[]): Promise<Map<string, number>> {
    const { afterTable, table } = this.#pair;
    const keys = changes.map((change) => this.#keyOf(change.source ?? change));
    const text = `SELECT xmin, ${table.key.map((name) => quoteName(name)).join(', ')} FROM ${ownRows(afterTable)}
      WHERE ${hasKeyIn(keyColumns(afterTable, table.key), keys)}`;
    const rows = await readCells(this.#sides.theirs, text);
    return new Map(rows.map(([xmin, ...key]) => [JSON.stringify(key), Number(xmin)]));
  }

  #isNew(column: number | undefined): boolean {
    const { beforeTable, table } = this.#pair;
    return column !== undefined && beforeTable?.columns.every(({ name }) => name !== table.columns[column]) === true;
  }

  #keyOf(change: RowChange): Cells {
    const { columns, key } = this.#pair.table;
    return key.map((name) => (change.kind === 'delete' ? change.before : change.after)[columns.indexOf(name)]!);
  }
}

function numbersIn(cell: string | null): string {
  return cell?.match(NUMBER_FIELD)?.join() ?? '';
}
