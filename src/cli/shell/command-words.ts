/**
 * Parses the arguments of a backslash command, with psql's quoting and variable substitution
 * (src/bin/psql/psqlscanslash.l).
 */
import { escapeIdentifier, escapeLiteral } from 'pg';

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
  /'(?:[^'\\]|''|\\.)*'|"(?:[^"]|"")*"|:'[\w\u0080-\uffff]+'|:"[\w\u0080-\uffff]+"|:[\w\u0080-\uffff]+|[^\s\\]/y;

/** Splits the first backslash command off `text`, which must begin with the backslash. */
export function splitCommand(text: string): CommandText {
  const name = /^\\([^\s\\]*)/.exec(text)![1]!;
  const start = name.length + 1;
  if (WHOLE_LINE.has(name)) return { name, written: text.slice(start).trim(), rest: '' };
  let at = start;
  while (at < text.length && text[at] !== '\\') at += matchPart(text, at)?.length ?? 1;
  // A double backslash ends a command without starting another.
  const rest = text.startsWith('\\\\', at) ? text.slice(at + 2) : text.slice(at);
  return { name, written: text.slice(start, at).trim(), rest };
}

export function commandWords(written: string, variable: (name: string) => string | undefined): string[] {
  const words: string[] = [];
  let word: string | undefined;
  for (let at = 0; at < written.length;) {
    const part = matchPart(written, at);
    if (part === undefined) {
      if (word !== undefined) words.push(word);
      word = undefined;
      at++;
      continue;
    }
    word = (word ?? '') + valueOf(part, variable);
    at += part.length;
  }
  return word === undefined ? words : [...words, word];
}

function matchPart(text: string, at: number): string | undefined {
  PART.lastIndex = at;
  return PART.exec(text)?.[0];
}

function valueOf(part: string, variable: (name: string) => string | undefined): string {
  if (part.length > 1 && part.startsWith("'")) {
    return part
      .slice(1, -1)
      .replace(/''|\\(.)/gs, (_all, char?: string) => (char === undefined ? "'" : (ESCAPES[char] ?? char)));
  }
  if (part.length === 1 || !part.startsWith(':')) return part;
  const name = part.replace(/^:['"]?|['"]$/g, '');
  const value = variable(name);
  if (value === undefined) return part;
  if (part[1] === "'") return escapeLiteral(value).trim();
  return part[1] === '"' ? escapeIdentifier(value) : value;
}
