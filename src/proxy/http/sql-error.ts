/**
 * An error in the response to `POST /sql`: an HTTP status, and the fields of a Postgres error as a flat object. The
 * serverless driver reads the fields only if the status is 400.
 */
import { errorTable, RETRY_AFTER_SECONDS, StrataError, toStrataError } from '../../base/errors.ts';
import { OVERLOADED_ROUTINE } from '../pool/session-error.ts';

/**
 * Maps each field code of an ErrorResponse to its JSON name, as in node-postgres. See
 * https://www.postgresql.org/docs/17/protocol-error-fields.html
 */
const FIELD_NAMES: Readonly<Record<string, string>> = {
  S: 'severity',
  C: 'code',
  M: 'message',
  D: 'detail',
  H: 'hint',
  P: 'position',
  p: 'internalPosition',
  q: 'internalQuery',
  W: 'where',
  s: 'schema',
  t: 'table',
  c: 'column',
  d: 'dataType',
  n: 'constraint',
  F: 'file',
  L: 'line',
  R: 'routine',
};
/** Error fields are truncated, because a function can raise an error of any length. */
const FIELD_LENGTH_MAX = 1024 * 1024;
const PROGRAM_LIMIT_EXCEEDED = '54000';

export class SqlError extends Error {
  readonly status: number;
  readonly fields: Readonly<Record<string, string>>;
  readonly headers: Readonly<Record<string, string>>;

  constructor(status: number, fields: SqlError['fields'], headers: SqlError['headers'] = {}) {
    super(fields['message']);
    this.name = 'SqlError';
    this.status = status;
    this.fields = fields;
    this.headers = headers;
  }
}

/** Converts the payload of a Postgres ErrorResponse to a SqlError with HTTP status 400. */
export function postgresError(payload: Buffer): SqlError {
  const fields: Record<string, string> = {};
  for (const field of payload.toString('utf8').split('\0')) {
    const name = FIELD_NAMES[field.slice(0, 1)];
    if (name !== undefined) fields[name] = field.slice(1, FIELD_LENGTH_MAX);
  }
  return new SqlError(400, fields);
}

/** Like `postgresError`, for a session that was rejected. No statement has run, so the client may repeat them. */
export function loginError(payload: Buffer): SqlError {
  const error = postgresError(payload);
  if (error.fields['routine'] !== OVERLOADED_ROUTINE) return error;
  const headers = { 'retry-after': String(RETRY_AFTER_SECONDS), 'access-control-expose-headers': 'retry-after' };
  return new SqlError(errorTable.overloaded.httpStatus, error.fields, headers);
}

export function tooLarge(what: 'request' | 'response', maxBytes: number): SqlError {
  const message = `${what} is too large (max is ${maxBytes} bytes)`;
  return new SqlError(what === 'request' ? 413 : 507, { severity: 'ERROR', code: PROGRAM_LIMIT_EXCEEDED, message });
}

/**
 * Builds the error for an exceeded limit. It has status 400, so that the serverless driver shows the message and the
 * code.
 */
export function limitExceeded(message: string): SqlError {
  return new SqlError(400, { severity: 'ERROR', code: PROGRAM_LIMIT_EXCEEDED, message });
}

/**
 * Converts any thrown value to a SqlError for an HTTP response. Retryable and internal errors keep their 5xx status.
 * Any other error gets status 400.
 */
export function toSqlError(error: unknown): SqlError {
  if (error instanceof SqlError) return error;
  const { code, message } = toStrataError(error);
  const { httpStatus, sqlState } = errorTable[code];
  return new SqlError(httpStatus >= 500 ? httpStatus : 400, { severity: 'FATAL', code: sqlState, message });
}

export function badRequestFields(message: string): SqlError['fields'] {
  return toSqlError(new StrataError('bad-request', message)).fields;
}
