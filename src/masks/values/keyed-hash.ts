/** The keyed function behind every mask, for texts and for numbers. */
import { createHmac } from 'node:crypto';
import { feistel, hash64, hash128, inverseFeistel, memory, MESSAGE_AT, RESULT_AT } from './siphash.ts';

/** 128 bits, as four integers. */
export type Key = Int32Array;

const BLOCK_BYTES = 8;
const MEMORY_PAGE_BYTES = 65_536;
const [RESULT, MESSAGE] = [RESULT_AT / 4, MESSAGE_AT / 4];
let words = new Int32Array(memory.buffer);
let doubles = new Float64Array(memory.buffer, MESSAGE_AT);
let bytes = Buffer.from(memory.buffer);

/** Derives the key of one kind of mask, so that different masks of a value are unrelated. */
export function keyFor(secret: string, purpose: string): Key {
  const digest = createHmac('sha256', secret).update(purpose).digest();
  return Int32Array.from([0, 4, 8, 12], (at) => digest.readInt32LE(at));
}

/** Writes the 128-bit hash of the text's UTF-8 bytes to `out`, and returns `out`. */
export function hashText(key: Key, text: string, out: Key): Key {
  const missing = MESSAGE_AT + text.length * 3 + BLOCK_BYTES - bytes.length;
  if (missing > 0) {
    memory.grow(Math.ceil(missing / MEMORY_PAGE_BYTES));
    [words, bytes] = [new Int32Array(memory.buffer), Buffer.from(memory.buffer)];
    doubles = new Float64Array(memory.buffer, MESSAGE_AT);
  }
  const message = bytes;
  let length = 0;
  for (let code; length < text.length && (code = text.charCodeAt(length)) < 0x80; length++) {
    message[MESSAGE_AT + length] = code;
  }
  if (length < text.length) length = message.write(text, MESSAGE_AT);
  return hashMessage(key, length, out);
}

/** Like `hashText`, for at most a few kilobytes of `input`. */
export function hashBytes(key: Key, input: Uint8Array, start: number, end: number, out: Key): Key {
  const message = bytes;
  for (let at = start; at < end; at++) message[MESSAGE_AT + at - start] = input[at]!;
  return hashMessage(key, end - start, out);
}

function hashMessage(key: Key, length: number, out: Key): Key {
  const message = bytes;
  const last = (MESSAGE_AT + length) | (BLOCK_BYTES - 1);
  for (let at = MESSAGE_AT + length; at < last; at++) message[at] = 0;
  message[last] = length & 0xff;
  useKey(key);
  hash128(last + 1);
  for (let at = 0; at < 4; at++) out[at] = words[RESULT + at]!;
  return out;
}

/** Hashes an integer below 2^53, a 32-bit `tweak` and a 24-bit `step` to a number in [0, 1). */
export function hashNumber(key: Key, value: number, tweak: number, step: number): number {
  const all = words;
  useKey(key);
  all[MESSAGE] = value;
  all[MESSAGE + 1] = value / 2 ** 32;
  all[MESSAGE + 2] = tweak;
  all[MESSAGE + 3] = step | (15 << 24);
  hash64(MESSAGE_AT + 2 * BLOCK_BYTES);
  return (all[RESULT + 1]! >>> 0) / 2 ** 32 + (all[RESULT]! >>> 11) / 2 ** 53;
}

/** Permutes two halves in place, with a Feistel network. `pair` has the halves, and then their sizes. */
export function permuteHalves(key: Key, tweak: number, pair: Float64Array, isInverse: boolean): void {
  const message = doubles;
  useKey(key);
  for (let at = 0; at < 4; at++) message[at] = pair[at]!;
  if (isInverse) inverseFeistel(tweak);
  else feistel(tweak);
  pair[0] = message[0]!;
  pair[1] = message[1]!;
}

/** A sequence of random choices that depends only on a key and a text. */
export class Draws {
  readonly #seed: Key;
  #count = 0;
  #bits = 0;
  #range = 0;

  constructor(key: Key, text: string) {
    this.#seed = hashText(key, text, new Int32Array(4));
  }

  /** Returns an integer below `count`, which must be at most 2^16. */
  below(count: number): number {
    if (this.#range < count * 256) {
      this.#range = 2 ** 48;
      this.#bits = Math.floor(hashNumber(this.#seed, this.#count++, 0, 0) * this.#range);
    }
    const rest = Math.floor(this.#bits / count);
    const drawn = this.#bits - rest * count;
    this.#bits = rest;
    this.#range /= count;
    return drawn;
  }
}

function useKey(key: Key): void {
  const all = words;
  all[0] = key[0]!;
  all[1] = key[1]!;
  all[2] = key[2]!;
  all[3] = key[3]!;
}
