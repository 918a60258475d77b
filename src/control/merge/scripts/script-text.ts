/** Splits the script of a merge request into statements, as psql would, and groups those into transactions. */
import type { ScriptStatement, ScriptStep } from '../../../api/scripts/script-runner.ts';
import { SCRIPT_BYTES_MAX } from '../../../api/v2/rehearsal/scripts.ts';
import { StrataError } from '../../../base/errors.ts';
import { formatBytes } from '../../../base/format.ts';
import { skipBlanks, StatementScanner } from '../../../postgres/statement-scanner.ts';
import { markerOf } from './down-sections.ts';

/** The meta-commands of psql that affect no database. */
const IGNORED_COMMAND = /^\\(?:restrict|unrestrict|echo|timing|set\s+ON_ERROR_STOP)(?:\s[^\\]*)?$/;
/** What Django's sqlmigrate prints in place of Python code. */
const NOT_SQL = /^-- .*OPERATION (?:THAT )?CANNOT BE WRITTEN AS SQL/;

/** These patterns match the result of `wordsOf`. A rehearsal finds the standalone statements that they miss. */
const KINDS: readonly (readonly [ScriptStatement['kind'], RegExp])[] = [
  ['begin', /^(?:begin|start transaction) /],
  ['commit', /^(?:commit|end) (?:work |transaction )?(?:and no chain )?$/],
  ['standalone', /^(?:vacuum|(?:create (?:unique )?index|drop index|reindex \w+) concurrently) /],
  ['setting', /^(?:reset|set(?! (?:local|transaction|constraints) )) /],
];
const CONCURRENT = /^(?:create (?:unique )?index|drop index|reindex(?: .*)?) concurrently (?!false |off |0 )/;
const SET_CONFIG = /^select\s+(?:pg_catalog\.)?set_config\s*\((?:\s*'[^']*'\s*,){2}\s*false\s*\)$/i;
const OTHER_ENDING = /^(?:commit|end|abort|prepare transaction|rollback(?! (?:work |transaction )?to )) /;
const WORD = /[\w$]+|"[^"]*"|[^]/y;
const WORDS_MAX = 6;

/** Removes a byte order mark, and converts the line ends of a file that was saved with CRLF or CR throughout. */
export function normalizeScript(text: string): string {
  const script = text.replace(/^\uFEFF+/, '');
  if (!script.includes('\n')) return script.replaceAll('\r', '\n');
  return /(?<!\r)\n/.test(script) ? script : script.replaceAll('\r\n', '\n');
}

/**
 * Throws `bad-request`, with the line, for a script that cannot run as it is written. A stored script that is only
 * shown may have a down section.
 */
export function splitScript(text: string, isOnlyShown = false): ScriptStatement[] {
  const sizeBytes = Buffer.byteLength(text);
  if (sizeBytes > SCRIPT_BYTES_MAX) {
    const sizes = `${formatBytes(sizeBytes)}, and the limit is ${formatBytes(SCRIPT_BYTES_MAX)}`;
    throw new StrataError('bad-request', `the script has ${sizes}: divide it among several requests`);
  }
  const lineAt = lineCounter(text);
  const unreadable = text.search(/[\0\uFFFD\p{Surrogate}]/u);
  if (unreadable >= 0) reject(lineAt(unreadable), 'is not valid UTF-8: save the file as UTF-8');
  const statements: ScriptStatement[] = [];
  /** The line of the open down section, and that of a heading above all statements. */
  let [downLine, topLine]: (number | undefined)[] = [];
  for (let at = 0; at < text.length;) {
    const start = skipComments(text, at);
    const comments = [...text.slice(at, start).matchAll(/.+/g)];
    for (const [number, { 0: comment, index }] of comments.entries()) {
      if (NOT_SQL.test(comment)) {
        reject(lineAt(at + index), 'marks a step that is missing: replace the comment with SQL for that step');
      }
      const marker = isOnlyShown ? undefined : markerOf(comment, comments[number + 1]?.[0]);
      if (marker === undefined) continue;
      const isAtTop = !statements.some(({ kind }) => kind === 'other' || kind === 'standalone');
      // A heading at the top has begun a down section only if an up section follows it.
      if (marker === 'up') [downLine, topLine] = isAtTop ? [] : [topLine, topLine];
      else if (marker === 'heading' && isAtTop) topLine ??= lineAt(at + index);
      else downLine ??= lineAt(at + index);
    }
    const line = lineAt(start);
    if (text[start] === '\\' && IGNORED_COMMAND.test(text.slice(start, endOfLine(text, start)))) {
      at = endOfLine(text, start);
      continue;
    }
    const scanner = new StatementScanner();
    const stop = scanner.scan(text, start);
    if (stop.kind === 'backslash') {
      const [command] = /^\\\S{0,20}/.exec(text.slice(stop.at))!;
      reject(lineAt(stop.at), `has the psql command ${command}: replace it with SQL`);
    }
    if (scanner.open !== undefined) {
      const what = scanner.open === 'dollar' ? 'dollar quote' : scanner.open;
      reject(line, `begins a statement with an unterminated ${what}: close it`);
    }
    at = stop.at + 1;
    if (!scanner.hasText) continue;
    const sql = text.slice(start, stop.at).trimEnd();
    const copy = readsStdin(sql) ? copyDataAt(text, at, sql, line) : undefined;
    const kind = kindOf(sql, line);
    if (downLine !== undefined && kind !== 'commit') {
      reject(downLine, 'begins the reverse migration, which would run too: remove that section, or reword the comment');
    }
    statements.push({
      ...{ number: statements.length + 1, line, sql, kind },
      ...(copy && { copyData: copy.data }),
      ...(CONCURRENT.test(wordsOf(sql, 2 * WORDS_MAX)) && { isConcurrent: true }),
    });
    at = copy?.end ?? at;
  }
  if (statements.length === 0) throw new StrataError('bad-request', 'the script has no statement: check the file');
  checkTransactions(statements);
  return statements;
}

/** What a rehearsal has learned about a statement: it must run alone, or it must begin a transaction. */
export type StepBreaks = ReadonlyMap<number, ScriptStep['kind']>;

/** Keeps the script's own transactions, and puts the statements between them into as few others as possible. */
export function planSteps(statements: readonly ScriptStatement[], breaks: StepBreaks): ScriptStep[] {
  const steps: ScriptStep[] = [];
  let open: 'explicit' | 'implicit' | undefined;
  for (const { number, kind } of statements) {
    const isAlone = kind === 'standalone' || breaks.get(number) === 'standalone';
    if (open === 'explicit' || (open === 'implicit' && kind !== 'begin' && !isAlone && !breaks.has(number))) {
      steps.push({ ...steps.pop()!, last: number });
      if (kind === 'commit') open = undefined;
    } else {
      steps.push({ kind: isAlone ? 'standalone' : 'transaction', first: number, last: number });
      open = isAlone ? undefined : kind === 'begin' ? 'explicit' : 'implicit';
    }
  }
  return steps;
}

function kindOf(sql: string, line: number): ScriptStatement['kind'] {
  const words = wordsOf(sql, WORDS_MAX);
  const kind = SET_CONFIG.test(sql) ? 'setting' : KINDS.find(([, pattern]) => pattern.test(words))?.[0];
  if (kind !== undefined || !OTHER_ENDING.test(words)) return kind ?? 'other';
  return reject(line, `has ${words.trim().toUpperCase()}: end each transaction with a plain COMMIT`);
}

function checkTransactions(statements: readonly ScriptStatement[]): void {
  let beginLine: number | undefined;
  for (const { kind, line } of statements) {
    if (beginLine !== undefined && (kind === 'begin' || kind === 'standalone')) {
      reject(line, `cannot run in the transaction that begins at line ${beginLine}: put COMMIT before it`);
    }
    if (beginLine === undefined && kind === 'commit') reject(line, 'has COMMIT without BEGIN: add BEGIN, or remove it');
    if (kind === 'begin') beginLine = line;
    if (kind === 'commit') beginLine = undefined;
  }
  if (beginLine !== undefined) reject(beginLine, 'begins a transaction that does not end: add COMMIT');
}

function readsStdin(sql: string): boolean {
  return /^copy\b/i.test(sql) && wordsOf(sql, Infinity).includes(' from stdin ');
}

function copyDataAt(text: string, at: number, sql: string, line: number): { data: string; end: number } {
  const start = endOfLine(text, at);
  // COPY is sent as a simple query, which must not contain a second statement. No statement begins with a quote.
  if (/;(?!')/.test(sql) || skipBlanks(text, at) < start) {
    reject(line, 'has more than a COPY statement: begin its data on the next line');
  }
  const marker = /\n\\\.\r?(?:\n|$)/g;
  marker.lastIndex = start;
  const found = marker.exec(text) ?? reject(line, 'has a COPY whose data does not end: add the line \\.');
  return { data: text.slice(start + 1, found.index + 1), end: marker.lastIndex };
}

/** Returns the first tokens of a statement in lower case, each followed by a space. */
function wordsOf(sql: string, count: number): string {
  const words: string[] = [];
  for (let at = 0; at < sql.length && words.length < count; at = skipComments(sql, WORD.lastIndex)) {
    WORD.lastIndex = at;
    words.push(`${WORD.exec(sql)![0].toLowerCase()} `);
  }
  return words.join('');
}

/** Skips white space, complete comments, and the byte order marks of concatenated files. */
function skipComments(text: string, from: number): number {
  const marks = /\/\*|\*\//g;
  for (let at = skipBlanks(text, from); ; at = skipBlanks(text, marks.lastIndex)) {
    marks.lastIndex = at + 1;
    if (text[at] === '\uFEFF') continue;
    if (!text.startsWith('/*', at)) return at;
    marks.lastIndex = at + 2;
    for (let depth = 1; depth > 0;) {
      const mark = marks.exec(text);
      if (mark === null) return at;
      depth += mark[0] === '/*' ? 1 : -1;
    }
  }
}

function endOfLine(text: string, from: number): number {
  const end = text.indexOf('\n', from);
  return end < 0 ? text.length : end;
}

/** The returned function must be called with ascending indexes. */
function lineCounter(text: string): (index: number) => number {
  let [line, counted] = [1, 0];
  return (index) => {
    for (; counted < index; counted++) if (text[counted] === '\n') line++;
    return line;
  };
}

function reject(line: number, problem: string): never {
  throw new StrataError('bad-request', `line ${line} of the script ${problem}`);
}
