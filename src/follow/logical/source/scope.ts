/** SQL that selects the part of the source's database that is followed. */
import { excludesAnything, type FollowExclusions } from '../../../api/follow/follower.ts';
import { FIRST_NORMAL_OID } from '../../../postgres/relation.ts';
import { arrayLiteral, literal } from '../../../postgres/sql-text.ts';

export const USER_SCHEMA = `nspname !~ '^pg_' AND nspname <> 'information_schema'`;

/** A condition on pg_largeobject_metadata. Postgres has `has_largeobject_privilege` only from version 18 on. */
export const IS_READABLE_OBJECT = `(current_setting('is_superuser')::bool
  OR current_setting('lo_compat_privileges')::bool
  OR CASE WHEN lomacl IS NULL THEN pg_has_role(lomowner, 'USAGE') ELSE EXISTS (SELECT FROM aclexplode(lomacl)
    WHERE privilege_type = 'SELECT' AND (grantee = 0 OR pg_has_role(grantee, 'USAGE'))) END)`;

const COMPILED = `SELECT oid FROM pg_language WHERE lanname IN ('internal', 'c')`;
/** Matches the characters that a name without quotes cannot have. All are ASCII. */
const SEPARATORS = String.raw`[\x01-\x23\x25-\x2f\x3a-\x40\x5b-\x5e\x60\x7b-\x7f]+`;
/** A query for every name that the body of the function `p` can contain, with or without quotes. */
const WORDS_OF_BODY = `SELECT regexp_split_to_table(p.prosrc || ' ' || lower(p.prosrc), ${literal(SEPARATORS)})
  UNION SELECT unnest(string_to_array(p.prosrc, '"'))`;
/** The built-in functions that run a query from a text, or read tables that their arguments need not name. */
const RUNNERS = [
  ...['query', 'table', 'schema', 'database'].flatMap((what) => [`${what}_to_xml`, `${what}_to_xml_and_xmlschema`]),
  ...['ts_stat', 'ts_rewrite'],
];
/** A query for the pattern of a parse tree that calls one of them. Postgres records no dependency on them. */
const CALLS_RUNNER = `SELECT ':funcid (' || string_agg(oid::text, '|') || ') ' FROM pg_proc
  WHERE proname = ANY (${arrayLiteral(RUNNERS)})`;
/** A condition on pg_proc that matches the functions which can run a query from a text. */
const RUNS_TEXT = `CASE (SELECT lanname FROM pg_language WHERE oid = prolang)
  WHEN 'internal' THEN false
  WHEN 'c' THEN prosrc ~ '^(crosstab|connectby|dblink|xpath_table)'
  WHEN 'sql' THEN prosrc ~* '${RUNNERS.join('|')}' OR to_json(pg_proc) ->> 'prosqlbody' ~ (${CALLS_RUNNER})
  WHEN 'plpgsql' THEN prosrc ~* '[[:<:]]execute[[:>:]]|${RUNNERS.join('|')}'
  ELSE true END`;

/** A condition on pg_class and pg_namespace that matches the tables which the user has named. */
export function isNamedTable({ tables }: Pick<FollowExclusions, 'tables'>): string {
  const [schemas, names] = [tables.map(({ schema }) => schema), tables.map(({ name }) => name)].map(arrayLiteral);
  return `(nspname, relname) IN (SELECT * FROM unnest(${schemas}::name[], ${names}::name[]))`;
}

/** A condition on `pg_class c` and pg_namespace that matches the named and the bound tables (exclusions.ts). */
export function isExcludedTable(exclusions: FollowExclusions): string {
  const { tables = [], members = [] } = exclusions.bound ?? {};
  const oids = oidsOf([...tables.map(({ oid }) => oid), ...members]);
  return `(${isNamedTable({ tables: [...exclusions.tables, ...tables] })} OR c.oid IN (SELECT unnest(${oids})))`;
}

/** Like `isExcludedTable`, for `pg_namespace n`. */
export function isExcludedSchema({ schemas: named, bound }: FollowExclusions): string {
  const { schemas = [] } = bound ?? {};
  const names = arrayLiteral([...named, ...schemas.map(({ name }) => name)]);
  return `(nspname = ANY (${names}) OR n.oid = ANY (${oidsOf(schemas.map(({ oid }) => oid))}))`;
}

/**
 * Returns a query for the catalog and OID of each materialized view that can have rows of an excluded table. Such a
 * view reads that table or an ancestor of it, directly or through views and functions.
 *
 * Postgres does not record what a function reads if its body is a string. Such a function counts as reading every
 * relation and function whose name occurs in the body, in any schema. One that runs a query from a text reads anything.
 */
export function exposingViewsQuery(exclusions: FollowExclusions): string {
  const views = oidsOf(exclusions.bound?.views ?? []);
  return `WITH RECURSIVE holders (oid) AS (
      SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 'm', 'f')
        AND (${isExcludedTable(exclusions)} OR ${isExcludedSchema(exclusions)} OR c.oid = ANY (${views}))
      UNION SELECT inhparent FROM holders JOIN pg_inherits ON inhrelid = holders.oid
    ), reads (reader, classid, objid) AS (
      SELECT oid, tableoid, oid FROM pg_class WHERE relkind = 'm'
      UNION SELECT reader, next.* FROM reads r, LATERAL (
        SELECT tableoid, oid FROM pg_rewrite
          WHERE r.classid = 'pg_class'::regclass AND ev_class = r.objid AND ev_type = '1'
        UNION ALL SELECT refclassid, refobjid FROM pg_depend
          WHERE r.classid <> 'pg_class'::regclass AND classid = r.classid AND objid = r.objid
            AND refclassid IN ('pg_class'::regclass, 'pg_proc'::regclass, 'pg_operator'::regclass)
        UNION ALL SELECT named.* FROM pg_proc p, LATERAL (${WORDS_OF_BODY}) AS words (word), LATERAL (
            SELECT tableoid, oid FROM pg_class WHERE relname = word::name
            UNION ALL SELECT tableoid, oid FROM pg_proc WHERE proname = word::name AND oid >= ${FIRST_NORMAL_OID}
          ) AS named
          WHERE r.classid = 'pg_proc'::regclass AND p.oid = r.objid AND prolang NOT IN (${COMPILED})) AS next
    ) SELECT DISTINCT 'pg_class'::regclass::oid AS tableoid, reader AS oid FROM reads r
      WHERE CASE classid
        WHEN 'pg_class'::regclass THEN objid IN (TABLE holders)
        WHEN 'pg_rewrite'::regclass THEN (SELECT ev_action::text ~ (${CALLS_RUNNER}) FROM pg_rewrite WHERE oid = objid)
        WHEN 'pg_proc'::regclass THEN (SELECT ${RUNS_TEXT} FROM pg_proc WHERE oid = objid)
      END AND EXISTS (TABLE holders)`;
}

export function oidsOf(oids: readonly number[]): string {
  return `'{${oids.join()}}'::oid[]`;
}

/**
 * Returns a WITH clause with two queries. `excluded` has the excluded objects, everything that depends on them, and
 * the tables and views of which those are inseparable parts. `followed` has the rows of pg_class that remain, without
 * the members of extensions. `lacking` is a query for the catalogs and OIDs of more objects to exclude.
 */
export function withScope(exclusions: FollowExclusions, lacking?: string): string {
  return `WITH RECURSIVE excluded (classid, objid) AS (
      SELECT tableoid, oid FROM pg_namespace n WHERE ${isExcludedSchema(exclusions)}
      UNION SELECT tableoid, oid FROM pg_extension WHERE extname = ANY (${arrayLiteral(exclusions.extensions)})
      UNION SELECT c.tableoid, c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE ${isExcludedTable(exclusions)}
      ${excludesAnything(exclusions) ? `UNION (${exposingViewsQuery(exclusions)})` : ''}
      ${lacking === undefined ? '' : `UNION ${lacking}`}
      UNION SELECT next.* FROM excluded e, LATERAL (
        SELECT classid, objid FROM pg_depend WHERE refclassid = e.classid AND refobjid = e.objid
        UNION ALL SELECT refclassid, refobjid FROM pg_depend
          WHERE classid = e.classid AND objid = e.objid AND (deptype = 'i' OR deptype = 'a' AND (
            classid = 'pg_attrdef'::regclass OR classid = 'pg_constraint'::regclass
              AND EXISTS (SELECT FROM pg_constraint WHERE oid = objid AND contype = 'c')))) AS next
    ), followed AS (
      SELECT c.*, nspname, format('%I.%I', nspname, relname) AS name
      FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
      WHERE c.oid >= ${FIRST_NORMAL_OID} AND ${USER_SCHEMA} AND relkind IN ('r', 'p', 'm', 'S')
        AND c.oid NOT IN (SELECT objid FROM excluded WHERE classid = 'pg_class'::regclass)
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e')
    )`;
}

/**
 * Returns a query, for use after `withScope`, of the objects that are left out only because they depend on an excluded
 * one. It omits the parts and members of other excluded objects. The columns are `type` and `identity`.
 */
export function dependentsQuery(exclusions: FollowExclusions): string {
  return `SELECT o.type, o.identity FROM excluded e, pg_identify_object(e.classid, e.objid, 0) AS o
    WHERE o.type <> 'schema' AND coalesce(o.schema, '') !~ '^pg_temp_' AND (e.classid, e.objid) NOT IN (
        SELECT tableoid, oid FROM pg_extension WHERE extname = ANY (${arrayLiteral(exclusions.extensions)})
        UNION ALL SELECT c.tableoid, c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
          WHERE ${isExcludedTable(exclusions)}
        UNION ALL SELECT d.classid, d.objid FROM pg_depend d
          JOIN excluded whole ON (whole.classid, whole.objid) = (refclassid, refobjid)
          WHERE (deptype <> 'n' OR refclassid = 'pg_namespace'::regclass)
            AND (d.classid, d.objid) <> (refclassid, refobjid))`;
}
