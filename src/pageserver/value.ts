/**
 * The values of the page store. A value is one change of one key at one LSN.
 *
 * The first byte is the kind (VALUE_KIND). Integers are little-endian:
 *
 *   kind           following bytes             meaning
 *   0 tombstone    none                        the key does not exist from this LSN on
 *   1 image        payload                     the complete value; 8192 bytes for pages
 *   2 record       u8 blockId, u48 start LSN,  a WAL record to apply to the previous value. Its xl_prev and CRC
 *                  the record's bytes          are zeroed, because they are not needed and do not compress
 *   3 init record  as for 2                    a WAL record that needs no previous value: it initialises the
 *                                              block, or has a full-page image to apply
 *   4 derived      u8 subtype, payload         a change implied by a record that does not reference the block
 *
 * A value is stored under the END LSN of its record, so that LSN is not repeated here. To read a key at LSN L, take its
 * newest tombstone, image or init record at or below L, and apply all later changes up to L in order. Several values of
 * one key may share an LSN; they apply in the order in which they were put.
 */

import type { Lsn } from '../postgres/lsn.ts';

export const VALUE_KIND = { tombstone: 0, image: 1, record: 2, initRecord: 3, derived: 4 } as const;

export type Value =
  | { readonly kind: 'tombstone' }
  | { readonly kind: 'image'; readonly payload: Buffer }
  | {
      readonly kind: 'record' | 'init-record';
      readonly blockId: number;
      readonly startLsn: Lsn;
      readonly record: Buffer;
    }
  | { readonly kind: 'derived'; readonly subtype: number; readonly payload: Buffer };

/** The header sizes of an image value and of a record value. */
export const IMAGE_HEADER_BYTES = 1;
export const RECORD_HEADER_BYTES = 8;
const TWO_32 = 2 ** 32;

export class ValueError extends Error {
  override name = 'ValueError';
}

/** Returns true for self-contained kinds of value, at which the search of a key's history ends. */
export function needsNoPrior(kind: number): boolean {
  return kind === VALUE_KIND.tombstone || kind === VALUE_KIND.image || kind === VALUE_KIND.initRecord;
}

export function encodeTombstone(): Buffer {
  return Buffer.from([VALUE_KIND.tombstone]);
}

export function encodeImage(payload: Uint8Array): Buffer {
  const bytes = Buffer.allocUnsafe(IMAGE_HEADER_BYTES + payload.length);
  bytes[0] = VALUE_KIND.image;
  bytes.set(payload, IMAGE_HEADER_BYTES);
  return bytes;
}

/** Encodes an image of one u32, as used for the sizes of relation forks and SLRU segments. */
export function encodeCountImage(count: number): Buffer {
  const bytes = Buffer.allocUnsafe(IMAGE_HEADER_BYTES + 4);
  bytes[0] = VALUE_KIND.image;
  bytes.writeUInt32LE(count, IMAGE_HEADER_BYTES);
  return bytes;
}

/**
 * Encodes a complete WAL record as a value. `needsNoPriorValue` is true if it initialises the block or restores it from
 * an image.
 */
export function encodeRecord(record: Uint8Array, startLsn: Lsn, blockId: number, needsNoPriorValue: boolean): Buffer {
  const bytes = Buffer.allocUnsafe(RECORD_HEADER_BYTES + record.length);
  writeRecordHeader(bytes, 0, startLsn, blockId, needsNoPriorValue);
  bytes.set(record, RECORD_HEADER_BYTES);
  clearRecordLinks(bytes, RECORD_HEADER_BYTES);
  return bytes;
}

/** Zeroes xl_prev and the CRC of the record at `offset`, which a stored record does not need. */
export function clearRecordLinks(bytes: Buffer, offset: number): void {
  for (let at = offset + 8; at < offset + 16; at++) bytes[at] = 0;
  for (let at = offset + 20; at < offset + 24; at++) bytes[at] = 0;
}

/** Writes the header that precedes the WAL record's bytes in a record value. */
export function writeRecordHeader(
  bytes: Buffer,
  offset: number,
  startLsn: Lsn,
  blockId: number,
  needsNoPriorValue: boolean,
): void {
  bytes[offset] = needsNoPriorValue ? VALUE_KIND.initRecord : VALUE_KIND.record;
  bytes[offset + 1] = blockId;
  const high = Math.floor(startLsn / TWO_32);
  bytes[offset + 2] = startLsn;
  bytes[offset + 3] = startLsn >>> 8;
  bytes[offset + 4] = startLsn >>> 16;
  bytes[offset + 5] = startLsn >>> 24;
  bytes[offset + 6] = high;
  bytes[offset + 7] = high >>> 8;
}

export function encodeDerived(subtype: number, payload: Uint8Array): Buffer {
  const bytes = Buffer.allocUnsafe(2 + payload.length);
  bytes[0] = VALUE_KIND.derived;
  bytes[1] = subtype;
  bytes.set(payload, 2);
  return bytes;
}

/** Decodes a value without copying: the result has views of `bytes`. */
export function decodeValue(bytes: Buffer): Value {
  switch (bytes[0]) {
    case VALUE_KIND.tombstone:
      return { kind: 'tombstone' };
    case VALUE_KIND.image:
      return { kind: 'image', payload: bytes.subarray(IMAGE_HEADER_BYTES) };
    case VALUE_KIND.record:
    case VALUE_KIND.initRecord:
      if (bytes.length < RECORD_HEADER_BYTES) break;
      return {
        kind: bytes[0] === VALUE_KIND.record ? 'record' : 'init-record',
        blockId: bytes[1]!,
        startLsn: bytes.readUIntLE(2, 6),
        record: bytes.subarray(RECORD_HEADER_BYTES),
      };
    case VALUE_KIND.derived:
      if (bytes.length < 2) break;
      return { kind: 'derived', subtype: bytes[1]!, payload: bytes.subarray(2) };
    default:
      throw new ValueError(`value of ${bytes.length} bytes has kind ${bytes[0]}, expected 0 to 4`);
  }
  throw new ValueError(`value of kind ${bytes[0]} is ${bytes.length} bytes, shorter than its header`);
}
