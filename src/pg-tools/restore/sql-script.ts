/**
 * Splits a psql script into the units that a server runs: statements, and COPY with its data. It works on bytes,
 * because a dump may be in any server encoding.
 *
 * Only the psql meta-commands that occur in dumps are supported. Others could run programs, read files or change what
 * is restored, so they are rejected.
 */
import { CliError } from '../../base/cli-error.ts';
import { StatementScanner } from '../../postgres/statement-scanner.ts';
import type { RestoreItem } from '../restore-item.ts';
import { DumpBounds } from './dump-bounds.ts';
import { SRIDS_COMMENT } from '../early-srids.ts';
import { ScriptText } from './script-text.ts';

/**
 * Matches the comment that pg_dump writes before each entry (_printTocEntry in src/bin/pg_dump/pg_backup_archiver.c).
 */
const ENTRY =
  /^-- (?:Data for |Statistics for )?Name: (.*?); Type: ([A-Z ]+); Schema: .*?; Owner: (.*?)(?:; Tablespace: .*)?\r?$/;
const COPY_FROM_STDIN = /^\s*COPY\s[^]*?\sFROM\s+STDIN\b/i;
const STANDARD_STRINGS = /^\s*SET\s+standard_conforming_strings\s*(?:=|TO)\s*'?(\w+)/i;
/** Meta-commands that affect only psql's own output and behaviour, and are ignored. */
const HARMLESS_COMMANDS =
  /^(?:restrict|unrestrict|echo|qecho|warn|set|unset|pset|timing|x|a|t|f|H|C|T|errverbose|r|reset)$/;
const LONGEST_COMMAND = 100;
const LEADING_COMMENTS = /^(?:\s|--[^\n]*|\/\*[^]*?\*\/)*/;
/** How much of a statement's beginning is examined: enough for the column list of a COPY for the widest table. */
const BEGINNING_MAX = 120_000;

export async function* readScript(chunks: AsyncIterable<Buffer>): AsyncGenerator<RestoreItem> {
  const reader = new ScriptReader(chunks);
  for (let item = await reader.next(); item !== undefined; item = await reader.next()) yield item;
  reader.assertComplete();
}

/** The start of a statement as text, without the comments before it. */
export function beginningOf(sql: Buffer): string {
  return sql.toString('utf8', 0, BEGINNING_MAX).replace(LEADING_COMMENTS, '').trimEnd();
}

class ScriptReader {
  readonly #script: ScriptText;
  readonly #bounds = new DumpBounds();
  #isCopying = false;
  #isLineStart = true;
  /** True if plain string literals have backslash escapes, as in dumps of old servers. */
  #hasEscapes = false;

  constructor(chunks: AsyncIterable<Buffer>) {
    this.#script = new ScriptText(chunks);
  }

  assertComplete(): void {
    this.#bounds.assertComplete();
  }

  async next(): Promise<RestoreItem | undefined> {
    const script = this.#script;
    for await (const _ of this.#copyData()); // Skip any COPY data that the caller has not read.
    for (;;) {
      await this.#skipSpace();
      if (script.bytes.length === 0) return undefined;
      const { line } = script;
      if (script.text.startsWith('--')) {
        const comment = await this.#takeLine();
        if (this.#bounds.noteComment(comment, line)) return { kind: 'end' };
        if (comment.startsWith(SRIDS_COMMENT)) return { kind: 'srids', json: comment.slice(SRIDS_COMMENT.length) };
        const entry = ENTRY.exec(comment);
        if (entry === null) continue;
        const [, name = '', kind = '', owner = ''] = entry.map(fromBytes);
        return { kind: 'entry', entry: { kind, name, owner: owner === '-' ? '' : owner } };
      }
      if (script.text.startsWith('\\')) {
        const [, name = '', rest = ''] = /^\\(\S*)\s*(.*)$/s.exec(fromBytes(await this.#takeLine()).trim()) ?? [];
        this.#bounds.noteCommand(name);
        const command = readCommand(name, rest, line);
        if (command === 'end') return undefined;
        if (command !== undefined) return command;
        continue;
      }
      const { sql, isTerminated } = await this.#takeStatement();
      if (sql === undefined) continue;
      const beginning = beginningOf(sql);
      this.#bounds.noteStatement(beginning, isTerminated, line);
      const standardStrings = STANDARD_STRINGS.exec(beginning)?.[1];
      if (standardStrings !== undefined) this.#hasEscapes = standardStrings.toLowerCase() === 'off';
      if (!COPY_FROM_STDIN.test(beginning)) return { kind: 'statement', sql };
      await this.#takeLine();
      this.#isCopying = true;
      this.#isLineStart = true;
      return { kind: 'copy', sql, data: this.#copyData() };
    }
  }

  /** Yields the COPY data up to, but excluding, the line `\.`. */
  async *#copyData(): AsyncGenerator<Buffer> {
    const script = this.#script;
    while (this.#isCopying) {
      const end = this.#endOfData();
      const data = script.bytes.subarray(0, end.at);
      this.#isLineStart = data.length === 0 ? this.#isLineStart : data.at(-1) === 10;
      script.drop(end.at + end.markLength);
      this.#isCopying = end.markLength === 0;
      if (this.#isCopying && script.isWhole) {
        throw new CliError(`the dump is incomplete: unexpected end of file in table data at line ${script.line}`);
      }
      if (this.#isCopying) await script.more();
      if (data.length > 0) yield data;
    }
  }

  /**
   * Returns the position up to which the buffered bytes are certainly COPY data. That is the start of the `\.` end
   * marker, or of a partial line that may become one. `markLength` is 0 unless the marker is complete.
   */
  #endOfData(): { at: number; markLength: number } {
    const { bytes, isWhole } = this.#script;
    let line = this.#isLineStart ? 0 : bytes.indexOf(10) + 1;
    while (line > 0 || this.#isLineStart) {
      const start = bytes.toString('latin1', line, line + 4);
      const mark = /^\\\.(?:\r?\n|\r?$)/.exec(start)?.[0];
      if (mark !== undefined && (mark.endsWith('\n') || isWhole)) return { at: line, markLength: mark.length };
      if (!isWhole && '\\.\r\n'.startsWith(start)) return { at: line, markLength: 0 };
      const marked = bytes.indexOf('\n\\.', line, 'latin1');
      const next = marked >= 0 ? marked : bytes.lastIndexOf(10);
      if (next < line) break;
      line = next + 1;
    }
    return { at: bytes.length, markLength: 0 };
  }

  async #skipSpace(): Promise<void> {
    const script = this.#script;
    for (;;) {
      script.drop(/^\s*/.exec(script.text)![0].length);
      if (script.isWhole || script.bytes.length > 1) return;
      await script.more();
    }
  }

  async #takeLine(): Promise<string> {
    const script = this.#script;
    while (!script.text.includes('\n') && !script.isWhole) await script.more();
    const end = script.text.indexOf('\n');
    const line = end < 0 ? script.text : script.text.slice(0, end);
    script.drop(line.length + 1);
    return line;
  }

  /** Reads the next statement, without its semicolon. `sql` is undefined if there was only a comment. */
  async #takeStatement(): Promise<{ sql: Buffer | undefined; isTerminated: boolean }> {
    const script = this.#script;
    const scanner = new StatementScanner({ hasEscapes: this.#hasEscapes });
    let stop = scanner.scan(script.text, 0, !script.isWhole);
    while (stop.kind === 'end' && !script.isWhole) {
      await script.more();
      stop = scanner.scan(script.text, stop.at, !script.isWhole);
    }
    const sql = script.bytes.subarray(0, stop.at);
    if (stop.kind === 'backslash') {
      const line = script.line + sql.toString('latin1').split('\n').length - 1;
      throw refusal(/^\S*/.exec(script.text.slice(stop.at, stop.at + LONGEST_COMMAND))![0], line);
    }
    script.drop(stop.at + 1);
    return { sql: scanner.hasText ? sql : undefined, isTerminated: stop.kind === 'semicolon' };
  }
}

function readCommand(name: string, rest: string, line: number): RestoreItem | 'end' | undefined {
  if (name === 'q') return 'end';
  if (name === 'encoding' && rest !== '') {
    return { kind: 'statement', sql: Buffer.from(`SET client_encoding = '${rest.replace(/['\\]/g, '')}'`) };
  }
  if (name === 'connect' || name === 'c') return { kind: 'connect', database: databaseOf(rest) };
  if (HARMLESS_COMMANDS.test(name)) return undefined;
  throw refusal(`\\${name}`, line);
}

/**
 * Parses the argument of `\connect` as pg_dump writes it: `shop`, `"my shop"`, or `-reuse-previous=on "dbname='my
 * shop'"`.
 */
function databaseOf(text: string): string {
  const word = text
    .replace(/^-reuse-previous=\S+\s+/, '')
    .replace(/^"(.*)"$/s, (_, inner: string) => inner.replaceAll('""', '"'));
  return /^dbname='(.*)'$/s.exec(word)?.[1]?.replace(/\\(.)/gs, '$1') ?? word;
}

function refusal(command: string, line: number): CliError {
  return new CliError(
    `line ${line} of the dump has the psql command ${command}, which import does not support: ` +
      'run the script with psql in a separate project',
  );
}

function fromBytes(text: string): string {
  return Buffer.from(text, 'latin1').toString();
}
