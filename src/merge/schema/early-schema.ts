/** Computes the intermediate schema that the target has while a merge writes rows. */
import { isDeepStrictEqual } from 'node:util';
import type { Fact, FactBase, StableId } from '@supabase/pg-delta/core';
import { literal } from '../../postgres/sql-text.ts';
import type { Core } from './merge-facts.ts';
import type { SchemaSides } from './schema-step.ts';
import { NO_VALUE, oldCellOf } from '../core/added-column-values.ts';

const DEFERRED_KINDS: ReadonlySet<string> = new Set(['constraint', 'index', 'materializedView']);

/**
 * Returns the merged schema without its new constraints, indexes and materialized views, which are created after the
 * rows are merged. New columns get a temporary default that gives old rows the same value as in the source.
 */
export function schemaDuringRowMerge(core: Core, ours: FactBase, merged: FactBase, sides: SchemaSides): FactBase {
  const { encodeId } = core;
  const judges = merged.facts().filter((fact) => {
    const isKeyOfNewTable = fact.payload['type'] === 'p' && !ours.has(fact.parent!);
    const isNew = DEFERRED_KINDS.has(fact.id.kind) && !ours.has(fact.id);
    return isNew && !isKeyOfNewTable && !isOldKey(sides, fact) && !isOfNestedDomain(merged, fact);
  });
  const late = withDependents(core, merged, judges);
  const redefined = merged.facts().filter((fact) => isRedefined(ours, merged, fact) && !isOldKey(sides, fact));
  const absent = withDependents(core, merged, [...redefined, ...foreignKeysInTheWay(ours, merged)]);
  const facts = merged.facts().flatMap((fact): Fact[] => {
    const { id, payload } = fact;
    const was = ours.get(id);
    if (absent.has(encodeId(id))) return [];
    if (late.has(encodeId(id))) return was === undefined ? [] : [was];
    if (id.kind === 'table') return [withEarlyIdentity(merged, fact, was, (index) => late.has(encodeId(index)))];
    if (id.kind === 'type' && was !== undefined) return [withLostLabels(fact, was)];
    if (id.kind === 'domain' && was?.payload['notNull'] === false && !isNested(merged, id))
      return [{ ...fact, payload: { ...payload, notNull: false } }];
    if ((id.kind !== 'column' && id.kind !== 'default') || !ours.has(tableOf(id))) return [fact];
    const columnId = { ...id, kind: 'column' } as const;
    const early = ours.has(columnId) ? undefined : earlyDefault(sides, columnId);
    if (id.kind === 'default') return early === undefined ? [fact] : [];
    // If a column changes its type and also becomes an identity column, add the identity only after the rows are
    // merged. pg-delta would add it before the type change, when the old type may not fit the sequence's bounds.
    const isRetypedFirst = was?.payload['identity'] === null && was.payload['type'] !== payload['type'];
    const identity = typeof early === 'string' || isRetypedFirst ? null : payload['identity']!;
    const mayWait = payload['identity'] === null && was?.payload['notNull'] !== true;
    const type =
      was !== undefined && isShorter(payload['type'], was.payload['type']) ? was.payload['type']! : payload['type']!;
    const column = { ...fact, payload: { ...payload, type, identity, ...(mayWait ? { notNull: false } : {}) } };
    if (typeof early !== 'string') return [column];
    return [column, { id: { ...id, kind: 'default' }, parent: id, payload: { expr: early } }];
  });
  const edges = [
    ...merged.edges.filter(({ from }) => !late.has(encodeId(from))),
    ...ours.edges.filter(({ from }) => late.has(encodeId(from))),
  ];
  return core.buildFactBase(
    facts,
    edges.filter(({ from }) => !absent.has(encodeId(from))),
  );
}

/**
 * Returns true for a constraint or index whose definition the merge changes. The target's rows may satisfy the new
 * definition only once the source's rows are merged. Returns false for a replica identity index, which must stay in
 * place because a published table cannot be updated without it.
 */
function isRedefined(ours: FactBase, merged: FactBase, fact: Fact): boolean {
  const { id, parent, payload } = fact;
  if (id.kind !== 'constraint' && id.kind !== 'index') return false;
  const was = ours.get(id);
  if (was === undefined || was.payload['def'] === payload['def'] || isOfNestedDomain(merged, fact)) return false;
  if (merged.get(parent!)?.payload['replicaIdentityIndex'] === id.name) return false;
  return payload['type'] !== 'p' || !merged.facts().some((each) => each.id.kind === 'publication');
}

/**
 * Returns the table with the replica identity to use while rows are merged. A new index cannot be the replica identity
 * yet, because it is created only after the rows are merged.
 */
function withEarlyIdentity(
  merged: FactBase,
  table: Fact,
  was: Fact | undefined,
  isLate: (id: StableId) => boolean,
): Fact {
  const indexNamed = (name: unknown): StableId | undefined =>
    merged
      .childrenOf(table.id)
      .map(({ id }) => id)
      .find((id) => (id.kind === 'index' || id.kind === 'constraint') && id.name === name);
  const index = indexNamed(table.payload['replicaIdentityIndex']);
  if (index === undefined || !isLate(index)) return table;
  const { replicaIdentity = 'd', replicaIdentityIndex = null } = was?.payload ?? {};
  // Use REPLICA IDENTITY FULL while the table has neither its old identity index nor the new one, so that a published
  // table stays writable.
  const isGone = replicaIdentityIndex !== null && indexNamed(replicaIdentityIndex) === undefined;
  const early = isGone
    ? { replicaIdentity: 'f', replicaIdentityIndex: null }
    : { replicaIdentity, replicaIdentityIndex };
  return { ...table, payload: { ...table.payload, ...early } };
}

function isOfNestedDomain(merged: FactBase, { parent }: Fact): boolean {
  return parent?.kind === 'domain' && isNested(merged, parent);
}

/**
 * Returns true if the domain is used inside an array, a composite or a range. Postgres cannot add a constraint to it
 * once a column has such a type.
 */
function isNested(merged: FactBase, domain: StableId): boolean {
  return merged.incomingEdges(domain).some(({ from }) => {
    const { type, baseType = type } = merged.get(from)!.payload;
    if (from.kind === 'type' || from.kind === 'typeAttribute') return true;
    return (
      (typeof baseType === 'string' && baseType.endsWith('[]')) || (from.kind === 'domain' && isNested(merged, from))
    );
  });
}

/**
 * Returns the enum with the labels that the merge removes added back. They must exist while rows are merged, because
 * the target's rows use them until the source's changes are applied.
 */
function withLostLabels(type: Fact, was: Fact): Fact {
  const [labels, before] = [type, was].map(({ payload }) => payload['values'] as string[] | undefined);
  if (!Array.isArray(labels) || !Array.isArray(before) || before.every((label) => labels.includes(label))) return type;
  const lost = before.filter((label) => !labels.includes(label));
  const hasNew = labels.some((label) => !before.includes(label));
  return { ...type, payload: { ...type.payload, values: hasNew ? [...labels, ...lost] : before } };
}

/**
 * Returns the foreign keys to drop while their columns change type. The referencing and the referenced column are
 * altered one after the other, and in between Postgres could not compare their types.
 */
function foreignKeysInTheWay(ours: FactBase, merged: FactBase): Fact[] {
  const familyOf = ({ payload }: Fact): string =>
    (payload['type'] as string)
      .replace(/\(.*\)/, '')
      .replace(/^(?:smallint|bigint)$/, 'integer')
      .replace(/^character varying$/, 'text');
  return merged
    .facts()
    .filter((fact) => fact.id.kind === 'column' && ours.has(fact.id) && familyOf(fact) !== familyOf(ours.get(fact.id)!))
    .flatMap(({ id }) => merged.incomingEdges(id).map(({ from }) => merged.get(from)!))
    .filter(({ id, payload }) => id.kind === 'constraint' && payload['type'] === 'f');
}

/** Returns the encoded IDs of the schema objects in `facts`, of their parts, and of everything that depends on them. */
export function withDependents({ encodeId }: Core, all: FactBase, facts: readonly Fact[]): Set<string> {
  const found = new Set<string>();
  const add = ({ id }: Fact): void => {
    if (found.has(encodeId(id))) return;
    found.add(encodeId(id));
    for (const child of all.childrenOf(id)) add(child);
    for (const { from } of all.incomingEdges(id)) add(all.get(from)!);
  };
  for (const fact of facts) add(fact);
  return found;
}

/**
 * Returns true for the constraint or index that enforces a table's key, if the key has the same columns as in the merge
 * base. The merge needs this index to look up rows. The index's name may have changed, as when a migration copies the
 * table.
 */
function isOldKey({ baseTables, tables }: SchemaSides, { id, parent }: Fact): boolean {
  if (parent?.kind !== 'table' || !('name' in id)) return false;
  const [was, is] = [baseTables, tables].map((all) =>
    all.find(({ schema, name }) => schema === parent.schema && name === parent.name),
  );
  return is?.keyIndex === id.name && isDeepStrictEqual(was?.key?.toSorted(), is.key!.toSorted());
}

/**
 * Folds each column's collation into its type. Otherwise pg-delta recreates a column whose collation changes, and omits
 * the collation in a type change.
 */
export function withCollatedTypes(core: Core, all: FactBase): FactBase {
  const facts = all.facts().map((fact): Fact => {
    const { type, collation } = fact.payload;
    if (fact.id.kind !== 'column' || typeof collation !== 'string') return fact;
    return { ...fact, payload: { ...fact.payload, type: `${type as string} COLLATE ${collation}`, collation: null } };
  });
  return core.buildFactBase(facts, [...all.edges]);
}

/**
 * Makes each new column or type attribute depend on its predecessor, so that they are created in the source's order.
 */
export function withColumnOrder(core: Core, ours: FactBase, early: FactBase): FactBase {
  const placeOf = ({ payload }: Fact): number => Number(payload['_position']);
  // A generated column can precede the columns that it is computed from, so it is exempt from being created in the
  // source's column order.
  const needsLater = (fact: Fact): boolean =>
    early.outgoingEdges(fact.id).some(({ to }) => to.kind === 'column' && placeOf(early.get(to)!) > placeOf(fact));
  const added = early.facts().filter((fact) => placeOf(fact) > 0 && !ours.has(fact.id) && !needsLater(fact));
  const edges = [...Map.groupBy(added, ({ parent }) => core.encodeId(parent!)).values()].flatMap((columns) =>
    columns
      .toSorted((a, b) => placeOf(a) - placeOf(b))
      .flatMap(({ id }, at, all) => (at === 0 ? [] : [{ from: id, to: all[at - 1]!.id, kind: 'depends' } as const])),
  );
  return edges.length === 0 ? early : core.buildFactBase([...early.facts()], [...early.edges, ...edges]);
}

/**
 * Chooses the default with which the merge adds a new column to the target, so that existing rows get the same value as
 * they got in the source. The result is the default as SQL, null for no default, or undefined for the column's final
 * default.
 */
function earlyDefault(
  { baseTables, tables }: SchemaSides,
  id: { readonly schema: string; readonly table: string; readonly name: string },
): string | null | undefined {
  const [before, table] = [baseTables, tables].map((all) =>
    all.find(({ schema, name }) => schema === id.schema && name === id.table),
  );
  const column = table?.columns.find(({ name }) => name === id.name);
  if (column === undefined) return undefined;
  if (column.missing !== null) return `${literal(column.missing)}::${column.type}`;
  if (oldCellOf(before, table!, column) !== NO_VALUE) return undefined;
  // If the column's type may be a domain, use an explicit NULL default, so that existing rows do not get the domain's
  // default.
  return column.default !== null && column.type !== column.bareType ? `NULL::${column.type}` : null;
}

/**
 * Returns true if a text type became shorter. That change must wait until the source's shortened rows have been merged.
 */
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
