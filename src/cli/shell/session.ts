/**
 * The state of a shell session (connection, variables, output settings), and the code that runs a statement and prints
 * its results.
 */
import { closeSync, openSync, writeFileSync } from 'node:fs';
import type { Client } from 'pg';
import { type ConnectionTarget, cancelStatement, openConnection } from './connection.ts';
import { fileError, unsupportedError } from './errors.ts';
import { formatMessage, type ServerMessage, type Verbosity } from './server-message.ts';
import type { SourceLines } from './source-lines.ts';
import { type CommandResult, runStatement, type ShellOutput, type TransactionState } from './statement.ts';
import { formatResult, type Table, type TableStyle } from './table.ts';

/** psql's exit codes. */
export const EXIT = { ok: 0, failed: 1, connectionLost: 2, scriptStopped: 3 } as const;

/** OIDs of the right-aligned types: int2, int4, int8, float4, float8, numeric, oid, xid, cid, money, xid8. */
const RIGHT_TYPES = new Set([21, 23, 20, 700, 701, 1700, 26, 28, 29, 790, 5069]);
/** Command tags that are printed even if the statement returned rows. */
const COUNTING_TAG = /^(?:INSERT|UPDATE|DELETE|MERGE) /;
const PIECES_AT_ONCE = 10_000;
const DEFAULT_STYLE: TableStyle = {
  format: 'aligned',
  isExpanded: false,
  tuplesOnly: false,
  border: 1,
  fieldSeparator: '|',
  recordSeparator: '\n',
  csvSeparator: ',',
  footer: true,
  nullText: '',
};

export interface StatementOptions {
  /** Overrides the output style for this statement only. */
  readonly style?: Partial<TableStyle>;
  /** Receives the result rows, which are then not printed. */
  readonly onRows?: (result: CommandResult) => void;
  /** Source and target of COPY data. They default to the current script and the current output. */
  readonly copySource?: SourceLines;
  readonly copyTarget?: ShellOutput;
}

/** Matches COPY FROM STDIN, allowing SQL comments before and inside the statement. */
const COPY_FROM_STDIN = /^(?:\s|--.*|\/\*[^]*?\*\/)*copy\b[^;]*\bfrom(?:\s|--.*|\/\*[^]*?\*\/)+stdin\b/i;

export class ShellSession {
  readonly variables = new Map<string, string>();
  readonly errors: ShellOutput;
  readonly standardOutput: ShellOutput;
  /** True if a user types the statements at a terminal. */
  readonly isInteractive: boolean;
  /** Destination of results: standard output, or the file given to `-o` or `\o`. */
  output: ShellOutput;
  style: TableStyle = DEFAULT_STYLE;
  hasTiming = false;
  transaction: TransactionState = 'I';
  target: ConnectionTarget;
  /** True once the server has closed the connection. */
  isLost = false;
  /**
   * The shell's current input, a script or standard input. `name` prefixes error messages, and `lines` also supplies
   * the data for COPY FROM STDIN.
   */
  source: { readonly name?: string; readonly lines: SourceLines };
  #client: Client | undefined;
  #isRunning = false;
  #isSuperuser = false;
  readonly #notifications: string[] = [];

  constructor(
    target: ConnectionTarget,
    output: ShellOutput,
    errors: ShellOutput,
    standardInput: SourceLines,
    isInteractive: boolean,
  ) {
    this.target = target;
    this.standardOutput = output;
    this.output = output;
    this.errors = errors;
    this.source = { lines: standardInput };
    this.isInteractive = isInteractive;
  }

  get isConnected(): boolean {
    return this.#client !== undefined;
  }

  get client(): Client {
    if (this.#client === undefined) throw new Error('You are currently not connected to a database.');
    return this.#client;
  }

  get isQuiet(): boolean {
    return this.isOn('QUIET');
  }

  isOn(variable: string): boolean {
    return /^(?:on|true|yes|1|t|y|tr|tru|ye)$/i.test(this.variables.get(variable) ?? '');
  }

  /** Opens a connection that replaces the current one. If connecting fails, the current connection stays open. */
  async connect(target = this.target): Promise<void> {
    const client = await openConnection(target);
    await this.close();
    this.#client = client;
    this.target = target;
    this.transaction = 'I';
    client.on('notice', (notice) => this.#report(notice, ''));
    client.on('notification', ({ channel, payload = '', processId }) => {
      const text = payload === '' ? '' : ` with payload "${payload}"`;
      const from = `received from server process with PID ${processId}`;
      this.#notifications.push(`Asynchronous notification "${channel}"${text} ${from}.\n`);
    });
    const known = await client.query<string[]>({
      text:
        "SELECT current_setting('server_version'), current_setting('server_version_num'), " +
        "current_setting('is_superuser')",
      rowMode: 'array',
    });
    const [name = '', number = '', isSuperuser] = known.rows[0] ?? [];
    this.#isSuperuser = isSuperuser === 'on';
    const values = { DBNAME: target.database, USER: target.user, HOST: target.host, PORT: String(target.port) };
    const all = { ...values, ENCODING: 'UTF8', SERVER_VERSION_NAME: name, SERVER_VERSION_NUM: number };
    for (const [variable, value] of Object.entries(all)) this.variables.set(variable, value);
  }

  async close(): Promise<void> {
    const client = this.#client;
    this.#client = undefined;
    await client?.end().catch(() => {});
  }

  /** Builds the prompt. `state` is the scanner's state for the statement being typed (scanner.ts). */
  prompt(state: string): string {
    const transaction = { I: '', T: '*', E: '!' }[this.transaction];
    return `${this.target.database}${state}${transaction}${this.#isSuperuser ? '#' : '>'} `;
  }

  /** True while a statement is running, which Ctrl-C can cancel. */
  get isRunning(): boolean {
    return this.#isRunning;
  }

  get #readsTerminal(): boolean {
    return this.source.name === undefined && process.stdin.isTTY === true;
  }

  async cancel(): Promise<void> {
    if (this.#client !== undefined) await cancelStatement(this.#client, this.target);
  }

  /** Runs a string of SQL, prints its results, and resolves to whether it succeeded. */
  async run(text: string, options: StatementOptions = {}): Promise<boolean> {
    if (this.#client === undefined) {
      this.printError('You are currently not connected to a database.');
      return false;
    }
    const startedMs = performance.now();
    const copySource = options.copySource ?? this.source.lines;
    let hasCopiedIn = false;
    this.#isRunning = true;
    const { error, transaction } = await runStatement(this.#client, text, {
      onResult: (result) => {
        this.#setResultVariables(false, '00000', /\d+$/.exec(result.tag ?? '')?.[0]);
        if (options.onRows === undefined) this.#print(result, options);
        else if (result.columns !== undefined) options.onRows(result);
      },
      copyOut: options.copyTarget ?? this.output,
      copyIn: (isBinary) => {
        hasCopiedIn = true;
        return copySource.copyData(isBinary);
      },
    });
    // If the server rejected a COPY, skip its inline data, which must not be run as SQL.
    if (error !== undefined && !hasCopiedIn && COPY_FROM_STDIN.test(text) && !this.#readsTerminal) {
      for await (const _ of copySource.copyData(false));
    }
    this.#isRunning = false;
    if (error !== undefined) {
      this.#report(error, text);
      this.#setResultVariables(true, error.code, '0');
    }
    if (this.hasTiming) this.output.write(`${formatTime(performance.now() - startedMs)}\n`);
    const notifications = this.#notifications.splice(0);
    if (options.onRows === undefined) for (const each of notifications) this.output.write(each);
    if (transaction === undefined) {
      await this.#reset();
      return false;
    }
    this.transaction = transaction;
    return error === undefined;
  }

  /** Prints a line to the current output. */
  print(text: string): true {
    this.output.write(`${text}\n`);
    return true;
  }

  /** Redirects results to a file for `-o` and `\o`, or back to standard output if `path` is undefined. */
  redirect(path: string | undefined): true {
    this.closeOutput();
    if (path?.startsWith('|') === true) throw unsupportedError('output to a program');
    if (path !== undefined) this.output = openFile(path);
    return true;
  }

  closeOutput(): void {
    if (this.output !== this.standardOutput) this.output.end?.();
    this.output = this.standardOutput;
  }

  /** Prints a client-side error, prefixed with the script position if there is one. */
  printError(text: string): void {
    const place = this.#place();
    const isNamed = place === '' || text.startsWith('ERROR:');
    this.errors.write(`${place}${isNamed ? '' : 'error: '}${text}\n`);
  }

  printTable(table: Table, style: Partial<TableStyle> = {}): void {
    const pieces = formatResult(table, { ...this.style, ...style });
    for (let from = 0; from < pieces.length; from += PIECES_AT_ONCE) {
      this.output.write(pieces.slice(from, from + PIECES_AT_ONCE).join(''));
    }
  }

  /** Handles a lost connection. An interactive session reconnects, which wakes a suspended endpoint. */
  async #reset(): Promise<void> {
    this.#client = undefined;
    const why = 'This probably means the server terminated abnormally\n\tbefore or while processing the request.';
    this.errors.write(`${this.#place()}server closed the connection unexpectedly\n\t${why}\n`);
    if (!this.isInteractive) {
      this.isLost = true;
      return this.printError('connection to server was lost');
    }
    this.errors.write('The connection to the server was lost. Attempting reset: ');
    try {
      await this.connect();
      this.errors.write('Succeeded.\n');
    } catch {
      this.errors.write('Failed.\n');
    }
  }

  #print({ columns, rows, tag, hasCopiedOut }: CommandResult, { style, copyTarget }: StatementOptions): void {
    if (columns !== undefined) {
      const isShown = rows.map((row) => row.map((value) => value ?? this.style.nullText));
      this.printTable({ columns: columns.map(tableColumn), rows: isShown }, style);
    }
    // Omit the command tag after inline COPY output, where it would look like a data row.
    if (tag === undefined || (hasCopiedOut && copyTarget === undefined) || this.isQuiet) return;
    if (columns === undefined || COUNTING_TAG.test(tag)) this.output.write(`${tag}\n`);
  }

  #setResultVariables(isError: boolean, sqlState = '', rowCount = '0'): void {
    this.variables.set('ERROR', String(isError));
    this.variables.set('SQLSTATE', sqlState);
    this.variables.set('ROW_COUNT', rowCount);
  }

  #report(message: ServerMessage, statement: string): void {
    const verbosity = (this.variables.get('VERBOSITY') ?? 'default') as Verbosity;
    this.errors.write(`${this.#place()}${formatMessage(message, statement, verbosity)}\n`);
  }

  #place(): string {
    const { name, lines } = this.source;
    return name === undefined ? '' : `psql:${name}:${lines.lineNumber}: `;
  }
}

export function openFile(path: string): ShellOutput {
  try {
    const file = openSync(path, 'w');
    return { write: (data) => writeFileSync(file, data), end: () => closeSync(file) };
  } catch (error) {
    throw fileError(error);
  }
}

function tableColumn({ name, dataTypeID }: { name: string; dataTypeID: number }): {
  name: string;
  isRight: boolean;
} {
  return { name, isRight: RIGHT_TYPES.has(dataTypeID) };
}

function formatTime(durationMs: number): string {
  const text = `Time: ${durationMs.toFixed(3)} ms`;
  if (durationMs < 1000) return text;
  const seconds = durationMs / 1000;
  const two = (value: number, digits = 0): string => value.toFixed(digits).padStart(digits === 0 ? 2 : digits + 3, '0');
  const minutes = `${two(Math.floor(seconds / 60) % 60)}:${two(seconds % 60, 3)}`;
  return seconds < 3600 ? `${text} (${minutes})` : `${text} (${two(Math.floor(seconds / 3600))}:${minutes})`;
}
