/**
 * The query that ends each step of a script. A script can act differently on the target than in its rehearsal, for
 * example depending on rows. The digest reveals that before the commit. It covers the names, owners and privileges of
 * objects, and the code that would run later. It has no OIDs of new objects, because those differ between the two runs.
 */
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { digestSql } from '../../postgres/sql-text.ts';

export interface StepResult {
  readonly xid: string;
  readonly digest: string;
  /** A table that the step has written, and from which another process takes jobs. Null if there is none. */
  readonly queue: string | null;
}

/** Runs the user's code that the commit would run, and keeps the script's settings from affecting `STEP_RESULT`. */
export const BEFORE_RESULT = [
  'SET CONSTRAINTS ALL IMMEDIATE',
  'CLOSE ALL',
  'SET LOCAL search_path = pg_catalog, pg_temp',
  'SET LOCAL synchronous_commit = on',
  'SET LOCAL statement_timeout = 0',
  'SET LOCAL jit = off',
  // The settings of an endpoint can change how constants are printed.
  `SELECT set_config('TimeZone', 'UTC', true), set_config('DateStyle', 'ISO', true),
    set_config('IntervalStyle', 'postgres', true), set_config('extra_float_digits', '1', true)`,
];

const IS_CREATED = `oid >= ${FIRST_NORMAL_OID}`;
const OBJECTS = [
  `(nspname, nspowner, nspacl)::text FROM schemas`,
  `(name, relkind, relowner, relacl, relrowsecurity, relforcerowsecurity, reloptions)::text FROM relations`,
  `(name, attname, atttypid::regtype, atttypmod, attnotnull, attacl)::text
    FROM pg_attribute JOIN relations r ON r.oid = attrelid WHERE attnum > 0 AND NOT attisdropped`,
  `(name, conname, contype, convalidated)::text FROM pg_constraint JOIN relations r ON r.oid = conrelid`,
  `(name, tgname, tgfoid::regprocedure, tgenabled)::text
    FROM pg_trigger JOIN relations r ON r.oid = tgrelid WHERE NOT tgisinternal`,
  `(name, rulename, ev_enabled)::text FROM pg_rewrite JOIN relations r ON r.oid = ev_class`,
  `(name, polname, polcmd, polpermissive, polroles, pg_get_expr(polqual, r.oid), pg_get_expr(polwithcheck, r.oid))::text
    FROM pg_policy JOIN relations r ON r.oid = polrelid`,
  `(oid::regprocedure, proowner, proacl, prosecdef, proconfig, ${digestSql('prosrc')})::text
    FROM pg_proc WHERE ${IS_CREATED} AND pronamespace IN (SELECT oid FROM schemas)`,
  `(oid::regtype, typowner, typacl)::text
    FROM pg_type WHERE ${IS_CREATED} AND typnamespace IN (SELECT oid FROM schemas)`,
  `(enumtypid::regtype, enumlabel)::text FROM pg_enum`,
  `description FROM pg_description WHERE objoid >= ${FIRST_NORMAL_OID}`,
  `(defaclrole, defaclnamespace::regnamespace, defaclobjtype, defaclacl)::text FROM pg_default_acl`,
  `(evtname, evtfoid::regprocedure, evtenabled)::text FROM pg_event_trigger`,
  `(srvname, srvowner, srvacl)::text FROM pg_foreign_server`,
  `(datname, datacl)::text FROM pg_database`,
];

export const STEP_RESULT = `
  WITH schemas AS (SELECT * FROM pg_namespace WHERE nspname !~ '^(pg_|neon_local_pg$|information_schema$)'),
    relations AS (SELECT *, oid::regclass::text AS name FROM pg_class WHERE relnamespace IN (SELECT oid FROM schemas)),
    objects (object) AS (SELECT ${OBJECTS.join(' UNION ALL SELECT ')})
  SELECT pg_current_xact_id()::text AS xid,
    (SELECT encode(sha256(textsend(string_agg(object, ' ' ORDER BY object COLLATE "C"))), 'hex') FROM objects)
      AS digest,
    (SELECT min(name) FROM relations WHERE name IN ('cron.job', 'net.http_request_queue')
      AND pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid) > 0) AS queue`;
