/** Finds the leading values of a heap tuple (heap_deform_tuple in heaptuple.c; varatt.h). */
import type { StoredColumn, ValuePattern } from '../../../api/history/commits.ts';
import { getU16, HOFF, INFOMASK, INFOMASK2, TUPLE_HEADER_SIZE } from '../../redo/heap-tuple.ts';

const HAS_NULL = 0x0001;
const COLUMN_COUNT_MASK = 0x07ff;
const TOAST_POINTER_BYTES = 18;
/** The most bytes that precede the digits of a `numeric`. */
const NUMERIC_HEADER_BYTES = 4;
const SPACE = 0x20;

/**
 * Returns each column's bytes, without a length header. The result is undefined for a NULL, for a compressed or
 * out-of-line value, and for a column that was added after the tuple was written.
 */
export function storedValues(tuple: Buffer, columns: readonly StoredColumn[]): (Buffer | undefined)[] {
  const count = getU16(tuple, INFOMASK2) & COLUMN_COUNT_MASK;
  const hasNull = (getU16(tuple, INFOMASK) & HAS_NULL) !== 0;
  let at = tuple[HOFF]!;
  const take = (length: number, headerBytes: number): Buffer => tuple.subarray(at + headerBytes, (at += length));
  return columns.map(({ length, alignment }, i) => {
    if (i >= count || (hasNull && (tuple[TUPLE_HEADER_SIZE + (i >> 3)]! & (1 << (i & 7))) === 0)) return undefined;
    // Padding is zero, and a value with a one-byte header is not aligned.
    if (length > 0 || tuple[at] === 0) at = Math.ceil(at / alignment) * alignment;
    if (length > 0) return take(length, 0);
    const first = tuple[at]!;
    if (first === 1) return void take(TOAST_POINTER_BYTES, 0);
    if ((first & 1) === 1) return take(first >> 1, 1);
    if (at + 4 > tuple.length) return undefined;
    const value = take(tuple.readUInt32LE(at) >>> 2, 4);
    return (first & 3) === 0 ? value : undefined;
  });
}

/** Returns a test that is true for every tuple with the key, and for any tuple whose key cannot be compared. */
export function keyTest(columns: readonly StoredColumn[]): (tuple: Buffer) => boolean {
  const tests = columns.map(({ pattern }) => pattern && valueTest(pattern));
  return (tuple) =>
    storedValues(tuple, columns).every((value, i) => value === undefined || tests[i]?.(value) !== false);
}

function valueTest({ kind, hex }: ValuePattern): (value: Buffer) => boolean {
  const bytes = Buffer.from(hex, 'hex');
  const { length } = bytes;
  switch (kind) {
    case 'exact':
      return (value) => value.equals(bytes);
    case 'padded':
      return (value) =>
        bytes.equals(value.subarray(0, length)) && value.subarray(length).every((each) => each === SPACE);
    case 'caseless':
      return (value) => value.toString('latin1').toLowerCase() === bytes.toString('latin1').toLowerCase();
    case 'digits':
      return (value) =>
        value.length <= length + NUMERIC_HEADER_BYTES && bytes.equals(value.subarray(value.length - length));
  }
}
