/**
 * The description of a sharded database's schema, which each shard stores for the routers
 * (database/global-transactions.ts). Each DDL statement replaces it. A table stays sharded, reference or unsharded for
 * as long as it exists, even if it is renamed.
 */
import { randomInt } from 'node:crypto';
import type { Client } from 'pg';
import type { Declaration } from '../../api/shards/layout.ts';
import { StrataError } from '../../base/errors.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { bucketExpression } from '../buckets.ts';
import type { KeyType } from '../keys.ts';
import { Rejection } from '../rejection.ts';
import type { Catalog } from './catalog.ts';
import { isUserTable, qualifiedName, ShardedSchema, type TableClass } from './declaration.ts';
import { lookupsOf } from './lookups.ts';

const FORMAT = 1;

/**
 * A description of the home shard's schema: its catalog, and a map from the names of its types and tables to their
 * OIDs.
 */
export interface Described {
  readonly catalog: Catalog;
  readonly oids: Readonly<Record<string, number>> | null;
}

export interface SchemaContent {
  readonly format: number;
  readonly catalog: Catalog;
  readonly declaration: Declaration;
  readonly keyType: KeyType;
}

/** One shard's copy of the schema description that routers use to plan statements. */
export interface StoredSchema extends StoredOids {
  /**
   * The ID of this version of the schema. It is random rather than a counter, because a counter would repeat its values
   * after the branch is restored to an earlier state.
   */
  readonly id: number;
  readonly content: SchemaContent;
}

export interface StoredOids {
  /** For each type or table whose OID differs between this shard and the home shard: both OIDs. */
  readonly oids: readonly (readonly [own: number, home: number])[];
  /**
   * The types whose binary values can contain the OID of a type that is not built in, by this shard's OIDs. `inner` is
   * the type of a range's bounds or of a multirange's ranges. Absent on a shard that has not been upgraded.
   */
  readonly containers?: readonly (readonly [
    type: number,
    kind: 'array' | 'record' | 'range' | 'multirange',
    inner: number | null,
  ])[];
}

/** The arguments of `CALL strata_shards.declare`. */
export interface Declared {
  readonly kind: 'sharded' | 'reference' | 'unsharded' | 'function';
  readonly name: string;
  readonly key?: string | undefined;
}

/** Builds the argument of the SQL function `strata_shards.publish`. `isFirst` is true for `shards init`. */
export function publication(schema: ShardedSchema, { oids }: Described, isFirst = false) {
  const { catalog, keyType } = schema;
  const tables = catalog.relations.filter(isUserTable).map((table) => {
    const tableClass = schema.classOf(table);
    const bucket = tableClass.kind === 'sharded' ? bucketExpression(keyType, quoteName('t', tableClass.key)) : null;
    const lookups = lookupsOf(schema, table, isFirst);
    return { schema: table.schema, name: table.name, class: tableClass.kind, bucket, lookups };
  });
  return { id: randomInt(1, 2 ** 31), content: contentOf(schema), tables, oids: oids ?? {} };
}

export function contentOf({ catalog, declaration, keyType }: ShardedSchema): SchemaContent {
  return { format: FORMAT, catalog, declaration, keyType };
}

export function schemaOf({ format, catalog, declaration, keyType }: SchemaContent): ShardedSchema {
  if (format === FORMAT) return new ShardedSchema(catalog, declaration, keyType);
  throw new StrataError('conflict', `the sharded schema has format ${format}: upgrade this proxy`);
}

/** Reads a shard's stored schema in a session of the superuser. Returns undefined if the database is not sharded. */
export async function readStoredSchema(client: Client): Promise<ShardedSchema | undefined> {
  if ((await client.query(`SELECT WHERE to_regclass('strata_shards.schema') IS NULL`)).rowCount === 1) return undefined;
  const { rows } = await client.query<{ content: string }>('SELECT content::text FROM strata_shards.schema');
  return schemaOf(JSON.parse(rows[0]!.content) as SchemaContent);
}

/**
 * Returns the sharded schema that results from a DDL statement. Throws a Rejection (ST-S015) if existing rows would be
 * on the wrong shards under that schema.
 */
export function nextSchema(before: ShardedSchema, catalog: Catalog, declared?: Declared): ShardedSchema {
  const classes = new Map<number, TableClass>();
  for (const table of before.catalog.relations.filter(isUserTable)) classes.set(table.oid, before.classOf(table));
  const isRedeclared = (table: Catalog['relations'][number]): boolean =>
    declared !== undefined &&
    declared.kind !== 'function' &&
    [table.name, qualifiedName(table)].includes(declared.name);
  const functions = new Set(catalog.routines.map(qualifiedName));
  const declaration = {
    key: before.declaration.key,
    sharded: [] as { table: string; key: string }[],
    reference: [] as string[],
    unsharded: [] as string[],
    functions: before.confirmedNames.filter((name) => functions.has(name)),
  };
  const declare = (table: string, tableClass: TableClass | undefined): void => {
    if (tableClass?.kind === 'sharded') declaration.sharded.push({ table, key: tableClass.key });
    else if (tableClass !== undefined && tableClass.kind !== 'undeclared') declaration[tableClass.kind].push(table);
  };
  const tables = catalog.relations.filter(isUserTable);
  for (const table of tables) {
    if (table.parents.length === 0 && !isRedeclared(table)) declare(qualifiedName(table), classes.get(table.oid));
  }
  if (declared?.kind === 'function') declaration.functions.push(declared.name);
  else if (declared !== undefined)
    declare(declared.name, { kind: declared.kind, key: declared.key ?? declaration.key });
  try {
    const after = new ShardedSchema(catalog, declaration, before.keyType);
    for (const table of declared === undefined ? tables : []) {
      const old = classes.get(table.oid);
      if (old === undefined || old.kind === 'undeclared' || isSameClass(old, after.classOf(table))) continue;
      throw new Rejection('ST-S015', `table ${qualifiedName(table)} would no longer be ${old.kind} as it was declared`);
    }
    return after;
  } catch (error) {
    throw error instanceof StrataError ? new Rejection('ST-S015', error.message) : error;
  }
}

function isSameClass(a: TableClass, b: TableClass): boolean {
  return a.kind === 'sharded' && b.kind === 'sharded' ? a.key === b.key : a.kind === b.kind;
}
