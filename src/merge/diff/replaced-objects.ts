/**
 * Finds tables and columns that one side renamed in order to give their name to a new one, as a copy-and-swap migration
 * does. The other side's changes follow the rename, so they do not reach the new copy.
 */
import type { MergeSide } from '../../api/row-comparison.ts';
import type { Place } from './name-collisions.ts';
import type { Named } from '../scope/named.ts';

export interface Replaced {
  /** The side that renamed the table or column. */
  readonly side: MergeSide;
  /**
   * The name that the renamed table has after the merge. If a column was renamed, this is the table that contains it.
   */
  readonly table: Readonly<Record<'schema' | 'name', string>>;
  readonly kind: 'table' | 'column';
  readonly formerName: string;
  readonly name: string;
}

/**
 * Finds the tables and columns that one side of a merge replaced: it renamed the original, and created a new object
 * with the old name. `paired` maps each object of the merge base to its counterpart on that side. `placed` has the
 * objects' names after the merge, keyed by their ID in the base.
 */
export function findReplaced(
  side: MergeSide,
  objects: readonly Named[],
  paired: ReadonlyMap<Named, Named>,
  placed: ReadonlyMap<string, Place>,
): Replaced[] {
  const old = new Set(paired.values());
  const created = new Set(objects.flatMap((each) => (old.has(each) ? [] : `${each.kind} ${each.parent} ${each.name}`)));
  return [...paired].flatMap(([was, is]): Replaced[] => {
    const isTable = was.kind === 'relation' && /^[rp]$/.test(was.args);
    if ((!isTable && was.kind !== 'column') || !created.has(`${was.kind} ${is.parent} ${was.name}`)) return [];
    const table = placed.get(isTable ? was.id : was.parent);
    if (table?.schema === undefined) return [];
    const names = { table: { schema: table.schema, name: table.name }, formerName: was.name, name: is.name };
    return [{ side, kind: isTable ? 'table' : 'column', ...names }];
  });
}
