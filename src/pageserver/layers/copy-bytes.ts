/**
 * Copies between non-overlapping memory ranges. Most values have a few dozen bytes. For those, copying 64-bit words
 * through a DataView is twice as fast as a native call: V8 emits one load and one store per word, at any alignment, and
 * allocates no BigInt. The last word overlaps the previous one.
 */

const WORDS_BYTES_MAX = 384;
const WORD_BYTES = 8;

export function copyBytes(from: DataView, fromAt: number, to: DataView, toAt: number, length: number): void {
  if (length > WORDS_BYTES_MAX) {
    const source = new Uint8Array(from.buffer, from.byteOffset + fromAt, length);
    new Uint8Array(to.buffer, to.byteOffset + toAt, length).set(source);
  } else if (length < WORD_BYTES) {
    for (let i = 0; i < length; i++) to.setUint8(toAt + i, from.getUint8(fromAt + i));
  } else {
    const last = fromAt + length - WORD_BYTES;
    const further = toAt - fromAt;
    let at = fromAt;
    // Copy four words per iteration, with loads before stores. This is a third faster than one word per iteration.
    for (; at + 3 * WORD_BYTES < last; at += 4 * WORD_BYTES) {
      const first = from.getBigInt64(at, true);
      const second = from.getBigInt64(at + 8, true);
      const third = from.getBigInt64(at + 16, true);
      const fourth = from.getBigInt64(at + 24, true);
      to.setBigInt64(at + further, first, true);
      to.setBigInt64(at + further + 8, second, true);
      to.setBigInt64(at + further + 16, third, true);
      to.setBigInt64(at + further + 24, fourth, true);
    }
    for (; at < last; at += WORD_BYTES) to.setBigInt64(at + further, from.getBigInt64(at, true), true);
    to.setBigInt64(last + further, from.getBigInt64(last, true), true);
  }
}

export function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}
