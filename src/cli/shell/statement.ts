/**
 * Sends one SQL string over the simple query protocol and streams back the results: values in Postgres' text format,
 * each command's tag, and COPY data in both directions.
 *
 * The normal query API of `pg` does not fit: it converts values to JavaScript types, and discards the results that
 * precede an error in a multi-statement string.
 */
import type { Client, Connection, Submittable } from 'pg';
import type { ServerMessage } from './server-message.ts';

export interface ResultColumn {
  readonly name: string;
  readonly dataTypeID: number;
}

/** The result of one command. `columns` is absent if the command returns no result set. */
export interface CommandResult {
  readonly columns?: readonly ResultColumn[];
  readonly rows: readonly (readonly (string | null)[])[];
  /** The command tag, such as `INSERT 0 1`. Undefined for an empty query. */
  readonly tag: string | undefined;
  /** True if the command was a COPY that has already written its output. */
  readonly hasCopiedOut: boolean;
}

/** The subset of a writable stream that the shell uses. */
export interface ShellOutput {
  readonly write: (data: string | Buffer) => unknown;
  /** Closes the output. Present only for files. */
  readonly end?: () => void;
  readonly writableNeedDrain?: boolean;
  readonly once?: (event: 'drain', callback: () => void) => unknown;
}

export interface StatementHandlers {
  readonly onResult: (result: CommandResult) => void;
  readonly copyOut: ShellOutput;
  /** Supplies the data for COPY FROM STDIN in chunks. An exception aborts the COPY. */
  readonly copyIn: (isBinary: boolean) => AsyncIterable<Buffer>;
}

export type TransactionState = 'I' | 'T' | 'E';

export interface StatementEnd {
  readonly error?: ServerMessage;
  /** The transaction status, or undefined if the connection was lost. */
  readonly transaction: TransactionState | undefined;
}

/** The backend messages from `pg` that this file handles. */
type BackendMessage =
  | { readonly name: 'rowDescription'; readonly fields: readonly ResultColumn[] }
  | { readonly name: 'dataRow'; readonly fields: readonly (string | null)[] }
  | { readonly name: 'commandComplete'; readonly text: string }
  | { readonly name: 'emptyQuery' }
  | { readonly name: 'copyInResponse'; readonly binary: boolean }
  | { readonly name: 'copyOutResponse' }
  | { readonly name: 'copyData'; readonly chunk: Buffer }
  | ({ readonly name: 'error' } & ServerMessage)
  | { readonly name: 'readyForQuery'; readonly status: TransactionState };

/** COPY methods that `pg`'s connection has but its type declarations omit. */
interface CopyConnection extends Connection {
  readonly sendCopyFromChunk: (chunk: Buffer) => void;
  readonly endCopyFrom: () => void;
  readonly sendCopyFail: (reason: string) => void;
}

/** Runs a statement and resolves when the server is ready for the next query. */
export function runStatement(client: Client, text: string, handlers: StatementHandlers): Promise<StatementEnd> {
  return new Promise((resolve) => {
    client.query(new Statement(text, handlers, resolve));
  });
}

class Statement implements Submittable {
  readonly #text: string;
  readonly #handlers: StatementHandlers;
  readonly #resolve: (end: StatementEnd) => void;
  #columns: readonly ResultColumn[] | undefined;
  #rows: (readonly (string | null)[])[] = [];
  #hasCopiedOut = false;
  #isSubmitted = false;
  #error: ServerMessage | undefined;
  /**
   * Resolves once all data for COPY FROM STDIN has been read. The data is read to its end even after a server error,
   * because the script's next statement comes after it.
   */
  #copying: Promise<void> = Promise.resolve();

  constructor(text: string, handlers: StatementHandlers, resolve: (end: StatementEnd) => void) {
    this.#text = text;
    this.#handlers = handlers;
    this.#resolve = resolve;
  }

  submit(connection: Connection): void {
    this.#isSubmitted = true;
    const onMessage = (message: BackendMessage): void => this.#take(message, connection as CopyConnection, end);
    const onLost = (): void => end(undefined);
    const end = (transaction: TransactionState | undefined): void => {
      connection.off('message', onMessage);
      connection.off('end', onLost);
      const error = this.#error === undefined ? {} : { error: this.#error };
      void this.#copying.then(() => this.#resolve({ ...error, transaction }));
    };
    connection.on('message', onMessage);
    connection.on('end', onLost);
    connection.query(this.#text);
  }

  #take(message: BackendMessage, connection: CopyConnection, end: (state: TransactionState) => void): void {
    switch (message.name) {
      case 'rowDescription':
        this.#columns = message.fields;
        break;
      case 'dataRow':
        this.#rows.push(message.fields);
        break;
      case 'copyOutResponse':
        this.#hasCopiedOut = true;
        break;
      case 'copyData':
        this.#copyOut(connection, message.chunk);
        break;
      case 'copyInResponse':
        this.#copying = this.#copyIn(connection, message.binary);
        break;
      case 'commandComplete':
        this.#finish(message.text);
        break;
      case 'emptyQuery':
        this.#finish(undefined);
        break;
      case 'error':
        this.#error = message;
        break;
      case 'readyForQuery':
        end(message.status);
        break;
    }
  }

  #finish(tag: string | undefined): void {
    const columns = this.#columns === undefined ? {} : { columns: this.#columns };
    this.#handlers.onResult({ ...columns, rows: this.#rows, tag, hasCopiedOut: this.#hasCopiedOut });
    this.#columns = undefined;
    this.#rows = [];
    this.#hasCopiedOut = false;
  }

  #copyOut({ stream }: Connection, data: Buffer): void {
    const { copyOut } = this.#handlers;
    copyOut.write(data);
    // Apply backpressure to the socket. Messages that were already received are still delivered.
    if (copyOut.writableNeedDrain !== true || stream.isPaused()) return;
    stream.pause();
    copyOut.once?.('drain', () => stream.resume());
  }

  async #copyIn(connection: CopyConnection, isBinary: boolean): Promise<void> {
    const { stream } = connection;
    try {
      for await (const data of this.#handlers.copyIn(isBinary)) {
        // After a server error, consume the remaining COPY input without sending it.
        if (this.#error !== undefined) continue;
        connection.sendCopyFromChunk(data);
        if (stream.writableNeedDrain) await drained(stream);
      }
      if (this.#error === undefined) connection.endCopyFrom();
    } catch (error) {
      connection.sendCopyFail(error instanceof Error ? error.message : String(error));
    }
  }

  /**
   * Called by `pg` when the query fails. Handles only a connection that was lost before the query was sent, in which
   * case `pg` never calls `submit`. `#take` handles errors from the server.
   */
  handleError(): void {
    if (!this.#isSubmitted) this.#resolve({ transaction: undefined });
  }

  // No-op callbacks that `pg` requires of a query. `#take` reads the protocol messages directly.
  handleRowDescription(): void {}
  handleDataRow(): void {}
  handleCommandComplete(): void {}
  handleEmptyQuery(): void {}
  handlePortalSuspended(): void {}
  handleCopyInResponse(): void {}
  handleCopyData(): void {}
  handleReadyForQuery(): void {}
}

function drained(stream: Connection['stream']): Promise<void> {
  return new Promise((resolve) => {
    const done = (): void => {
      stream.off('drain', done);
      stream.off('close', done);
      resolve();
    };
    stream.on('drain', done);
    stream.on('close', done);
  });
}
