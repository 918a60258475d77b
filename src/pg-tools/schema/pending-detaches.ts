/**
 * Once `DETACH PARTITION CONCURRENTLY` has begun, the parent no longer has the partition's rows, but pg_dump still
 * attaches it. A copy cannot have that intermediate state, so it gets the table as if the detach were finished.
 */
import { quoteName } from '../../postgres/sql-text.ts';
import type { SchemaCatalog, Table } from './catalog.ts';

export interface FinishedDetaches {
  readonly catalog: SchemaCatalog;
  /** The quoted names of the tables and indexes that must not be attached. */
  readonly detached: ReadonlySet<string>;
}

export function finishDetaches(catalog: SchemaCatalog): FinishedDetaches {
  const oids = new Set(catalog.detaching.map(({ oid }) => oid));
  const { gone = [], kept = [] } = Object.groupBy(catalog.attachedIndexes, ({ table }) =>
    oids.has(table) ? 'gone' : 'kept',
  );
  const tables = catalog.tables.map((table) => (oids.has(table.oid) ? withoutParent(table) : table));
  const detached = new Set([
    ...catalog.detaching.map(({ schema, ownName }) => quoteName(schema, ownName)),
    ...gone.map(({ schema, name }) => quoteName(schema, name)),
  ]);
  return { catalog: { ...catalog, tables, attachedIndexes: kept }, detached };
}

function withoutParent(table: Table): Table {
  const own = <T>(each: T): T => ({ ...each, isInherited: false });
  return { ...table, parents: [], columns: table.columns.map(own), constraints: table.constraints.map(own) };
}
