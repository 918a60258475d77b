/**
 * Decides which rows a refresh writes. At each position where a source table may differ, the old row is deleted and
 * the new row is inserted. This needs no key and no comparison, and is correct for any superset of the changed rows.
 */
import { isDeepStrictEqual } from 'node:util';
import { type ChangedPages, fileKey } from '../../api/row-comparison.ts';
import { readsRow } from '../plan/cases.ts';
import { keyOf, type Part, type Relation } from '../plan/catalog.ts';
import type { ColumnPlan, DatabasePlan, TablePlan } from '../plan/mask-plan.ts';
import { keepsAlike } from '../plan/seed-plan.ts';
import { mentions } from '../plan/rule-changes.ts';
import type { SchemaChange } from '../schema/schema-change.ts';
import type { ChangedPart } from './changed-rows.ts';
import type { RowSet } from './masked-rows.ts';

export interface RowWork {
  readonly plan: TablePlan;
  /** The relation to write: a table, a partition or, if masks move rows between partitions, their root. */
  readonly relation: Relation;
  readonly parts: readonly Part[];
  /** True if the relation already has rows. */
  readonly isFilled: boolean;
  /** The columns that the relation already had, and those that are new. */
  readonly oldColumns: readonly ColumnPlan[];
  readonly newColumns: readonly ColumnPlan[];
  /** The rows to replace. If absent, all rows are copied. */
  readonly changes?: readonly ChangedPart[] | undefined;
  /** Set if time has moved the table's filter. It is the condition that the rows in the relation satisfy. */
  readonly oldFilter?: string | undefined;
  /** The one range to write, during a full copy. */
  readonly only?: RowSet;
}

export interface SourceChange {
  readonly before: DatabasePlan;
  readonly pages: ChangedPages;
  readonly databaseOid: number;
}

export async function rowWork(
  after: DatabasePlan,
  { removed, created, altered }: SchemaChange,
  change: SourceChange | undefined,
): Promise<RowWork[]> {
  const newTables = new Set(created.filter(({ kind }) => kind === 'TABLE').map(keyOf));
  const hasNewCode = removed.some(({ kind }) => kind === 'FUNCTION');
  const earlier = new Map(
    change?.before.tables.flatMap((plan) => plan.table.parts.map((part) => [keyOf(part), { plan, part }] as const)),
  );
  const lastNumbers = new Map(change?.before.tables.map(({ table }) => [table.oid, table.columns.at(-1)?.number]));
  const alteredTables = new Set(altered.map(({ table }) => table?.oid));
  const workFor = async (plan: TablePlan, relation: Relation, parts: readonly Part[]): Promise<RowWork[]> => {
    const lastNumber = lastNumbers.get(plan.table.oid) ?? 0;
    const oldColumns = plan.columns.filter(({ column }) => column.number <= lastNumber);
    const newColumns = plan.columns.slice(oldColumns.length);
    const work = { plan, relation, parts, oldColumns, newColumns, isFilled: !newTables.has(keyOf(relation)) };
    const isSame = (part: Part): boolean => {
      const was = earlier.get(keyOf(part));
      // The target may have lost the extension, or a table to which a row refers by its OID.
      if (plan.table.isOfExtension && removed.length > 0) return false;
      if (was === undefined || newTables.has(keyOf(part))) return false;
      if (was.part.oid !== part.oid || was.part.file !== part.file) return false;
      // A rule that reads the row gives each existing row its own value in a new column.
      if (newColumns.some(({ rule }) => readsRow(rule))) return false;
      if (!keepsAlike(was.plan, plan)) return false;
      return masksAlike(was.plan, { ...plan, columns: oldColumns }, hasNewCode);
    };
    if (change === undefined || !parts.every(isSame)) return [work];
    const changes = [];
    for (const part of parts) {
      const file = fileKey(change.databaseOid, part.file);
      if (!change.pages.files.has(file)) continue;
      const rows = await change.pages.rows(file);
      if (rows.whole.length + rows.places.length > 0) changes.push({ relation: part, file, rows });
    }
    const oldFilter = earlier.get(keyOf(parts[0] ?? relation))?.plan.table.filter?.condition;
    if (oldFilter !== plan.table.filter?.condition) return [{ ...work, changes, oldFilter }];
    return changes.length === 0 && !alteredTables.has(relation.oid) ? [] : [{ ...work, changes }];
  };
  const all: RowWork[] = [];
  for (const plan of after.tables.filter(({ isEmpty }) => !isEmpty)) {
    const { table } = plan;
    if (plan.isRerouted) all.push(...(await workFor(plan, table, table.parts)));
    else for (const part of table.parts) all.push(...(await workFor(plan, part, [part])));
  }
  return all;
}

/** Returns true if both plans give an unchanged row the same values and partition, and filter it alike but for time. */
function masksAlike(was: TablePlan, is: TablePlan, hasNewCode: boolean): boolean {
  const signature = ({ table, isEmpty, isRerouted, columns }: TablePlan): unknown => [
    ...[table.oid, isEmpty, isRerouted && table.parts.map(({ oid }) => oid)],
    // Ignore the `shape` of an unmasked column. It can change, for example through a new index, without affecting the
    // values.
    columns.map(({ column, rule, shape, select }) => [
      column.number,
      column.name,
      select,
      rule,
      rule.kind !== 'keep' && shape,
    ]),
    table.filter?.dependsOn,
    // The SQL must read the same columns. If it names the table, it may read the whole row.
    table.columns
      .filter(({ name }) => mentions(sql, name) || mentions(sql, table.name))
      .map(({ number, name, type }) => [number, name, type]),
  ];
  const { filter } = is.table;
  const expressions = is.columns.filter(({ rule }) => readsRow(rule)).map(({ select }) => select);
  const sql = [...expressions, filter?.condition ?? ''].join(' ').trim();
  if (filter?.dependsOn === 'state' || (hasNewCode && sql !== '')) return false;
  const remaining = was.columns.filter(({ column }) => is.table.columns.some(({ number }) => number === column.number));
  return isDeepStrictEqual(signature({ ...was, columns: remaining }), signature(is));
}
