/**
 * Marks the drafted rules that could expose a masked column under a new name. A child of a masked branch has other OIDs
 * than the source, and a migration can also move values to a new column, so this compares names and their order.
 */
import type { ReviewedTable } from '../../api/masker/masker.ts';
import { copiesOriginals, parseRule } from '../../api/masks/rules-document.ts';
import { subjectOf } from '../../api/v2/masks/problems.ts';
import type { DraftedTables } from './inspection.ts';

const NAMES_MAX = 3;

type Named = Pick<ReviewedTable, 'database' | 'schema' | 'name'>;

/** `earlier` are the tables of the masked branches' last refreshes, and `present` those of the drafted branch. */
export function markRenamed(
  drafted: DraftedTables,
  earlier: readonly ReviewedTable[],
  present: readonly ReviewedTable[],
): DraftedTables {
  const [olds, tables] = [Map.groupBy(earlier, keyOf), new Map(present.map((each) => [keyOf(each), each]))];
  return drafted.map((draft) => {
    const table = tables.get(keyOf(draft));
    if (table === undefined) return draft;
    // A new table can be one whose name is gone, or now belongs to a younger table.
    const formers =
      olds.get(keyOf(table)) ??
      earlier.filter((old) => {
        const namesake = tables.get(keyOf(old));
        return namesake === undefined || (namesake.database === table.database && namesake.oid > table.oid);
      });
    const columns = draft.columns.map((column) => {
      const names = new Set(formers.flatMap((former) => hiddenNames(former, table, column.name)));
      if (names.size === 0 || !copiesOriginals(parseRule(column.rule, []))) return column;
      const { note: _, ...rest } = column;
      const masked = [...names].slice(0, NAMES_MAX).join(' or ') + (names.size > NAMES_MAX ? ' or another column' : '');
      const doubt = `may have the values of ${masked}, which is masked; if so, give it that column's rule`;
      return { ...rest, risk: 'exposure' as const, doubt };
    });
    return { ...draft, columns };
  });
}

/** Returns the hidden columns of `former` whose values the column `name` of `table` may have. */
function hiddenNames(former: ReviewedTable, table: ReviewedTable, name: string): string[] {
  const qualified = (column: string): string => `${former.schema}.${former.name}.${column}`;
  const namesake = former.columns.find((each) => each.name === name);
  if (namesake?.hiddenAs !== undefined) return [namesake.hiddenAs];
  if (namesake !== undefined) return namesake.isHidden && keyOf(former) !== keyOf(table) ? [qualified(name)] : [];
  const numberOf = (column: string) => table.columns.find((each) => each.name === column)?.number ?? Infinity;
  // Postgres appends new columns. An old name that follows this column may therefore have been given to a new one.
  const lost = former.columns.filter((each) => each.isHidden && numberOf(each.name) > numberOf(name));
  return lost.map((each) => qualified(each.name));
}

function keyOf({ database, schema, name: table }: Named): string {
  return subjectOf({ database, schema, table });
}
