/**
 * The messages that a client has sent since it took its server connection, until the first response. The pool sends
 * them again only with proof that Postgres has not begun to execute them. Neither the text of a statement nor the code
 * of an error is proof: a SELECT can write, and a procedure can commit before its backend is terminated.
 */
import { decodeErrorResponse } from '../../postgres/wire.ts';
import { FROM_CLIENT, FROM_SERVER } from './messages.ts';
import type { Statement } from './statements.ts';

const KEPT_BYTES_MAX = 64 * 1024;
const NO_BYTES = Buffer.alloc(0);
/** "prepared statement does not exist": SQL has deallocated it on this server connection. */
const OUTDATED = '26000';
/** The context field of an ErrorResponse. An error has it if a function has raised it. */
const CONTEXT_FIELD = '\0W';
const REPEATS_MAX = 5;
const OUTDATED_MAX = 1;

/** What only prepares a statement. */
const PREPARES = new Set<number>([FROM_CLIENT.parse, FROM_CLIENT.describe, FROM_CLIENT.close, FROM_CLIENT.flush]);

export class Attempt {
  /** Until the client gets something of the answer, not only until there is one: all of it may have to go to another Postgres (forwarding.ts). */
  readonly #isKeptLonger: boolean;
  #isSeen = false;
  #kept: Buffer[] = [];
  #keptBytes = 0;
  #isWhole = true;
  #repeats = 0;
  isAnswered = false;
  /** The client has asked for its end. */
  isCancelled = false;
  /** Prepared statements that it uses. */
  bound: Statement[] = [];
  /** An error that the client does not get to see when another attempt is made. */
  heldError: Buffer | undefined;

  constructor(isKeptLonger: boolean) {
    this.#isKeptLonger = isKeptLonger;
  }

  static canKeep(bytes: Buffer): boolean {
    return bytes.length <= KEPT_BYTES_MAX;
  }

  /** Nothing is under way. */
  begin(): void {
    this.#clear();
    this.#repeats = 0;
  }

  keep(bytes: Buffer): void {
    if (this.#isKeptLonger ? this.#isSeen : this.isAnswered) return;
    this.#keptBytes += bytes.length;
    if (this.#keptBytes > KEPT_BYTES_MAX) {
      this.#isWhole = false;
      this.#kept = [];
    } else {
      this.#kept.push(bytes);
    }
  }

  noteBound(statement: Statement | undefined): void {
    if (statement !== undefined && !this.isAnswered) this.bound.push(statement);
  }

  /** Whether to withhold the first response, an error, until it is known whether the messages are sent again. */
  holds(error: Buffer, isLastBatch: boolean): boolean {
    if (!this.#isWhole || this.#repeats >= REPEATS_MAX) return false;
    const { severity, code } = decodeErrorResponse(error.subarray(5));
    const isOutdated = code === OUTDATED && this.bound.length > 0 && !error.includes(CONTEXT_FIELD, 5);
    // A later batch would be executed before the repeated one.
    if (severity !== 'FATAL' && !(isOutdated && isLastBatch && this.#repeats < OUTDATED_MAX)) return false;
    this.heldError = error;
    return true;
  }

  noteAnswer(type: number): void {
    if (this.isAnswered || type === FROM_SERVER.notice || type === FROM_SERVER.parameterStatus) return;
    this.isAnswered = true;
    if (!this.#isKeptLonger) this.#kept = [];
  }

  /** The client gets what there is of the answer. `isWhole`: to all that it has sent. */
  noteSeen(isWhole: boolean): void {
    if (!this.#isKeptLonger || !this.isAnswered || this.#isSeen) return;
    // A statement that is prepared is so wherever it is used.
    if (isWhole && this.#isWhole && this.#kept.every((message) => PREPARES.has(message[0]!))) this.isAnswered = false;
    else this.#isSeen = true;
    this.#kept = [];
  }

  /** All that was sent, if the client has got nothing of the answer. */
  get unseen(): readonly Buffer[] | undefined {
    return this.#isSeen || !this.#isWhole ? undefined : this.#kept;
  }

  /** The messages to send again, or undefined. `isUntouched`: Postgres has provably executed none of them. */
  takeBack(isUntouched: boolean): Buffer | undefined {
    if (this.isAnswered || !this.#isWhole || this.#repeats >= REPEATS_MAX) return undefined;
    if (!isUntouched && this.#kept.length > 0) return undefined;
    const messages = this.#kept.length === 0 ? NO_BYTES : Buffer.concat(this.#kept);
    const repeats = this.#repeats + 1;
    this.#clear();
    this.#repeats = repeats;
    return messages;
  }

  #clear(): void {
    this.#kept = [];
    this.#keptBytes = 0;
    this.#isWhole = true;
    if (this.bound.length > 0) this.bound = [];
    this.isAnswered = false;
    this.#isSeen = false;
    this.isCancelled = false;
    this.heldError = undefined;
  }
}
