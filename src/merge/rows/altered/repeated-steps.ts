/**
 * Finds the writes of a shared migration that the target has since undone. The target's row then equals that of
 * the merge base, so the merge would apply the migration to it again.
 */
import type { Cells, RowChange } from '../../../api/row-comparison.ts';
import type { Conflicts } from '../../core/conflicts.ts';
import type { TablePair } from '../../diff/table-pairs.ts';
import { isShared } from './migration-steps.ts';
import { nameOf, type RecordedMigrations } from './recorded-migrations.ts';

const REPEATED = {
  problem: 'the merge may repeat a write of a shared migration that the target branch has since undone',
  advice: 'make the same change in the source branch, or resolve with theirs to repeat the write',
};

/** Whether shared migrations have made `all`, `some` or `none` of the writes of a kind that the target can undo. */
type Share = 'all' | 'some' | 'none';

export class RepeatedSteps {
  readonly #pair: TablePair;
  readonly #updates: Share;
  readonly #inserts: Share;
  /** The columns in which the target has a change of the source, and those in which it lacks one. */
  readonly #equal = new Set<number>();
  readonly #lacking = new Set<number>();
  #lacksRow = false;

  constructor(pair: TablePair, migrations: RecordedMigrations) {
    this.#pair = pair;
    const name = nameOf(pair.afterTable);
    const [theirs, ours] = [migrations.writesOf('theirs'), migrations.writesOf('ours')];
    const shareOf = (kind: 'inserted' | 'updated', undoing: 'deleted' | 'updated'): Share => {
      const writes = theirs.tables.get(name)?.filter((write) => write[kind] > 0) ?? [];
      const shared = writes.filter(({ step }) => step?.of === 'shared' && step.is !== 'possible');
      const isUndone = ours.tables.get(name)?.some((write) => write[undoing] > 0 && !isShared(write)) === true;
      if (shared.length === 0 || (ours.isComplete && !isUndone)) return 'none';
      const isOnly = writes.every(({ step }) => step?.of === 'shared' && /certain|likely/.test(step.is));
      return isOnly ? 'all' : 'some';
    };
    this.#updates = shareOf('updated', 'updated');
    this.#inserts = shareOf('inserted', 'deleted');
  }

  /** True if `seeRow()` needs every update. */
  get needsRows(): boolean {
    return this.#updates !== 'none';
  }

  /** `ours` is the target's current row. */
  seeRow(change: RowChange, ours: Cells | undefined): void {
    if (change.kind === 'insert') this.#lacksRow ||= ours === undefined;
    if (change.kind !== 'update' || ours === undefined || !this.needsRows) return;
    for (const [at, cell] of change.after.entries()) {
      if (cell === change.before[at]) continue;
      if (ours[at] === cell) this.#equal.add(at);
      else if (ours[at] === change.before[at]) this.#lacking.add(at);
    }
  }

  report(conflicts: Conflicts): void {
    const { table, beforeTable, afterTable } = this.#pair;
    const subject = { schema: afterTable.schema, table: afterTable.name, ...REPEATED };
    if (this.#lacksRow && this.#inserts === 'all') conflicts.doubt(subject);
    for (const at of this.#lacking) {
      const column = table.columns[at]!;
      const isOld = beforeTable!.columns.some(({ name }) => name === column);
      if (isOld && (this.#updates === 'all' || this.#equal.has(at))) conflicts.doubt({ ...subject, column });
    }
  }
}
