/**
 * Reads the output of Postgres' plugin test_decoding (contrib/test_decoding/test_decoding.c). Transactions arrive whole
 * and in commit order, as one message for each of these lines, in the database's encoding:
 *
 *   BEGIN 731
 *   table public.t: INSERT: id[integer]:1 "Note"[text]:'it''s' tags[text[]]:null
 *   table public.t: UPDATE: id[integer]:1 "Note"[text]:unchanged-toast-datum tags[text[]]:null
 *   table public.t: UPDATE: old-key: id[integer]:1 new-tuple: id[integer]:2 …
 *   table public.t: DELETE: id[integer]:2
 *   table public.t: DELETE: (no-tuple-data)
 *   table public.t, public.u: TRUNCATE: (no-flags)
 *   message: transactional: 1 prefix: …
 *   COMMIT 731 (at 2026-01-02 03:04:05.678+00)
 *
 * A new row has all columns, in the order of their numbers. An old row has the columns of the replica identity that are
 * not null. Names are those at the time of the change.
 */
import { ProtocolError } from '../../../postgres/wire.ts';

export type Line =
  | { readonly kind: 'begin'; readonly xid: number }
  | { readonly kind: 'commit'; readonly xid: number; readonly committedAtMs: number }
  | { readonly kind: 'change'; readonly bytes: Buffer }
  | { readonly kind: 'message' };

/** A value as text. Undefined stands for a TOASTed value that an update did not change. */
export type Cell = Buffer | null | undefined;

export interface Tuple {
  /** For each cell, `name[type]`. */
  readonly labels: readonly string[];
  readonly cells: readonly Cell[];
}

/** An update lacks `old` if it kept the key. Any change lacks it if the table had no replica identity. */
export type Change =
  | { readonly kind: 'insert' | 'update'; readonly row: Tuple; readonly old?: Tuple | undefined }
  | { readonly kind: 'delete'; readonly old: Tuple | undefined }
  | { readonly kind: 'truncate' };

/** A change, or the result of `withoutRow`. */
export type StoredChange = Change | { readonly kind: 'omitted' };

const [SPACE, DOUBLE_QUOTE, QUOTE, COLON, BIT_PREFIX] = Buffer.from(` "':B`) as unknown as number[];
const TABLES_AT = 'table '.length;
const NAME = '(?:"[^"]*")+|[^".,[ ]+';
const TABLE_NAME = new RegExp(`(${NAME})\\.(${NAME})`, 'g');
const LABEL = new RegExp(`^(${NAME})\\[([^]*)\\]$`);
const [NO_TUPLE, OLD_KEY, NEW_TUPLE] = [' (no-tuple-data)', ' old-key:', ' new-tuple:'];

/**
 * Classifies a line of test_decoding output. A row change is only copied here and parsed later, because many changes
 * belong to tables that are not followed.
 */
export function readLine(bytes: Buffer): Line {
  if (has(bytes, 0, 'table ')) return { kind: 'change', bytes: Buffer.from(bytes) };
  if (has(bytes, 0, 'message: ')) return { kind: 'message' };
  const [, word, xid, day, time] = /^(BEGIN|COMMIT) (\d+)(?: \(at (\S+) (\S+)\+00\))?$/.exec(bytes.toString()) ?? [];
  if (word === 'BEGIN') return { kind: 'begin', xid: Number(xid) };
  if (time === undefined) throw malformed();
  return { kind: 'commit', xid: Number(xid), committedAtMs: Date.parse(`${day}T${time}Z`) };
}

/** Returns the part of a change that names its tables. */
export function tablesPart(bytes: Buffer): Buffer {
  return bytes.subarray(TABLES_AT, nextColon(bytes, TABLES_AT));
}

export function isTruncation(bytes: Buffer): boolean {
  return has(bytes, nextColon(bytes, TABLES_AT), ': TRUNCATE:');
}

/** It also works on the beginning of a change. */
export function operationOf(bytes: Buffer): Change['kind'] {
  const at = nextColon(bytes, TABLES_AT) + 2;
  return bytes.toString('latin1', at, nextColon(bytes, at)).toLowerCase() as Change['kind'];
}

/** Returns a change that only names the tables of the given one. */
export function withoutRow(bytes: Buffer): Buffer {
  return Buffer.concat([bytes.subarray(0, nextColon(bytes, TABLES_AT)), Buffer.from(': OMITTED:')]);
}

export function readTableNames(text: string): { readonly schema: string; readonly name: string }[] {
  return Array.from(text.matchAll(TABLE_NAME), ([, schema, name]) => ({
    schema: unquote(schema!),
    name: unquote(name!),
  }));
}

export function readLabel(label: string): { readonly name: string; readonly type: string } {
  const [, name, type] = LABEL.exec(label) ?? [];
  if (type === undefined) throw malformed();
  return { name: unquote(name!), type };
}

/** The cells can refer to `bytes`. */
export function readChange(bytes: Buffer): StoredChange {
  const actionAt = nextColon(bytes, TABLES_AT) + 2;
  const at = nextColon(bytes, actionAt) + 1;
  switch (bytes.toString('latin1', actionAt, at - 1)) {
    case 'INSERT':
      return { kind: 'insert', row: readTuple(bytes, at) };
    case 'UPDATE': {
      if (!has(bytes, at, OLD_KEY)) return { kind: 'update', row: readTuple(bytes, at) };
      const old = readTuple(bytes, at + OLD_KEY.length);
      return { kind: 'update', old, row: readTuple(bytes, old.end + NEW_TUPLE.length) };
    }
    case 'DELETE':
      return { kind: 'delete', old: has(bytes, at, NO_TUPLE) ? undefined : readTuple(bytes, at) };
    case 'TRUNCATE':
      return { kind: 'truncate' };
    case 'OMITTED':
      return { kind: 'omitted' };
    default:
      throw malformed();
  }
}

function readTuple(bytes: Buffer, start: number): Tuple & { readonly end: number } {
  const [labels, cells] = [[] as string[], [] as Cell[]];
  let at = start;
  while (at < bytes.length && !has(bytes, at, NEW_TUPLE)) {
    const colon = nextColon(bytes, at);
    labels.push(bytes.toString('utf8', at + 1, colon));
    const from = colon + (bytes[colon + 1] === BIT_PREFIX ? 2 : 1);
    if (bytes[from] !== QUOTE) {
      for (at = from; at < bytes.length && bytes[at] !== SPACE;) at++;
      if (has(bytes, from, 'null')) cells.push(null);
      else cells.push(has(bytes, from, 'unchanged-toast-datum') ? undefined : bytes.subarray(from, at));
      continue;
    }
    let runCount = 0;
    for (at = from; bytes[at] === QUOTE; runCount++) {
      at = bytes.indexOf(QUOTE!, at + 1) + 1;
      if (at === 0) throw malformed();
    }
    const text = bytes.subarray(from + 1, at - 1);
    cells.push(runCount === 1 ? text : withSingleQuotes(text, runCount - 1));
  }
  return { labels, cells, end: at };
}

function withSingleQuotes(text: Buffer, pairCount: number): Buffer {
  const result = Buffer.allocUnsafe(text.length - pairCount);
  for (let from = 0, to = 0; from < text.length; from += text[from] === QUOTE ? 2 : 1) result[to++] = text[from]!;
  return result;
}

/** Skips quoted names. */
function nextColon(bytes: Buffer, from: number): number {
  for (let at = from, isQuoted = false; at < bytes.length; at++) {
    if (bytes[at] === DOUBLE_QUOTE) isQuoted = !isQuoted;
    else if (bytes[at] === COLON && !isQuoted) return at;
  }
  throw malformed();
}

function has(bytes: Buffer, at: number, text: string): boolean {
  for (let i = 0; i < text.length; i++) if (bytes[at + i] !== text.charCodeAt(i)) return false;
  return true;
}

function unquote(name: string): string {
  return name.startsWith('"') ? name.slice(1, -1).replaceAll('""', '"') : name;
}

/** The error does not quote the source's message, because that may contain rows of excluded tables. */
function malformed(): ProtocolError {
  return new ProtocolError('the source sent a change that is not in the format of test_decoding');
}
