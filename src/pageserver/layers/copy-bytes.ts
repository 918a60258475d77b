/**
 * Copies between non-overlapping memory ranges. Most values have a few dozen bytes. For those, copying 64-bit words
 * through a DataView is twice as fast as a native call: V8 emits one load and one store per word, at any alignment, and
 * allocates no BigInt. The last word overlaps the previous one.
 */

const WORDS_BYTES_MAX = 384;
const WORD_BYTES = 8;

/** Keep this function small. It takes half the time if V8 inlines it. */
export function copyBytes(from: DataView, fromAt: number, to: DataView, toAt: number, length: number): void {
  if (length < WORD_BYTES || length > WORDS_BYTES_MAX) return copyWithoutWords(from, fromAt, to, toAt, length);
  const last = length - WORD_BYTES;
  for (let at = 0; at < last; at += WORD_BYTES) to.setBigInt64(toAt + at, from.getBigInt64(fromAt + at, true), true);
  to.setBigInt64(toAt + last, from.getBigInt64(fromAt + last, true), true);
}

export function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

function copyWithoutWords(from: DataView, fromAt: number, to: DataView, toAt: number, length: number): void {
  if (length < WORD_BYTES) {
    for (let i = 0; i < length; i++) to.setUint8(toAt + i, from.getUint8(fromAt + i));
  } else {
    const source = new Uint8Array(from.buffer, from.byteOffset + fromAt, length);
    new Uint8Array(to.buffer, to.byteOffset + toAt, length).set(source);
  }
}
