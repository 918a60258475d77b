/**
 * Finds the end of a statement as psql does (src/fe_utils/psqlscan.l): at a semicolon outside strings, quoted
 * identifiers, comments, parentheses and the BEGIN ATOMIC … END body of a routine. A scanner reads one statement, in
 * any number of calls, and does not store its text.
 *
 * The text may be decoded, or have one character per byte. Both work because, in every server encoding, all bytes of a
 * non-ASCII character are non-ASCII.
 */
export interface ScannerOptions {
  /**
   * If true, backslash escapes apply in all SQL string literals, not only in those with an E prefix
   * (`standard_conforming_strings = off`).
   */
  readonly hasEscapes?: boolean;
  /** If true, the SQL scanner stops at each colon, because it may begin a psql variable. */
  readonly stopsAtColons?: boolean;
}

export interface ScanStop {
  /**
   * Why the scanner stopped. `semicolon`: the statement has ended. `backslash` or `colon`: the scanner has reached that
   * character. `end`: the scanner needs more text.
   */
  readonly kind: 'semicolon' | 'backslash' | 'colon' | 'end';
  /** The index in the SQL text of the first character that the scanner has not read. */
  readonly at: number;
}

type Quoted =
  | { readonly kind: 'string'; readonly hasEscapes: boolean }
  | { readonly kind: 'identifier' }
  | { readonly kind: 'dollar'; readonly tag: string }
  | { readonly kind: 'comment'; readonly depth: number };

/**
 * The following patterns each match one kind of SQL token, and are combined into the regular expression `TOKEN`. For
 * quoted text and block comments, only the opening delimiter is matched.
 */
const BLANK = /[ \t\n\r\f\v]+|--[^\n\r]*/y;
const OPENING = /[eE]?'|"|\/\*/;
const WORD = /[A-Za-z_\u0080-\uffff][\w$\u0080-\uffff]*/;
/**
 * Matches an SQL dollar-quote tag, such as `$body$`. The closing dollar sign is optional, because it might be in the
 * next chunk of text.
 */
const DOLLAR_TAG = /\$(?:[A-Za-z_\u0080-\uffff][\w\u0080-\uffff]*)?\$?/;
/** Matches numbers, operators and the spaces between them. Letters that follow a digit belong to the number. */
const OTHER = /[^'"$\-/();:\\A-Za-z_\u0080-\uffff]+(?:(?<=\d)\w+)?|[^]/;
const TOKEN = new RegExp([BLANK, OPENING, WORD, DOLLAR_TAG, OTHER].map(({ source }) => source).join('|'), 'y');

const COMMENT_MARK = /\/\*|\*\//g;
const ESCAPE_OR_QUOTE = /\\[^]|'/g;
/**
 * Detects CREATE [OR REPLACE] FUNCTION and CREATE [OR REPLACE] PROCEDURE. It is matched against the initials of a
 * statement's first words, which for these statements are `cf`, `cp`, `corf` or `corp`.
 */
const ROUTINE = /^c(?:or)?[fp]/;
const ROUTINE_WORD = /^(?:create|or|replace|function|procedure)$/;
const ROUTINE_WORDS_MAX = 4;

export class StatementScanner {
  readonly #hasEscapes: boolean;
  readonly #stopsAtColons: boolean;
  #hasText = false;
  #quoted: Quoted | undefined;
  #parenthesisDepth = 0;
  #bodyDepth = 0;
  /**
   * The initials of the statement's first words, used to recognize CREATE FUNCTION or PROCEDURE. A word that does not
   * match ROUTINE_WORD is recorded as a space.
   */
  #initials = '';
  #isRoutine = false;
  /**
   * True if the last token was a string literal with backslash escapes, such as `E'a'`. The scanner sees a literal with
   * a doubled quote, such as `E'a''b'`, as two adjacent literals. This flag makes it apply backslash escapes to the
   * second one too.
   */
  #mayContinueEscapes = false;

  constructor({ hasEscapes = false, stopsAtColons = false }: ScannerOptions = {}) {
    this.#hasEscapes = hasEscapes;
    this.#stopsAtColons = stopsAtColons;
  }

  /** Whether the scanner has read more than white space and comments. */
  get hasText(): boolean {
    return this.#hasText;
  }

  /** The innermost SQL construct, such as a quote or comment, that is not closed yet. */
  get open(): Quoted['kind'] | 'parenthesis' | undefined {
    return this.#quoted?.kind ?? (this.#parenthesisDepth > 0 ? 'parenthesis' : undefined);
  }

  /**
   * Scans `text` from the index `from`. With `isPartial`, the text may end in the middle of a token, so its last token
   * is left for the next call.
   */
  scan(text: string, from: number, isPartial = false): ScanStop {
    let at = from;
    while (at < text.length) {
      const quoted = this.#quoted;
      const kind = quoted === undefined ? this.#stopAt(text[at]!) : undefined;
      if (kind !== undefined) {
        this.#mayContinueEscapes = false;
        return { kind, at };
      }
      const end = quoted === undefined ? endOfMatch(TOKEN, text, at) : endOfQuoted(quoted, text, at);
      if (isPartial && (end === undefined || end === text.length)) break;
      if (end === undefined) return { kind: 'end', at: text.length };
      if (quoted === undefined) this.#readToken(text, at, end);
      else this.#readMark(quoted, text[end - 1]!);
      at = end;
    }
    return { kind: 'end', at };
  }

  #stopAt(char: string): ScanStop['kind'] | undefined {
    if (char === ';') return this.#parenthesisDepth === 0 && this.#bodyDepth === 0 ? 'semicolon' : undefined;
    if (char === '\\') return 'backslash';
    return char === ':' && this.#stopsAtColons ? 'colon' : undefined;
  }

  #readToken(text: string, at: number, end: number): void {
    const first = text[at]!;
    const last = text[end - 1]!;
    const isLong = end - at > 1;
    if (first === ' ' || (first >= '\t' && first <= '\r') || (first === '-' && isLong)) return;
    const continuesEscapes = this.#mayContinueEscapes;
    this.#mayContinueEscapes = false;
    if (first === '/' && isLong) {
      this.#quoted = { kind: 'comment', depth: 1 };
      return;
    }
    this.#hasText = true;
    if (last === "'") this.#quoted = { kind: 'string', hasEscapes: isLong || continuesEscapes || this.#hasEscapes };
    else if (first === '"') this.#quoted = { kind: 'identifier' };
    else if (first === '$' && last === '$' && isLong) this.#quoted = { kind: 'dollar', tag: text.slice(at, end) };
    else if (first === '(') this.#parenthesisDepth++;
    else if (first === ')') this.#parenthesisDepth = Math.max(0, this.#parenthesisDepth - 1);
    else if (this.#needsWords && startsWord(first)) this.#readWord(text.slice(at, end).toLowerCase());
  }

  /**
   * Updates the scanner's state after the delimiter that closes a quoted text, or that opens or closes a nested
   * comment. `last` is the last character of that delimiter.
   */
  #readMark(quoted: Quoted, last: string): void {
    const depth = quoted.kind === 'comment' ? quoted.depth + (last === '*' ? 1 : -1) : 0;
    this.#quoted = depth > 0 ? { kind: 'comment', depth } : undefined;
    this.#mayContinueEscapes = quoted.kind === 'string' && quoted.hasEscapes;
  }

  get #needsWords(): boolean {
    return this.#isRoutine || this.#initials.length < ROUTINE_WORDS_MAX;
  }

  /** Tracks the nesting of a routine's body, in which both BEGIN and CASE are closed by END. */
  #readWord(word: string): void {
    if (!this.#isRoutine) {
      this.#initials += ROUTINE_WORD.test(word) ? word[0] : ' ';
      this.#isRoutine = ROUTINE.test(this.#initials);
    } else if (this.#parenthesisDepth === 0) {
      if (word === 'begin' || (word === 'case' && this.#bodyDepth > 0)) this.#bodyDepth++;
      else if (word === 'end' && this.#bodyDepth > 0) this.#bodyDepth--;
    }
  }
}

/** The first index, at or after `from`, that is not in white space or a `--` comment. */
export function skipBlanks(text: string, from: number): number {
  for (let at = from; ;) {
    const end = endOfMatch(BLANK, text, at);
    if (end === undefined) return at;
    at = end;
  }
}

/**
 * Returns the index after the delimiter that closes a quote or comment, or undefined if the text has none. In a
 * comment, it also stops after an opening delimiter, because comments nest.
 */
function endOfQuoted(quoted: Quoted, text: string, from: number): number | undefined {
  if (quoted.kind === 'comment') return endOfMatch(COMMENT_MARK, text, from);
  if (quoted.kind === 'string' && quoted.hasEscapes) {
    for (let at = from; ;) {
      const end = endOfMatch(ESCAPE_OR_QUOTE, text, at);
      if (end === undefined || end === at + 1 || text[end - 2] !== '\\') return end;
      at = end;
    }
  }
  const mark = quoted.kind === 'dollar' ? quoted.tag : quoted.kind === 'string' ? "'" : '"';
  const at = text.indexOf(mark, from);
  return at < 0 ? undefined : at + mark.length;
}

function endOfMatch(pattern: RegExp, text: string, from: number): number | undefined {
  pattern.lastIndex = from;
  return pattern.test(text) ? pattern.lastIndex : undefined;
}

function startsWord(char: string): boolean {
  return (char >= 'a' && char <= 'z') || (char >= 'A' && char <= 'Z') || char === '_' || char >= '\u0080';
}
