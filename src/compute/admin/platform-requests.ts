/**
 * Serves requests ("questions") from SQL functions to the platform (branch-functions.sql). Each endpoint has its own
 * Unix socket, so a request cannot claim to come from another endpoint. The shim opens one connection per request
 * (shim/privileges/platform-request.c), and sends one line of hex-encoded JSON. The response is JSON, and ends when the
 * connection closes. The shim cancels a request by closing the connection.
 */
import { createServer, type Server, type Socket } from 'node:net';
import { join } from 'node:path';
import {
  ANSWER_BYTES_MAX,
  answerTooLarge,
  type NodesQuestion,
  type SqlAnswer,
  type SqlQuestion,
} from '../../api/control.ts';
import { errorTable, StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { UnixUser } from '../process/installation.ts';
import { listenFor } from '../process/user-socket.ts';

/** The maximum size of a SQL function's request to the platform, before hex encoding. */
export const QUESTION_BYTES_MAX = 50_000;

export interface QuestionsOptions {
  readonly socketDir: string;
  readonly user: UnixUser | undefined;
  readonly log: Logger;
  readonly answer: (question: SqlQuestion | NodesQuestion, signal: AbortSignal) => Promise<SqlAnswer>;
}

export function questionSocket(socketDir: string): string {
  return join(socketDir, 'questions');
}

export class Questions {
  readonly #options: QuestionsOptions;
  readonly #server: Server;

  private constructor(options: QuestionsOptions) {
    this.#options = options;
    this.#server = createServer((socket) => this.#serve(socket));
  }

  static async open(options: QuestionsOptions): Promise<Questions> {
    const questions = new Questions(options);
    await listenFor(options.user, questions.#server, questionSocket(options.socketDir));
    return questions;
  }

  close(): void {
    this.#server.close();
  }

  #serve(socket: Socket): void {
    const gone = new AbortController();
    let line = '';
    socket.on('error', () => socket.destroy());
    socket.once('close', () => gone.abort(new StrataError('unavailable', 'the client disconnected')));
    socket.setEncoding('latin1').on('data', (text: string) => {
      line += text;
      if (line.endsWith('\n')) void this.#answer(line, gone.signal).then((answer) => socket.end(answer));
      else if (line.length > 2 * QUESTION_BYTES_MAX) socket.destroy();
    });
  }

  async #answer(line: string, signal: AbortSignal): Promise<string> {
    try {
      const question = JSON.parse(Buffer.from(line.trimEnd(), 'hex').toString()) as SqlQuestion | NodesQuestion;
      const answer = JSON.stringify(await this.#options.answer(question, signal));
      if (Buffer.byteLength(answer) <= ANSWER_BYTES_MAX) return answer;
      throw answerTooLarge();
    } catch (error) {
      const { code, message } = toStrataError(error);
      if (code === 'internal' && !signal.aborted) this.#options.log.error({ err: error }, 'a request from SQL failed');
      return JSON.stringify({ message, sqlstate: errorTable[code].sqlState });
    }
  }
}
