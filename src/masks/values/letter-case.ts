/**
 * Makes a mask independent of letter case. Texts that differ only in case get masks that differ at most in case, so
 * they stay equal under `lower()` and as `citext`, and can stay distinct in a case-sensitive unique column.
 */
import type { PlausibleKind } from '../../api/masks/rules.ts';
import { Draws, type Key } from './keyed-hash.ts';

const WORD_START = /(?<![\p{L}\p{M}\d])\p{Ll}/gu;
const TEXT_START = /^\p{Ll}/u;
const LETTER = /[a-z]/gi;

/** Returns the spelling that stands for all case variants. It is the usual one, whose mask is that of version 1. */
export function usualSpelling(kind: PlausibleKind, text: string): string {
  const lower = text.toLowerCase();
  if (kind === 'email' || kind === 'username' || kind === 'ip') return lower;
  return lower.replace(kind === 'text' ? TEXT_START : WORD_START, (letter) => {
    const upper = letter.toUpperCase();
    return upper.toLowerCase() === letter ? upper : letter;
  });
}

/**
 * Turns the mask of `usual` into that of its case variant `text`. Where the nth letters of these two differ, the nth
 * letter of the mask changes its case. If the mask has too few letters, a hash chooses them.
 */
export function inCaseOf(key: Key, text: string, usual: string, masked: string): string {
  if (text === usual) return masked;
  if (text === text.toUpperCase() && masked !== masked.toUpperCase()) return masked.toUpperCase();
  const [given, expected] = [lettersOf(text), lettersOf(usual)];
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
