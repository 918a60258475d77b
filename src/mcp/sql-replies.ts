/** Describes the outcome of a session's statements, and chooses the next step by the SQLSTATE. */
import type { Reply } from './replies.ts';
import { CONNECTION_FAILURE, RECEIVED_BYTES_MAX, type SqlSession, type StopReason } from './sql-session.ts';

export type NextSteps = Readonly<Record<string, string>>;

const LOOK_UP = 'Check the names with get_database_tables and describe_table_schema.';
const TO_WRITE = 'This branch is read-only for you. To write, call create_branch, and pass the new branch as branchId.';
/** The ways in which a hot standby rejects a write, or a setting that would allow one. */
const ON_STANDBY: NextSteps = { '25006': TO_WRITE, '0A000': TO_WRITE, '55000': TO_WRITE };
const NEXT_STEPS: NextSteps = {
  '25001': 'Send this statement alone, with run_sql.',
  '42P01': LOOK_UP,
  '42703': LOOK_UP,
  '42501': 'Your role is not a superuser, so do without this privilege.',
  '40001': 'Try again.',
  '40P01': 'Try again.',
};
const STOPPED: Readonly<Record<StopReason, string>> = {
  timeout: 'The call reached its time limit. Do less in one call, or raise timeoutSeconds.',
  size: `The statements returned more than ${RECEIVED_BYTES_MAX / 2 ** 20} MiB. Select less, for example with LIMIT.`,
  cancelled: 'The call was cancelled.',
};
const ROLLED_BACK = 'The transaction was rolled back, with its earlier statements. Only what was committed remains.';
const UNKNOWN = 'The connection ended, so check what was committed before you repeat anything.';

/** `nextSteps` has the tool's own advice, by SQLSTATE. */
export function sqlReply({ output, stopReason, isOnStandby }: SqlSession, nextSteps: NextSteps = {}): Reply {
  const { results, notices, error, isCut } = output;
  const data = { ...(error && { error }), results, ...(notices.length > 0 && { notices }) };
  if (error === undefined) return { message: 'The SQL succeeded. Values are in text format.', data, isCut };
  const { code = '', severity } = error;
  const outcome = code === CONNECTION_FAILURE || severity === 'FATAL' ? UNKNOWN : ROLLED_BACK;
  const steps: NextSteps = { ...NEXT_STEPS, ...(isOnStandby && ON_STANDBY), ...nextSteps };
  const next = stopReason ? STOPPED[stopReason] : (steps[code] ?? 'Correct it, and call again.');
  return { isError: true, message: `The SQL failed: see data.error. ${outcome} ${next}`, data, isCut };
}

/** Like `sqlReply`, but a transaction that the MCP client left open is an error, because its changes are lost. */
export function finalReply(session: SqlSession): Reply {
  const reply = sqlReply(session);
  if (reply.isError === true || !session.isInTransaction) return reply;
  const message =
    'The SQL left a transaction open, so it was rolled back: each call has its own session. ' +
    'Send BEGIN and COMMIT in the same call, or use run_sql_transaction.';
  return { ...reply, isError: true, message };
}
