/**
 * The query for the aggregates, operators, casts and domains that call a user function which is not IMMUTABLE. It
 * returns an `ImplicitCall` (catalog.ts) for each, with the names that a statement must have in order to use it.
 */

/**
 * The objects that call a function. A statement needs one of `names` to use the object, unless that is NULL. It also
 * needs a value of one of `types`, if a user-defined type is among them.
 *
 * Postgres can replace an operator with its commutator or negator. The types of an aggregate or operator count only if
 * a built-in one has the same name, because a string constant can otherwise be a value of any type. A domain's
 * constraints run when a value is converted to it, and not when a column is read.
 */
const CALLERS = `
  SELECT 'pg_catalog.pg_proc'::regclass, oid, ARRAY[proname::text],
    CASE WHEN proname IN (TABLE built_in) THEN proargtypes::oid[] END, true
  FROM pg_catalog.pg_proc WHERE prokind = 'a' AND oid >= 16384
  UNION ALL
  SELECT tableoid, oid,
    ARRAY(SELECT oprname::text FROM pg_catalog.pg_operator WHERE o.oid IN (oid, oprcom, oprnegate)),
    CASE WHEN oprname IN (TABLE built_in) THEN ARRAY[oprleft, oprright] END, true
  FROM pg_catalog.pg_operator o WHERE oid >= 16384
  UNION ALL
  SELECT tableoid, oid, CASE castcontext WHEN 'e' THEN ARRAY['::'] END, ARRAY[castsource, casttarget], true
  FROM pg_catalog.pg_cast WHERE oid >= 16384
  UNION ALL
  SELECT tableoid, oid, NULL, ARRAY[contypid], false FROM pg_catalog.pg_constraint WHERE contypid >= 16384`;

/** The user-defined ones among `types`, their element types, and all types that contain one of these. */
const HOLDERS = `
  SELECT id FROM pg_catalog.pg_type, pg_catalog.unnest(ARRAY[oid, typelem]) AS id
  WHERE oid = ANY (types) AND id >= 16384
  UNION
  SELECT coalesce(reltype, objid) FROM holders
  JOIN pg_catalog.pg_depend ON refclassid = 'pg_catalog.pg_type'::regclass AND refobjid = id
  LEFT JOIN pg_catalog.pg_class c ON classid = c.tableoid AND c.oid = objid
  WHERE classid = refclassid OR reltype <> 0`;

/** The names of those types, of the functions and operators that take or return them, and of their columns. */
const NAMES_OF_VALUES = `
  WITH RECURSIVE holders (id) AS (${HOLDERS}),
  users AS (
    SELECT classid, objid, objsubid FROM holders
    JOIN pg_catalog.pg_depend ON refclassid = 'pg_catalog.pg_type'::regclass AND refobjid = id)
  (SELECT proname::text FROM users JOIN pg_catalog.pg_proc p ON classid = p.tableoid AND objid = p.oid
    UNION SELECT oprname FROM users JOIN pg_catalog.pg_operator o ON classid = o.tableoid AND objid = o.oid
    EXCEPT TABLE built_in)
  UNION SELECT typname FROM holders JOIN pg_catalog.pg_type ON oid = id
  UNION SELECT pg_catalog.concat(typname, '.*') FROM holders JOIN pg_catalog.pg_type ON oid = id WHERE sees_columns
  UNION SELECT pg_catalog.concat(relname, '.', attname) FROM users
    JOIN pg_catalog.pg_class c ON classid = c.tableoid AND objid = c.oid
    JOIN pg_catalog.pg_attribute ON attrelid = objid AND attnum = objsubid WHERE sees_columns`;

export const IMPLICIT_CALLS = `
  WITH built_in AS (
    SELECT proname FROM pg_catalog.pg_proc WHERE oid < 16384
    UNION SELECT oprname FROM pg_catalog.pg_operator WHERE oid < 16384)
  SELECT pg_catalog.json_build_object('schema', nspname, 'name', proname, 'needs', ARRAY(
    SELECT pg_catalog.to_json(choices) FROM (VALUES (names), (ARRAY(${NAMES_OF_VALUES}))) v (choices)
    WHERE choices <> '{}'))
  FROM (${CALLERS}) callers (class, caller, names, types, sees_columns)
  JOIN pg_catalog.pg_depend d ON d.classid = class AND d.objid = caller
  JOIN pg_catalog.pg_proc f ON d.refclassid = f.tableoid AND d.refobjid = f.oid AND f.provolatile <> 'i'
  JOIN pg_catalog.pg_namespace n ON n.oid = f.pronamespace`;
