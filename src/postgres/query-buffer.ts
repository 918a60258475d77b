/**
 * psql's query buffer: collects lines until a statement is complete (statement-scanner.ts), and substitutes variables
 * (`:name`, `:'name'`, `:"name"`). It takes one line at a time, because a statement in the middle of a script may
 * change a variable or read the following lines as data.
 */
import { skipBlanks, StatementScanner } from './statement-scanner.ts';

export interface Scanned {
  /**
   * Why scanning stopped. `statement`: a statement is complete. `command`: `rest` begins with a backslash command.
   * `line`: the line has ended.
   */
  readonly stop: 'statement' | 'command' | 'line';
  readonly rest: string;
}

/**
 * Returns the SQL text to substitute for a variable. If the variable is unset, returns undefined and the source is left
 * unchanged.
 */
export type ReadVariable = (name: string, as: 'text' | 'literal' | 'identifier') => string | undefined;

/**
 * A psql variable whose value has been substituted into the line and is being scanned. `left` is the number of
 * characters of the line that follow the value.
 */
interface Expansion {
  readonly name: string;
  readonly left: number;
}

const VARIABLE = /:(?:([\w\u0080-\uffff]+)|'([\w\u0080-\uffff]+)'|"([\w\u0080-\uffff]+)"|\{\?([\w\u0080-\uffff]+)\})/y;
const PROMPT_MARKS = { string: "'", identifier: '"', dollar: '$', comment: '*', parenthesis: '(' } as const;

export class QueryBuffer {
  /** The text of the current statement so far. */
  #text = '';
  #scanner = new StatementScanner({ stopsAtColons: true });
  #hasColon = false;
  readonly #variable: ReadVariable;
  /** If true, plain string literals have backslash escapes, from the next `take` on. */
  hasEscapes = false;

  constructor(variable: ReadVariable = () => undefined) {
    this.#variable = variable;
  }

  get text(): string {
    return this.#text;
  }

  /** Whether the statement so far has more than white space and comments. */
  get hasText(): boolean {
    return this.#scanner.hasText || this.#hasColon;
  }

  get open(): StatementScanner['open'] {
    return this.#scanner.open;
  }

  /**
   * The character that psql's prompt shows for %R: `=` at the start of a statement, `-` within one, or the mark of an
   * open quote, comment or parenthesis.
   */
  get state(): string {
    const { open } = this.#scanner;
    if (open !== undefined) return PROMPT_MARKS[open];
    return this.#text === '' ? '=' : '-';
  }

  /** Returns the current statement and resets the buffer. */
  take(): string {
    const text = this.#text;
    this.#text = '';
    this.#hasColon = false;
    this.#scanner = new StatementScanner({ stopsAtColons: true, hasEscapes: this.hasEscapes });
    return text;
  }

  /** Scans a line or the remainder of a line. `isStart` is true if `source` is a whole line. */
  scan(source: string, isStart: boolean): Scanned {
    const before = this.#text;
    if (isStart && before !== '') this.#text += '\n';
    const begun = this.#text;
    const scanned = this.#scan(source);
    // A line that has only a backslash command adds no newline to the statement.
    if (scanned.stop === 'command' && this.#text === begun) this.#text = before;
    return scanned;
  }

  #scan(source: string): Scanned {
    const expansions: Expansion[] = [];
    for (let line = source; ;) {
      const from = this.#text === '' ? skipBlanks(line, 0) : 0;
      const { kind, at } = this.#scanner.scan(line, from);
      this.#text += line.slice(from, at);
      line = line.slice(at);
      if (kind === 'end') return { stop: 'line', rest: '' };
      if (kind === 'semicolon') {
        this.#text += ';';
        return { stop: 'statement', rest: line.slice(1) };
      }
      if (kind === 'colon') {
        line = this.#substitute(line, expansions);
      } else if (line[1] === ';' || line[1] === ':') {
        this.#text += line[1];
        line = line.slice(2);
      } else {
        return { stop: 'command', rest: line };
      }
    }
  }

  /**
   * Handles the colon at the start of `line`. If it begins a psql variable, substitutes the variable's value. Otherwise
   * copies the colon, `::` or `:=` to the statement. Returns the text that remains to be scanned.
   */
  #substitute(line: string, expansions: Expansion[]): string {
    VARIABLE.lastIndex = 0;
    const variable = VARIABLE.exec(line);
    const length = variable?.[0].length ?? (line[1] === ':' || line[1] === '=' ? 2 : 1);
    const rest = line.slice(length);
    const isRecursive = expansions.some(({ name, left }) => name === variable?.[1] && line.length > left);
    const value = variable === null || isRecursive ? undefined : this.#variableText(variable);
    if (value === undefined || variable?.[1] === undefined) {
      this.#text += value ?? line.slice(0, length);
      this.#hasColon = true;
      return rest;
    }
    // The substituted value of an unquoted psql variable is scanned too, because it may contain a semicolon.
    expansions.push({ name: variable[1], left: rest.length });
    return value + rest;
  }

  #variableText([, plain, literal, identifier, tested]: RegExpExecArray): string | undefined {
    if (tested !== undefined) return this.#variable(tested, 'text') === undefined ? 'FALSE' : 'TRUE';
    if (plain !== undefined) return this.#variable(plain, 'text');
    return literal === undefined ? this.#variable(identifier!, 'identifier') : this.#variable(literal, 'literal');
  }
}
