/** Errors that end or reject a pooled client's session, and their encoding for the client. */
import { errorTable, StrataError } from '../../base/errors.ts';
import { FROM_SERVER } from './messages.ts';
import { encodeErrorResponse } from '../../postgres/wire.ts';

/** The hint for a connection that was lost while Postgres may have been executing the client's messages. */
export const MAY_HAVE_RUN = {
  hint: 'A statement that was in progress may have committed. Check its effects before you run it again.',
} as const;

/** The field `routine` of an `overloaded` error. It identifies that error, because others share its SQLSTATE. */
export const OVERLOADED_ROUTINE = 'strata_queue_limit';

export class SessionError extends Error {
  override readonly name = 'SessionError';
  readonly sqlState: string;
  readonly hint: string | undefined;
  /** The original ErrorResponse from Postgres, to be forwarded unchanged. */
  readonly response: Buffer | undefined;

  constructor(sqlState: string, message: string, more: { readonly hint?: string; readonly response?: Buffer } = {}) {
    super(message);
    this.sqlState = sqlState;
    this.hint = more.hint;
    this.response = more.response;
  }
}

export function encodeNotice(message: string): Buffer {
  const notice = encodeErrorResponse({ severity: 'NOTICE', code: '00000', message });
  notice[0] = FROM_SERVER.notice; // a NoticeResponse has the same fields as an ErrorResponse
  return notice;
}

/** The ErrorResponse for any thrown value. */
export function encodeSessionError(error: unknown, severity: 'FATAL' | 'ERROR' = 'FATAL'): Buffer {
  if (error instanceof SessionError) {
    const { sqlState, message, hint, response } = error;
    return response ?? encodeErrorResponse({ severity, code: sqlState, message, hint });
  }
  const isKnown = error instanceof StrataError;
  return encodeErrorResponse({
    severity,
    code: isKnown ? errorTable[error.code].sqlState : 'XX000',
    message: isKnown ? error.message : 'the connection pool failed',
    routine: isKnown && error.code === 'overloaded' ? OVERLOADED_ROUTINE : undefined,
  });
}
