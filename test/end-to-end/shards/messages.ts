/** Encodes Postgres protocol messages for the shard tests, with named portals and any number of parameters. */
import { cstring, encodeMessage } from '../../../src/postgres/wire.ts';

export function integer(sizeBytes: 2 | 4 | 8, value: number): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeBigInt64BE(BigInt(value));
  return bytes.subarray(8 - sizeBytes);
}

export function parseTyped(name: string, text: string, ...oids: number[]): Buffer {
  return encodeMessage(
    'P',
    cstring(name),
    cstring(text),
    integer(2, oids.length),
    ...oids.map((oid) => integer(4, oid)),
  );
}

/** Encodes a Bind message. A Buffer parameter is sent in the binary format. */
export function bindPortal(
  portal: string,
  statement: string,
  values: readonly (string | number | Buffer | null)[] = [],
  resultFormat = 0,
): Buffer {
  const count = integer(2, values.length);
  const formats = values.map((value) => integer(2, Number(Buffer.isBuffer(value))));
  const encoded = values.flatMap((value) => {
    if (value === null) return [integer(4, -1)];
    const bytes = Buffer.isBuffer(value) ? value : Buffer.from(String(value));
    return [integer(4, bytes.length), bytes];
  });
  const results = [integer(2, 1), integer(2, resultFormat)];
  return encodeMessage('B', cstring(portal), cstring(statement), count, ...formats, count, ...encoded, ...results);
}

export function execute(portal: string, rowsMax = 0): Buffer {
  return encodeMessage('E', cstring(portal), integer(4, rowsMax));
}

export function describePortal(portal: string): Buffer {
  return encodeMessage('D', 'P', cstring(portal));
}

export function closePortal(portal: string): Buffer {
  return encodeMessage('C', 'P', cstring(portal));
}
