/** Recognizes SQL commands that concern the pool, and rewrites them for Postgres. */
import { cstring, encodeMessage } from '../../postgres/wire.ts';
import { encodeQuery, FROM_CLIENT } from './messages.ts';
import { CANCEL_BOUND, FIRST_PROCESS_ID, type Statement } from './statements.ts';

const SHOW_POOL = /^\s*show\s+strata\.pool\s*(?:;\s*)?$/i;

/**
 * Matches `SELECT pg_cancel_backend(…)` in the form that query builders send. The pool must handle this call itself,
 * because its argument is a process ID that the pool assigned, and that Postgres does not know.
 */
const CANCEL = /^\s*select\s+pg_cancel_backend\s*\(\s*(\$1|\d+)\s*\)\s*(?:;\s*)?$/i;

/** Messages longer than this cannot be `SHOW strata.pool`, and are not checked for that command. */
const LONGEST_SHOW = 32;

export interface PoolView {
  /** Returns the pool's status as a complete response to a simple query. */
  answer(): Buffer;
  /** Returns a SELECT of constants that shows the pool's connections, their clients, and why they are pinned. */
  describe(): string;
  /**
   * Cancels the request of the client with this process ID, if it has the same role. Returns false if no such client is
   * active.
   */
  cancelClient(processId: number): boolean;
}

/** Returns whether a Query message is `SHOW strata.pool`. */
export function asksForPool(query: Buffer): boolean {
  return query.length <= LONGEST_SHOW && SHOW_POOL.test(query.toString('latin1', 5, query.length - 1));
}

/**
 * Rewrites a Query or Parse message for a command that the pool implements itself: `SHOW strata.pool`, or
 * `pg_cancel_backend` for a pooled client. Returns any other message unchanged.
 */
export function translate(type: number, message: Buffer, text: string, view: PoolView): Buffer {
  const isQuery = type === FROM_CLIENT.query;
  const instead = (other: string): Buffer => (isQuery ? encodeQuery(other) : withText(message, other));
  if (SHOW_POOL.test(text)) return instead(view.describe());
  const [, cancelled] = CANCEL.exec(text) ?? [];
  if (cancelled === '$1' && !isQuery) return instead(CANCEL_BOUND);
  if (isQuery && Number(cancelled) >= FIRST_PROCESS_ID) {
    return instead(`SELECT ${view.cancelClient(Number(cancelled))} AS pg_cancel_backend`);
  }
  return message;
}

/**
 * If a client's Bind message executes `pg_cancel_backend` with a process ID that the pool assigned, cancels the request
 * of the pooled client that has this ID.
 */
export function doBound(statement: Statement | undefined, bind: Buffer, view: PoolView): void {
  if (statement?.cancelsClient !== true) return;
  const formatsAt = bind.indexOf(0, bind.indexOf(0, 5) + 1) + 1;
  const formatCount = bind.readUInt16BE(formatsAt);
  const isBinary = formatCount > 0 && bind.readUInt16BE(formatsAt + 2) === 1;
  const valueAt = formatsAt + 2 + 2 * formatCount + 2;
  const value = bind.subarray(valueAt + 4, valueAt + 4 + Math.max(0, bind.readInt32BE(valueAt)));
  const processId = isBinary && value.length === 4 ? value.readUInt32BE() : Number(value.toString('latin1'));
  if (processId >= FIRST_PROCESS_ID) view.cancelClient(processId);
}

export function withText(parse: Buffer, text: string): Buffer {
  const nameEnd = parse.indexOf(0, 5) + 1;
  const textEnd = parse.indexOf(0, nameEnd) + 1;
  return encodeMessage('P', parse.subarray(5, nameEnd), cstring(text), parse.subarray(textEnd));
}
