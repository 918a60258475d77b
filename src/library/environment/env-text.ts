/**
 * Sets variables in the content of an env file, and keeps every other byte. The syntax is that of dotenv:
 * `[export] NAME=VALUE [# comment]`, where a quoted value can span lines.
 */
import { getBOMEncoding } from '@exodus/bytes/encoding-lite.js';
import { CliError } from '../../base/cli-error.ts';
import type { Variables } from './variable-groups.ts';

const REFERENCE = /\$\{(\w+)(?::?-([^}]*))?\}|\$([A-Z_]\w*)/g;
const QUOTED = ["'", '"', '`'].map((quote) => String.raw`${quote}(?:\\${quote}|[^${quote}])*${quote}`).join('|');
/** The groups are the text before the name, the name, the operator, a quoted value, and the rest of any other line. */
const ASSIGNMENT = new RegExp(
  String.raw`(?<![^\r\n])([ \t]*(?:export[ \t]+)?)([\w.-]+)([ \t]*=[ \t]*|:[ \t]+)` +
    String.raw`(?:(${QUOTED})(?=[ \t]*(?:[#\r\n]|$))|([^\r\n]*))`,
  'g',
);

interface Assignment {
  /** `NAME=VALUE`, with the value's quotes. */
  readonly line: string;
  readonly value: string;
}

export interface EnvChange {
  readonly bytes: Buffer;
  /** The assignments that had another value. Empty values are left out. */
  readonly replaced: readonly Assignment[];
}

/** Returns the variables that the file assigns. `path` names the file in errors. */
export function assignments(path: string, bytes: Buffer): Record<string, string> {
  const { text, toUnicode } = decode(path, bytes);
  return Object.fromEntries(
    Array.from(text.matchAll(ASSIGNMENT), ([, , name, , quoted, line = '']) => [
      name!,
      toUnicode(quoted?.slice(1, -1) ?? withoutComment(line)),
    ]),
  );
}

/** Replaces `${NAME}` and `$NAME`, as many loaders do, with the value in the first of `sources` that has one. */
export function expanded(variables: Variables, sources: readonly Variables[]): Variables {
  const valueOf = (whole: string, braced?: string, fallback?: string, bare?: string): string =>
    sources.map((source) => source[(braced ?? bare)!]).find(Boolean) ?? fallback ?? whole;
  return Object.fromEntries(
    Object.entries(variables).map(([name, value]) => [name, value?.replace(REFERENCE, valueOf)]),
  );
}

/** Replaces each assignment of the variables in `values`, and appends the missing ones. */
export function setVariables(path: string, bytes: Buffer, values: Readonly<Record<string, string>>): EnvChange {
  const { text, encode, toUnicode, fromUnicode } = decode(path, bytes);
  const missing = new Set(Object.keys(values));
  const replaced: Assignment[] = [];
  const replace = (whole: string, start: string, name: string, operator: string, quoted?: string, line = '') => {
    if (!Object.hasOwn(values, name)) return whole;
    const value = fromUnicode(values[name]!);
    if (quoted !== undefined && /[\r\n]/.test(quoted)) {
      throw new CliError(`the value of ${name} in ${path} spans several lines: close its quote on the same line`);
    }
    missing.delete(name);
    const old = quoted ?? withoutComment(line);
    const oldValue = quoted?.slice(1, -1) ?? old;
    if (oldValue !== value && oldValue !== '')
      replaced.push({ line: `${name}=${toUnicode(old)}`, value: toUnicode(oldValue) });
    const rest = line.slice(old.length);
    const literal = quote(value, quoted?.[0]);
    if (!rest.startsWith('#')) return `${start}${name}${operator}${literal}${rest}`;
    // The value was empty, so the space after "=" belongs before the comment.
    const sign = operator.replace(/=.*/, '=');
    return `${start}${name}${sign}${literal}${operator.slice(sign.length) || ' '}${rest}`;
  };
  let changed = text.replace(ASSIGNMENT, replace);
  const newline = /\r\n|\r|\n/.exec(text)?.[0] ?? '\n';
  if (missing.size > 0 && /[^\r\n]$/.test(changed)) changed += newline;
  for (const name of missing) changed += `${name}=${quote(fromUnicode(values[name]!))}${newline}`;
  return { bytes: encode(changed), replaced };
}

function withoutComment(line: string): string {
  return line.replace(/(^|[ \t])#[^]*/, '').replace(/[ \t]+$/, '');
}

/** Keeps the previous quotes if they fit. Otherwise, adds quotes where a shell would take a character as syntax. */
function quote(value: string, previous?: string): string {
  const needed = /["$`\\]/.test(value) ? "'" : /[^\w%+,./:=@~-]/.test(value) ? '"' : '';
  const mark = previous === undefined || value.includes(previous) || needed === "'" ? needed : previous;
  return `${mark}${value}${mark}`;
}

/**
 * Decodes without loss. Every encoding that extends ASCII is read as Latin-1, which maps bytes to characters one to
 * one.
 */
function decode(path: string, bytes: Buffer) {
  const marked = getBOMEncoding(bytes);
  const encoding = marked === null || marked === 'utf-8' ? 'latin1' : 'utf16le';
  const mark = bytes.subarray(0, marked === null ? 0 : marked === 'utf-8' ? 3 : 2);
  const ordered = (content: Buffer): Buffer => (marked === 'utf-16be' ? Buffer.from(content).swap16() : content);
  const isWhole = encoding === 'latin1' || bytes.length % 2 === 0;
  const text = isWhole ? ordered(bytes.subarray(mark.length)).toString(encoding) : undefined;
  if (text === undefined || text.includes('\0')) {
    throw new CliError(`${path} is neither UTF-8 nor UTF-16 with a byte order mark: save it as UTF-8`);
  }
  return {
    text,
    encode: (changed: string) => Buffer.concat([mark, ordered(Buffer.from(changed, encoding))]),
    toUnicode: (part: string) => (encoding === 'latin1' ? Buffer.from(part, encoding).toString() : part),
    fromUnicode: (part: string) => (encoding === 'latin1' ? Buffer.from(part).toString(encoding) : part),
  };
}
