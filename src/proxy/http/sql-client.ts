/**
 * A small Postgres client for SQL over HTTP. It sends a request's statements as fast as Postgres reads them, and writes
 * the HTTP response as the results arrive.
 *
 * It uses the extended protocol, which allows only one statement per query text and sends parameters separately from
 * the SQL. A single Sync follows the last statement, so Postgres skips all statements after one that fails.
 */
import type { Duplex } from 'node:stream';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { cstring, encodeMessage, MessageReader, type WireMessage } from '../../postgres/wire.ts';
import { MAY_HAVE_RUN } from '../pool/session-error.ts';
import { JsonBuffer } from './json-buffer.ts';
import { ResultWriter } from './result-writer.ts';
import { runSliced, type Sliced } from './slices.ts';
import { loginError, postgresError, SqlError, tooLarge } from './sql-error.ts';
import type { SqlRequest, Statement } from './sql-request.ts';

export interface SqlSession {
  /** The session's Postgres protocol stream. The first message to read from it is AuthenticationOk. */
  readonly stream: Duplex;
  /** Cancels the running statement. `key` is the payload of the session's BackendKeyData. */
  cancel(key: Buffer): void;
}

const NO_TYPES = Buffer.alloc(2);
const ALL_AS_TEXT = Buffer.alloc(2);
const NULL_LENGTH = -1;
/**
 * Statements are sent to the pool in writes of about this size. The pool can retry a request that fits into a single
 * write.
 */
const WRITE_BYTES = 64 * 1024;
const DESCRIBE_AND_EXECUTE = Buffer.concat([encodeMessage('D', 'P\0'), encodeMessage('E', Buffer.alloc(5))]);
const SYNC = encodeMessage('S');
const MESSAGE_BYTES_MAX = 0x7fff_ffff;
const NOT_SUPPORTED = '0A000';

/**
 * Resolves to the JSON of the response, of at most `maxBytes`, or rejects with a SqlError. The session has ended in
 * either case. The running statement is canceled if `signal` is aborted, or if the response becomes too large.
 */
export async function runSql(
  session: SqlSession,
  request: SqlRequest,
  maxBytes: number,
  signal: AbortSignal,
): Promise<Buffer> {
  const { stream } = session;
  const answer = new ResponseBuilder(request, maxBytes, signal);
  const giveUp = (): void => {
    if (answer.key !== undefined && !answer.isComplete) session.cancel(answer.key);
    stream.destroy();
  };
  signal.addEventListener('abort', giveUp);
  try {
    signal.throwIfAborted();
    const answered = answer.readFrom(stream);
    await Promise.race([answered, send(stream, request, answer).then(() => answered)]);
    stream.destroy();
    return answer.json();
  } catch (error) {
    giveUp();
    throw error;
  } finally {
    signal.removeEventListener('abort', giveUp);
  }
}

/** Sends the request's statements. Stops early, without the COMMIT, if a statement fails or the session ends. */
async function send(stream: Duplex, { statements, begin }: SqlRequest, answer: ResponseBuilder): Promise<void> {
  const all = begin === undefined ? statements : [plain(begin), ...statements, plain('COMMIT')];
  let messages: Buffer[] = [];
  let bytes = 0;
  for (const statement of all) {
    if (bytes > WRITE_BYTES) {
      await new Promise((resolve) => stream.write(Buffer.concat(messages), resolve));
      await nextTurn();
      [messages, bytes] = [[], 0];
      if (stream.destroyed || answer.hasFailed) break;
    }
    for (const message of encodeStatement(statement)) {
      messages.push(message);
      bytes += message.length;
    }
  }
  if (!stream.destroyed) stream.write(Buffer.concat([...messages, SYNC]));
}

function plain(text: string): Statement {
  return { text, parameters: [], isArrayMode: true };
}

function encodeStatement({ text, parameters }: Statement): Buffer[] {
  let length = 2;
  for (const value of parameters) length += 4 + Buffer.byteLength(value ?? '');
  const values = Buffer.allocUnsafe(length);
  let at = values.writeUInt16BE(parameters.length);
  for (const value of parameters) {
    const written = values.write(value ?? '', at + 4);
    at = values.writeInt32BE(value === null ? NULL_LENGTH : written, at) + written;
  }
  return [
    encodeMessage('P', cstring(''), cstring(text), NO_TYPES),
    encodeMessage('B', cstring(''), cstring(''), ALL_AS_TEXT, values, ALL_AS_TEXT),
    DESCRIBE_AND_EXECUTE,
  ];
}

/** Builds the response to an SQL-over-HTTP request from the protocol messages that Postgres sends. */
class ResponseBuilder {
  readonly #request: SqlRequest;
  readonly #maxBytes: number;
  readonly #signal: AbortSignal;
  readonly #json: JsonBuffer;
  readonly #reader = new MessageReader(MESSAGE_BYTES_MAX);
  /**
   * The index in the HTTP request of the statement whose results are being read. If the statements are wrapped in a
   * transaction, its BEGIN has index -1, and its COMMIT has the index after the last statement.
   */
  #index: number;
  #result: ResultWriter | undefined;
  #isSessionReady = false;
  #error: SqlError | undefined;
  /** The session's cancel key, once BackendKeyData has arrived. */
  key: Buffer | undefined;
  /** True when all statements have finished. */
  isComplete = false;

  constructor(request: SqlRequest, maxBytes: number, signal: AbortSignal) {
    this.#request = request;
    this.#maxBytes = maxBytes;
    this.#signal = signal;
    this.#json = new JsonBuffer(maxBytes);
    this.#index = request.begin === undefined ? 0 : -1;
    if (request.begin !== undefined) this.#json.raw('{"results":[');
  }

  get hasFailed(): boolean {
    return this.#error !== undefined;
  }

  json(): Buffer {
    if (this.#request.begin !== undefined) this.#json.raw(']}');
    return this.#json.finish();
  }

  async readFrom(stream: Duplex): Promise<void> {
    await new Promise<void>((resolve, reject) => {
      const taken = (): void => (this.isComplete ? resolve() : void stream.resume());
      stream.on('data', (chunk: Buffer) => {
        if (this.isComplete) return;
        try {
          this.#reader.push(chunk);
          const rest = runSliced(this.#takeAll(), this.#signal);
          if (rest === undefined) return taken();
          stream.pause();
          rest.then(taken, reject);
        } catch (error) {
          reject(error as Error);
        }
      });
      stream.once('error', reject);
      // The stream ended before all statements finished. Report Postgres' error if there is one: a rejected or
      // terminated session receives it before the stream ends.
      const ended = (): void => {
        if (this.isComplete) return;
        const message = 'Postgres closed the connection before it sent a result';
        reject(this.#error ?? new SqlError(400, { severity: 'FATAL', code: '08006', message, ...MAY_HAVE_RUN }));
      };
      stream.once('end', ended);
      stream.once('close', ended);
    });
    if (this.#error !== undefined) throw this.#error;
  }

  /** Processes all complete messages that have arrived. */
  *#takeAll(): Sliced<undefined> {
    while (!this.isComplete) {
      const message = this.#reader.next();
      if (message === undefined) {
        if (this.#reader.bufferedBytes > this.#maxBytes) throw tooLarge('response', this.#maxBytes);
        return;
      }
      if (message.type !== 'D') this.#take(message);
      else if (this.#result !== undefined) yield* this.#result.row(message.payload);
    }
  }

  #take({ type, payload }: WireMessage): void {
    switch (type) {
      case 'K':
        this.key = Buffer.from(payload);
        return;
      case 'T':
      case 'n':
        this.#begin(type === 'T' ? payload : undefined);
        return;
      case 'C':
      case 'I':
        this.#result?.end(type === 'C' ? payload.toString('utf8', 0, payload.length - 1) : undefined);
        this.#index++;
        return;
      case 'E':
        this.#error ??= this.#isSessionReady ? postgresError(payload) : loginError(payload);
        return;
      // The first ReadyForQuery only means that the session has started. The second one means that the request's
      // statements have finished.
      case 'Z':
        this.isComplete = this.#isSessionReady;
        this.#isSessionReady = true;
        return;
      case 'G':
      case 'H':
      case 'W':
        throw new SqlError(400, {
          severity: 'ERROR',
          code: NOT_SUPPORTED,
          message: 'COPY from or to the client is not supported over HTTP: use a Postgres connection or a WebSocket',
        });
      default: // Ignore ParameterStatus, notices, notifications, ParseComplete and BindComplete.
    }
  }

  #begin(description: Buffer | undefined): void {
    const statement = this.#request.statements[this.#index];
    this.#result = undefined;
    if (statement === undefined) return;
    if (this.#index > 0) this.#json.raw(',');
    this.#result = new ResultWriter(this.#json, statement.isArrayMode, this.#request.isRawText);
    this.#result.begin(description);
  }
}
