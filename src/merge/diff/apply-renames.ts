/**
 * Renames objects in the first database to the names that they have in the second, and reports their former names. The
 * two can then be compared by name alone, and definitions that mention a renamed object are equal. An object that only
 * the first has is renamed aside if its name is needed.
 *
 * The first database must be in a transaction that will be rolled back.
 */
import type { Client } from 'pg';
import { isMoved, makeSchema, readNamed, renameOne } from './align-names.ts';
import type { Named } from '../scope/named.ts';

export interface RenamedObject extends Pick<Named, 'kind' | 'name' | 'args'> {
  /** The object's schema. Empty if the object is itself a schema. */
  readonly schema: string;
  /** The name of the object that contains this one, such as a column's table. Empty if there is none. */
  readonly whole: string;
  readonly formerSchema: string;
  readonly formerName: string;
}

export interface AppliedRenames {
  readonly renamed: readonly RenamedObject[];
  /**
   * The schemas that the diff created in the first database, so that it could move objects to where the second database
   * has them.
   */
  readonly newSchemas: ReadonlySet<string>;
  /**
   * Replaces the temporary names in `value`, which objects got to free their names for renames, with the original
   * names.
   */
  restore<T>(value: T): T;
}

/** Matches the temporary name that an object gets when another object needs its name. It never needs quoting. */
const ASIDE = /strata_aside_(\d+)_/g;

/**
 * Renames the objects of `before` to their names in `after`. `isCommon` returns true if an ID denotes the same object
 * in both databases.
 */
export async function applyRenames(
  { before, after }: { readonly before: Client; readonly after: Client },
  isCommon: (id: string) => boolean,
): Promise<AppliedRenames> {
  const [was, is] = (await Promise.all([before, after].map(readNamed))) as [Named[], Named[]];
  const later = new Map(is.filter(({ id }) => isCommon(id)).map((object) => [object.id, object]));
  const changed = was.flatMap((object) => {
    const to = later.get(object.id);
    return to === undefined || (to.name === object.name && !isMoved(object, to)) ? [] : [{ object, to }];
  });
  const wanted = new Set(changed.map(({ to }) => placeOf(to)));
  const inTheWay = was.filter((object) => !later.has(object.id) && wanted.has(placeOf(object)));
  const names: string[] = [];
  const setAside = async (object: Named): Promise<Named> => {
    const name = `strata_aside_${names.push(object.name) - 1}_`;
    await renameOne(before, { object, to: name });
    return { ...object, name };
  };
  for (const object of inTheWay) await setAside(object);
  const moving: { readonly object: Named; readonly aside: Named; readonly to: Named }[] = [];
  for (const { object, to } of changed) moving.push({ object, to, aside: await setAside(object) });

  const [placeBefore, placeAfter] = [was, is].map(placesIn) as [PlaceIn, PlaceIn];
  const newSchemas = new Set<string>();
  const renamed: RenamedObject[] = [];
  for (const { object, aside, to } of moving) {
    const { schema, whole } = placeAfter(to);
    if (isMoved(object, to)) {
      if ((await makeSchema(before, schema)).length > 0) newSchemas.add(schema);
      await renameOne(before, { object: aside, to: schema, fromSchema: placeBefore(object).schema });
    }
    if ((await renameOne(before, { object: aside, to: to.name })) === undefined) continue;
    const { kind, name, args } = to;
    const former = { formerSchema: placeBefore(object).schema, formerName: object.name };
    renamed.push({ kind, name, args, schema, whole, ...former });
  }
  const quoted = await quotedWhereNeeded(before, names);
  const restoreText = (text: string): string => {
    const [only, at] = text.matchAll(ASIDE).next().value ?? [];
    return only === text ? names[Number(at)]! : text.replaceAll(ASIDE, (_, index: string) => quoted[Number(index)]!);
  };
  const restore = <T>(value: T): T =>
    names.length === 0
      ? value
      : (JSON.parse(JSON.stringify(value), (_, each: unknown) =>
          typeof each === 'string' ? restoreText(each) : each,
        ) as T);
  return { renamed, newSchemas, restore };
}

/**
 * Returns a key for the object's name within its namespace, which no other object can share. Tables and types share a
 * namespace.
 */
function placeOf({ kind, parent, name, args }: Named): string {
  const space = kind === 'type' ? 'relation' : kind;
  return JSON.stringify([space, parent, name, kind === 'routine' ? args : '']);
}

type PlaceIn = (object: Named) => Pick<RenamedObject, 'schema' | 'whole'>;

function placesIn(all: readonly Named[]): PlaceIn {
  const byId = new Map(all.map((object) => [object.id, object]));
  return ({ parent }) => {
    const of = byId.get(parent);
    if (of === undefined || of.kind === 'schema') return { schema: of?.name ?? '', whole: '' };
    return { schema: byId.get(of.parent)?.name ?? '', whole: of.name };
  };
}

async function quotedWhereNeeded(client: Client, names: readonly string[]): Promise<readonly string[]> {
  if (names.length === 0) return [];
  const text = 'SELECT quote_ident(name) FROM unnest($1::text[]) WITH ORDINALITY AS names (name, place) ORDER BY place';
  return (await client.query<[string]>({ text, values: [names], rowMode: 'array' })).rows.map(([name]) => name);
}
