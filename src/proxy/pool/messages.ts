/**
 * The message type codes of clients and servers, and the messages that the pool generates itself. See "Message Formats"
 * in the Postgres manual.
 */
import { cstring, encodeMessage } from '../../postgres/wire.ts';

export const FROM_CLIENT = {
  bind: 0x42, // B
  close: 0x43, // C
  copyData: 0x64, // d
  copyDone: 0x63, // c
  copyFail: 0x66, // f
  describe: 0x44, // D
  execute: 0x45, // E
  flush: 0x48, // H
  functionCall: 0x46, // F
  parse: 0x50, // P
  query: 0x51, // Q
  sync: 0x53, // S
  terminate: 0x58, // X
} as const;

export const FROM_SERVER = {
  bindComplete: 0x32, // 2
  closeComplete: 0x33, // 3
  commandComplete: 0x43, // C
  copyData: 0x64, // d
  copyDone: 0x63, // c
  copyIn: 0x47, // G
  copyOut: 0x48, // H
  dataRow: 0x44, // D
  emptyQuery: 0x49, // I
  error: 0x45, // E
  noData: 0x6e, // n
  notice: 0x4e, // N
  notification: 0x41, // A
  parameterDescription: 0x74, // t
  parameterStatus: 0x53, // S
  parseComplete: 0x31, // 1
  portalSuspended: 0x73, // s
  ready: 0x5a, // Z
  /** A private report from the shim (session/channel.ts). */
  report: 0x7e, // ~
  rowDescription: 0x54, // T
} as const;

/** Transaction status codes in ReadyForQuery. */
export const IDLE = 0x49; // I
export const FAILED = 0x45; // E

export const STATEMENT = 0x53; // 'S': a Describe or Close that targets a statement rather than a portal

export const SYNC = encodeMessage('S');
export const FLUSH = encodeMessage('H');
export const READY = encodeMessage('Z', 'I');
export const NO_DATA = encodeMessage('n');
/** Closes a statement that never exists. Postgres responds with CloseComplete in every transaction state. */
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
