/**
 * Builds notes on the contents of a branch that a merge does not copy. Temporary tables belong to a session and are not
 * listed.
 */
import type { Client } from 'pg';
import { not } from '../postgres/catalog/query.ts';
import { COLUMN, columns } from '../postgres/catalog/relations.ts';
import { inScope } from './core/scope.ts';

/**
 * Selects a note for each relation whose contents are not merged. Unlogged and foreign relations are listed even if
 * they are outside the merge's scope: writes to them leave no WAL, so the merge cannot tell whether they changed.
 * Strata's own tables belong to the extension plpgsql, and get no note.
 */
const LEFT_OUT = `SELECT format('%I.%I: %s', nspname, relname, CASE
    WHEN relkind = 'S' THEN 'the value of an unlogged sequence is not merged'
    WHEN relpersistence = 'u' THEN 'rows of an unlogged table are not merged'
    WHEN is_of_extension THEN 'rows of a table that belongs to an extension are not merged'
    WHEN relkind = 'r' THEN 'rows of a table without columns are not merged'
    ELSE 'rows of a foreign table are not merged' END) AS note
  FROM (SELECT relnamespace, relname, relkind, relpersistence, false AS is_of_extension FROM pg_catalog.pg_class c
      WHERE relkind = 'f' OR relpersistence = 'u' AND (relkind = 'r' OR relkind = 'S' AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_depend JOIN pg_catalog.pg_class t ON t.oid = refobjid
        WHERE classid = 'pg_class'::regclass AND objid = c.oid AND refclassid = classid
          AND t.relpersistence = 'u' OFFSET 0))
    UNION ALL SELECT relnamespace, relname, relkind, relpersistence, false FROM pg_class c
      WHERE relkind = 'r' AND relpersistence = 'p' AND c.oid >= 16384 AND CASE
        WHEN ${columns(COLUMN.name, { where: not(COLUMN.isGenerated) }).exists}
        THEN false ELSE pg_relation_size(c.oid) > 0 END
    UNION ALL SELECT relnamespace, relname, relkind, relpersistence, true
      FROM pg_catalog.pg_extension e JOIN pg_catalog.pg_depend ON refclassid = e.tableoid AND refobjid = e.oid
        JOIN pg_class c ON classid = 'pg_class'::regclass AND c.oid = objid
      WHERE deptype = 'e' AND extname <> 'plpgsql' AND CASE
        WHEN relkind = 'r' AND relpersistence = 'p' AND c.oid <> ALL (coalesce(extconfig, '{}'))
        THEN pg_relation_size(c.oid) > 0 END
  ) AS left_out JOIN pg_namespace n ON n.oid = relnamespace ORDER BY 1`;

export async function notesOnLeftOut(theirs: Client): Promise<string[]> {
  return (await theirs.query<{ note: string }>(inScope(theirs, LEFT_OUT))).rows.map(({ note }) => note);
}
