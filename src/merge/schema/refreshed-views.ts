/**
 * Refreshes in the target the materialized views that the source refreshed since the base, or that the merge recreated.
 * Postgres runs each refresh as the view's owner.
 *
 * Any other materialized view whose inputs have changed is not refreshed, and gets a note. A refresh blocks the view's
 * readers, so its timing is left to the owner, as after any ordinary write.
 */
import type { Client } from 'pg';
import { fileKey, type RowComparison } from '../../api/row-comparison.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { withHint } from '../core/attempt.ts';
import type { MergedSides, OpenMerge, StaleReason } from '../core/open-merge.ts';
import { type Owned, withOwnersPath } from '../core/owners-path.ts';
import { Dependents, readRelations } from '../derived/dependents.ts';
import { writersOf } from '../diff/same-schema.ts';
import { inScope } from '../core/scope.ts';

interface View {
  /** The view's name, in `quoteName()` format. */
  readonly name: string;
  readonly databaseOid: number;
  /** The view's relfilenode, which changes with each refresh except a concurrent one. */
  readonly file: number;
  readonly isReadable: boolean;
}

const VIEWS = `SELECT nspname AS schema, relname AS name, d.oid AS "databaseOid", pg_relation_filenode(c.oid) AS file,
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AS "isReadable"
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_database d ON datname = current_database()
  WHERE relkind = 'm' AND relispopulated ORDER BY file`;

const POPULATED = `SELECT c.oid, nspname AS schema, relname AS name FROM pg_class c
  JOIN pg_namespace n ON n.oid = relnamespace
  WHERE c.oid = ANY ($1) AND relkind = 'm' AND relispopulated ORDER BY c.oid`;

const REASONS: Readonly<Record<StaleReason, string>> = {
  rows: 'rows that it depends on have changed',
  definition: 'the definition of an object that it depends on has changed',
};

/**
 * Returns the views to refresh, in `quoteName()` format. Each view follows those that it reads in the target. Without
 * `comparison`, returns only those that the merge has created.
 */
export async function viewsToRefresh(
  sides: MergedSides,
  comparison: RowComparison | undefined,
  { emptyViews }: OpenMerge,
): Promise<readonly string[]> {
  const refreshed = comparison === undefined ? [] : await refreshedInTheirs(sides, comparison.changed);
  const objects = await readRelations(sides.ours, [...refreshed, ...emptyViews]);
  const readers = await Dependents.find(sides.ours, { objects });
  return readers.sorted(objects).map(({ schema, name }) => quoteName(schema!, name!));
}

/** Returns only notes, for a sharded database. There, only the router can refresh a view from all shards. */
export async function notesOnShardedViews(ours: Client, views: readonly string[], open: OpenMerge): Promise<string[]> {
  const notes = views.map((view) => `${view} needs a refresh: a merge refreshes no view of a sharded database`);
  return [...notes, ...(await refreshViews(ours, [], open))];
}

/** Refreshes the views, and resolves to notes on the views that still need a refresh. */
export async function refreshViews(
  ours: Client,
  views: readonly string[],
  { staleRelations }: OpenMerge,
): Promise<readonly string[]> {
  const notes: string[] = [];
  for (const view of views) {
    const {
      rows: [owned],
    } = await ours.query<Owned>(
      `SELECT nspname AS schema, relname AS name
       FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
       WHERE c.oid = to_regclass(${literal(view)}) AND relkind = 'm'`,
    );
    if (owned === undefined) continue;
    await ours.query('SAVEPOINT refreshing');
    try {
      // Refresh without CONCURRENTLY. That option creates a temporary table, which would prevent a two-phase commit of
      // the merge's transaction.
      await withOwnersPath(ours, owned)(() => ours.query(`REFRESH MATERIALIZED VIEW ${view}`));
      await ours.query('RELEASE refreshing');
    } catch (error) {
      await ours.query('ROLLBACK TO refreshing; RELEASE refreshing');
      notes.push(`${view} needs a refresh: ${withHint(error as Error)}`);
    }
  }
  const readers = await Dependents.find(ours, { objects: await readRelations(ours, views) });
  const oids = [...staleRelations.keys(), ...readers.oidsOf('relation')];
  for (const { oid, schema, name } of (await ours.query<Owned & { oid: number }>(POPULATED, [oids])).rows) {
    const view = quoteName(schema, name);
    if (!views.includes(view)) notes.push(`${view} needs a refresh: ${REASONS[staleRelations.get(oid) ?? 'rows']}`);
  }
  return notes;
}

async function refreshedInTheirs({ base, theirs }: MergedSides, changed: RowComparison['changed']): Promise<string[]> {
  const [was, is] = await Promise.all([readViews(base), readViews(theirs)]);
  const refreshed: string[] = [];
  for (const { name, databaseOid, file, isReadable } of is) {
    const before = was.find((each) => each.name === name);
    if (before?.file !== file) {
      refreshed.push(name);
    } else if (
      isReadable &&
      before.isReadable &&
      (typeof changed === 'string' || changed.files.has(fileKey(databaseOid, file)))
    ) {
      // Detect a view refresh by comparing the rows' `xmin` values, because VACUUM also writes the view's file but
      // preserves them.
      const text = writersOf(name);
      const [first, second] = await Promise.all(
        [base, theirs].map((client) => client.query<{ writers: string }>(text)),
      );
      if (first!.rows[0]!.writers !== second!.rows[0]!.writers) refreshed.push(name);
    }
  }
  return refreshed;
}

/**
 * Returns the populated materialized views in the order in which they were last refreshed. Refreshing them in that
 * order also respects dependencies through dynamic SQL, which pg_depend does not record.
 */
export async function readViews(client: Client): Promise<View[]> {
  const { rows } = await client.query<View & { schema: string }>(inScope(client, VIEWS));
  return rows.map(({ schema, name, ...view }) => ({ ...view, name: quoteName(schema, name) }));
}
