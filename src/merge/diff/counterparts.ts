/**
 * Which objects of two databases are the same. Where one is the other's past, their numbers say it. What a merge has made has other numbers than in its source, and what both have made
 * may have the same by chance: so each merge leaves word of what is what, for the next one, which begins at the state that it took.
 */
import type { Counterparts } from '../../api/row-comparison.ts';
import type { Named } from './named.ts';

/** A base may be older than the state that a merge took, and have what was dropped by then. Earlier releases left out what has the same number on both sides. */
const ALL_OTHERS = '*';
/** A merge lists only the objects in its scope. Up to this OID, the others have the same ID on both sides. */
const SAME_UP_TO = '<=';

/** How the objects of the base are found in another database: by each merge on the way, or `past` where one is the other's past; undefined: by name. */
export type Correspondence = readonly Counterparts[] | 'past' | undefined;

/**
 * To each of the first, what it is in the second. What is not known, or was made anew since, goes by its name.
 * Whatever is a part of something comes after it.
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
    // Only what lies in a schema can move.
    const isInOther = parent !== undefined && parent.kind !== 'schema' && numbered?.parent !== otherParent;
    const other = (isInOther ? undefined : numbered) ?? byPlace.get(placeOf(otherParent, object));
    if (other !== undefined) found.set(object, other);
  }
  return found;
}

/** At the end of a merge, when what is the same has the same name. */
export function counterpartsOf(theirs: readonly Named[], ours: readonly Named[]): Counterparts {
  const found = pairNamed(theirs, ours, undefined);
  const ids = theirs.map((object) => [object.id, found.get(object)?.id ?? null] as const);
  return Object.fromEntries([...ids, [ALL_OTHERS, null]]);
}

/**
 * Completes the counterparts of a merge that had a scope. The source's other objects are those of the base, so they
 * keep the counterparts that they had. `base`: its objects in scope, and its highest OID.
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

/** The ID that an object of the base has in the other database. Null if it is unknown. */
export function idInSide(known: Correspondence, id: string): string | null {
  return known === undefined ? null : known === 'past' ? id : known.reduce(counterpartOf, id);
}

/** The inverse of `idInSide`. */
export function idInBase(known: Correspondence): (id: string) => string | null {
  const listed = typeof known === 'object' ? known.flatMap(Object.keys) : [];
  const inverse = new Map(listed.map((id) => [idInSide(known, id), id]));
  return (id) => inverse.get(id) ?? (idInSide(known, id) === id ? id : null);
}

function counterpartOf(id: string | null, known: Counterparts): string | null {
  if (id === null) return null;
  if (id in known) return known[id]!;
  if (!(ALL_OTHERS in known)) return id;
  // The columns of a listed table are listed too.
  const [catalog, oid] = id.split('/');
  return Number(oid) <= sameUpTo(known) && !(`${catalog}/${oid}` in known) ? id : null;
}

function sameUpTo(known: Counterparts): number {
  return ALL_OTHERS in known ? Number(known[SAME_UP_TO] ?? 0) : Infinity;
}
