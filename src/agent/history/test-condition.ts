/** Evaluates the condition of a bisection in one past state. */
import type { QueryConfig } from 'pg';
import type { ConditionResult } from '../../api/history/past-queries.ts';
import { StrataError } from '../../base/errors.ts';
import type { AdminAddress } from '../../compute/admin/admin.ts';
import { rejectionOf, withPastSession } from './past-session.ts';

/**
 * The SQLSTATEs that depend on the state: a wrong number of rows, an invalid value, a missing database or schema, a
 * missing object or one of another type, an empty materialized view, and an exception in a function.
 */
const OF_STATE = /^(21|22|3D|3F|42(?!501|601)|55000|P0)/;
/** The errors of a query that returns anything but one boolean. */
const NOT_BOOLEAN = /^subquery must return only one column|^argument of IS TRUE|^more than one row returned/;
/** Takes the search path that the owner's own sessions have. */
const SET_PATH = `SELECT set_config('search_path', coalesce((
    SELECT substr(setting, length('search_path=') + 1)
    FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) AS setting
    WHERE setting ^@ 'search_path=' AND (setdatabase = 0 OR datname = current_database())
      AND (setrole = 0 OR pg_get_userbyid(setrole) = current_user)
    ORDER BY setrole DESC, setdatabase DESC LIMIT 1), '"$user", public'), true)`;
/** The relations that the transaction has read, and whose contents do not change with commits. */
const UNVERSIONED = `SELECT c.oid::regclass::text AS name, relkind = 'S' AS "isSequence"
  FROM pg_catalog.pg_locks JOIN pg_catalog.pg_class c ON c.oid = relation
  WHERE pid = pg_catalog.pg_backend_pid() AND (relkind = 'S' OR (relkind = 'r' AND relpersistence = 'u'))
  ORDER BY 2, 1 LIMIT 1`;

export async function testCondition(
  address: AdminAddress,
  database: string,
  sql: string,
  signal: AbortSignal,
): Promise<ConditionResult> {
  // The extended protocol accepts only one statement. Whatever `sql` is, the result is at most one boolean.
  const condition = sql.replace(/[\s;]+$/, '');
  const text = `SELECT value IS TRUE AS "isTrue" FROM (SELECT (\n${condition}\n)) AS c (value) LIMIT 1`;
  try {
    return await withPastSession(address, database, signal, async (client) => {
      await client.query(SET_PATH);
      const { rows } = await client.query<ConditionResult>({ text, queryMode: 'extended' } as QueryConfig);
      const [read] = (await client.query<{ name: string; isSequence: boolean }>(UNVERSIONED)).rows;
      const isTrue = rows[0]?.isTrue === true;
      if (read?.isSequence !== false) return { isTrue, sequence: read?.name };
      const next = 'to record it from now on, run ALTER TABLE … SET LOGGED';
      return { isTrue: false, failure: `table ${read.name} is unlogged, so its rows have no history: ${next}` };
    });
  } catch (error) {
    const { sqlState, message: reason } = rejectionOf(error);
    const message = NOT_BOOLEAN.test(reason) ? `${reason}: to test for rows, write EXISTS (SELECT …)` : reason;
    if (OF_STATE.test(sqlState)) return { isTrue: false, failure: message };
    throw new StrataError('bad-request', `could not evaluate the condition: ${message}`, { cause: error });
  }
}
