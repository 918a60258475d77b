/** Limits the schema changes of a revert of some tables to bringing back those of them that were dropped. */
import type { Fact, FactBase, StableId } from '@supabase/pg-delta/core';
import { StrataError } from '../../base/errors.ts';
import type { Table } from '../core/tables.ts';
import { type Core, type Sides, subjectOf } from './merge-facts.ts';

type Name = Pick<Table, 'schema' | 'name'>;

export interface RestoredTables {
  /** The schema to merge in place of the source's: that of the base, plus the tables and the objects around them. */
  readonly theirs: FactBase;
  readonly restored: readonly StableId[];
  readonly notes: readonly string[];
}

const NOT_RESTORED = 'is not restored, because it needs a dropped table or column that is not selected';

/**
 * Selects the dropped ones among `tables` and their partitions, the dropped objects that depend on them, and what all
 * of those need. Throws if a table would return without one of its own parts, such as a policy.
 */
export function restoredTables(core: Core, { base, theirs, ours }: Sides, tables: readonly Name[]): RestoredTables {
  const dropped = theirs.facts().filter(({ id }) => !base.has(id));
  const amongDropped = (ids: readonly StableId[]): Fact[] =>
    ids.flatMap((id) => (base.has(id) ? [] : (theirs.get(id) ?? [])));
  const needs = (fact: Fact): Fact[] =>
    amongDropped([...wholesOf(fact), ...theirs.outgoingEdges(fact.id).map(({ to }) => to)]);
  const links = dropped.flatMap((fact) => needs(fact).map((needed) => ({ fact, needed })));
  const byNeeded = Map.groupBy(links, ({ needed }) => needed);
  const dependents = (fact: Fact): Fact[] => byNeeded.get(fact)?.map((link) => link.fact) ?? [];
  // The objects in a schema are its children too, but only its privileges and its comment are parts of it.
  const parts = (fact: Fact): Fact[] =>
    theirs.childrenOf(fact.id).filter(({ id }) => fact.id.kind !== 'schema' || 'target' in id);
  const isSelected = ({ id, payload }: Fact): boolean => {
    if (id.kind !== 'table') return false;
    if (payload['partitionBound'] === null) return tables.some((t) => t.schema === id.schema && t.name === id.name);
    const parent = theirs.get({ kind: 'table', ...(payload['parentTable'] as Name) });
    return parent !== undefined && isSelected(parent);
  };

  const selected = dropped.filter((fact) => isSelected(fact) && !ours.has(fact.id));
  const unselected = dropped.filter((fact) =>
    fact.id.kind === 'table' ? !isSelected(fact) : fact.id.kind === 'column' && base.has(fact.parent!),
  );
  const needed = closure(closure(selected, parts), needs);
  const lacking = unselected.find((fact) => needed.has(fact));
  if (lacking !== undefined) {
    const next = lacking.id.kind === 'table' ? 'select it too' : 'omit --table (tables)';
    throw new StrataError('conflict', `the selected tables need ${describe(lacking)}, which was dropped too: ${next}`);
  }
  const blocked = closure(unselected, dependents);
  const around = [...closure(selected, dependents)];
  const possible = (facts: readonly Fact[]): Fact[] => facts.filter((fact) => !blocked.has(fact));
  const restored = closure(possible(around), (fact) => possible([...needs(fact), ...parts(fact)]));
  // A role is created only if a statement names it.
  const facts = dropped.filter((fact) => restored.has(fact) || fact.id.kind === 'role');
  const edges = [...restored].flatMap(({ id }) => theirs.outgoingEdges(id));
  const leftOut = around.filter(
    (fact) => blocked.has(fact) && !wholesOf(fact).some((id) => blocked.has(theirs.get(id)!)),
  );
  return {
    theirs: core.buildFactBase([...base.facts(), ...facts], [...base.edges, ...edges]),
    restored: Array.from(restored, ({ id }) => id),
    notes: leftOut.map((fact) => `${describe(fact)} ${NOT_RESTORED}`),
  };
}

/** Returns the objects that an object belongs to, including a parent table and the column that owns a sequence. */
function wholesOf({ parent, payload }: Fact): StableId[] {
  const table = payload['parentTable'] as Name | null | undefined;
  const owner = payload['ownedBy'] as Readonly<Record<'schema' | 'table' | 'column', string>> | null | undefined;
  const wholes: StableId[] = parent === undefined ? [] : [parent];
  if (table) wholes.push({ kind: 'table', ...table });
  if (owner) wholes.push({ kind: 'column', schema: owner.schema, table: owner.table, name: owner.column });
  return wholes;
}

function closure(start: Iterable<Fact>, next: (fact: Fact) => readonly Fact[]): Set<Fact> {
  const found = new Set(start);
  for (const fact of found) for (const each of next(fact)) found.add(each);
  return found;
}

function describe({ id }: Fact): string {
  const { schema, table, column } = subjectOf(id);
  return `${id.kind} ${[schema, table, column].filter(Boolean).join('.')}`;
}
