/** Keyed permutations of finite sets, as Feistel networks. They make masks one to one even where few values exist. */
import { Draws, type Key, permuteHalves } from './keyed-hash.ts';

/** Up to this size, a permutation is made to move every value. In larger sets, a fixed point is improbable. */
const SMALL_SIZE = 2 ** 16;
/** Above this size, a hash replaces the permutation, because a collision is improbable. */
const PERMUTED_SIZE_MAX = 2 ** 80;

/** The two halves of the value that is permuted, and their sizes. */
const halves = new Float64Array(4);

/** Permutes the integers below `size`. No integer maps to itself, unless `size` is 1. */
export function permuteBelow(key: Key, tweak: number, value: number, size: number): number {
  const width = Math.ceil(Math.sqrt(size));
  const height = Math.ceil(size / width);
  halves[2] = height;
  halves[3] = width;
  const permute = (number: number, isInverse: boolean): number => {
    halves[0] = Math.floor(number / width);
    halves[1] = number - halves[0] * width;
    permuteHalves(key, tweak, halves, isInverse);
    return halves[0] * width + halves[1];
  };
  // Step to the next value in the shuffled order, and skip those that are out of range. This gives a single cycle.
  for (let position = permute(value, false) + 1; ; position++) {
    const next = permute(position % (height * width), true);
    if (next < size) return next;
  }
}

/**
 * Replaces the first `length` symbols in place, one to one among the sequences with the same radixes. `text` must
 * identify the sequence, apart from its case. A position with radix 1 stays zero.
 */
export function permuteSymbols(
  key: Key,
  symbols: Uint8Array,
  radixes: Uint16Array,
  length: number,
  text: string,
): void {
  let size = 1;
  for (let at = 0; at < length && size <= PERMUTED_SIZE_MAX; at++) size *= radixes[at]!;
  if (size > PERMUTED_SIZE_MAX) {
    const draws = new Draws(key, text.toLowerCase());
    for (let at = 0; at < length; at++) symbols[at] = draws.below(radixes[at]!);
    return;
  }
  let left = 0;
  let right = 0;
  let leftSize = 1;
  let rightSize = 1;
  let middle = 0;
  const leftSizeMax = size <= SMALL_SIZE ? size : Math.sqrt(size);
  for (; middle < length && leftSize * radixes[middle]! <= leftSizeMax; middle++) {
    left = left * radixes[middle]! + symbols[middle]!;
    leftSize *= radixes[middle]!;
  }
  for (let at = middle; at < length; at++) {
    right = right * radixes[at]! + symbols[at]!;
    rightSize *= radixes[at]!;
  }
  const tweak = (Math.imul(leftSize, 31) + (rightSize | 0)) | 0;
  if (size <= SMALL_SIZE) left = permuteBelow(key, tweak, left, size);
  else {
    halves[0] = left;
    halves[1] = right;
    halves[2] = leftSize;
    halves[3] = rightSize;
    permuteHalves(key, tweak, halves, false);
    left = halves[0];
    right = halves[1];
  }
  for (let at = length - 1, rest = right; at >= 0; at--) {
    if (at === middle - 1) rest = left;
    const radix = radixes[at]!;
    const higher = Math.floor(rest / radix);
    symbols[at] = rest - higher * radix;
    rest = higher;
  }
}
