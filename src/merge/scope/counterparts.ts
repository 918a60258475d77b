/**
 * Determines which objects of two databases correspond. If one database descends from the other, equal OIDs identify
 * the same object. That does not hold after a merge: an object that the merge created has different OIDs in the source
 * and the target, and unrelated objects can share an OID by chance.
 *
 * Each merge therefore records a mapping from the source's objects to the target's. The merged state of the source is
 * the next merge's base, so that merge uses the mapping to match its base with the target.
 */
import type { Counterparts } from '../../api/row-comparison.ts';
import type { Named } from './named.ts';

/**
 * A merge records which target object corresponds to each source object. This special key marks such a mapping as
 * complete: an unlisted object has no counterpart, unless `SAME_UP_TO` covers it. For example, an object of an older
 * merge base is unlisted if it was dropped before the recording merge.
 *
 * In a mapping without this key, an unlisted object has the same ID on both sides.
 */
const ALL_OTHERS = '*';
/**
 * A merge records which target object corresponds to each source object. If the merge read only part of the schema, it
 * lists only that part, and stores an OID limit under this special key. An unlisted object with an OID up to that limit
 * has the same ID in the source and the target.
 */
const SAME_UP_TO = '<=';

/**
 * Says how to match the merge base's schema objects with those of another database:
 *
 * - A list: apply these object mappings, which the merges between the two databases recorded.
 * - `past`: match by OID, because the database descends from the base.
 * - Undefined: match by name.
 */
export type Correspondence = readonly Counterparts[] | 'past' | undefined;

/**
 * Matches the schema objects of two databases, and maps each object of `first` to its counterpart in `second`. `known`
 * says which IDs correspond. An object without a known counterpart, or one that was recreated, is matched by name.
 * `first` must list containers before the objects in them.
 */
export function pairNamed(
  first: readonly Named[],
  second: readonly Named[],
  known: Correspondence,
): ReadonlyMap<Named, Named> {
  const [firstById, secondById] = [first, second].map((all) => new Map(all.map((object) => [object.id, object])));
  const byNumber = ({ id, kind }: Named): Named | undefined => {
    const otherId = idInSide(known, id);
    const other = otherId === null ? undefined : secondById!.get(otherId);
    return other?.kind === kind ? other : undefined;
  };
  const placeOf = (parent: string | undefined, { kind, name, args }: Named): string =>
    JSON.stringify([parent, kind, name, args]);
  const taken = new Set(first.map(byNumber));
  const others = second.filter((object) => !taken.has(object));
  const byPlace = new Map(others.map((each) => [placeOf(secondById!.has(each.parent) ? each.parent : '', each), each]));
  const found = new Map<Named, Named>();
  for (const object of first) {
    const parent = firstById!.get(object.parent);
    const otherParent = parent === undefined ? '' : found.get(parent)?.id;
    const numbered = byNumber(object);
    // Reject a match by OID or attribute number if the two objects are in different containers, because a part such as
    // a column cannot move to another table. An object that is directly in a schema is exempt, because it can move to
    // another schema.
    const isInOther = parent !== undefined && parent.kind !== 'schema' && numbered?.parent !== otherParent;
    const other = (isInOther ? undefined : numbered) ?? byPlace.get(placeOf(otherParent, object));
    if (other !== undefined) found.set(object, other);
  }
  return found;
}

/**
 * Computes the mapping from the source's objects to the target's at the end of a merge, when corresponding objects have
 * the same name.
 */
export function counterpartsOf(theirs: readonly Named[], ours: readonly Named[]): Counterparts {
  const found = pairNamed(theirs, ours, undefined);
  const ids = theirs.map((object) => [object.id, found.get(object)?.id ?? null] as const);
  return Object.fromEntries([...ids, [ALL_OTHERS, null]]);
}

/**
 * Completes the mapping from source objects to target objects for a merge that read only part of the schema (its
 * scope). The source has not changed any object outside the scope since the merge base, so such an object keeps its
 * earlier counterpart in the target. `base` has the merge base's objects in scope, and its highest OID.
 */
export function withUnchanged(
  inScope: Counterparts,
  base: { readonly objects: readonly Named[]; readonly oidMax: number },
  inOurs: NonNullable<Correspondence>,
): Counterparts {
  const merges = inOurs === 'past' ? [] : inOurs;
  return {
    ...Object.fromEntries(merges.flatMap(Object.keys).map((id) => [id, idInSide(merges, id)])),
    ...Object.fromEntries(base.objects.map(({ id }) => [id, null])),
    ...inScope,
    [SAME_UP_TO]: String(Math.min(base.oidMax, ...merges.map(sameUpTo))),
  };
}

/**
 * Maps an object's ID in the merge base to its ID in the source or the target. `known` says how that side's objects
 * correspond to the base's. Returns null if the object has no known counterpart on that side.
 */
export function idInSide(known: Correspondence, id: string): string | null {
  return known === undefined ? null : known === 'past' ? id : known.reduce(counterpartOf, id);
}

/**
 * Returns a function that maps an object's ID in the other database to its ID in the base, or to null. This is the
 * inverse of `idInSide`.
 */
export function idInBase(known: Correspondence): (id: string) => string | null {
  const listed = typeof known === 'object' ? known.flatMap(Object.keys) : [];
  const inverse = new Map(listed.map((id) => [idInSide(known, id), id]));
  return (id) => inverse.get(id) ?? (idInSide(known, id) === id ? id : null);
}

function counterpartOf(id: string | null, known: Counterparts): string | null {
  if (id === null) return null;
  if (id in known) return known[id]!;
  if (!(ALL_OTHERS in known)) return id;
  // The recorded object mapping does not list this ID. The object then has the same ID on both sides if its OID is
  // within the mapping's limit (`SAME_UP_TO`). The exception is a column of a listed table: it has no counterpart,
  // because a table is always listed with all its columns.
  const [catalog, oid] = id.split('/');
  return Number(oid) <= sameUpTo(known) && !(`${catalog}/${oid}` in known) ? id : null;
}

function sameUpTo(known: Counterparts): number {
  return ALL_OTHERS in known ? Number(known[SAME_UP_TO] ?? 0) : Infinity;
}
