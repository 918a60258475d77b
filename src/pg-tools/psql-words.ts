/**
 * Parses the arguments of a backslash command, with psql's quoting and variable substitution
 * (src/bin/psql/psqlscanslash.l). The text may be decoded, or have one character per byte.
 */
import { escapeIdentifier, escapeLiteral } from 'pg';
import type { ReadVariable } from '../postgres/query-buffer.ts';

type Variable = (name: string) => string | undefined;

export interface CommandText {
  /** The command's name, without the backslash. */
  readonly name: string;
  /** The raw argument text, up to the end of the command. */
  readonly written: string;
  /** The rest of the line after a backslash command: another command, or SQL. */
  readonly rest: string;
}

/** Commands that take the rest of the line as their argument. */
const WHOLE_LINE = new Set(['copy', 'h', 'help', 'sf', 'sf+', 'sv', 'sv+', '!']);
const ESCAPES: Readonly<Record<string, string>> = { n: '\n', t: '\t', b: '\b', r: '\r', f: '\f' };
const PART =
  /'(?:[^'\\]|''|\\.)*'|"(?:[^"]|"")*"|:'[\w\u0080-\uffff]+'|:"[\w\u0080-\uffff]+"|:[\w\u0080-\uffff]+|[^ \t-\r\\]/y;
/** `trim` would also remove the byte 0xa0, with which some characters end. */
const OUTER_SPACE = /^[ \t-\r]+|(?<![ \t-\r])[ \t-\r]+$/g;
const QUOTE = { text: (value: string) => value, literal: escapeLiteral, identifier: escapeIdentifier };

/** Splits the first backslash command off `text`, which must begin with the backslash. */
export function splitCommand(text: string): CommandText {
  const name = /^\\([^\s\\]*)/.exec(text)![1]!;
  const start = name.length + 1;
  if (WHOLE_LINE.has(name)) return { name, written: text.slice(start).replace(OUTER_SPACE, ''), rest: '' };
  let at = start;
  while (at < text.length && text[at] !== '\\') at += matchPart(text, at)?.length ?? 1;
  // A double backslash ends a command without starting another.
  const rest = text.startsWith('\\\\', at) ? text.slice(at + 2) : text.slice(at);
  return { name, written: text.slice(start, at).replace(OUTER_SPACE, ''), rest };
}

export function commandWords(written: string, variable: Variable): string[] {
  return partsOfWords(written).map((parts) => parts.map((part) => valueOf(part, variable)).join(''));
}

/**
 * Returns the database and the user of `\connect`, as read_connect_arg in src/bin/psql/command.c does: without final
 * semicolons and double quotes, but in the case that they have. Undefined stands for the present one.
 */
export function connectWords(written: string, variable: Variable): (string | undefined)[] {
  const words = partsOfWords(written).map((parts) => {
    while (parts.at(-1) === ';') parts.pop();
    if (parts.length === 0 || parts.join('') === '-') return undefined;
    const word = parts.map((part) => valueOf(part, variable)).join('');
    return word.replace(/"((?:[^"]|"")*)"/g, (_all, inner: string) => inner.replaceAll('""', '"'));
  });
  return words.slice(words[0]?.startsWith('-reuse-previous=') ? 1 : 0);
}

/** Returns true if psql would run a program to get an argument. */
export function hasBackquotes(written: string): boolean {
  return partsOfWords(written).some((parts) => parts.includes('`'));
}

/** For the substitution of variables in statements: `:name`, `:'name'` and `:"name"`. */
export function readerOf(variables: ReadonlyMap<string, string>): ReadVariable {
  return (name, as) => {
    const value = variables.get(name);
    return value === undefined ? undefined : QUOTE[as](value);
  };
}

function partsOfWords(written: string): string[][] {
  const words: string[][] = [[]];
  for (let at = 0; at < written.length;) {
    const part = matchPart(written, at);
    if (part === undefined) words.push([]);
    else words.at(-1)!.push(part);
    at += part?.length ?? 1;
  }
  return words.filter((parts) => parts.length > 0);
}

function matchPart(text: string, at: number): string | undefined {
  PART.lastIndex = at;
  return PART.exec(text)?.[0];
}

function valueOf(part: string, variable: Variable): string {
  if (part.length > 1 && part.startsWith("'")) {
    return part.slice(1, -1).replace(/''|\\([0-7]{1,3}|x[\da-fA-F]{1,2}|.)/gs, (_all, escaped: string = "'") => {
      const code = Number(escaped.replace(/^(?=x)/, '0').replace(/^(?=[0-7]+$)/, '0o'));
      return /^(?:[0-7]|x.)/.test(escaped) ? String.fromCharCode(code) : (ESCAPES[escaped] ?? escaped);
    });
  }
  if (part.length === 1 || !part.startsWith(':')) return part;
  const name = part.replace(/^:['"]?|['"]$/g, '');
  const value = variable(name);
  if (value === undefined) return part;
  if (part[1] === "'") return escapeLiteral(value).trim();
  return part[1] === '"' ? escapeIdentifier(value) : value;
}
