/**
 * A pooled client's session. It holds a server connection from its first message until Postgres reports that the
 * transaction is over. The session state at that point decides whether the client keeps the connection (it is
 * *pinned*), or carries its settings to the next one.
 */
import { ProtocolError, type WireError } from '../../postgres/wire.ts';
import type { Connection } from '../native/connections.ts';
import { Attempt } from './attempt.ts';
import { ClientStatements } from './client-statements.ts';
import { Forwarding, NOT_REPLAYED, REPLAY_POLL_MS, withHint } from './forwarding.ts';
import { MessageSplitter } from './message-splitter.ts';
import {
  COPY_MESSAGES,
  decodeParameterStatus,
  encodeParameterStatus,
  encodeQuery,
  FLUSH,
  FROM_CLIENT,
  FROM_SERVER,
  READY,
} from './messages.ts';
import { Outgoing } from './outgoing.ts';
import { asksForPool } from './pool-commands.ts';
import { Sending } from './sending.ts';
import type { Served, ServerConnection } from './server-connection.ts';
import type { Borrower, ServerSource } from './server-source.ts';
import { CarriedState, type Pin } from './session/carried-state.ts';
import type { SessionState } from './session/session-state.ts';
import { encodeSessionError, MAY_HAVE_RUN, SessionError } from './session-error.ts';

/**
 * The reason why a pooled client's next message cannot be sent to Postgres yet. A client has at most one such reason at
 * a time. A new wait begins only if the client is not waiting, or has just finished waiting for a connection.
 *
 * One case is not listed here: messages are also blocked while the pool withholds an error in order to retry the
 * request (`Attempt.heldError`).
 */
type Wait =
  | 'none'
  /** The pooled client is waiting, without a server connection, for the read-write endpoint to be found and woken. */
  | 'writer'
  /** The pooled client is waiting in the queue for a server connection. */
  | 'connection'
  /**
   * The pooled client is waiting for the read replica to replay the client's writes. This wait can occur with or
   * without a server connection.
   */
  | 'replay'
  /** The pooled client is waiting for the results of queries that the pool itself has sent on the server connection. */
  | 'pool-queries'
  /**
   * The pooled client is waiting for one of two things: responses from Postgres that determine how to send its next
   * message, or the delivery of its cancel request to Postgres.
   */
  | 'responses'
  /**
   * The pooled client is waiting for all pending results, because its next message may have to go to the primary
   * instead of the replica, or the reverse.
   */
  | 'results'
  /**
   * The pool limits how much of one client's input it forwards per iteration of the event loop. This client has reached
   * the limit. It waits for the next iteration, and for Postgres to read the messages already sent.
   */
  | 'turn'
  /** The pooled client has no server connection, and the pool is waiting for it to read its pending responses. */
  | 'reader';

/** How much input is buffered for a waiting client before its socket is paused. */
const WAITING_BYTES_MAX = 64 * 1024;
/**
 * The most bytes of one client's input that the pool handles per iteration of the event loop. Each message counts as
 * its size plus `MESSAGE_COST_BYTES`.
 */
const TURN_BYTES = 128 * 1024;
const MESSAGE_COST_BYTES = 32;

export class PooledClient implements Borrower, Served {
  /** The process ID that the client received in BackendKeyData. */
  readonly processId: number;
  readonly address: string;
  readonly #stream: Connection;
  readonly #source: ServerSource;
  /**
   * The source of the server connection that the client holds or awaits: its own endpoint, or the primary to which its
   * writes are forwarded.
   */
  #lender: ServerSource;
  /**
   * The state for forwarding this client's writes from a read replica to the primary. Undefined if its writes are not
   * forwarded.
   */
  readonly #forwarding: Forwarding | undefined;
  readonly #incoming = new MessageSplitter([FROM_CLIENT.copyData]);
  readonly #out = new Outgoing();
  readonly #statements: ClientStatements;
  readonly #attempt: Attempt;
  readonly #sending: Sending;
  #server: ServerConnection | undefined;
  #wait: Wait = 'none';
  /**
   * Callbacks for this client's postponed cancel requests. The pool postpones a cancel request while Postgres is
   * running the pool's own queries on the server connection. Otherwise it would cancel one of those instead of the
   * client's query.
   */
  #cancels: (() => void)[] = [];
  #hasEnded = false;
  /** The parameter values last reported to the client, including reports that are still buffered. */
  #parameters: ReadonlyMap<string, string>;
  /**
   * The ParameterStatus values that the client has actually been sent. Unlike `#parameters`, this excludes reports that
   * are still buffered in the pool.
   */
  #knownParameters: ReadonlyMap<string, string>;

  readonly #left = new CarriedState();
  #hasGivenUp = false;
  /** True while the client's socket is full. */
  #isUnread = false;
  /**
   * A reply that the pool still has to send to the shim. The shim has asked the pool about the client's prepared
   * statements, and waits until it gets this reply.
   */
  #owedAnswer: Buffer | undefined;
  /**
   * True if the server connection was taken only to query the read replica's replay LSN, and does not have this
   * client's session state.
   */
  #isProbing = false;

  /**
   * Creates the session of a pooled client. `parameters` are the ParameterStatus values that the client has already
   * received. `source` supplies its server connections. If those go to a read replica that forwards writes,
   * `openWriter` returns a supplier of connections to the primary.
   */
  constructor(
    stream: Connection,
    processId: number,
    address: string,
    source: ServerSource,
    parameters: ReadonlyMap<string, string>,
    openWriter?: () => Promise<ServerSource>,
  ) {
    this.#stream = stream;
    this.processId = processId;
    this.address = address;
    this.#source = this.#lender = source;
    this.#forwarding = openWriter && new Forwarding(openWriter);
    this.#attempt = new Attempt(openWriter !== undefined);
    this.#parameters = this.#knownParameters = parameters;
    this.#statements = new ClientStatements(source.statements);
    this.#sending = new Sending(source, this.#statements, this.#attempt);
  }

  get pins(): readonly Pin[] {
    return this.#left.pins;
  }

  /** True if the client has no open transaction and no queued request. */
  get isIdle(): boolean {
    return this.#server === undefined && !this.#isQueued;
  }

  start(): void {
    const end = (): void => {
      if (this.#hasEnded) return;
      this.#hasEnded = true;
      this.#process();
    };
    this.#stream.on('data', (chunk: Buffer) => {
      // Ignore input after the session has ended. If it ended because a server connection was lost during a
      // transaction, the remaining statements would otherwise run outside that transaction.
      if (this.#hasEnded) return;
      this.#incoming.push(chunk);
      this.#process();
      if (this.#incoming.bufferedBytes > WAITING_BYTES_MAX && this.#isHeld) this.#stream.pause();
    });
    this.#stream.once('end', end);
    this.#stream.once('close', () => {
      end();
      this.#drained();
      // Resume the server connection, which may have been paused because the client was not reading.
      this.#server?.resume();
    });
    this.#stream.resume();
  }

  /** Gives the client the server connection that it was waiting for. */
  serve(server: ServerConnection): void {
    this.#endWait('connection');
    this.#take(server);
    this.#process();
    if (server === this.#server && server.isQuiet) this.allAnswered();
    this.flush();
  }

  /** Ends the client's session with this error. */
  refuse(error: unknown): void {
    this.#lender.leave(this);
    this.#wait = 'none';
    this.#attempt.begin();
    for (const goOn of this.#cancels.splice(0)) goOn();
    this.#hasEnded = true;
    this.#out.add(encodeSessionError(error));
    this.#out.flush(this.#stream);
    if (!this.#stream.destroyed) this.#stream.end();
    this.#incoming.clear();
    this.#process();
  }

  /** Sends the client a NoticeResponse. The pool uses this when the client has waited long for a server connection. */
  tell(notice: Buffer): void {
    if (!this.#stream.destroyed) this.#stream.write(notice);
  }

  /** Cancels the client's current request, if any. Resolves when the cancel can no longer hit a later request. */
  async cancel(): Promise<void> {
    if (this.#isQueued) return this.#refuseWaiting(CANCELLED);
    const server = this.#server;
    if (server === undefined || server.isQuiet) return;
    if (!server.isAnsweringPool) return server.cancel();
    this.#attempt.isCancelled = true;
    if (server.isPastPool) return server.cancel();
    if (server.expectedCount > 1 || server.hasOpenBatch || this.#wait === 'pool-queries')
      await new Promise<void>((resolve) => this.#cancels.push(resolve));
    if (this.#server === server && !server.isQuiet && (!server.isAnsweringPool || server.isPastPool))
      await server.cancel();
  }

  /**
   * Sends the client an error for a request that is still queued in the pool, and has not been sent to Postgres.
   * Discards the request's messages, up to the first one that requires a ReadyForQuery, if that message has arrived.
   */
  #refuseWaiting(error: unknown): void {
    // The client's request cannot be served. If the client has an open transaction that began on the read replica, end
    // its session with the error. Otherwise, return the error for the queued request only, and keep the session.
    if (this.#forwarding?.begin !== undefined) return this.refuse(error);
    const waiting: Buffer[] = [];
    for (let bytes = this.#incoming.next(); bytes !== undefined; bytes = this.#incoming.next()) {
      if (this.#incoming.isInsideMessage) {
        this.#incoming.unread();
        break;
      }
      waiting.push(bytes);
      if (!ENDS_BATCH.has(this.#incoming.type)) continue;
      this.#lender.leave(this);
      this.#lender = this.#source;
      this.#wait = 'none';
      if (this.#forwarding !== undefined) this.#forwarding.isDue = false;
      this.#answer(Buffer.concat([encodeSessionError(error, 'ERROR'), READY]));
      return this.#process();
    }
    if (error !== CANCELLED) return this.refuse(error);
    this.#incoming.putBack(Buffer.concat(waiting));
  }

  receive(message: MessageSplitter): void {
    const { type } = message;
    if (this.#forwarding !== undefined && this.#isTakenBack(this.#forwarding, message)) return;
    if (type === FROM_SERVER.ready) this.#tellSettings();
    if (type === FROM_SERVER.parameterStatus) {
      const { name, value } = decodeParameterStatus(message.bytes);
      // Do not forward a ParameterStatus if the client already has that value. Such a message only reports that the
      // pool has undone a setting of the server connection's previous client.
      if (this.#parameters.get(name) === value) return;
      this.#parameters = new Map(this.#parameters).set(name, value);
    }
    if (this.#attempt.heldError !== undefined) {
      if (type !== FROM_SERVER.ready) return;
      const error = this.#attempt.heldError;
      if (!this.#server!.isInTransaction) return this.#repeat();
      this.#attempt.heldError = undefined;
      this.#out.add(error);
    } else if (type === FROM_SERVER.error && !this.#attempt.isAnswered && !this.#server!.isQuiet) {
      if (this.#attempt.holds(message.bytes, this.#server!.isAtLastBatch)) return;
    }
    this.#attempt.noteAnswer(type);
    this.#out.add(message.chunk, message.from, message.to);
  }

  flush(): void {
    const server = this.#server;
    if (this.#stream.destroyed && !this.#out.isEmpty && server?.isQuiet === false) this.#giveUp(server);
    if (this.#forwarding !== undefined) {
      const mayBeRefused = server?.hasAnsweredAll === false && this.#canMove(this.#forwarding, server);
      if (this.#forwarding.withholds(mayBeRefused ? this.#out.size : 0, () => this.flush())) return;
      this.#attempt.noteSeen(server?.hasAnsweredAll === true);
      this.#knownParameters = this.#parameters;
    }
    if (!this.#write() && server !== undefined) {
      server.pause();
      this.#stream.once('drain', () => server.resume());
    }
    // Resume reading the client's messages once all results have arrived. Also resume during a COPY FROM STDIN, which
    // cannot end until the client's buffered messages are forwarded.
    if (this.#wait !== 'results' || (server?.isQuiet === false && !server.isCopying)) return;
    this.#wait = 'none';
    this.#process();
  }

  poolAnswered(): void {
    const isAnswering = this.#server?.isAnsweringPool === true;
    if (!isAnswering || this.#server?.isPastPool === true) for (const goOn of this.#cancels.splice(0)) goOn();
    if (!isAnswering && this.#endWait('pool-queries')) this.#process();
  }

  #tellSettings(): void {
    const parameters = this.#server?.parameters;
    if (parameters === undefined || parameters === this.#parameters) return;
    for (const [name, value] of parameters) {
      if (this.#parameters.get(name) !== value) this.#out.add(encodeParameterStatus(name, value));
    }
    this.#parameters = parameters;
  }

  statementsDropped(): void {
    this.#statements.dropAll();
  }

  responded(): void {
    if (this.#endWait('responses') || this.#hasEnded) this.#process();
  }

  statementsAsked(deallocatedName?: Buffer): void {
    this.#owedAnswer =
      deallocatedName === undefined ? this.#statements.encodeList() : this.#statements.deallocate(deallocatedName);
    this.#sendOwedAnswer();
    this.#server?.flush();
  }

  /**
   * Sends the pool's pending reply to the shim, which has asked about the client's prepared statements. If one of the
   * client's CopyData messages is only partly forwarded, the reply stays pending, because it cannot be inserted in the
   * middle of a message.
   */
  #sendOwedAnswer(): void {
    if (this.#owedAnswer === undefined || this.#incoming.isInsideMessage) return;
    this.#server?.sendData(this.#owedAnswer);
    this.#owedAnswer = undefined;
  }

  reported(kind: number, payload: Buffer): void {
    this.#forwarding?.noteReport(kind, payload, this.#lender === this.#source);
  }

  sessionChanged(state: SessionState): void {
    // Ignore changes of session state after a read replica has rejected a write, because the write is retried on the
    // primary with the state from before it.
    if (this.#forwarding?.refused === undefined && !this.#isProbing) this.#left.update(state);
  }

  allAnswered(): void {
    const server = this.#server;
    if (server === undefined) return;
    if (server.cancelling !== undefined) {
      // Wait for the pending cancel request to finish before reusing the server connection. Otherwise it could cancel
      // the next client's query, or one of the pool's own.
      void server.cancelling.then(() => {
        if (server === this.#server && server.isQuiet) this.allAnswered();
        this.responded();
        this.flush();
      });
      return;
    }
    if (this.#hasEnded && !this.#isHeld) return this.#finish(server);
    const forwarding = this.#forwarding;
    if (forwarding?.refused !== undefined) return this.#move(forwarding, forwarding.refused, server);
    if (forwarding?.begin !== undefined) this.#attempt.begin();
    if (server.isInTransaction) return;
    this.#attempt.begin();
    this.#left.noteServed();
    if (!this.#left.isPinned) this.#release(server);
  }

  /**
   * Handles the loss of the server connection. `isUntouched` means that Postgres executed none of the client's
   * messages.
   */
  serverLost(isUntouched = false, cause?: WireError): void {
    const server = this.#server;
    if (server === undefined) return;
    const isRetained = !this.#left.isPinned && this.#forwarding?.begin === undefined;
    const isIdle = isRetained && server.isQuiet && !server.isInTransaction;
    if (isIdle) this.#attempt.begin();
    server.abandon();
    if (!isUntouched) this.#lender.dropIdle();
    this.#server = undefined;
    this.#lender = this.#source;
    if (!this.#isQueued) this.#wait = 'none';
    for (const goOn of this.#cancels.splice(0)) goOn();
    if (this.#hasEnded) return;
    if (this.#wait === 'replay') return void setTimeout(this.#askedReplayed, REPLAY_POLL_MS);
    const refused = this.#forwarding?.refused;
    if (refused !== undefined && isRetained) return this.#sendToWriter(this.#forwarding!, refused);
    const { isCancelled } = this.#attempt;
    // The server connection was lost. Retry the client's messages on another one only if no transaction was open,
    // because the earlier work of an open transaction is lost too.
    const canMove = isRetained && (cause === undefined || this.#left.noteFailedRestore(cause.code));
    const isUnread = isUntouched || server.hasEndedUnread;
    const messages = canMove && !server.isInTransaction ? this.#attempt.takeForRetry(isUnread) : undefined;
    if (messages !== undefined) {
      this.#incoming.putBack(messages);
      if (isUnread && isCancelled) this.#refuseWaiting(CANCELLED);
      this.#process();
    } else {
      const response = this.#attempt.heldError;
      const message =
        cause === undefined
          ? 'the connection to Postgres was lost'
          : `could not continue the session on another connection to Postgres: ${cause.message}`;
      this.refuse(new SessionError('08006', message, response ? { response } : isUnread ? {} : MAY_HAVE_RUN));
    }
  }

  get #isHeld(): boolean {
    return this.#wait !== 'none' || this.#attempt.heldError !== undefined;
  }

  /**
   * True if the client's request is still waiting in the pool and has not been sent to Postgres, so the pool itself can
   * reject or cancel it.
   */
  get #isQueued(): boolean {
    return this.#wait === 'writer' || this.#wait === 'connection' || this.#wait === 'replay';
  }

  /**
   * If the client is currently waiting for the reason `wait`, ends that wait and returns true. Otherwise returns false
   * and changes nothing.
   */
  #endWait(wait: Wait): boolean {
    if (this.#wait !== wait) return false;
    this.#wait = 'none';
    return true;
  }

  /** Forwards the client's buffered messages to Postgres, until the client has to wait. */
  #process(): void {
    let isTurnOver = false;
    try {
      for (let cost = 0; !this.#isHeld;) {
        if (cost > TURN_BYTES && this.#incoming.bufferedBytes > 0) {
          this.#wait = 'turn';
          isTurnOver = true;
          break;
        }
        const bytes = this.#incoming.next();
        if (bytes === undefined) break;
        cost += bytes.length + MESSAGE_COST_BYTES;
        this.#forward(this.#incoming.type, bytes);
        this.#sendOwedAnswer();
      }
    } catch (error) {
      if (!(error instanceof ProtocolError || error instanceof RangeError || error instanceof SessionError))
        throw error;
      this.#server?.abandon();
      const message = error instanceof RangeError ? 'invalid message format' : error.message;
      this.refuse(error instanceof SessionError ? error : new SessionError('08P01', message));
    }
    const server = this.#server;
    if (server !== undefined && !server.flush()) {
      this.#stream.pause();
      server.whenDrained(this.#takeTurn);
    } else if (isTurnOver) {
      setImmediate(this.#takeTurn);
    } else if (this.#stream.isPaused() && !this.#isHeld) {
      this.#stream.resume();
    }
    if (!this.#hasEnded || this.#isHeld) return;
    if (server === undefined) for (const source of [this.#source, this.#forwarding?.writer]) source?.forget(this);
    else this.#finish(server);
  }

  readonly #takeTurn = (): void => {
    this.#endWait('turn');
    this.#process();
  };

  /** Sends the pending responses. Returns false if they have filled the client's socket. */
  #write(): boolean {
    if (this.#out.flush(this.#stream)) return true;
    if (!this.#isUnread && !this.#stream.destroyed) {
      this.#isUnread = true;
      this.#stream.once('drain', this.#drained);
    }
    return false;
  }

  readonly #drained = (): void => {
    this.#isUnread = false;
    if (this.#endWait('reader')) this.#process();
  };

  #forward(type: number, bytes: Buffer): void {
    if (type === FROM_CLIENT.terminate) {
      this.#hasEnded = true;
      this.#incoming.clear();
      return;
    }
    let server = this.#server;
    if (server === undefined) {
      if (this.#isUnread) {
        this.#wait = 'reader';
        return this.#incoming.unread();
      }
      if (type === FROM_CLIENT.sync) this.#answer(READY);
      if (type === FROM_CLIENT.query && asksForPool(bytes)) return this.#answer(this.#source.answer());
      if (NEEDS_NO_SERVER.has(type)) return;
      server = this.#acquire(type, bytes);
      if (server === undefined) return this.#incoming.putBack(bytes);
    } else if (this.#forwarding !== undefined && !server.isCopying && !COPY_MESSAGES.has(type)) {
      if (this.#hasOnlyBegun(this.#forwarding, server) && this.#sending.writes(type, bytes)) {
        // The statement is a write, which the read replica would reject. Move the client's transaction to the primary
        // without trying the statement on the replica.
        this.#forwarding.refused = [];
        this.#move(this.#forwarding, [], server);
      }
      if (this.#isProbing || this.#mayGoElsewhere(this.#forwarding, server)) {
        this.#wait = 'results';
        return this.#incoming.putBack(bytes);
      }
    }
    if (server.hasSyncBehindPool && !COPY_MESSAGES.has(type)) {
      this.#wait = 'pool-queries';
      this.#incoming.putBack(bytes);
      return;
    }
    if (!server.accepts(type)) return this.#awaitResponses();
    if (server.absorbs(type, bytes, this.#incoming.isInsideMessage)) return;
    if (NAMES_STATEMENT.has(type) && !this.#statements.isReady(server, type, bytes, server.parsedUnder)) {
      return this.#awaitResponses();
    }
    if (this.#sending.send(server, type, bytes)) return;
    this.#wait = 'pool-queries';
    this.#incoming.putBack(bytes);
    // Send a Flush message, so that Postgres sends the results of the pool's own queries, which the client is waiting
    // for.
    server.sendData(FLUSH);
  }

  #awaitResponses(): void {
    this.#wait = 'responses';
    this.#incoming.unread();
  }

  /**
   * Acquires a server connection for the client's next message. It is a connection to the primary if the message is a
   * write that must be forwarded. Returns undefined if the client has to wait.
   */
  #acquire(type: number, bytes: Buffer): ServerConnection | undefined {
    const forwarding = this.#forwarding;
    if (forwarding !== undefined && (forwarding.isDue || this.#sending.writes(type, bytes))) {
      if (forwarding.writer === undefined) {
        this.#wait = 'writer';
        void this.#openWriter(forwarding);
        return undefined;
      }
      this.#lender = forwarding.writer;
    }
    const server = this.#lender.acquire(this);
    if (server === undefined) this.#wait = 'connection';
    else this.#take(server);
    return this.#wait === 'none' ? server : undefined;
  }

  /**
   * Returns true if the client's open transaction on the read replica is idle and can still be restarted on the
   * primary.
   */
  #hasOnlyBegun({ begin }: Forwarding, server: ServerConnection): boolean {
    return begin !== undefined && this.#lender === this.#source && server.isQuiet && !this.#left.isPinned;
  }

  /**
   * Returns true if the client's messages that the read replica is executing could still be resent to the primary,
   * should the replica reject them as writes.
   */
  #canMove({ begin }: Forwarding, server: ServerConnection): boolean {
    if (this.#lender !== this.#source || this.#hasEnded || this.#left.isPinned) return false;
    return this.#attempt.unseen !== undefined && (begin !== undefined || !server.isInTransaction);
  }

  /**
   * Returns true if the pool cannot yet choose between the primary and the read replica for the client's next message.
   * The choice can depend on responses that have not arrived.
   */
  #mayGoElsewhere({ refused, writtenLsn }: Forwarding, server: ServerConnection): boolean {
    const isBehind = writtenLsn !== undefined && this.#lender === this.#source;
    return refused !== undefined || isBehind || !server.areSyncsAnswered;
  }

  async #openWriter(forwarding: Forwarding): Promise<void> {
    try {
      forwarding.writer = await forwarding.open();
    } catch (error) {
      if (this.#wait === 'writer') this.#refuseWaiting(error);
      return;
    }
    if (this.#endWait('writer')) this.#process();
  }

  /**
   * Handles a read replica's rejection of a write. Returns true if this message from the replica must not be passed on
   * to the client unchanged, because it is such a rejection or follows one.
   */
  #isTakenBack(forwarding: Forwarding, message: MessageSplitter): boolean {
    if (forwarding.refused !== undefined) return true;
    if (message.type !== FROM_SERVER.error || !forwarding.noteError()) return false;
    const server = this.#server!;
    if (forwarding.hasOutsideEffects || !this.#canMove(forwarding, server)) {
      this.#attempt.noteAnswer(message.type);
      this.#out.add(withHint(message.bytes, this.pins));
      return true;
    }
    forwarding.refused = this.#attempt.unseen;
    this.#out.clear();
    this.#parameters = this.#knownParameters;
    if (server.hasOpenBatch) {
      // Send a Sync, so that the read replica stops skipping messages after its rejection of the write, and responds
      // with ReadyForQuery. The pool cannot wait for the client's own Sync, because the client may wait for a response
      // before sending it.
      server.sendSync();
      server.flush();
    }
    return true;
  }

  /**
   * Resends to the primary the messages that the read replica has rejected as writes. The replica must have responded
   * to all of them.
   */
  #move(forwarding: Forwarding, refused: readonly Buffer[], server: ServerConnection): void {
    if (server.isInTransaction) {
      server.ask(encodeQuery('ROLLBACK'));
      server.flush();
      return;
    }
    if (server.session !== this.#left.state) server.resetEagerly();
    this.#release(server);
    this.#sendToWriter(forwarding, refused);
  }

  #sendToWriter(forwarding: Forwarding, messages: readonly Buffer[]): void {
    forwarding.refused = undefined;
    forwarding.isDue = true;
    this.#endWait('results');
    this.#statements.forget(messages);
    this.#incoming.putBack(Buffer.concat(messages));
    this.#process();
  }

  readonly #askedReplayed = (): void => {
    if (this.#wait !== 'replay') return;
    if (this.#forwarding?.isReplayLate()) return this.#refuseWaiting(NOT_REPLAYED);
    this.#wait = 'none';
    this.#process();
  };

  /** Sends the client a response that the pool has generated itself. */
  #answer(bytes: Buffer): void {
    this.#out.add(bytes);
    this.#write();
  }

  /** Assigns the server connection to this client, and restores the client's session state on it. */
  #take(server: ServerConnection): void {
    this.#server = server;
    server.served = this;
    server.noteTaken();
    this.#attempt.begin();
    const forwarding = this.#forwarding;
    this.#isProbing = forwarding?.writtenLsn !== undefined && this.#lender === this.#source;
    if (this.#isProbing) {
      // Wait for the read replica to replay the client's writes before restoring the client's session settings there. A
      // setting can refer to a role that those writes created.
      this.#wait = 'replay';
      return forwarding?.askReplayed(server, this.#askedReplayed);
    }
    const { state } = this.#left;
    if (server.session !== state || (server.lastServedId !== this.processId && server.lastServedId !== 0)) {
      server.restore(state);
    } else if (server.lastServedId !== 0) {
      this.#tellSettings();
    }
    server.lastServedId = this.processId;
    if (forwarding === undefined || this.#lender === this.#source) return;
    forwarding.isDue = false;
    if (forwarding.begin === undefined) return;
    this.#wait = 'pool-queries';
    forwarding.beginAt(server, forwarding.begin);
  }

  #release(server: ServerConnection): void {
    this.#server = undefined;
    server.served = undefined;
    if (this.#hasEnded) server.resetEagerly();
    const lender = this.#lender;
    this.#lender = this.#source;
    lender.release(server);
  }

  /**
   * Retries the client's failed request on the same server connection. The pool first marks the request's prepared
   * statements as missing from that connection, so that the retry prepares them again.
   */
  #repeat(): void {
    const { bound } = this.#attempt;
    const messages = this.#attempt.takeForRetry(true);
    if (messages === undefined) return;
    for (const statement of bound) this.#server?.statements.forget(statement);
    this.#endWait('results'); // Queue the messages to be retried ahead of the client's other buffered messages.
    this.#incoming.putBack(messages);
    this.#process();
  }

  /** Cancels the query of a disconnected client, as Postgres does when it cannot send results. */
  #giveUp(server: ServerConnection): void {
    if (this.#hasGivenUp) return;
    this.#hasGivenUp = true;
    void server.cancel();
  }

  /**
   * Cleans up after a disconnected client: rolls back its open transaction, and releases its server connection once all
   * responses have arrived.
   */
  #finish(server: ServerConnection): void {
    if (this.#server !== server) return;
    if (server.awaitsClient) {
      // The client disconnected while Postgres was waiting for more of its messages. Close the server connection to
      // abort the client's unfinished work. Sending a Sync instead would commit that work.
      this.#server = undefined;
      server.abandon();
      return;
    }
    if (server.isQuiet && server.isInTransaction) server.ask(encodeQuery('ROLLBACK'));
    server.flush();
    if (server.isQuiet && server.cancelling === undefined) this.#release(server);
  }
}

const NAMES_STATEMENT = new Set<number>([FROM_CLIENT.parse, FROM_CLIENT.bind, FROM_CLIENT.describe, FROM_CLIENT.close]);
const ENDS_BATCH = new Set<number>([FROM_CLIENT.query, FROM_CLIENT.functionCall, FROM_CLIENT.sync]);
const CANCELLED = new SessionError('57014', 'canceling statement due to user request');
const NEEDS_NO_SERVER = new Set<number>([FROM_CLIENT.sync, FROM_CLIENT.flush, ...COPY_MESSAGES]);
