/**
 * Compares the plan of a refresh with that of the last one. A refresh can apply a rule that shows more than before, by
 * copying its table. Any other change needs a full copy, because the masked branch's history would otherwise keep
 * values that the new rules hide.
 */
import { isDeepStrictEqual } from 'node:util';
import type { MaskRule } from '../../api/masks/rules.ts';
import { namesIn } from '../../api/masks/sql-names.ts';
import { keyOf, nameOf } from './catalog.ts';
import type { ColumnPlan, DatabasePlan, TablePlan } from './mask-plan.ts';
import { isSameTable } from './origins.ts';

/** Returns true if `rule` hides nothing that the old rule has shown. `was` and `is` are the table's plans. */
export function isRelaxed(old: ColumnPlan, rule: MaskRule, { table }: TablePlan, is: TablePlan): boolean {
  if (rule.kind !== 'keep') return false;
  // An expression can have shown the values of other columns, also through the whole row.
  const kept = new Set(is.columns.filter((each) => each.rule.kind === 'keep').map(({ column }) => column.name));
  const columns = new Set(table.columns.map(({ name }) => name));
  const readsKeptOnly = (sql: string): boolean =>
    namesIn(sql)?.every(({ name, next }, at, all) => {
      if (next === '(') return true;
      if (next !== '.') return columns.has(name) ? kept.has(name) : name !== table.name;
      // A qualifier is the table, a schema, or a column of a composite type.
      if (name === table.name) return kept.has(all[at + 1]?.name ?? '') && !/\.\s*\*/.test(sql);
      return !columns.has(name) || kept.has(name);
    }) === true;
  return expressionsOf(old.rule).every(readsKeptOnly);
}

/** Returns the columns with a default whose rule has changed, so that the default may be masked differently. */
export function changedDefaults(before: DatabasePlan, after: DatabasePlan): ColumnPlan[] {
  const earlier = new Map(before.tables.map(({ table, columns }) => [nameOf(table), columns]));
  return after.tables.flatMap(({ table, columns }) =>
    columns.filter(({ column, rule, shape }) => {
      if (column.defaults.length === 0) return false;
      const old = earlier.get(nameOf(table))?.find((each) => each.column.name === column.name);
      return !isDeepStrictEqual(old?.rule, rule) || (rule.kind !== 'keep' && !isDeepStrictEqual(old?.shape, shape));
    }),
  );
}

/** Returns the tables that were left empty, and now get rows. */
export function filledTables(before: DatabasePlan, after: DatabasePlan): TablePlan[] {
  const empty = before.tables.filter(({ isEmpty }) => isEmpty).map(({ table }) => table);
  return after.tables.filter(
    ({ table, isEmpty }) => !isEmpty && empty.some((was) => isSameTable(was, table) || keyOf(was) === keyOf(table)),
  );
}

/** Returns true if SQL has the name as a whole word, in any case. */
export function mentions(sql: string, name: string): boolean {
  const escaped = name.replaceAll('"', '""').replace(/[\\^$.*+?()[\]{}|]/g, '\\$&');
  return new RegExp(`(?<!\\w)${escaped}(?!\\w)`, 'i').test(sql);
}

/** Returns the SQL expressions and conditions at any depth of a rule. */
function expressionsOf(part: unknown): string[] {
  if (typeof part !== 'object' || part === null) return [];
  return Object.entries(part).flatMap(([key, value]) =>
    typeof value === 'string' && ['expression', 'when'].includes(key) ? value : expressionsOf(value),
  );
}
