/**
 * Applies a user's declaration of shard keys, and of which tables are sharded, reference or unsharded, to a database's
 * catalog.
 */
import type { Declaration } from '../../api/shards/layout.ts';
import { StrataError } from '../../base/errors.ts';
import { KEY_TYPES, type KeyType } from '../keys.ts';
import type { Catalog, Relation, RoleRelation, Routine } from './catalog.ts';

export type TableClass =
  | { readonly kind: 'sharded'; readonly key: string }
  | { readonly kind: 'reference' | 'unsharded' | 'undeclared' };

export function qualifiedName({ schema, name }: Relation | Routine): string {
  return `${schema}.${name}`;
}

/** Returns true for a table with user data, which must be classified as sharded, reference or unsharded. */
export function isUserTable({ kind, isSystem }: Relation): boolean {
  return !isSystem && (kind === 'r' || kind === 'p');
}

/** Thrown if several schemas have a relation of the given name, and the search path is not known. */
export class AmbiguousName extends Error {}

export class ShardedSchema {
  readonly catalog: Catalog;
  readonly declaration: Declaration;
  readonly keyType: KeyType;
  readonly #relations: ReadonlyMap<number, Relation>;
  readonly #routines: ReadonlyMap<number, Routine>;
  readonly #relationsByName: ReadonlyMap<string, Relation[]>;
  readonly #routinesByName: ReadonlyMap<string, Routine[]>;
  readonly #children = new Map<number, Relation[]>();
  /** Maps a table's OID to the tables that a write to it changes through foreign keys. */
  readonly #cascades = new Map<number, Relation[]>();
  readonly #declared = new Map<number, TableClass>();
  readonly #confirmed = new Set<number>();
  #searchPath: readonly string[] | undefined;

  /** `keyType` is the existing shard key type, if the branch is already sharded. */
  constructor(catalog: Catalog, declaration: Declaration, keyType?: KeyType) {
    this.catalog = catalog;
    this.declaration = declaration;
    this.#searchPath = catalog.searchPath;
    this.#relations = new Map(catalog.relations.map((relation) => [relation.oid, relation]));
    this.#routines = new Map(catalog.routines.map((routine) => [routine.oid, routine]));
    this.#relationsByName = Map.groupBy(catalog.relations, ({ name }) => name);
    this.#routinesByName = Map.groupBy(catalog.routines, ({ name }) => name);
    for (const relation of catalog.relations) {
      for (const parent of relation.parents) append(this.#children, parent, relation);
      for (const { target, cascades } of relation.foreignKeys) if (cascades) append(this.#cascades, target, relation);
    }
    for (const { table, key } of declaration.sharded) this.#declare(table, { kind: 'sharded', key });
    for (const table of declaration.reference) this.#declare(table, { kind: 'reference' });
    for (const table of declaration.unsharded) this.#declare(table, { kind: 'unsharded' });
    for (const name of declaration.functions) {
      for (const { oid } of this.#named(catalog.routines, name, 'function')) this.#confirmed.add(oid);
    }
    this.keyType = this.#checkKeys(keyType);
  }

  relation(oid: number): Relation {
    return this.#relations.get(oid)!;
  }

  routine(oid: number): Routine {
    return this.#routines.get(oid)!;
  }

  findRelation(schema: string | undefined, name: string): Relation | undefined {
    const candidates = this.#visible(this.#relationsByName.get(name), schema);
    if (candidates.length > 1 && this.#searchPath === undefined) throw new AmbiguousName(name);
    return candidates[0];
  }

  /** Runs the synchronous function `work`, and resolves names with a session's search path if one is given. */
  under<T>(searchPath: readonly string[] | undefined, work: () => T): T {
    this.#searchPath = searchPath ?? this.catalog.searchPath;
    try {
      return work();
    } finally {
      this.#searchPath = this.catalog.searchPath;
    }
  }

  /** The relation as the session's role sees it. Empty unless the catalog has a role. */
  forRole(relation: Relation): RoleRelation {
    return this.catalog.role?.relations[qualifiedName(relation)] ?? {};
  }

  get confirmedNames(): string[] {
    return [...new Set(Array.from(this.#confirmed, (oid) => qualifiedName(this.routine(oid))))];
  }

  /**
   * Returns all functions with this name. The planner cannot choose among overloads, because it does not know the
   * argument types.
   */
  findRoutines(schema: string | undefined, name: string): Routine[] {
    return this.#visible(this.#routinesByName.get(name), schema);
  }

  /**
   * A partition or child table is sharded, reference or unsharded as its parent is. Relations other than tables are
   * unsharded.
   */
  classOf(relation: Relation): TableClass {
    const [parent] = relation.parents;
    if (parent !== undefined) return this.classOf(this.relation(parent));
    if (!isUserTable(relation)) return { kind: 'unsharded' };
    const hasKey = relation.columns.some(({ name }) => name === this.declaration.key);
    return (
      this.#declared.get(relation.oid) ??
      (hasKey ? { kind: 'sharded', key: this.declaration.key } : { kind: 'undeclared' })
    );
  }

  /** The table with its partitions and child tables. */
  withDescendants(table: Relation): Relation[] {
    return reachable(table, [this.#children]);
  }

  /** The tables that a write to this table can change. */
  changedWith(table: Relation): Relation[] {
    return reachable(table, [this.#children, this.#cascades]);
  }

  needsConfirmation(routine: Routine): boolean {
    return isOpaque(routine) && !this.#confirmed.has(routine.oid);
  }

  #visible<T extends Relation | Routine>(candidates: readonly T[] = [], schema: string | undefined): T[] {
    const path = schema === undefined ? this.#searchPath : [schema];
    if (path === undefined) return [...candidates];
    return path.flatMap((each) => candidates.filter((candidate) => candidate.schema === each));
  }

  #named<T extends Relation | Routine>(objects: readonly T[], name: string, what: string): T[] {
    const qualified = objects.filter((object) => qualifiedName(object) === name);
    const found = qualified.length > 0 ? qualified : objects.filter((object) => object.name === name);
    if (found.length === 0) throw invalid(`${what} "${name}" does not exist; names are case-sensitive`);
    const candidates = [...new Set(found.map(qualifiedName))];
    if (candidates.length > 1) throw invalid(`${what} "${name}" is ambiguous: use ${candidates.join(' or ')}`);
    return found;
  }

  #declare(name: string, tableClass: TableClass): void {
    const table = this.#named(this.catalog.relations.filter(isUserTable), name, 'table')[0]!;
    if (table.parents.length > 0) {
      throw invalid(
        `table "${name}" is part of ${qualifiedName(this.relation(table.parents[0]!))}: declare that table`,
      );
    }
    if (this.#declared.has(table.oid)) throw invalid(`table "${name}" is declared twice: give it one class`);
    this.#declared.set(table.oid, tableClass);
  }

  #checkKeys(known: KeyType | undefined): KeyType {
    let first = known && { name: 'the key of the branch', type: known };
    for (const table of this.catalog.relations) {
      const tableClass = this.classOf(table);
      const classes = table.parents.map((parent) => JSON.stringify(this.classOf(this.relation(parent))));
      if (new Set(classes).size > 1) {
        throw invalid(`the parents of table ${qualifiedName(table)} have different classes: give them the same class`);
      }
      if (tableClass.kind !== 'sharded') continue;
      const name = `${qualifiedName(table)}.${tableClass.key}`;
      const column = table.columns.find((each) => each.name === tableClass.key);
      if (column === undefined) throw invalid(`column ${name} does not exist; names are case-sensitive`);
      const type = KEY_TYPES.get(column.builtInType ?? '');
      if (type === undefined || column.isGenerated) {
        throw invalid(
          `column ${name} (${column.type}) cannot be a shard key: use a plain column of an integer type, of uuid, or ` +
            'of text or varchar with a deterministic collation',
        );
      }
      first ??= { name, type };
      if (type !== first.type) {
        throw invalid(`shard key ${name} is ${type}, but ${first.name} is ${first.type}: give all keys the same type`);
      }
    }
    if (first === undefined) throw invalid(`no table has a column "${this.declaration.key}"; names are case-sensitive`);
    return first.type;
  }
}

/**
 * Returns true for a user function that may access tables. Functions declared IMMUTABLE are assumed to access none, as
 * Postgres requires of them.
 */
export function isOpaque({ isSystem, volatility }: Routine): boolean {
  return !isSystem && volatility !== 'i';
}

function reachable(start: Relation, graphs: readonly ReadonlyMap<number, Relation[]>[]): Relation[] {
  const found = new Set([start]);
  for (const { oid } of found) for (const next of graphs.flatMap((graph) => graph.get(oid) ?? [])) found.add(next);
  return [...found];
}

function append(graph: Map<number, Relation[]>, oid: number, relation: Relation): void {
  if (!graph.has(oid)) graph.set(oid, []);
  graph.get(oid)!.push(relation);
}

function invalid(message: string): StrataError {
  return new StrataError('bad-request', message);
}
