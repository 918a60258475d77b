/** Encodes the client's messages of the Postgres protocol, for tests that send them without a driver. */
import { cstring, encodeMessage } from '../../../src/postgres/wire.ts';

const NONE = Buffer.alloc(2);

export const SYNC = encodeMessage('S');
export const FLUSH = encodeMessage('H');
export const EXECUTE = encodeMessage('E', cstring(''), Buffer.alloc(4));
export const DESCRIBE_PORTAL = encodeMessage('D', 'P', cstring(''));
export const COPY_DONE = encodeMessage('c');
export const COPY_FAIL = encodeMessage('f', cstring('no more data'));

export function query(text: string): Buffer {
  return encodeMessage('Q', cstring(text));
}

export function parse(name: string, text: string): Buffer {
  return encodeMessage('P', cstring(name), cstring(text), NONE);
}

/** Binds the unnamed portal. A Buffer is sent in the binary format. */
export function bind(name: string, value?: string | Buffer): Buffer {
  if (value === undefined) return encodeMessage('B', cstring(''), cstring(name), NONE, NONE, NONE);
  const head = Buffer.from([0, 1, 0, typeof value === 'string' ? 0 : 1, 0, 1, 0, 0, 0, Buffer.byteLength(value)]);
  return encodeMessage('B', cstring(''), cstring(name), head, value, NONE);
}

export function describe(name: string): Buffer {
  return encodeMessage('D', 'S', cstring(name));
}

export function close(name: string): Buffer {
  return encodeMessage('C', 'S', cstring(name));
}

export function copyData(text: string): Buffer {
  return encodeMessage('d', text);
}

/** Returns the Parse, Bind and Execute messages for the unnamed statement. */
export function extended(text: string): Buffer[] {
  return [parse('', text), bind(''), EXECUTE];
}
