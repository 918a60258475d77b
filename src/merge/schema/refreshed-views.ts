/**
 * Materialized views that theirs has refreshed since the base, or that were made anew, are refreshed in ours, where they show what was merged. Postgres does so as their owner.
 *
 * Others are named if their tables have changed. When a view shows something new is its owner's decision, as after any other write, and a refresh keeps its readers waiting.
 */
import type { Client } from 'pg';
import { fileKey, type RowComparison } from '../../api/row-comparison.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import type { MergedSides, OpenMerge } from '../core/open-merge.ts';
import { type Owned, withOwnersPath } from '../core/owners-path.ts';
import { writersOf } from '../diff/same-schema.ts';
import { inScope } from '../core/scope.ts';

interface View {
  /** As `quoteName()` has it. */
  readonly name: string;
  readonly databaseOid: number;
  /** Another after each refresh, but for one with CONCURRENTLY. */
  readonly file: number;
  readonly isReadable: boolean;
}

const VIEWS = `SELECT nspname AS schema, relname AS name, d.oid AS "databaseOid", pg_relation_filenode(c.oid) AS file,
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AS "isReadable"
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_database d ON datname = current_database()
  WHERE relkind = 'm' AND relispopulated ORDER BY c.oid`;

/** That read one of the tables (`$1`: schemas, `$2`: names) or a partition of it, by way of other views too. */
const READERS = `WITH RECURSIVE readers (reader) AS (
    SELECT COALESCE(relid::oid, c.oid) FROM unnest($1::name[], $2::name[]) AS written (nspname, relname) JOIN pg_namespace n USING (nspname)
      JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = written.relname LEFT JOIN pg_partition_tree(c.oid) ON true
    UNION SELECT ev_class FROM readers JOIN pg_depend ON refclassid = 'pg_class'::regclass AND refobjid = reader
      JOIN pg_rewrite r ON classid = 'pg_rewrite'::regclass AND r.oid = objid AND ev_type = '1')
  SELECT nspname AS schema, relname AS name FROM readers JOIN pg_class c ON c.oid = reader JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind = 'm' AND relispopulated ORDER BY c.oid`;

/** In the order of their refresh, as `quoteName()` writes them. */
export async function viewsToRefresh(
  sides: MergedSides,
  { changed }: RowComparison,
  { emptyViews }: OpenMerge,
): Promise<readonly string[]> {
  const refreshed = await refreshedInTheirs(sides, changed);
  // What was there already reads none that is new.
  return [...refreshed.filter((name) => !emptyViews.includes(name)), ...emptyViews];
}

/** Resolves to what is to be said of those that were not. */
export async function refreshViews(
  ours: Client,
  views: readonly string[],
  { outcome }: OpenMerge,
): Promise<readonly string[]> {
  const notes: string[] = [];
  for (const view of views) {
    const {
      rows: [owned],
    } = await ours.query<Owned>(
      `SELECT nspname AS schema, relname AS name FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass(${literal(view)}) AND relkind = 'm'`,
    );
    if (owned === undefined) continue;
    await ours.query('SAVEPOINT refreshing');
    try {
      // CONCURRENTLY needs a temporary table, with which no transaction can be prepared.
      await withOwnersPath(ours, owned)(() => ours.query(`REFRESH MATERIALIZED VIEW ${view}`));
      await ours.query('RELEASE refreshing');
    } catch (error) {
      await ours.query('ROLLBACK TO refreshing; RELEASE refreshing');
      notes.push(`${view} needs a refresh: ${(error as Error).message}`);
    }
  }
  const written = outcome.tables.filter(({ inserted, updated, deleted }) => inserted + updated + deleted > 0);
  const { rows } = await ours.query<{ schema: string; name: string }>(inScope(ours, READERS), [
    written.map(({ schema }) => schema),
    written.map(({ name }) => name),
  ]);
  const stale = rows.map(({ schema, name }) => quoteName(schema, name)).filter((name) => !views.includes(name));
  return [...notes, ...stale.map((view) => `${view} needs a refresh: rows that it depends on have changed`)];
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
      // VACUUM writes it too, and leaves who wrote its rows.
      const text = writersOf(name);
      const [first, second] = await Promise.all(
        [base, theirs].map((client) => client.query<{ writers: string }>(text)),
      );
      if (first!.rows[0]!.writers !== second!.rows[0]!.writers) refreshed.push(name);
    }
  }
  return refreshed;
}

/** Those that have been filled, in the order in which they were made: one may read another. */
export async function readViews(client: Client): Promise<View[]> {
  const { rows } = await client.query<View & { schema: string }>(inScope(client, VIEWS));
  return rows.map(({ schema, name, ...view }) => ({ ...view, name: quoteName(schema, name) }));
}
