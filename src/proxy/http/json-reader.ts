/**
 * Reads JSON (RFC 8259) one token at a time, and checks its grammar. `JSON.parse` is unsuitable: it cannot be paused,
 * it builds a tree that can be fifty times the size of the text, and it loses digits of numbers.
 */
import { SLICE_LENGTH } from './slices.ts';

/**
 * The kinds of JSON token. A `literal` is a number, `true`, `false` or `null`. Commas and colons are checked, but are
 * not returned as tokens.
 */
export type Token = '{' | '}' | '[' | ']' | 'key' | 'string' | 'literal' | 'end';

export const DEPTH_MAX = 10_000;

const QUOTE = 0x22;
const BACKSLASH = 0x5c;
const LITERAL = /true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;
const WHITESPACE = /[ \t\n\r]*/y;

export class JsonReader {
  readonly #source: string;
  #at = 0;
  #pausedAt = 0;
  /** The closing brackets of the open objects and arrays. */
  readonly #open: ('}' | ']')[] = [];
  #last: Token | undefined;
  /** The value of the last key or string, or the source text of the last literal. */
  text = '';

  constructor(source: string) {
    this.#source = source;
  }

  /** The number of open objects and arrays. */
  get depth(): number {
    return this.#open.length;
  }

  /**
   * Returns true each time that a few milliseconds' worth of JSON input has been read. The caller should then yield to
   * the event loop.
   */
  endsSlice(): boolean {
    if (this.#at - this.#pausedAt < SLICE_LENGTH) return false;
    this.#pausedAt = this.#at;
    return true;
  }

  /** Returns the next token. Throws a SyntaxError for invalid JSON. */
  next(): Token {
    return (this.#last = this.#next());
  }

  #next(): Token {
    const last = this.#last;
    if (last === undefined) return this.#value();
    if (last === 'key') {
      this.#expect(':');
      return this.#value();
    }
    const closing = this.#open.at(-1);
    const character = this.#peek();
    if (closing === undefined) return character === undefined ? 'end' : this.#fail();
    if (character === closing) {
      this.#at++;
      this.#open.pop();
      return closing;
    }
    if (last !== '{' && last !== '[') this.#expect(',');
    if (closing === ']') return this.#value();
    if (this.#peek() !== '"') this.#fail();
    this.#string();
    return 'key';
  }

  #value(): Token {
    const character = this.#peek();
    if (character === '"') {
      this.#string();
      return 'string';
    }
    if (character === '{' || character === '[') {
      if (this.#open.push(character === '{' ? '}' : ']') > DEPTH_MAX) {
        throw new SyntaxError(`JSON is nested more than ${DEPTH_MAX} levels deep`);
      }
      this.#at++;
      return character;
    }
    LITERAL.lastIndex = this.#at;
    if (!LITERAL.test(this.#source)) this.#fail();
    this.text = this.#source.slice(this.#at, LITERAL.lastIndex);
    this.#at = LITERAL.lastIndex;
    return 'literal';
  }

  #string(): void {
    const source = this.#source;
    const start = this.#at;
    let isPlain = true;
    let at = start + 1;
    for (; at < source.length; at++) {
      const code = source.charCodeAt(at);
      if (code === QUOTE) break;
      if (code === BACKSLASH) at++;
      if (code === BACKSLASH || code < 0x20) isPlain = false;
    }
    if (at >= source.length) this.#fail();
    try {
      this.text = isPlain ? source.slice(start + 1, at) : (JSON.parse(source.slice(start, at + 1)) as string);
    } catch {
      this.#fail();
    }
    this.#at = at + 1;
  }

  #peek(): string | undefined {
    if (this.#source.charCodeAt(this.#at) <= 0x20) {
      WHITESPACE.lastIndex = this.#at;
      WHITESPACE.test(this.#source);
      this.#at = WHITESPACE.lastIndex;
    }
    return this.#source[this.#at];
  }

  #expect(character: string): void {
    if (this.#peek() !== character) this.#fail();
    this.#at++;
  }

  #fail(): never {
    throw new SyntaxError(`not valid JSON at position ${this.#at}`);
  }
}
