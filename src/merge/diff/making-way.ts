/** A name that one side has freed by a drop and given to something else, as when a new column takes the place of an old one: what has it still makes way, until it is dropped too. */
import type { Named } from './named.ts';

/** Where something of the base is to be in all databases. */
export interface Place {
  readonly object: Named;
  readonly name: string;
  /** In which it lies, or its table does. */
  readonly schema: string | undefined;
  /** One of the sides has it no more. */
  readonly isDropped: boolean;
}

/** NAMEDATALEN - 1 */
const NAME_BYTES_MAX = 63;
/** `Named.args` of a constraint with an index, which has its name. */
export const INDEXED = 'indexed';

/**
 * With other names for what is in the way. `taken`: all that there are. `created`: the objects that only a side has. A
 * dropped type makes way for them, because columns need it until they have their new type.
 */
export function makeWay(places: readonly Place[], taken: ReadonlySet<string>, created: readonly Place[]): Place[] {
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

/** As `total_dropped`, or `total_dropped2`. */
export function freeName(name: string, word: string, taken: ReadonlySet<string>): string {
  for (let count = 1; ; count++) {
    const suffix = `_${word}${count === 1 ? '' : count}`;
    const characters = Array.from(name);
    while (Buffer.byteLength(characters.join('') + suffix) > NAME_BYTES_MAX) characters.pop();
    if (!taken.has(characters.join('') + suffix)) return characters.join('') + suffix;
  }
}

/** Each can have one thing. Tables, indexes and types share their names. */
function spotsOf({ object: { kind, parent, args }, name, schema }: Place): string[] {
  const asRelation = JSON.stringify([schema, name]);
  if (kind === 'relation' || kind === 'type') return [asRelation];
  const own = JSON.stringify(kind === 'routine' ? [kind, schema, name, args] : [kind, parent, name]);
  return kind === 'constraint' && args === INDEXED ? [own, asRelation] : [own];
}
