/** SQL for the *configuration* of extensions: the tables and sequences that they mark for pg_dump (`extconfig`). */
import { not } from '../../../postgres/catalog/query.ts';
import { COLUMN, columns } from '../../../postgres/catalog/relations.ts';
import { IS_EXTENSION_HISTORY } from '../../../postgres/catalog/extension-history.ts';

/** The rows of a table pass through the worker's memory. */
const MEGABYTES_MAX = 256;

/** Includes the sequences of the tables' serial columns, which extensions often forget to mark. */
const MARKED = `SELECT c.*, format('%I.%I', nspname, relname) AS name, condition,
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AS "isReadable",
    pg_table_size(c.oid) > ${MEGABYTES_MAX * 1024 ** 2} AS "isLarge"
  FROM pg_extension, LATERAL (SELECT * FROM unnest(extconfig, extcondition)
      UNION SELECT objid, '' FROM pg_depend JOIN pg_sequence ON seqrelid = objid
      WHERE classid = 'pg_class'::regclass AND refclassid = classid AND refobjid = ANY (extconfig)
        AND objid <> ALL (extconfig)) AS marked (relation, condition)
    JOIN pg_class c ON c.oid = relation JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'S') AND relpersistence = 'p' AND NOT ${IS_EXTENSION_HISTORY}
    AND (c.tableoid, c.oid) NOT IN (SELECT * FROM excluded) AND c.oid NOT IN (SELECT oid FROM followed)`;

const WRITABLE_COLUMNS = columns(COLUMN.quotedName, { where: not(COLUMN.isGenerated) }).all;

/** Selects the relations that can be copied, for use after `withScope`. */
export const CONFIGURATION = `SELECT c.oid, name, condition, relkind = 'S' AS "isSequence",
    coalesce(seqincrement > 0, true) AS "isAscending",
    nullif(array_to_string(${WRITABLE_COLUMNS}, ', '), '') AS columns
  FROM (${MARKED}) AS c LEFT JOIN pg_sequence ON seqrelid = c.oid WHERE "isReadable" AND NOT "isLarge" ORDER BY name`;

/** The entries of `NOT_COPIED` (catalog.ts) for extensions. */
export const CONFIGURATION_NOT_COPIED = {
  "the source's role needs SELECT on this configuration of extensions, and USAGE on its schema, so it is not copied": `
    SELECT name FROM (${MARKED}) AS c WHERE NOT "isReadable"`,
  "the source's role needs BYPASSRLS, or the branch lacks the rows that policies hide in these tables of extensions": `
    SELECT name FROM (${MARKED}) AS c WHERE "isReadable" AND row_security_active(oid)`,
  [`these tables of extensions exceed ${MEGABYTES_MAX} MB, so their rows are not copied`]: `
    SELECT name FROM (${MARKED}) AS c WHERE "isReadable" AND "isLarge"`,
  'any jobs that pg_cron keeps in these other databases are not copied': `SELECT DISTINCT datname::text
    FROM pg_stat_activity WHERE application_name = 'pg_cron scheduler' AND datname <> current_database()`,
};
