/**
 * Resolves name collisions that arise when one side of a merge dropped an object and reused its name, as when a new
 * column replaces an old one. The old object gets a temporary name until the merge drops it.
 */
import type { Named } from '../scope/named.ts';

/**
 * The final name and schema of an object from the merge base. The merge renames the object to this in the base, the
 * source and the target.
 */
export interface Place {
  readonly object: Named;
  readonly name: string;
  /** The SQL schema that contains the object. For a part of a table, this is the table's schema. */
  readonly schema: string | undefined;
  /** True if the merge's source or target has dropped the object. */
  readonly isDropped: boolean;
}

/** The maximum length of an identifier: NAMEDATALEN - 1. */
const NAME_BYTES_MAX = 63;
/**
 * The value of `Named.args` that marks a constraint backed by an index. The index has the same name as the constraint.
 */
export const INDEXED = 'indexed';

/**
 * Gives a temporary name to each dropped object whose name another object needs. Returns `places` with those temporary
 * names. `taken` has all existing names.
 *
 * `created` has the objects that only one side of the merge has. If one of them needs the name of a dropped type, that
 * type gets a temporary name too. The type cannot simply be dropped first, because columns use it until they get their
 * new type.
 */
export function resolveNameCollisions(
  places: readonly Place[],
  taken: ReadonlySet<string>,
  created: readonly Place[],
): Place[] {
  const rivals = Map.groupBy(
    places.flatMap((place) => spotsOf(place).map((spot) => ({ spot, place }))),
    ({ spot }) => spot,
  );
  const used = new Set(taken);
  const wanted = new Set(created.flatMap(spotsOf));
  return places.map((place) => {
    const isWanted = (spot: string): boolean =>
      rivals.get(spot)!.length > 1 || (place.object.kind === 'type' && wanted.has(spot));
    const isInTheWay = place.isDropped && spotsOf(place).some(isWanted);
    if (!isInTheWay) return place;
    const name = freeName(place.name, 'dropped', used);
    used.add(name);
    return { ...place, name };
  });
}

/**
 * Returns `name` with the suffix `word`, plus a number if that name is in `taken`: for example, `total_dropped` or
 * `total_dropped2`.
 */
export function freeName(name: string, word: string, taken: ReadonlySet<string>): string {
  for (let count = 1; ; count++) {
    const suffix = `_${word}${count === 1 ? '' : count}`;
    const characters = Array.from(name);
    while (Buffer.byteLength(characters.join('') + suffix) > NAME_BYTES_MAX) characters.pop();
    if (!taken.has(characters.join('') + suffix)) return characters.join('') + suffix;
  }
}

/**
 * Returns the names that an object occupies, each qualified by its namespace. Tables, indexes and types share a
 * namespace.
 */
function spotsOf({ object: { kind, parent, args }, name, schema }: Place): string[] {
  const asRelation = JSON.stringify([schema, name]);
  if (kind === 'relation' || kind === 'type') return [asRelation];
  const own = JSON.stringify(kind === 'routine' ? [kind, schema, name, args] : [kind, parent, name]);
  return kind === 'constraint' && args === INDEXED ? [own, asRelation] : [own];
}
