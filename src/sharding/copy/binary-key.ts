/** Shard keys in the binary format of COPY and of Bind. */
import { isUtf8 } from 'node:buffer';
import type { KeyType } from '../keys.ts';
import { Rejection } from '../rejection.ts';

/** Converts a binary key value to text, for `canonicalKey`. */
export function binaryKey(type: KeyType, bytes: Buffer): string {
  const { length } = bytes;
  if (type === 'text') {
    if (isUtf8(bytes) && !bytes.includes(0)) return bytes.toString();
    throw new Rejection('ST-S010', 'the shard key is not valid text in UTF-8');
  }
  if (type === 'integer' && (length === 2 || length === 4)) return String(bytes.readIntBE(0, length));
  if (type === 'integer' && length === 8) return String(bytes.readBigInt64BE(0));
  if (type === 'uuid' && length === 16)
    return bytes.toString('hex').replace(/(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
  throw new Rejection('ST-S010', `a binary value of ${length} bytes is not a shard key of type ${type}`);
}
