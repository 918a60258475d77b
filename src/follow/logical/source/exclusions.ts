/**
 * Binds exclusions to the source's objects, so that a table stays excluded when it is renamed, moved to another schema,
 * detached from its parent or taken out of its extension. Every name that it was given or has had also stays excluded,
 * because a migration often replaces a table by another one.
 */
import type { Client } from 'pg';
import type { BoundObjects, FollowExclusions } from '../../../api/follow/follower.ts';
import { StrataError } from '../../../base/errors.ts';
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import { list } from '../../../postgres/catalog/query.ts';
import { arrayLiteral } from '../../../postgres/sql-text.ts';
import { exposingViewsQuery, isExcludedSchema, isExcludedTable, isNamedTable, oidsOf, withScope } from './scope.ts';
import { ask } from './sessions.ts';
import { precedes, xminOf } from './visibility.ts';

/**
 * Returns the exclusions with the objects that they cover now. `system` is the server's system identifier. The OIDs of
 * another database, as before a dump and restore, mean nothing here, so only their last names count.
 */
export async function bind(client: Client, given: FollowExclusions, system: string): Promise<FollowExclusions> {
  const [row] = await ask<{ oid: number }>(client, 'SELECT oid FROM pg_database WHERE datname = current_database()');
  const database = `${system} ${row!.oid}`;
  const { schemas = [], tables = [], members = [], views = [], database: before = database } = given.bound ?? {};
  const known = {
    database,
    ...(before === database
      ? { schemas, tables, members, views }
      : { schemas: schemas.map(withoutOid), tables: tables.map(withoutOid), members: [] }),
  };
  const exclusions = { ...given, bound: known };
  const [found] = await ask<Required<Omit<BoundObjects, 'database'>>>(
    client,
    `WITH RECURSIVE schemas AS (SELECT oid, nspname FROM pg_namespace n WHERE ${isExcludedSchema(exclusions)}),
      contained AS (
        SELECT oid FROM pg_class WHERE relnamespace IN (SELECT oid FROM schemas) AND relkind IN ('r', 'p', 'm')
        UNION SELECT c.oid FROM pg_extension e JOIN pg_depend d ON (refclassid, refobjid) = (e.tableoid, e.oid)
          JOIN pg_class c ON (c.tableoid, c.oid) = (classid, objid)
          WHERE extname = ANY (${arrayLiteral(given.extensions)}) AND deptype = 'e' AND relkind IN ('r', 'p', 'm')
      ), held (oid) AS (
        TABLE contained
        UNION SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
          WHERE relkind IN ('r', 'p', 'm') AND ${isExcludedTable(exclusions)}
        UNION SELECT inhrelid FROM held JOIN pg_inherits ON inhparent = held.oid
      ), tables AS (
        SELECT c.oid::int8, nspname AS schema, relname AS name, NOT ${isNamedTable(given)} AND (
            c.oid IN (TABLE contained) OR c.oid IN (SELECT inhrelid FROM pg_inherits WHERE inhparent IN (TABLE held))
          ) AS is_member
        FROM held JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = relnamespace
      ) SELECT ${list('SELECT oid::int8, nspname AS name FROM schemas ORDER BY 1')} AS schemas,
        ${list('SELECT oid, schema, name FROM tables WHERE NOT is_member ORDER BY 1')} AS tables,
        ARRAY(SELECT oid::oid FROM tables WHERE is_member ORDER BY 1) AS members,
        ARRAY(SELECT oid FROM (${exposingViewsQuery(exclusions)}) AS v ORDER BY 1) AS views`,
  );
  const bound = {
    database,
    schemas: withFormerNames(found!.schemas, known.schemas),
    tables: withFormerNames(found!.tables, known.tables),
    members: found!.members,
    views: found!.views,
  };
  return { ...given, bound };
}

/**
 * Binds exclusions that were stored with only their names. A table that a complete branch lacks, although
 * it is older than one of the branch's copies, was excluded under another name.
 */
export async function bindFirst(
  client: Client,
  exclusions: FollowExclusions,
  system: string,
  branch: { readonly summary: { readonly phase: string }; objects(): readonly SchemaObject[] },
): Promise<FollowExclusions> {
  const [named, objects] = [await bind(client, exclusions, system), branch.objects()];
  if (objects.length === 0) return named;
  const { schemas, tables, members, database } = named.bound!;
  const lacksSchema = schemas.length < new Set(exclusions.schemas).size;
  const copied = objects.flatMap(({ table, copy }) => (table && copy ? xminOf(copy.visibility) : []));
  if (branch.summary.phase !== 'following' || copied.length === 0) {
    const isFound = (each: FollowExclusions['tables'][number]) => tables.some((table) => isNamesake(table, each));
    if (!lacksSchema && exclusions.tables.every(isFound)) return named;
    const hint = 'run "strata follow copy" with the present names';
    throw new StrataError('conflict', `an excluded table or schema was renamed or dropped in the source: ${hint}`);
  }
  // The dependency of a row type on its table is written once, when the table is created.
  const present = await ask<{ oid: number; namespace: number; nspname: string; created: string }>(
    client,
    `${withScope(named)} SELECT c.oid, relnamespace AS namespace, nspname, d.xmin::text AS created FROM followed c
       JOIN pg_depend d ON (classid, objid, refobjid) = ('pg_type'::regclass, reltype, c.oid)
     WHERE relkind IN ('r', 'p') AND c.oid <> ALL (${oidsOf(objects.flatMap(({ table }) => table?.oid ?? []))})`,
  );
  const older = present.filter(({ created }) => copied.some((xmin) => precedes(Number(created), xmin)));
  const inUse = new Set(objects.map(({ schema }) => schema));
  const renamed = older.filter(({ nspname }) => lacksSchema && !inUse.has(nspname));
  const bound = {
    ...{ database, tables, members: [...members, ...older.map(({ oid }) => oid)] },
    schemas: [...schemas, ...renamed.map(({ namespace: oid, nspname: name }) => ({ oid, name }))],
  };
  return bind(client, { ...exclusions, bound }, system);
}

interface Bound {
  readonly oid: number;
  readonly schema?: string;
  readonly name: string;
}

export function isNamesake(a: Omit<Bound, 'oid'>, b: Omit<Bound, 'oid'>): boolean {
  return a.schema === b.schema && a.name === b.name;
}

/** Keeps each known name that none of the found objects has. */
function withFormerNames<T extends Bound>(found: readonly T[], known: readonly T[]): T[] {
  return [...found, ...known.filter((each) => !found.some((other) => isNamesake(other, each))).map(withoutOid)];
}

function withoutOid<T extends Bound>(object: T): T {
  return { ...object, oid: 0 };
}
