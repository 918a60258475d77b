/**
 * Makes a mask independent of letter case. Texts that differ only in case get masks that differ at most in case, so
 * they stay equal under `lower()` and as `citext`, and can stay distinct in a case-sensitive unique column.
 */
import { Draws, type Key } from './keyed-hash.ts';

const WORD_START = /(?<![\p{L}\p{M}\d])\p{Ll}/gu;
const LETTER = /[a-z]/gi;

/** Returns the usual spelling of a name, which stands for all of its case variants. */
export function capitalized(text: string): string {
  return text.toLowerCase().replace(WORD_START, (letter) => {
    const upper = letter.toUpperCase();
    return upper.toLowerCase() === letter ? upper : letter;
  });
}

/**
 * Turns the mask of `text` in lower case into that of `text`. Where the nth letter of `text` is a capital, the nth
 * letter of the mask changes its case. If the mask has too few letters, a hash chooses them.
 */
export function inCaseOf(key: Key, text: string, masked: string): string {
  const lower = text.toLowerCase();
  if (text === lower) return masked;
  if (text === text.toUpperCase() && masked !== masked.toUpperCase()) return masked.toUpperCase();
  const [given, expected] = [lettersOf(text), lettersOf(lower)];
  let flips = given.map((letter, at) => letter !== expected[at]);
  const count = masked.match(LETTER)?.length ?? 0;
  if (flips.lastIndexOf(true) >= count) {
    const draws = new Draws(key, text);
    flips = Array.from({ length: count }, (_, at) => at === count - 1 || draws.below(2) === 1);
  }
  let at = 0;
  return masked.replace(LETTER, (letter) => (flips[at++] ? String.fromCharCode(letter.charCodeAt(0) ^ 0x20) : letter));
}

function lettersOf(text: string): string[] {
  return text.match(/\p{L}|[^\0-\x7f]/gu) ?? [];
}
