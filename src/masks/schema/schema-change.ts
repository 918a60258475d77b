/**
 * Arranges the schema planner's result (pg-tools/schema/) in the order that a masked copy needs. Only tables and
 * sequences are altered in place. No statement uses CASCADE, so Postgres rejects a plan that has missed a dependency.
 */
import type { Column, Table } from '../../pg-tools/schema/catalog.ts';
import { isAltered, planSchema, type SchemaPlan, type Strategy } from '../../pg-tools/schema/plan.ts';
import { NeedsCopy } from '../core/sessions.ts';
import { creationOf, type Entry, labelOf, ownershipOf, type Schema } from './dump-entries.ts';

export interface Step {
  readonly entry: Entry;
  readonly statements: readonly string[];
}

export interface SchemaChange {
  readonly removed: readonly Entry[];
  readonly created: readonly Entry[];
  /** The entries that stay and change. The `definition` of each has the statements that add to it. */
  readonly altered: readonly Entry[];
  /** The steps before the old rows are deleted, and after that. */
  readonly removals: readonly Step[];
  readonly additions: readonly Step[];
  /** The steps that check the remaining rows, before the new rows are inserted. */
  readonly restrictions: readonly Step[];
  /** The steps after all rows are written. */
  readonly completions: readonly Step[];
}

export const NO_CHANGE: SchemaChange = {
  ...{ removed: [], created: [], altered: [] },
  ...{ removals: [], additions: [], restrictions: [], completions: [] },
};

export async function schemaChange(known: readonly Entry[], after: Schema, strategy: Strategy): Promise<SchemaChange> {
  const before = withReplacedDefaults(known, after.entries);
  const { kept, drops } = planFor(before, after, strategy);
  const removed = before.filter(({ key }) => drops.has(key));
  const stuck = removed.find(({ undo, needs }) => undo === '' && !needs.some((key) => drops.has(key)));
  if (stuck !== undefined) throw new NeedsCopy(`${labelOf(stuck)} has changed`);
  const [old, next] = [byKey(before), byKey(after.entries)];
  // Partitions are attached before the rows arrive, because masks can move rows between them. If a partitioned index
  // exists by then, the partition needs its index first, or Postgres would create one with a name of its choice.
  const hasOldParent = ({ parentIndex: key }: Entry): boolean =>
    key !== undefined && (kept.has(key) || (next.has(key) && hasOldParent(next.get(key)!)));
  const steps: Record<'additions' | 'restrictions' | 'completions', Step[]> = {
    additions: [],
    restrictions: [],
    completions: [],
  };
  const altered: Entry[] = [];
  for (const entry of after.entries) {
    const alteration = kept.get(entry.key);
    if (alteration === undefined) {
      const late = entry.kind === 'TABLE ATTACH' || hasOldParent(entry) ? steps.restrictions : steps.completions;
      (entry.isPostData ? late : steps.additions).push({ entry, statements: await creationOf(entry) });
      continue;
    }
    const was = old.get(entry.key)!;
    if (!isAltered(alteration) && was.definition === entry.definition && was.owner === entry.owner) continue;
    const { additions, restrictions } = alteration;
    steps.additions.push({
      entry,
      statements: [...additions, ...(was.owner === entry.owner ? [] : ownershipOf(entry))],
    });
    steps.restrictions.push({ entry, statements: restrictions });
    altered.push({ ...entry, definition: [...additions, ...restrictions].join(';\n') });
  }
  const removals = before
    .toReversed()
    .map((entry) => ({ entry, statements: kept.get(entry.key)?.removals ?? [drops.get(entry.key)!] }));
  return { ...steps, removals, removed, altered, created: after.entries.filter(({ key }) => !kept.has(key)) };
}

function planFor(before: readonly Entry[], { entries, major }: Schema, strategy: Strategy): SchemaPlan {
  const next = byKey(entries);
  const replaced = new Set(before.filter((entry) => !canStay(entry, next.get(entry.key))).map(({ key }) => key));
  const attachments = [...before, ...entries].filter(({ kind }) => kind === 'TABLE ATTACH');
  for (;;) {
    const plan = planSchema(before, entries, { strategy, diverged: new Set(), replaced, hasNamedColumns: true }, major);
    // A partition has the rules of its root, so it cannot keep its rows when it is attached or detached.
    const moved = attachments.filter(({ key, partition }) => !plan.kept.has(key) && plan.kept.has(partition!));
    if (moved.length === 0) return plan;
    for (const { partition } of moved) replaced.add(partition!);
  }
}

/** Rules apply by name, so a renamed object is replaced. So is a changed function, with all that was computed by it. */
function canStay(was: Entry, is: Entry | undefined): boolean {
  if (is === undefined || labelOf(was) !== labelOf(is)) return false;
  if ((was.schemaKey ?? is.schemaKey) !== is.schemaKey || was.accessMethod !== is.accessMethod) return false;
  if (was.table && is.table) return hasSameRedactions(was.table, is.table);
  return was.sequence !== undefined || was.definition === is.definition;
}

/** The planner takes expressions with the same OID to be equal, but new rules can redact one differently. */
function hasSameRedactions(was: Table, is: Table): boolean {
  const expressionsOf = ({ columns, constraints }: Table) => [
    ...columns.flatMap((c) => c.default ?? []),
    ...constraints,
  ];
  const old = new Map(expressionsOf(was).map(({ oid, sql }) => [oid, sql]));
  return expressionsOf(is).every(({ oid, sql }) => (old.get(oid) ?? sql) === sql);
}

/**
 * Gives a constant default another OID if a new rule masks it differently. The planner then sets it in place. Replacing
 * the table would validate the foreign keys of other tables again.
 */
function withReplacedDefaults(before: readonly Entry[], after: readonly Entry[]): Entry[] {
  const defaults = after.flatMap(({ table }) => table?.columns.flatMap((column) => column.default ?? []) ?? []);
  const next = new Map(defaults.map(({ oid, sql }) => [oid, sql]));
  const replaced = (column: Column): Column => {
    if (column.default === null || column.isGenerated) return column;
    const { oid, sql } = column.default;
    const other = next.get(oid) ?? sql;
    const isMasked = other !== sql && [sql, other].some((each) => /^(?:E?'(?:[^']|'')*'|NULL)$/.test(each));
    return isMasked ? { ...column, default: { oid: -oid, sql } } : column;
  };
  return before.map((entry) =>
    entry.table ? { ...entry, table: { ...entry.table, columns: entry.table.columns.map(replaced) } } : entry,
  );
}

function byKey(entries: readonly Entry[]): Map<string, Entry> {
  return new Map(entries.map((entry) => [entry.key, entry]));
}
