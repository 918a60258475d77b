/**
 * Selects the objects that a merge or a comparison reads, so that its cost depends on the size of the change and not of
 * the schema.
 *
 * A three-way merge leaves a target object unchanged if the base and the source agree on it. The scope therefore starts
 * with the objects that differ between those two (changed-objects.ts). It grows by their related objects in each
 * database (related-objects.ts) until two conditions hold:
 *
 * - An object is in scope in all databases or in none, whether it is matched by OID, by an earlier merge or by name.
 *   Otherwise it would appear to be created or dropped.
 * - Everything that depends on an affected object is in scope, so that the merge can rebuild it. The exception is a
 *   foreign key of the base that the source has not changed, because it did not obstruct the source's statements. A
 *   change to a table that hundreds of others reference therefore does not read those.
 *
 * If the scope is uncertain or very large, the whole schema is read instead.
 */
import type { Client } from 'pg';
import type { ChangedPages } from '../../api/row-comparison.ts';
import { unquoted } from '../../postgres/catalog/unquoted.ts';
import { clearScope, type ObjectAddress, SCOPED_CATALOGS, setScope } from '../core/scope.ts';
import { type Correspondence, idInBase, idInSide } from './counterparts.ts';
import { findChangedObjects } from './changed-objects.ts';
import { readReferencingKeys, readRelated, type RelatedObject, type Root, type Roots } from './related-objects.ts';

export interface ScopeRequest {
  /**
   * The session of the merge base. All sessions must be superuser sessions, in transactions that have not changed any
   * catalog.
   */
  readonly base: Client;
  /**
   * The databases whose scope is computed together with the merge base's. The first is the merge's source, and
   * `changed` lists the pages in which it differs from the base.
   */
  readonly sides: readonly { readonly client: Client; readonly known: Correspondence }[];
  readonly changed: Pick<ChangedPages, 'files' | 'rows'> | string;
  readonly databaseOids: readonly [number, number];
  /**
   * The names of tables that are in scope even if they are unchanged. A name may be qualified, and followed by a
   * column.
   */
  readonly tables: readonly string[];
}

export interface Scope {
  /** Whether the source may have changed the schema. */
  readonly hasCatalogChanges: boolean;
  /**
   * Adds to the merge's scope the objects that `client` has created since the scope was computed. They are found by
   * name: the scope already has objects of those names from the merge's other databases.
   */
  refresh(client: Client): Promise<void>;
}

/** The maximum size of a scope, about 500 tables. With longer lists, restricting a query costs more than it saves. */
const OBJECTS_MAX = 20_000;

const PG_NAMESPACE = 2615;
const PG_STATISTIC_EXT = 3381;
/**
 * The catalogs whose objects a merge with a scope may alter or rebuild. If any other object is affected, such as a
 * publication, the merge reads the whole schema, because rebuilding it may need parts outside the scope.
 */
const MAY_BE_AFFECTED: ReadonlySet<number> = new Set([
  ...Object.values(SCOPED_CATALOGS),
  PG_NAMESPACE,
  PG_STATISTIC_EXT,
]);
/** The letter that stands for each system catalog in an object's ID (`Named.id`). */
const LETTERS = new Map([
  [SCOPED_CATALOGS.pg_class, 'c'],
  [SCOPED_CATALOGS.pg_type, 't'],
  [SCOPED_CATALOGS.pg_proc, 'p'],
  [PG_NAMESPACE, 'n'],
]);

const TABLES = `SELECT tableoid AS catalog, oid FROM pg_class
  WHERE relname = ANY ($1::name[]) AND relkind IN ('r', 'p')`;

/**
 * Finds the schema objects that the merge must read (its scope), and restricts the catalog queries of all its sessions
 * to them (core/scope.ts). Returns undefined if the whole schema must be read.
 */
export async function findScope({
  base,
  sides,
  changed,
  databaseOids,
  tables,
}: ScopeRequest): Promise<Scope | undefined> {
  const clients = [base, ...sides.map(({ client }) => client)];
  clients.forEach(clearScope);
  if (typeof changed === 'string' || databaseOids[0] !== databaseOids[1]) return undefined;
  // Disable JIT. The planner overestimates the cost of the recursive dependency query, and would therefore compile it.
  await Promise.all(clients.map((client) => client.query('SET LOCAL jit = off')));
  const written = await findChangedObjects([base, sides[0]!.client], changed, databaseOids[0]);
  if (written === undefined) return undefined;

  const roots = new GrowingRoots(clients.length);
  for (const [at, client] of clients.entries()) {
    for (const object of written.objects[at] ?? []) roots.addObject(at, { ...object, isAffected: true });
    if (tables.length === 0) continue;
    const { rows } = await client.query<ObjectAddress>(TABLES, [tables.flatMap(tableNamesIn)]);
    for (const object of rows) roots.addObject(at, { ...object, isAffected: false });
  }
  const toSides = sides.map(
    ({ known }) =>
      (id: string) =>
        idInSide(known, id),
  );
  const toBase = sides.map(({ known }) => idInBase(known));
  let related: RelatedObject[][];
  do {
    related = await Promise.all(clients.map((client, at) => readRelated(client, roots.of(at), OBJECTS_MAX)));
    if (related.some((objects) => objects.length === OBJECTS_MAX)) return undefined;
    if (related.flat().some(({ catalog, isAffected }) => isAffected && !MAY_BE_AFFECTED.has(catalog))) return undefined;
    for (const [at, objects] of related.entries()) {
      for (const object of objects.filter(({ name }) => name !== null)) {
        roots.addName(object);
        if (at > 0) roots.addObject(0, translated(object, toBase[at - 1]!));
        else for (const [side, toSide] of toSides.entries()) roots.addObject(side + 1, translated(object, toSide));
      }
    }
    const [keysOfBase, ...keysOfSides] = await Promise.all(
      clients.map((client, at) => readReferencingKeys(client, related[at]!)),
    );
    const oldKeys = new Set<string | null>(keysOfBase!.map((oid) => `k/${oid}`));
    for (const [side, keys] of keysOfSides.entries()) {
      for (const oid of keys.filter((oid) => !oldKeys.has(toBase[side]!(`k/${oid}`))))
        roots.addObject(side + 1, { catalog: SCOPED_CATALOGS.pg_constraint, oid, isAffected: false });
    }
  } while (roots.takeGrowth());

  for (const [at, client] of clients.entries()) setScope(client, related[at]!, written.catalogs);
  const names = new Map(Array.from(roots.of(0).names.keys(), (name) => [name, false]));
  return {
    hasCatalogChanges: written.hasCatalogChanges,
    refresh: async (client) => {
      const at = clients.indexOf(client);
      const objects = related[at]!.map((object) => ({ ...object, isAffected: false }));
      related[at] = await readRelated(client, { ...roots.of(at), objects, names });
      setScope(client, related[at], written.catalogs);
    },
  };
}

/**
 * Returns every run of dot-separated parts of `given`, as candidates for a table's name. `given` may include a schema
 * or a column, and the table's name may itself contain dots.
 */
function tableNamesIn(given: string): string[] {
  return [given, unquoted(given)].flatMap((text) => {
    const parts = text.split('.');
    return parts.flatMap((_, start) =>
      parts.slice(start).map((_, count) => parts.slice(start, start + count + 1).join('.')),
    );
  });
}

function translated({ catalog, oid, isAffected }: Root, translate: (id: string) => string | null): Root | undefined {
  const id = translate(`${LETTERS.get(catalog)}/${oid}`);
  return id === null ? undefined : { catalog, oid: Number(id.split('/')[1]), isAffected };
}

/**
 * The objects from which the search for a merge's scope starts in each database. Starting points given by name apply to
 * all databases.
 */
class GrowingRoots {
  readonly #objects: readonly Map<string, Root>[];
  readonly #names = new Map<string, boolean>();
  readonly #schemas = new Set<string>();
  #hasGrown = false;

  constructor(databaseCount: number) {
    this.#objects = Array.from({ length: databaseCount }, () => new Map());
  }

  of(database: number): Roots {
    return { objects: [...this.#objects[database]!.values()], names: this.#names, schemas: this.#schemas };
  }

  addObject(database: number, root: Root | undefined): void {
    if (root === undefined) return;
    const [objects, key] = [this.#objects[database]!, `${root.catalog}/${root.oid}`];
    if (this.#grows(objects.get(key)?.isAffected, root.isAffected)) objects.set(key, root);
  }

  addName({ name, schema, isAffected }: RelatedObject): void {
    // Do not match TOAST relations by name: their names contain OIDs, which the branches assign independently.
    if (schema === 'pg_toast') return;
    if (this.#grows(this.#names.get(name!), isAffected)) this.#names.set(name!, isAffected);
    this.#hasGrown ||= !this.#schemas.has(schema!);
    this.#schemas.add(schema!);
  }

  /**
   * Returns true if any object, name or schema was added to the starting points of the scope search since the last
   * call.
   */
  takeGrowth(): boolean {
    const hasGrown = this.#hasGrown;
    this.#hasGrown = false;
    return hasGrown;
  }

  #grows(wasAffected: boolean | undefined, isAffected: boolean): boolean {
    const grows = wasAffected === undefined || (isAffected && !wasAffected);
    this.#hasGrown ||= grows;
    return grows;
  }
}
