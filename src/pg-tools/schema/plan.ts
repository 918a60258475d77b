/**
 * Decides how the target's objects become the source's. An object that has changed is dropped and created again,
 * together with everything that depends on it. That is always correct, and a table that is created is also copied.
 * To save those copies, tables and the objects that tables commonly depend on are changed in place where possible.
 */
import { literal, quoteName } from '../../postgres/sql-text.ts';
import type { EnumType, Named } from './catalog.ts';
import { type SchemaObject, relationKey } from './objects.ts';
import { type Alteration, alterTable, type TableContext } from './table-changes.ts';

/** The ways to update the target's schema. If one fails, the next is tried, which drops and recreates more objects. */
export const STRATEGIES = ['alter', 'recreate changed', 'recreate all'] as const;
export type Strategy = (typeof STRATEGIES)[number];

export interface Approach {
  readonly strategy: Strategy;
  /** The OIDs of the tables whose rows in the target are known to be wrong. */
  readonly diverged: ReadonlySet<number>;
  /** The keys of objects to create again, even if they could stay. */
  readonly replaced?: ReadonlySet<string>;
  /** See `TableContext`. */
  readonly hasNamedColumns?: boolean;
}

/**
 * A schema to which objects are moved while they are being renamed. This lets two objects swap names, and lets their
 * old schemas be dropped.
 */
export const PARKING_SCHEMA = 'strata_follow_parking';

export interface SchemaPlan {
  /** The target's objects to remove, each with the SQL for it. */
  readonly drops: ReadonlyMap<string, string>;
  /** The objects that stay, with their changes. */
  readonly kept: ReadonlyMap<string, Alteration>;
}

const UNCHANGED: Alteration = { removals: [], additions: [], restrictions: [] };
const ROUTINES = ['FUNCTION', 'PROCEDURE'];

export function isAltered({ removals, additions, restrictions }: Alteration): boolean {
  return removals.length + additions.length + restrictions.length > 0;
}

export function planSchema(
  existing: readonly SchemaObject[],
  wanted: readonly SchemaObject[],
  { strategy, diverged, replaced, hasNamedColumns = false }: Approach,
  major: number,
): SchemaPlan {
  const [old, next] = [existing, wanted].map((objects) => new Map(objects.map((each) => [each.key, each])));
  const context = { hasNamedColumns, hasNotNullConstraints: major >= 18, missingValue: missingValues(wanted, old!) };
  const kept = new Map<string, Alteration>();
  for (const object of strategy === 'recreate all' ? [] : existing) {
    const other = next!.get(object.key);
    const alteration = other && object.failure === undefined ? alter(object, other, context) : undefined;
    if (alteration === undefined || replaced?.has(object.key)) continue;
    const isSame = !isAltered(alteration) && object.definition === other!.definition;
    if (strategy === 'alter' || isSame) kept.set(object.key, alteration);
  }
  if (strategy !== 'alter') {
    // If a partition's attachment has changed, recreate both the partition and its parent, because Postgres may refuse
    // to detach it.
    const changed = existing.filter(({ kind, key }) => kind === 'TABLE ATTACH' && !kept.has(key));
    for (const key of [...changed.flatMap(({ needs }) => needs), ...[...diverged].map(relationKey)]) {
      if (old!.get(key)?.table) kept.delete(key);
    }
  }
  const isDropped = (key: string): boolean => old!.has(key) && !kept.has(key);
  const mustGo = (object: SchemaObject): boolean =>
    object.needs.some((key) => {
      const alteration = kept.get(key);
      // Altering a table can drop the constraints and columns to which comments and grants refer.
      if (alteration !== undefined) return ['COMMENT', 'ACL'].includes(object.kind) && isAltered(alteration);
      if (!isDropped(key)) return false;
      if (strategy !== 'alter' || placeOf(object) === undefined) return true;
      return old!.get(key)!.kind !== 'SCHEMA' && next!.get(object.key)!.needs.includes(key);
    });
  const attachments = new Map(existing.flatMap((o) => (o.kind === 'TABLE ATTACH' ? [[o.partition, o.key]] : [])));
  /** An index that stays attached cannot be dropped alone. It goes with its parent index. */
  const isBound = ({ parentIndex, partition }: SchemaObject): boolean =>
    parentIndex !== undefined && kept.has(attachments.get(partition) ?? '');
  const dropWhile = (keysToDrop: (object: SchemaObject) => readonly string[]): boolean => {
    const { size } = kept;
    for (const object of existing) for (const key of keysToDrop(object)) kept.delete(key);
    return kept.size < size;
  };
  while (
    dropWhile((object) => (kept.has(object.key) && mustGo(object) ? [object.key] : [])) ||
    dropWhile((o) => (isBound(o) && [o.key, o.parentIndex!].some(isDropped) ? [o.key, o.parentIndex!] : []))
  );
  for (const [key, alteration] of kept) {
    const [from, to] = [placeOf(old!.get(key)!), placeOf(next!.get(key)!)];
    const losesSchema = old!.get(key)!.needs.some((each) => isDropped(each) && old!.get(each)!.kind === 'SCHEMA');
    if (from && to && (from.name !== to.name || losesSchema))
      kept.set(key, moved(old!.get(key)!.kind, from, to, alteration));
  }
  const dropped = existing.filter(({ key }) => isDropped(key));
  // pg_dump lists a default or a check either on its own or within its table, and can switch between the two.
  const isInlined = ({ key, needs }: SchemaObject): boolean =>
    !next!.has(key) &&
    needs.some((each) => kept.has(each) && [old!, next!].every((all) => partsOf(all.get(each)!).includes(key)));
  const undoOf = (o: SchemaObject): string => (o.failure !== undefined || isBound(o) || isInlined(o) ? '' : o.undo);
  return { kept, drops: new Map(dropped.map((object) => [object.key, undoOf(object)])) };
}

/** Returns the keys of a table's rows in pg_attrdef and pg_constraint. */
function partsOf({ table }: SchemaObject): string[] {
  if (table === undefined) return [];
  const defaults = table.columns.flatMap((column) => (column.default ? `2604/${column.default.oid}` : []));
  return [...defaults, ...table.constraints.map(({ oid }) => `2606/${oid}`)];
}

/** Returns the statements that add an enum's new labels, or undefined if a label was renamed. */
export function addedLabels(old: EnumType, next: EnumType): string[] | undefined {
  const isIn = (type: EnumType, { oid, label }: EnumType['labels'][number]): boolean =>
    type.labels.some((each) => each.oid === oid && each.label === label);
  if (!old.labels.every((label) => isIn(next, label))) return undefined;
  return next.labels.flatMap((label, i) => {
    if (isIn(old, label)) return [];
    const [previous, first] = [next.labels[i - 1], old.labels[0]];
    const place = previous ? ` AFTER ${literal(previous.label)}` : first ? ` BEFORE ${literal(first.label)}` : '';
    return [`ALTER TYPE ${old.name} ADD VALUE ${literal(label.label)}${place}`];
  });
}

function placeOf({ table, sequence, enumType }: SchemaObject): Named | undefined {
  return table ?? sequence ?? enumType;
}

function alter(old: SchemaObject, next: SchemaObject, context: TableContext): Alteration | undefined {
  if (old.table && next.table) return alterTable(old.table, next.table, context);
  if (!keepsMembers(old, next)) return undefined;
  if (old.enumType && next.enumType)
    return addedLabels(old.enumType, next.enumType)?.length === 0 ? UNCHANGED : undefined;
  if (old.sequence && next.sequence) {
    const { name, options, isLogged } = next.sequence;
    if (old.sequence.isLogged !== isLogged) return undefined;
    if (old.sequence.options === options) return UNCHANGED;
    return { ...UNCHANGED, additions: [`ALTER SEQUENCE ${name} ${options} RESTART`] };
  }
  // An event trigger that fires in a replica would record the engine's statements, so it is always created last.
  if (old.kind === 'EVENT TRIGGER' && / ENABLE (?:ALWAYS|REPLICA);/.test(old.definition)) return undefined;
  if (old.kind === next.kind && old.definition === next.definition) return UNCHANGED;
  if (!ROUTINES.includes(old.kind) || old.schema !== next.schema || old.name !== next.name) return undefined;
  return { ...UNCHANGED, additions: [next.definition.replace('CREATE ', 'CREATE OR REPLACE ')] };
}

/**
 * Returns false if a label or an attribute of a type has changed, even if the definition is the same again. Labels that
 * were swapped twice had another meaning in between, and an attribute that was dropped and added has lost its values.
 */
function keepsMembers({ memberVersions: before = {} }: SchemaObject, { memberVersions: after }: SchemaObject): boolean {
  return Object.entries(before).every(([member, version]) => after?.[Number(member)] === version);
}

function moved(kind: string, from: Named, to: Named, { removals, additions, restrictions }: Alteration): Alteration {
  const temporary = `strata_follow_${kind.toLowerCase()}_${from.oid}`;
  return {
    removals: [
      ...removals,
      `ALTER ${kind} ${from.name} RENAME TO ${temporary}`,
      `ALTER ${kind} ${quoteName(from.schema, temporary)} SET SCHEMA ${PARKING_SCHEMA}`,
    ],
    additions: [
      `ALTER ${kind} ${PARKING_SCHEMA}.${temporary} SET SCHEMA ${quoteName(to.schema)}`,
      `ALTER ${kind} ${quoteName(to.schema, temporary)} RENAME TO ${quoteName(to.ownName)}`,
      ...additions,
    ],
    restrictions,
  };
}

/**
 * Returns a function that finds the value that existing rows get for a new column (`attmissingval`). A partitioned
 * table stores no such value, so it is taken from a partition that has not been rewritten.
 */
function missingValues(
  wanted: readonly SchemaObject[],
  old: ReadonlyMap<string, SchemaObject>,
): TableContext['missingValue'] {
  const examples = new Map(
    wanted.flatMap(({ key, table }) =>
      table?.hasRows && table.root !== null && old.get(key)?.table?.file === table.file ? [[table.root, table]] : [],
    ),
  );
  return (table, column) => {
    const example = table.root === null ? undefined : examples.get(table.root);
    return (example?.columns.find(({ name }) => name === column.name) ?? column).missing;
  };
}
