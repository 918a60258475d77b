/**
 * Splits a psql script into the units that a server runs: statements, and COPY with its data. Like MainLoop in
 * src/bin/psql/mainloop.c, it reads one line at a time. Its strings have one character per byte, because a dump may be
 * in any server encoding.
 *
 * A meta-command that runs a program, uses a file or needs the result of a query is rejected.
 */
import { CliError } from '../../base/cli-error.ts';
import { QueryBuffer } from '../../postgres/query-buffer.ts';
import { SRIDS_COMMENT } from '../early-srids.ts';
import { commandWords, connectWords, hasBackquotes, readerOf, splitCommand } from '../psql-words.ts';
import type { RestoreItem } from '../restore-item.ts';
import { readConnectionString } from '../source/connection-string.ts';
import { DumpBounds, isDumpHeader } from './dump-bounds.ts';
import { ScriptText } from './script-text.ts';

/**
 * Matches the comment that pg_dump writes before each entry (_printTocEntry in src/bin/pg_dump/pg_backup_archiver.c).
 */
const ENTRY =
  /^-- (?:Data for |Statistics for )?Name: (.*?); Type: ([A-Z ]+); Schema: .*?; Owner: (.*?)(?:; Tablespace: .*)?\r?$/;
const COPY_FROM_STDIN = /^COPY\b[^]*?\bFROM\s+STDIN\b/i;
const STANDARD_STRINGS = /^SET\s+(?:SESSION\s+)?standard_conforming_strings\s*(?:=|TO)\s*'?(\w+)/i;
const OFF = /^(?:off?|f|false|n|no|0)$/i;
/** The statements that can have the text of a dump in a literal or a comment, unlike the messages of a program. */
const SQL_START =
  /^(?:ALTER|CALL|COMMENT|COPY|CREATE|DELETE|DO|EXECUTE|INSERT|MERGE|SECURITY|SELECT|SET|UPDATE|WITH)\b/i;
/** Meta-commands that affect only psql's own output, and are ignored. */
const HARMLESS_COMMANDS = new RegExp(
  '^(?:(?:un)?restrict|q?echo|warn|pset|timing|[xatfHCT]|html|errverbose|conninfo|p|print|' +
    String.raw`(?:d\w*|l|list|z|s[fv])\+?);*$`,
);
const QUOTED_MAX = 60;
const LEADING_COMMENTS = /^(?:\s|--[^\n]*|\/\*[^]*?\*\/)*/;
/** How much of a statement's beginning is examined: enough for the column list of a COPY for the widest table. */
const BEGINNING_MAX = 120_000;

export async function* readScript(chunks: AsyncIterable<Buffer>): AsyncGenerator<RestoreItem> {
  using script = new ScriptText(chunks);
  const reader = new ScriptReader(script);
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
  readonly #variables = new Map<string, string>();
  readonly #buffer = new QueryBuffer(readerOf(this.#variables));
  /** The part of the current line that has not been scanned. */
  #rest = '';
  #line = 0;
  #statementLine = 0;
  #hasQuit = false;
  #isCopying = false;
  #isLineStart = true;
  #hasPaddedMark = false;

  constructor(script: ScriptText) {
    this.#script = script;
  }

  assertComplete(): void {
    this.#bounds.assertComplete();
  }

  async next(): Promise<RestoreItem | undefined> {
    const script = this.#script;
    if (this.#isCopying) for await (const _ of this.#copyData()); // Skip any COPY data that the caller has not read.
    while (!this.#hasQuit) {
      const isStart = this.#rest === '';
      if (isStart) {
        while (!script.text.includes('\n') && !script.isWhole) await script.more();
        if (script.bytes.length === 0) break;
        const end = script.text.indexOf('\n');
        this.#line = script.line;
        this.#rest = end < 0 ? script.text : script.text.slice(0, end);
        script.drop(this.#rest.length + 1);
      }
      const item = this.#dropMessages() ?? this.#readComment() ?? this.#scan(isStart);
      if (item !== undefined) return item;
    }
    return this.#lastStatement();
  }

  /** `docker exec -t` and `2>&1` put prompts and warnings before a dump. psql reports them, and restores the dump. */
  #dropMessages(): RestoreItem | undefined {
    const buffer = this.#buffer;
    if (!buffer.hasText || !isDumpHeader(this.#rest) || SQL_START.test(beginningOf(toBytes(buffer.text))))
      return undefined;
    return { kind: 'not-sql', text: firstLineOf(buffer.take()), line: this.#statementLine };
  }

  /** Between two statements, drops the comments so far, and reads those of pg_dump. */
  #readComment(): RestoreItem | undefined {
    if (this.#buffer.hasText || this.#buffer.open !== undefined) return undefined;
    this.#buffer.take();
    this.#statementLine = this.#line;
    const comment = this.#rest.trimStart();
    const item = comment.startsWith('--') ? this.#itemOfComment(comment) : undefined;
    if (item !== undefined) this.#rest = '';
    return item;
  }

  #itemOfComment(comment: string): RestoreItem | undefined {
    if (this.#bounds.noteComment(comment, this.#line)) return { kind: 'end' };
    if (comment.startsWith(SRIDS_COMMENT)) return { kind: 'srids', json: comment.slice(SRIDS_COMMENT.length) };
    const [, name = '', kind, owner = ''] = ENTRY.exec(comment)?.map(fromBytes) ?? [];
    return kind === undefined ? undefined : { kind: 'entry', entry: { kind, name, owner: owner === '-' ? '' : owner } };
  }

  #scan(isStart: boolean): RestoreItem | undefined {
    const { stop, rest } = this.#buffer.scan(this.#rest, isStart);
    this.#rest = rest;
    if (stop === 'command') return this.#command();
    if (stop === 'line' || !this.#buffer.hasText) return undefined;
    return this.#statement(this.#buffer.take().slice(0, -1));
  }

  /** The last statement needs no semicolon. */
  #lastStatement(): RestoreItem | undefined {
    const { open, hasText } = this.#buffer;
    const text = this.#buffer.take();
    if (open === undefined) return hasText ? this.#statement(text, false) : undefined;
    this.assertComplete();
    const what = `an unclosed ${open === 'dollar' ? 'dollar quote' : open}`;
    throw new CliError(
      `the dump is incomplete: unexpected end of file in the statement at line ${this.#statementLine}, in ${what}`,
    );
  }

  #statement(text: string, isTerminated = true, line = this.#statementLine): RestoreItem {
    const sql = toBytes(text);
    const beginning = beginningOf(sql);
    this.#bounds.noteStatement(beginning, isTerminated, line);
    const standardStrings = STANDARD_STRINGS.exec(beginning)?.[1];
    if (standardStrings !== undefined) this.#buffer.hasEscapes = OFF.test(standardStrings);
    if (OFF.test(this.#variables.get('AUTOCOMMIT') ?? '') && /^(?:ROLLBACK|ABORT)\b/i.test(beginning)) {
      const next = 'remove "\\set AUTOCOMMIT off", and start each transaction with BEGIN';
      throw new CliError(`line ${line} of the dump rolls back an implicit transaction: ${next}`);
    }
    if (!COPY_FROM_STDIN.test(beginning)) return { kind: 'statement', sql, line };
    this.#isCopying = true;
    this.#isLineStart = true;
    return { kind: 'copy', sql, line, data: this.#copyData() };
  }

  #command(): RestoreItem | undefined {
    const { name, written, rest } = splitCommand(this.#rest);
    this.#rest = rest;
    this.#bounds.noteCommand(name);
    if (/\r[^\r]/.test(written))
      throw new CliError('the dump has CR line endings: convert them to LF first, for example with mac2unix');
    const variable = (each: string) => this.#variables.get(each);
    const [first, ...others] = commandWords(written, variable);
    if (name === 'q' || name === 'quit') this.#hasQuit = true;
    else if (name === 'r' || name === 'reset') this.#buffer.take();
    else if (name === 'set' || name === 'unset') {
      // A script that only prints such a value still works.
      if (name === 'unset' || hasBackquotes(written)) this.#variables.delete(first ?? '');
      else this.#variables.set(first ?? '', others.join(''));
    } else if (name === 'encoding') {
      const sql = `SET client_encoding = '${first?.replace(/['\\;]/g, '')}'`;
      return first === undefined ? undefined : this.#statement(sql, true, this.#line);
    } else if ((name === 'c' || name === 'connect') && !hasBackquotes(written)) {
      const [named, user] = connectWords(written, variable).map((word) => word && fromBytes(word));
      const target = /=|^postgres(?:ql)?:\/\//.test(named ?? '') ? readConnectionString(named!) : { dbname: named };
      return { kind: 'connect', database: target['dbname'], user };
    } else if (/^gx?$/.test(name) && written === '' && this.#buffer.hasText) {
      return this.#statement(this.#buffer.take());
    } else if (/^copy$/i.test(name) && /^[^']*\bfrom\s+stdin\b/i.test(written)) {
      return this.#statement(`COPY ${written.replace(/;+$/, '')}`, true, this.#line);
    } else if (!HARMLESS_COMMANDS.test(name)) throw this.#refusal(name);
    return undefined;
  }

  #refusal(name: string): CliError {
    const command = `\\${firstLineOf(name)}`;
    // Such a backslash is in table data, or in a literal.
    if (this.#buffer.hasText && !/^(?:[a-z]{2,}|[gio!]$)/.test(name)) {
      const start = `"${firstLineOf(this.#buffer.text)}" at line ${this.#statementLine}`;
      return new CliError(`line ${this.#line} of the dump has ${command} outside quotes, in the statement ${start}`);
    }
    return new CliError(
      `line ${this.#line} of the dump has the psql command ${command}, which import does not support: ` +
        'run the script with psql in a separate project',
    );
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
        if (this.#hasPaddedMark)
          throw new CliError('the dump has spaces after "\\.": remove those at the ends of lines');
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
      this.#hasPaddedMark ||= /^\\\.[ \t]/.test(start);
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
}

function firstLineOf(text: string): string {
  return fromBytes(/^.*/.exec(text)![0].slice(0, QUOTED_MAX)).trim();
}

function fromBytes(text: string): string {
  return Buffer.from(text, 'latin1').toString();
}

function toBytes(text: string): Buffer {
  return Buffer.from(text, 'latin1');
}
