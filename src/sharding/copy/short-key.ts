/**
 * A fast path that computes `bucketOf(canonicalKey(...))` without allocation. It handles shard keys in their usual text
 * form that fit in one MD5 block (RFC 1321). The general functions take about a microsecond, which is as long as
 * Postgres needs to load a row.
 */
import type { KeyType } from '../keys.ts';

const KEY_BYTES_MAX = 55;
const ZERO = 0x30;
const HYPHEN = 0x2d;
const HEX_DIGITS = Buffer.from('0123456789abcdef');

const SINES = Int32Array.from({ length: 64 }, (_, step) => Math.floor(Math.abs(Math.sin(step + 1)) * 2 ** 32));
const SHIFTS = Uint8Array.of(7, 12, 17, 22, 5, 9, 14, 20, 4, 11, 16, 23, 6, 10, 15, 21);
const WORD_OFFSETS = Uint8Array.from(
  SINES,
  (_, step) => 4 * ([step, 5 * step + 1, 3 * step + 5, 7 * step][step >> 4]! % 16),
);

/**
 * The input buffer for the MD5 hash. Each function below writes a shard key's canonical text into it and returns the
 * length, or -1 if it cannot handle the key.
 */
const block = new Uint8Array(64);
const view = new DataView(block.buffer);

/**
 * Returns the bucket of a shard key. Returns -1 if the key is too long or not in its usual form; the caller must then
 * use `bucketOf(canonicalKey(...))`.
 */
export function shortKeyBucket(type: KeyType, isBinary: boolean, data: Buffer, start: number, end: number): number {
  if (end - start > KEY_BYTES_MAX) return -1;
  let length: number;
  if (type === 'text') length = asciiText(data, start, end);
  else if (type === 'integer') length = isBinary ? binaryInteger(data, start, end) : decimalInteger(data, start, end);
  else length = isBinary ? binaryUuid(data, start, end) : standardUuid(data, start, end);
  return length < 0 ? -1 : bucketOfBlock(length);
}

function asciiText(data: Buffer, start: number, end: number): number {
  while (end > start && data[end - 1] === 0x20) end--;
  for (let at = start; at < end; at++) {
    if (data[at] === 0 || data[at]! >= 0x80) return -1;
    block[at - start] = data[at]!;
  }
  return end - start;
}

function decimalInteger(data: Buffer, start: number, end: number): number {
  if (end === start || end - start > 19 || data[start] === ZERO) return -1;
  for (let at = start; at < end; at++) {
    if (!isDigit(data[at]!)) return -1;
    block[at - start] = data[at]!;
  }
  return end - start;
}

function binaryInteger(data: Buffer, start: number, end: number): number {
  const size = end - start;
  if ((size !== 2 && size !== 4 && size !== 8) || data[start]! >= 0x80) return -1;
  let value = 0;
  for (let at = start; at < end; at++) value = value * 256 + data[at]!;
  if (value > Number.MAX_SAFE_INTEGER) return -1;
  let length = 1;
  for (let limit = 10; value >= limit; limit *= 10) length++;
  for (let at = length - 1; at >= 0; at--) {
    const digit = value % 10;
    block[at] = ZERO + digit;
    value = (value - digit) / 10;
  }
  return length;
}

function standardUuid(data: Buffer, start: number, end: number): number {
  if (end - start !== 36) return -1;
  for (let index = 0, length = 0; index < 36; index++) {
    const byte = data[start + index]!;
    if (index === 8 || index === 13 || index === 18 || index === 23) {
      if (byte !== HYPHEN) return -1;
    } else {
      if (!isDigit(byte) && (byte < 0x61 || byte > 0x66)) return -1;
      block[length++] = byte;
    }
  }
  return 32;
}

function binaryUuid(data: Buffer, start: number, end: number): number {
  if (end - start !== 16) return -1;
  for (let index = 0; index < 16; index++) {
    block[2 * index] = HEX_DIGITS[data[start + index]! >> 4]!;
    block[2 * index + 1] = HEX_DIGITS[data[start + index]! & 15]!;
  }
  return 32;
}

function isDigit(byte: number): boolean {
  return byte >= ZERO && byte <= ZERO + 9;
}

function bucketOfBlock(length: number): number {
  block[length] = 0x80;
  for (let at = length + 1; at <= KEY_BYTES_MAX; at++) block[at] = 0;
  view.setInt32(56, length * 8, true);
  let a = 0x67452301;
  let b = 0xefcdab89 | 0;
  let c = 0x98badcfe | 0;
  let d = 0x10325476;
  // Skip the last three of MD5's 64 steps. The bucket depends only on the first word of the hash, which is already
  // final, in `b`, after 61 steps.
  for (let step = 0; step < 61; step++) {
    const round = step >> 4;
    const mixed =
      round === 0 ? (b & c) | (~b & d) : round === 1 ? (d & b) | (~d & c) : round === 2 ? b ^ c ^ d : c ^ (b | ~d);
    const sum = (a + mixed + SINES[step]! + view.getInt32(WORD_OFFSETS[step]!, true)) | 0;
    const shift = SHIFTS[4 * round + (step & 3)]!;
    a = d;
    d = c;
    c = b;
    b = (b + ((sum << shift) | (sum >>> (32 - shift)))) | 0;
  }
  const word = (b + 0x67452301) | 0;
  return ((word & 0xff) << 4) | ((word >> 12) & 15);
}
