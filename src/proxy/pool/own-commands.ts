/** What SQL says about things that are the pool's, and what Postgres is told instead. */
import { cstring, encodeMessage } from '../../postgres/wire.ts';
import { encodeQuery, FROM_CLIENT } from './messages.ts';
import { CANCEL_BOUND, FIRST_PROCESS_ID, type Statement } from './statements.ts';

const SHOW_POOL = /^\s*show\s+strata\.pool\s*(?:;\s*)?$/i;

/** As query builders say it, with the process id that their other connection was told, which is none of Postgres'. */
const CANCEL = /^\s*select\s+pg_cancel_backend\s*\(\s*(\$1|\d+)\s*\)\s*(?:;\s*)?$/i;

/** Of a message: most others are longer, and not looked into. */
const LONGEST_SHOW = 32;

export interface PoolView {
  /** The same as an answer. */
  answer(): Buffer;
  /** The SELECT that shows who is served, and why servers are kept. */
  describe(): string;
  /** Ends what the client that was told this id does, if it is of the same role; false when there is none that does anything. */
  cancelClient(processId: number): boolean;
}

/** Whether a Query asks for what describe() shows. */
export function asksForPool(query: Buffer): boolean {
  return query.length <= LONGEST_SHOW && SHOW_POOL.test(query.toString('latin1', 5, query.length - 1));
}

/** The message for Postgres in place of one whose text concerns the pool: a Query or Parse with another text, or the same. */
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

/** What a Bind asks for that is the pool's to do. */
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
