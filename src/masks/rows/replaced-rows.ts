/**
 * Lists the rows that a refresh replaces. These are the changed rows, unless time has moved the table's filter. Then
 * they are the changed rows that pass both the old and the new filter, and all rows that pass only one of them.
 */
import type { Client } from 'pg';
import { changedRows } from './changed-rows.ts';
import type { RowSet } from './masked-rows.ts';
import type { RowWork } from './row-work.ts';

/** Yields the `old` rows to delete, with the base as `here`, or the `new` rows to insert. */
export async function* replacedRows(
  work: RowWork,
  here: Client,
  there: Client,
  side: 'old' | 'new',
): AsyncGenerator<RowSet> {
  const { plan, parts, changes = [], oldFilter } = work;
  const [was, is] = [oldFilter, plan.table.filter?.condition].map((condition) => `(${condition}\n)`);
  for (const part of changes) {
    for await (const rows of changedRows(here, there, part)) {
      yield oldFilter === undefined ? rows : { ...rows, filter: `${was} AND ${is}` };
    }
  }
  if (oldFilter === undefined) return;
  const filter = side === 'old' ? `${was} AND ${is} IS NOT TRUE` : `${is} AND ${was} IS NOT TRUE`;
  yield* parts.map((relation) => ({ relation, filter }));
}
