/**
 * Applications store 64-bit transaction IDs, for example in an outbox, and expect every later ID to be greater. A
 * logical copy has its own counter, so it runs in a later epoch than its source. An epoch has 2^32 IDs.
 */
import type { SourceConnection } from '../../api/follow/follower.ts';
import { readCatalogs } from './connect.ts';

const NEXT_XID = 'pg_snapshot_xmax(pg_current_snapshot())::text::int8';
const HALF_EPOCH = 2 ** 31;
const XID_CALL = '(txid_current|pg_current_xact_id)(_if_assigned)?"?[[:space:]]*[(][[:space:]]*[)]';
const INTEGER_CAST = '(::text)?[[:space:]]*(::|as)[[:space:]]*int(4|eger)?[[:>:]]';
const IS_INTEGER = `atttypid IN (SELECT oid FROM pg_type WHERE typoutput = 'int4out'::regproc)`;

/**
 * Names the objects that work only while a transaction ID fits 32 bits: integer columns that a default or a function
 * fills with it, and functions that cast it to an integer or compare it with `xmin`. A later epoch would break them.
 * An integer lasts for half an epoch. The catalogs do not describe a function's body, so this query searches its text.
 */
export const NEEDS_FIRST_EPOCH = `SELECT name FROM (
  WITH users AS MATERIALIZED (SELECT oid, prosrc FROM pg_proc WHERE oid >= 16384 AND prosrc ~* '${XID_CALL}')
  SELECT attrelid::regclass::text, 1 FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
    WHERE ${IS_INTEGER} AND adbin::text ~ format(':funcid (%s|%s) ',
      'txid_current'::regproc::oid, 'pg_current_xact_id'::regproc::oid)
  UNION SELECT c.oid::regclass::text, 1 FROM users u, pg_class c JOIN pg_attribute ON attrelid = c.oid
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND ${IS_INTEGER}
      AND attname ~* '(^|_)(txn?|xid|txid|xact|transaction)(_?id)?$'
      AND (strpos(lower(prosrc), lower(relname)) > 0 OR (c.oid, u.oid) IN (SELECT tgrelid, tgfoid FROM pg_trigger))
  UNION SELECT oid::regprocedure::text, 1 FROM users WHERE prosrc ~* '${XID_CALL}${INTEGER_CAST}'
  UNION SELECT oid::regprocedure::text, 2 FROM users
    WHERE prosrc ~* '[[:<:]]xmin[[:>:]]' AND prosrc !~* '32|429496729|ffffffff|::xid[[:>:]]'
) AS objects (name, halves) WHERE ${NEXT_XID} < halves * ${HALF_EPOCH} GROUP BY name`;

/**
 * Returns the epoch that a copy needs, which is at least `current`. It rises half an epoch before the source would
 * reach it, so an occasional call is enough.
 */
export async function epochForCopy(source: SourceConnection, current: number): Promise<number> {
  const text = `SELECT (((${NEXT_XID} + ${HALF_EPOCH}) >> 32) + 1)::int AS epoch
    ${current === 0 ? `WHERE NOT EXISTS (${NEEDS_FIRST_EPOCH})` : ''}`;
  const { rows } = await readCatalogs(source, (client) => client.query<{ epoch: number }>(text));
  return Math.max(current, rows[0]?.epoch ?? 0);
}
