/**
 * Finds the kept columns whose samples contain values that are masked elsewhere. Texts are compared as sequences of
 * words, so case and punctuation do not matter. The values stay in this process.
 */
import type { MaskRule } from '../../api/masks/rules.ts';

export interface Exposure<Place> {
  readonly kept: Place;
  readonly masked: Place;
  readonly valueCount: number;
}

/** The number of words by which a longer value is recognized. */
const WORDS_MAX = 8;
const VALUES_MAX = 500_000;
const DIGITS_MIN = 9;
/** A value that can match by chance counts only as a whole cell, and only if this many different ones match. */
const WEAK_MATCHES_MIN = 3;
/** A column with fewer different values may hold codes. */
const VARIETY_MIN = 20;
const NAMING_KINDS = ['name', 'first_name', 'last_name', 'username', 'company', 'address'];
const WORD = /[\p{L}\p{N}]+/gu;
const EMAIL = /^[^\s@]{1,64}@[^\s@.]{1,63}\.\S+$/;
const DATE_OR_UUID = /^\d{4}-\d\d-\d\d(?:$|[ T])|^[\da-f]{8}(?:-[\da-f]{4}){3}-/i;

export class MaskedValues<Place> {
  /** The places of the values that count anywhere in a text, and of those that count only as whole cells. */
  readonly #strong = new Map<string, Place[]>();
  readonly #weak = new Map<string, Place[]>();
  readonly #firstWords = new Set<string>();

  get isFull(): boolean {
    return this.#strong.size + this.#weak.size >= VALUES_MAX;
  }

  /** `shown` has values that the masked column shows itself, such as a constant. They are no secret. */
  add(place: Place, kind: MaskRule['kind'], originals: readonly string[], shown: readonly string[]): void {
    const known = new Set(shown.map((value) => keyOf(wordsOf(value))));
    const values = new Set(originals);
    const isVaried = values.size >= VARIETY_MIN;
    const isName = NAMING_KINDS.includes(kind);
    for (const value of values) {
      const words = wordsOf(value);
      const key = keyOf(words);
      if (known.has(key) || DATE_OR_UUID.test(value)) continue;
      const hasLetters = /\p{L}{2}/u.test(key);
      const isStrong =
        EMAIL.test(value) ||
        key.replace(/\D/g, '').length >= DIGITS_MIN ||
        (hasLetters && (isName ? words.length >= 2 && key.length >= 7 : isVaried && words.length >= 5));
      if (!isStrong && !(hasLetters && key.length >= (isName ? 3 : 8) && (isName || isVaried))) continue;
      const places = isStrong ? this.#strong : this.#weak;
      if (places.get(key)?.includes(place) !== true) places.set(key, [...(places.get(key) ?? []), place]);
      if (isStrong) this.#firstWords.add(words[0]!);
    }
  }

  /**
   * Searches the values that a column has in the masked branch. If its rule keeps only parts, pass its `originals` too,
   * because an invented name can be the real name of another person.
   */
  find(kept: Place, shown: readonly string[], originals?: readonly string[]): Exposure<Place>[] {
    const real = originals && this.#keysIn(originals);
    const matches = [...this.#keysIn(shown)]
      .filter((key) => real?.has(key) !== false)
      .flatMap((key) => [
        ...(this.#strong.get(key) ?? []).map((masked) => ({ masked, isStrong: true })),
        ...(this.#weak.get(key) ?? []).map((masked) => ({ masked, isStrong: false })),
      ]);
    return [...Map.groupBy(matches, ({ masked }) => masked)]
      .filter(([masked, all]) => masked !== kept && (all.length >= WEAK_MATCHES_MIN || all.some((m) => m.isStrong)))
      .map(([masked, all]) => ({ kept, masked, valueCount: all.length }))
      .sort((a, b) => b.valueCount - a.valueCount);
  }

  #keysIn(texts: readonly string[]): Set<string> {
    const found = new Set<string>();
    for (const text of new Set(texts)) {
      // In a JSON document, the letter of an escape sequence would join the next word.
      const words = wordsOf(text.replace(/\\[nrt]/g, ' '));
      if (words.length <= WORDS_MAX && this.#weak.has(keyOf(words))) found.add(keyOf(words));
      for (const [start, first] of words.entries()) {
        if (!this.#firstWords.has(first)) continue;
        for (let count = 1; count <= Math.min(WORDS_MAX, words.length - start); count++) {
          const key = keyOf(words.slice(start, start + count));
          if (this.#strong.has(key)) found.add(key);
        }
      }
    }
    return found;
  }
}

function wordsOf(text: string): string[] {
  return text.toLowerCase().match(WORD) ?? [];
}

function keyOf(words: readonly string[]): string {
  return words.slice(0, WORDS_MAX).join(' ');
}
