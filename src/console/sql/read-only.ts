/**
 * Runs a user's statements so that Postgres rejects their writes. No SQL text is inspected.
 *
 * One read-only transaction is not enough. A statement can end it or change its mode, so the mode is set again before
 * each statement. Postgres also lets a few statements write in that mode, such as EXPLAIN ANALYZE CREATE TABLE AS. They
 * take a transaction ID, so a check after each statement rolls the transaction back before it can commit. The mode does
 * not apply to what dblink does on another server, so connections are turned off too.
 */
import { NO_OUTBOUND } from '../../api/settings/read-only-settings.ts';
import { SqlFailure } from './run-sql.ts';
import { isResult, type Output, type Reply, type SqlSession } from './sql-session.ts';

export const READ_ONLY_TRANSACTION = '25006';
export const ACTIVE_TRANSACTION = '25001';

/** The function's result is null until the transaction writes. */
const CHECK = 'SELECT pg_catalog.pg_current_xact_id_if_assigned()';

/** `session` must have no open transaction, and has none afterwards. */
export async function runReadOnly(
  session: SqlSession,
  statements: readonly string[],
  signal: AbortSignal,
): Promise<Reply> {
  const outputs: Output[] = [];
  const run = async (statement: string): Promise<Error | undefined> => {
    // Within a transaction block, BEGIN only sets the mode.
    for (const guard of ['BEGIN READ ONLY', NO_OUTBOUND]) {
      const { error } = await session.statement(guard);
      if (error !== undefined) return error;
    }
    const reply = await session.statement(statement, [], signal);
    const check = reply.error === undefined ? await session.statement(CHECK) : reply;
    if (check.error === undefined && check.outputs.find(isResult)?.rows[0]?.[0] !== null) {
      const message = 'cannot write in a read-only transaction: the statement was rolled back';
      return new SqlFailure({ message, code: READ_ONLY_TRANSACTION });
    }
    // The user's own BEGIN gets a warning about the transaction that this function has begun.
    outputs.push(...reply.outputs.filter((each) => isResult(each) || each.code !== ACTIVE_TRANSACTION));
    return check.error;
  };
  let error: Error | undefined;
  for (const statement of statements) error ??= await run(statement);
  // Nothing was written. The commit only keeps the effects of SET.
  const ended = await session.statement(error === undefined ? 'COMMIT' : 'ROLLBACK');
  return { outputs, error: error ?? ended.error };
}
