/** The schema that ours has while a merge's rows come. */
import type { Fact, FactBase, StableId } from '@supabase/pg-delta/core';
import { literal } from '../postgres/sql-text.ts';
import type { Core } from './merge-facts.ts';
import type { SchemaSides } from './merge-schema.ts';
import { NO_VALUE, oldCellOf } from './old-cells.ts';

const JUDGES: ReadonlySet<string> = new Set(['constraint', 'index', 'materializedView']);

/** `merged` while rows come: without what judges them or sums them up, and with that in new columns' old rows which theirs has there. */
export function withoutJudges(
  core: Core,
  ours: FactBase,
  merged: FactBase,
  { baseTables, tables }: SchemaSides,
): FactBase {
  const { encodeId } = core;
  const late = new Set<string>();
  const delay = ({ id }: Fact): void => {
    if (late.has(encodeId(id))) return;
    late.add(encodeId(id));
    for (const child of merged.childrenOf(id)) delay(child);
    for (const { from } of merged.incomingEdges(id)) delay(merged.get(from)!);
  };
  for (const fact of merged.facts()) {
    const isKeyOfNewTable = fact.payload['type'] === 'p' && !ours.has(fact.parent!);
    if (JUDGES.has(fact.id.kind) && !ours.has(fact.id) && !isKeyOfNewTable) delay(fact);
  }
  const facts = merged.facts().flatMap((fact): Fact[] => {
    const { id, payload } = fact;
    const was = ours.get(id);
    if (late.has(encodeId(id))) return was === undefined ? [] : [was];
    if ((id.kind !== 'column' && id.kind !== 'default') || !ours.has(tableOf(id))) return [fact];
    if (id.kind === 'column') {
      const mayWait = payload['identity'] === null && was?.payload['notNull'] !== true;
      const type =
        was !== undefined && isShorter(payload['type'], was.payload['type']) ? was.payload['type']! : payload['type']!;
      return [{ ...fact, payload: { ...payload, type, ...(mayWait ? { notNull: false } : {}) } }];
    }
    if (ours.has({ ...id, kind: 'column' })) return [fact];
    const [before, table] = [baseTables, tables].map((all) =>
      all.find(({ schema, name }) => schema === id.schema && name === id.table),
    );
    const column = table?.columns.find(({ name }) => name === id.name);
    if (column === undefined) return [fact];
    if (column.missing === null) return oldCellOf(before, table!, column) === NO_VALUE ? [] : [fact];
    return [{ ...fact, payload: { expr: `${literal(column.missing)}::${column.type}` } }];
  });
  const edges = [
    ...merged.edges.filter(({ from }) => !late.has(encodeId(from))),
    ...ours.edges.filter(({ from }) => late.has(encodeId(from))),
  ];
  return core.buildFactBase(facts, edges);
}

/** Theirs has shortened its own rows, which are still to come. */
function isShorter(type: unknown, was: unknown): boolean {
  const [length, before] = [type, was].map((each) => {
    const found = /^(?:text|bpchar|character(?: varying)?(?:\((\d+)\))?)$/.exec(String(each));
    return found === null ? NaN : Number(found[1] ?? Infinity);
  });
  return length! < before!;
}

export function tableOf({ schema, table }: { readonly schema: string; readonly table: string }): StableId {
  return { kind: 'table', schema, name: table };
}
