/**
 * The message type codes of clients and servers, and the messages that the pool generates itself. See "Message Formats"
 * in the Postgres manual.
 */
import { cstring, encodeMessage } from '../../postgres/wire.ts';

export const FROM_CLIENT = {
  bind: 0x42, // The Postgres protocol's Bind message, type 'B'.
  close: 0x43, // The Postgres protocol's Close message, type 'C'.
  copyData: 0x64, // The Postgres protocol's CopyData message, type 'd'.
  copyDone: 0x63, // The Postgres protocol's CopyDone message, type 'c'.
  copyFail: 0x66, // The Postgres protocol's CopyFail message, type 'f'.
  describe: 0x44, // The Postgres protocol's Describe message, type 'D'.
  execute: 0x45, // The Postgres protocol's Execute message, type 'E'.
  flush: 0x48, // The Postgres protocol's Flush message, type 'H'.
  functionCall: 0x46, // The Postgres protocol's FunctionCall message, type 'F'.
  parse: 0x50, // The Postgres protocol's Parse message, type 'P'.
  query: 0x51, // The Postgres protocol's Query message, type 'Q'.
  sync: 0x53, // The Postgres protocol's Sync message, type 'S'.
  terminate: 0x58, // The Postgres protocol's Terminate message, type 'X'.
} as const;

export const FROM_SERVER = {
  bindComplete: 0x32, // The Postgres protocol's BindComplete message, type '2'.
  closeComplete: 0x33, // The Postgres protocol's CloseComplete message, type '3'.
  commandComplete: 0x43, // The Postgres protocol's CommandComplete message, type 'C'.
  copyData: 0x64, // The Postgres protocol's CopyData message, type 'd'.
  copyDone: 0x63, // The Postgres protocol's CopyDone message, type 'c'.
  copyIn: 0x47, // The Postgres protocol's CopyInResponse message, type 'G'.
  copyOut: 0x48, // The Postgres protocol's CopyOutResponse message, type 'H'.
  dataRow: 0x44, // The Postgres protocol's DataRow message, type 'D'.
  emptyQuery: 0x49, // The Postgres protocol's EmptyQueryResponse message, type 'I'.
  error: 0x45, // The Postgres protocol's ErrorResponse message, type 'E'.
  noData: 0x6e, // The Postgres protocol's NoData message, type 'n'.
  notice: 0x4e, // The Postgres protocol's NoticeResponse message, type 'N'.
  notification: 0x41, // The Postgres protocol's NotificationResponse message, type 'A'.
  parameterDescription: 0x74, // The Postgres protocol's ParameterDescription message, type 't'.
  parameterStatus: 0x53, // The Postgres protocol's ParameterStatus message, type 'S'.
  parseComplete: 0x31, // The Postgres protocol's ParseComplete message, type '1'.
  portalSuspended: 0x73, // The Postgres protocol's PortalSuspended message, type 's'.
  ready: 0x5a, // The Postgres protocol's ReadyForQuery message, type 'Z'.
  /**
   * A message type that is not part of the Postgres protocol. The shim uses it for its reports to the pool
   * (session/channel.ts).
   */
  report: 0x7e, // '~', the message type of the shim's reports to the pool.
  rowDescription: 0x54, // The Postgres protocol's RowDescription message, type 'T'.
} as const;

/** Transaction status codes in ReadyForQuery. */
export const IDLE = 0x49; // ReadyForQuery status 'I': the session is not in a transaction.
export const FAILED = 0x45; // ReadyForQuery status 'E': the session is in a failed transaction.

export const STATEMENT = 0x53; // 'S': a Describe or Close that targets a statement rather than a portal

export const SYNC = encodeMessage('S');
export const FLUSH = encodeMessage('H');
export const READY = encodeMessage('Z', 'I');
export const NO_DATA = encodeMessage('n');
/**
 * A Close message for a statement name that never exists. It has no effect, and Postgres answers it with CloseComplete
 * in every transaction state.
 */
export const CLOSE_NOTHING = encodeClose('strata_');
export const COPY_MESSAGES = new Set<number>([FROM_CLIENT.copyData, FROM_CLIENT.copyDone, FROM_CLIENT.copyFail]);

export function encodeQuery(text: string): Buffer {
  return encodeMessage('Q', cstring(text));
}

export function encodeParse(statementName: string, text: string): Buffer {
  return encodeMessage('P', cstring(statementName), cstring(text), Buffer.alloc(2));
}

export function encodeClose(statementName: string): Buffer {
  return encodeMessage('C', 'S', cstring(statementName));
}

export function encodeDescribe(statementName: string): Buffer {
  return encodeMessage('D', 'S', cstring(statementName));
}

export function encodeParameterStatus(name: string, value: string): Buffer {
  return encodeMessage('S', cstring(name), cstring(value));
}

export function decodeParameterStatus(message: Buffer): { readonly name: string; readonly value: string } {
  const [name = '', value = ''] = message.toString('utf8', 5).split('\0');
  return { name, value };
}
