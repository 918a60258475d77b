/**
 * Decides what a merge does with one row, from the source's ("theirs") change since the base and the target's ("ours")
 * current row.
 */
import type { Cells, ColumnRule, MergeConflictKind, RowChange } from '../../api/row-comparison.ts';
import { literal } from '../../postgres/sql-text.ts';
import { mergeJson } from './merge-json.ts';
import type { ConflictMessage } from './conflict-messages.ts';

/** A cell's text value, or a SQL expression that computes it. */
export type MergedCell = string | null | { readonly sql: string };

export interface CellConflict {
  readonly kind: MergeConflictKind;
  /** The index of the conflicting column among the compared columns. Absent if the conflict concerns the whole row. */
  readonly column?: number;
}

export type RowAction =
  | { readonly kind: 'insert'; readonly cells: readonly MergedCell[] }
  /** The `cells` that a merge updates in a row are keyed by their index among the compared columns. */
  | { readonly kind: 'update'; readonly cells: ReadonlyMap<number, MergedCell> }
  | { readonly kind: 'delete' }
  | { readonly kind: 'none' };

export interface Decision {
  readonly action: RowAction;
  readonly conflicts: readonly CellConflict[];
  /** The columns that both sides changed and that a merge rule resolved. */
  readonly ruled?: readonly number[];
}

export interface ResolutionPolicy {
  /** The side that wins a conflict that no rule resolves. If absent, the conflict is reported. */
  readonly prefer?: 'ours' | 'theirs' | undefined;
  /** The merge rules, keyed by the index among the compared columns. */
  readonly rules: ReadonlyMap<number, CellRule>;
}

export interface CellRule {
  readonly rule: ColumnRule | { readonly value: string | null };
  readonly type: string;
  /** The column's collation (`Column.collation`). */
  readonly collation?: string | null;
  /** For the `json` rule: the side that wins if both changed the same key. If absent, that is a conflict. */
  readonly prefer?: 'ours' | 'theirs' | undefined;
  /**
   * For the `sum` merge rule: why the source's increment cannot be computed from the merge base. If set, the rule is
   * not applied.
   */
  readonly whyUnsure?: ConflictMessage | undefined;
}

/**
 * Maps each type that the `sum` rule supports to the type used for the addition, so that intermediate sums cannot
 * overflow.
 */
export const SUMMED_AS: ReadonlyMap<string, string> = new Map([
  ...['smallint', 'integer', 'bigint', 'numeric'].map((type) => [type, 'numeric'] as const),
  ...['real', 'double precision', 'money', 'interval'].map((type) => [type, type] as const),
]);

/**
 * Stands in for a cell's value in the merge base if an earlier cherry-pick has made that value unknown
 * (earlier-cherry-picks.ts). Merge rules cannot compute a side's change from this placeholder.
 */
export const AS_PICKED = '(as it was picked)';

const NONE = { kind: 'none' } as const;

/**
 * Decides how to apply one of the source's row changes. `ours` is the target's row with the same key, in the order of
 * the compared columns, or undefined if there is none.
 */
export function decide(change: RowChange, ours: Cells | undefined, settling: ResolutionPolicy): Decision {
  const { prefer } = settling;
  switch (change.kind) {
    case 'insert': {
      if (ours === undefined) return settled({ kind: 'insert', cells: change.after });
      const isSettled = change.after.every((cell, column) => cell === ours[column] || settling.rules.has(column));
      if (!isSettled && prefer === undefined) return { action: NONE, conflicts: [{ kind: 'insert_exists' }] };
      return mergeCells(undefined, change.after, ours, settling);
    }
    case 'update': {
      if (ours !== undefined) return mergeCells(change.before, change.after, ours, settling);
      if (prefer === undefined) return { action: NONE, conflicts: [{ kind: 'update_missing' }] };
      return settled(prefer === 'ours' ? NONE : { kind: 'insert', cells: change.after });
    }
    case 'delete': {
      if (ours === undefined) return settled(NONE);
      if (isSame(ours, change.before) || prefer === 'theirs') return settled({ kind: 'delete' });
      return prefer === 'ours' ? settled(NONE) : { action: NONE, conflicts: [{ kind: 'delete_update' }] };
    }
  }
}

function settled(action: RowAction): Decision {
  return { action, conflicts: [] };
}

function isSame(a: Cells, b: Cells): boolean {
  return a.every((cell, at) => cell === b[at]);
}

/** Merges a row cell by cell. `base` is undefined if both sides inserted the row. */
function mergeCells(
  base: Cells | undefined,
  theirs: Cells,
  ours: Cells,
  { prefer, rules }: ResolutionPolicy,
): Decision {
  const cells = new Map<number, MergedCell>();
  const conflicts: CellConflict[] = [];
  const ruled: number[] = [];
  theirs.forEach((cell, column) => {
    const was = base?.[column];
    const given = rules.get(column);
    const rule = was === AS_PICKED && (given?.rule === 'json' || given?.rule === 'sum') ? undefined : given;
    const is = ours[column]!;
    // Under the `sum` merge rule, equal new values on both sides are two separate changes: if each side adds 1, the
    // merge must add 2.
    const areTwo = is !== null && (rule?.rule === 'sum' || typeof rule?.rule === 'object');
    if (cell === was || (cell === is && !areTwo)) return;
    const joined = is !== was && rule?.rule === 'json' ? mergeJson(was ?? null, is, cell, rule.prefer) : undefined;
    if (is === was) cells.set(column, cell);
    else if (joined !== undefined) {
      cells.set(column, joined);
      ruled.push(column);
    } else if (rule !== undefined && rule.rule !== 'json' && rule.whyUnsure === undefined) {
      apply(rule.rule, rule, was ?? null, is, cell, (to) => cells.set(column, to));
      ruled.push(column);
    } else if ((rule?.prefer ?? prefer) === 'theirs') cells.set(column, cell);
    else if ((rule?.prefer ?? prefer) === undefined) conflicts.push({ kind: 'update_update', column });
  });
  return { action: cells.size === 0 ? NONE : { kind: 'update', cells }, conflicts, ruled };
}

function apply(
  rule: Exclude<CellRule['rule'], 'json'>,
  { type, collation = null }: CellRule,
  base: string | null,
  ours: string | null,
  theirs: string | null,
  set: (to: MergedCell) => void,
): void {
  if (typeof rule === 'object') return set(rule.value);
  const typed = (cell: string | null): string => (cell === null ? 'NULL' : `${literal(cell)}::${type}`);
  switch (rule) {
    case 'ours':
      return;
    case 'theirs':
      return set(theirs);
    case 'coalesce':
      return ours === null ? set(theirs) : undefined;
    case 'greatest':
    case 'least':
      return set({
        sql: `${rule}(${typed(ours)}, ${typed(theirs)}${collation === null ? '' : ` COLLATE ${collation}`})`,
      });
    case 'sum': {
      const [is, has, was] = [ours, theirs, base].map((cell) => `${literal(cell ?? '0')}::${SUMMED_AS.get(type)}`);
      return set({ sql: `(${is} + ${has} - ${was})::${type}` });
    }
  }
}
