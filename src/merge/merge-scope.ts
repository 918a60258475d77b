/**
 * Computes the scope of a merge (find-scope.ts), and the object mapping that it records for objects outside the scope.
 */
import type { Counterparts, RowMerge } from '../api/row-comparison.ts';
import type { MergedSides } from './core/open-merge.ts';
import { readCells } from './core/tables.ts';
import type { Named } from './scope/named.ts';
import { withUnchanged } from './scope/counterparts.ts';
import { findScope, type Scope } from './scope/find-scope.ts';

export interface MergeScope extends Pick<Scope, 'hasCatalogChanges'> {
  /** Extends the merge's scope with the objects that the merge has created in the target. */
  refresh(): Promise<void>;
  /**
   * Returns a function that completes the merge's source-to-target object mapping with the objects outside the merge's
   * scope. `objects` are those of the base.
   */
  readUnchanged(objects: readonly Named[]): Promise<(counterparts: Counterparts) => Counterparts>;
}

/** The default names of the tables that record migrations. They are in scope, so that the target's are found. */
const HISTORY_NAMES = [
  ...['django_migrations', 'schema_migrations', '_prisma_migrations', '__drizzle_migrations'],
  ...['knex_migrations', 'flyway_schema_history', 'alembic_version', 'goose_db_version', 'SequelizeMeta'],
  ...['migrations', 'databasechangelog', '__EFMigrationsHistory', '_sqlx_migrations', '__diesel_schema_migrations'],
  ...['kysely_migration', 'pgmigrations', 'mikro_orm_migrations', 'doctrine_migration_versions', 'schema_version'],
];
const NAMED_CATALOGS = [
  'pg_namespace',
  'pg_class',
  'pg_type',
  'pg_proc',
  'pg_constraint',
  'pg_trigger',
  'pg_policy',
  'pg_rewrite',
  'pg_enum',
];
const OID_MAX = `SELECT GREATEST(${NAMED_CATALOGS.map((catalog) => `(SELECT max(oid) FROM ${catalog})`).join(', ')})`;

/** Computes the scope of a merge. Returns undefined if the merge must read the whole schema. */
export async function findMergeScope(
  { base, theirs, ours }: MergedSides,
  merge: RowMerge,
  databaseOids: readonly [number, number],
): Promise<MergeScope | undefined> {
  const { comparison, counterparts, earlier = [], pick = [] } = merge;
  const inOurs = merge.isTargetOfBase ? 'past' : counterparts?.ours;
  // The merge must read the whole schema in two cases:
  //
  // - It is unknown which target objects correspond to the merge base's, so this merge must match all objects.
  // - An earlier merge cherry-picked or renumbered rows, so this merge also needs tables unchanged since the base.
  if (inOurs === undefined || earlier.length > 0) return undefined;
  const scope = await findScope({
    base,
    sides: [
      { client: theirs, known: comparison.isBase ? 'past' : counterparts?.theirs },
      { client: ours, known: inOurs },
    ],
    changed: comparison.changed,
    databaseOids,
    tables: [...merge.rules.keys(), ...pick.map(({ table }) => table), ...HISTORY_NAMES],
  });
  if (scope === undefined) return undefined;
  return {
    hasCatalogChanges: scope.hasCatalogChanges,
    refresh: () => scope.refresh(ours),
    readUnchanged: async (objects) => {
      const rows = await readCells(base, OID_MAX);
      return (inScope) => withUnchanged(inScope, { objects, oidMax: Number(rows[0]![0]) }, inOurs);
    },
  };
}
