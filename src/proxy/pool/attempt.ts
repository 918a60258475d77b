/**
 * Retains a client's messages for a possible retry, from when the client takes a server connection until the first
 * response. The pool resends them only if it has proof that Postgres has not begun to execute them. Neither the text of
 * a statement nor the code of an error is such proof: a SELECT can write, and a procedure can commit before its backend
 * is terminated.
 */
import { decodeErrorResponse } from '../../postgres/wire.ts';
import { FROM_CLIENT, FROM_SERVER } from './messages.ts';
import type { Statement } from './statements.ts';

const RETAINED_BYTES_MAX = 64 * 1024;
const NO_BYTES = Buffer.alloc(0);
/**
 * The SQLSTATE for "prepared statement does not exist". The pool gets it when an SQL command has deallocated the
 * statement on the server connection.
 */
const OUTDATED = '26000';
/**
 * Used to detect that a Postgres error was raised inside a function. Such an ErrorResponse has a context field ('W'),
 * which begins with these bytes.
 */
const CONTEXT_FIELD = '\0W';
const REPEATS_MAX = 5;
const OUTDATED_MAX = 1;

/** The message types that only prepare a statement, and execute nothing. */
const PREPARES = new Set<number>([FROM_CLIENT.parse, FROM_CLIENT.describe, FROM_CLIENT.close, FROM_CLIENT.flush]);

export class Attempt {
  /**
   * Controls how long the client's messages are retained for a retry. If false, they are retained until Postgres' first
   * response arrives. If true, they are retained until part of the response has been sent to the client. Write
   * forwarding needs the longer time, to resend them to the primary (forwarding.ts).
   */
  readonly #isRetainedLonger: boolean;
  #isSeen = false;
  #retained: Buffer[] = [];
  #retainedBytes = 0;
  #isWhole = true;
  #repeats = 0;
  isAnswered = false;
  /** True if the client has sent a cancel request. */
  isCancelled = false;
  /**
   * The prepared statements that the client's current request has used in Bind messages, before Postgres' first
   * response. A retry of the request prepares them again.
   */
  bound: Statement[] = [];
  /** An error from Postgres that is withheld from the client, and dropped if the pool retries the client's messages. */
  heldError: Buffer | undefined;

  constructor(isRetainedLonger: boolean) {
    this.#isRetainedLonger = isRetainedLonger;
  }

  static canKeep(bytes: Buffer): boolean {
    return bytes.length <= RETAINED_BYTES_MAX;
  }

  /**
   * Discards the recorded client messages, and starts recording new ones for a possible retry. Call it only when none
   * of the client's messages is in flight.
   */
  begin(): void {
    this.#clear();
    this.#repeats = 0;
  }

  keep(bytes: Buffer): void {
    if (this.#isRetainedLonger ? this.#isSeen : this.isAnswered) return;
    this.#retainedBytes += bytes.length;
    if (this.#retainedBytes > RETAINED_BYTES_MAX) {
      this.#isWhole = false;
      this.#retained = [];
    } else {
      this.#retained.push(bytes);
    }
  }

  noteBound(statement: Statement | undefined): void {
    if (statement !== undefined && !this.isAnswered) this.bound.push(statement);
  }

  /**
   * Called when Postgres' first response is an error. Returns true, and withholds the error from the client, if the
   * pool may retry the client's messages.
   */
  holds(error: Buffer, isLastBatch: boolean): boolean {
    if (!this.#isWhole || this.#repeats >= REPEATS_MAX) return false;
    const { severity, code } = decodeErrorResponse(error.subarray(5));
    const isOutdated = code === OUTDATED && this.bound.length > 0 && !error.includes(CONTEXT_FIELD, 5);
    // The pool can retry the client's messages after a FATAL error, or after an error that a prepared statement no
    // longer exists on the server connection. In the second case, the client must have sent nothing after the Sync that
    // follows the failed message. Postgres would execute such later messages before the retry.
    if (severity !== 'FATAL' && !(isOutdated && isLastBatch && this.#repeats < OUTDATED_MAX)) return false;
    this.heldError = error;
    return true;
  }

  noteAnswer(type: number): void {
    if (this.isAnswered || type === FROM_SERVER.notice || type === FROM_SERVER.parameterStatus) return;
    this.isAnswered = true;
    if (!this.#isRetainedLonger) this.#retained = [];
  }

  /**
   * Call when the pool forwards Postgres' response, or part of it, to the client. After that, the client's request
   * normally cannot be retried. `isWhole` is true if the response answers every message that the client has sent.
   */
  noteSeen(isWhole: boolean): void {
    if (!this.#isRetainedLonger || !this.isAnswered || this.#isSeen) return;
    // A response that reaches the client normally rules out a retry. The exception is a complete response to messages
    // that execute nothing (Parse, Describe, Close and Flush). The client's later messages can then still be retried
    // without those earlier ones, because the pool prepares a statement again on any server connection that needs it.
    if (isWhole && this.#isWhole && this.#retained.every((message) => PREPARES.has(message[0]!)))
      this.isAnswered = false;
    else this.#isSeen = true;
    this.#retained = [];
  }

  /**
   * The client's messages that were sent to Postgres for the current request, retained for a retry. Undefined if the
   * client has received part of the response, or if the messages were too large to retain.
   */
  get unseen(): readonly Buffer[] | undefined {
    return this.#isSeen || !this.#isWhole ? undefined : this.#retained;
  }

  /**
   * Returns the client's messages that the pool should resend to Postgres, or undefined if a retry is unsafe. Pass true
   * for `isUntouched` if Postgres has provably executed none of those messages.
   */
  takeForRetry(isUntouched: boolean): Buffer | undefined {
    if (this.isAnswered || !this.#isWhole || this.#repeats >= REPEATS_MAX) return undefined;
    if (!isUntouched && this.#retained.length > 0) return undefined;
    const messages = this.#retained.length === 0 ? NO_BYTES : Buffer.concat(this.#retained);
    const repeats = this.#repeats + 1;
    this.#clear();
    this.#repeats = repeats;
    return messages;
  }

  #clear(): void {
    this.#retained = [];
    this.#retainedBytes = 0;
    this.#isWhole = true;
    if (this.bound.length > 0) this.bound = [];
    this.isAnswered = false;
    this.#isSeen = false;
    this.isCancelled = false;
    this.heldError = undefined;
  }
}
