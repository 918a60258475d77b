/**
 * The message type codes of clients and servers, and the messages that the pool generates itself. See "Message Formats"
 * in the Postgres manual.
 */
import { cstring, encodeMessage } from '../../postgres/wire.ts';

export const FROM_CLIENT = {
  bind: 0x42, // 'B' (Bind)
  close: 0x43, // 'C' (Close)
  copyData: 0x64, // 'd' (CopyData)
  copyDone: 0x63, // 'c' (CopyDone)
  copyFail: 0x66, // 'f' (CopyFail)
  describe: 0x44, // 'D' (Describe)
  execute: 0x45, // 'E' (Execute)
  flush: 0x48, // 'H' (Flush)
  functionCall: 0x46, // 'F' (FunctionCall)
  parse: 0x50, // 'P' (Parse)
  query: 0x51, // 'Q' (Query)
  sync: 0x53, // 'S' (Sync)
  terminate: 0x58, // 'X' (Terminate)
} as const;

export const FROM_SERVER = {
  bindComplete: 0x32, // '2' (BindComplete)
  closeComplete: 0x33, // '3' (CloseComplete)
  commandComplete: 0x43, // 'C' (CommandComplete)
  copyData: 0x64, // 'd' (CopyData)
  copyDone: 0x63, // 'c' (CopyDone)
  copyIn: 0x47, // 'G' (CopyInResponse)
  copyOut: 0x48, // 'H' (CopyOutResponse)
  dataRow: 0x44, // 'D' (DataRow)
  emptyQuery: 0x49, // 'I' (EmptyQueryResponse)
  error: 0x45, // 'E' (ErrorResponse)
  noData: 0x6e, // 'n' (NoData)
  notice: 0x4e, // 'N' (NoticeResponse)
  notification: 0x41, // 'A' (NotificationResponse)
  parameterDescription: 0x74, // 't' (ParameterDescription)
  parameterStatus: 0x53, // 'S' (ParameterStatus)
  parseComplete: 0x31, // '1' (ParseComplete)
  portalSuspended: 0x73, // 's' (PortalSuspended)
  ready: 0x5a, // 'Z' (ReadyForQuery)
  /**
   * A message type that is not part of the Postgres protocol. The shim uses it for its reports to the pool
   * (session/channel.ts).
   */
  report: 0x7e, // message type '~'
  rowDescription: 0x54, // 'T' (RowDescription)
} as const;

/** Transaction status codes in ReadyForQuery. */
export const IDLE = 0x49; // 'I' (idle)
export const FAILED = 0x45; // 'E' (in a failed transaction)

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
