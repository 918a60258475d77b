/**
 * A client's session. It has a server connection only while something is to be done: from its first message until Postgres says that the transaction is over. What it leaves in the
 * session then decides whether it keeps that one (it is *pinned*), or which settings it takes along to the next.
 */
import { ProtocolError, type WireError } from '../../postgres/wire.ts';
import type { Connection } from '../native/connections.ts';
import { Attempt } from './attempt.ts';
import { ClientStatements } from './client-statements.ts';
import { Forwarding, NOT_REPLAYED, REPLAY_POLL_MS, withHint } from './forwarding.ts';
import { MessageCutter } from './message-cutter.ts';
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
import { asksForPool } from './own-commands.ts';
import { Sending } from './sending.ts';
import type { Served, ServerConnection } from './server-connection.ts';
import type { Borrower, ServerSource } from './server-source.ts';
import { LeftBehind, type Pin } from './session/left-behind.ts';
import type { SessionState } from './session/session-state.ts';
import { encodeSessionError, MAY_HAVE_RUN, SessionError } from './session-error.ts';

/**
 * Why the client's next message cannot be sent yet. A wait begins only when the client is not waiting, or when it gets the connection that it waited
 * for, so there is never more than one. An error that is held for a retry (`Attempt.heldError`) stops the messages too, during any of these.
 */
type Wait =
  | 'none'
  /** Without a server connection: for the read-write endpoint to be found and woken. */
  | 'writer'
  /** Without a server connection: in the lender's queue. */
  | 'connection'
  /** With or without a server connection: for the read replica to replay what the client has written. */
  | 'replay'
  /** For the results of the pool's own queries on the server connection. */
  | 'pool-queries'
  /** For the responses that decide how the next message is sent, or for a cancel request to arrive at Postgres. */
  | 'responses'
  /** For all results, because the next message may have to go to another compute. */
  | 'results'
  /** For other clients to have their turn on the event loop, and for Postgres to read what it was sent. */
  | 'turn'
  /** Without a server connection: for the client to read what it was sent. */
  | 'reader';

/** What a client may send ahead while it waits. */
const WAITING_BYTES_MAX = 64 * 1024;
/** How much of a client's input one turn of the event loop handles. Each message counts for a few bytes more. */
const TURN_BYTES = 128 * 1024;
const MESSAGE_COST_BYTES = 32;

export class PooledClient implements Borrower, Served {
  /** It was told that this is its process. */
  readonly processId: number;
  readonly address: string;
  readonly #stream: Connection;
  readonly #source: ServerSource;
  /** Whose connection it has or waits for: those of its endpoint, or of the one that writes for it. */
  #lender: ServerSource;
  /** Undefined: what it may not write where it is, it may not write. */
  readonly #forwarding: Forwarding | undefined;
  readonly #incoming = new MessageCutter([FROM_CLIENT.copyData]);
  readonly #out = new Outgoing();
  readonly #statements: ClientStatements;
  readonly #attempt: Attempt;
  readonly #sending: Sending;
  #server: ServerConnection | undefined;
  #wait: Wait = 'none';
  /** Cancel requests that wait until it is this client's turn on the connection. */
  #cancels: (() => void)[] = [];
  #hasEnded = false;
  /** As the client was told. */
  #parameters: ReadonlyMap<string, string>;
  /** And with all that it has got by now. */
  #knownParameters: ReadonlyMap<string, string>;

  readonly #left = new LeftBehind();
  #hasGivenUp = false;
  /** The client's socket is full. */
  #isUnread = false;
  /** The shim waits for this answer about prepared statements. */
  #owedAnswer: Buffer | undefined;
  /** The server connection was taken only to ask for its replay position, and does not have this client's state. */
  #isProbing = false;

  /** `parameters`: what it was told that Postgres reports. `openWriter`: whence connections come for what it writes, when `source` is of a read-only endpoint that forwards that. */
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

  /** It asks for nothing, and has begun nothing. */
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
      if (this.#hasEnded) return; // The rest of a lost transaction must not run outside it.
      this.#incoming.push(chunk);
      this.#process();
      if (this.#incoming.bufferedBytes > WAITING_BYTES_MAX && this.#isHeld) this.#stream.pause();
    });
    this.#stream.once('end', end);
    this.#stream.once('close', () => {
      end();
      this.#drained();
      this.#server?.resume(); // What it did not read is on its way.
    });
    this.#stream.resume();
  }

  /** Has been waited for. */
  serve(server: ServerConnection): void {
    this.#endWait('connection');
    this.#take(server);
    this.#process();
    if (server === this.#server && server.isQuiet) this.allAnswered();
    this.flush();
  }

  /** Ends the session. */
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

  /** For whoever waits long. */
  tell(notice: Buffer): void {
    if (!this.#stream.destroyed) this.#stream.write(notice);
  }

  /** What it has under way now, if anything. Resolves when that can hit nothing that comes later. */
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

  /** What Postgres has not even seen: up to the first message that is answered by a ReadyForQuery, if that is here. */
  #refuseWaiting(error: unknown): void {
    if (this.#forwarding?.begin !== undefined) return this.refuse(error); // Its transaction has begun.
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

  receive(message: MessageCutter): void {
    const { type } = message;
    if (this.#forwarding !== undefined && this.#isTakenBack(this.#forwarding, message)) return;
    if (type === FROM_SERVER.ready) this.#tellSettings();
    if (type === FROM_SERVER.parameterStatus) {
      const { name, value } = decodeParameterStatus(message.bytes);
      if (this.#parameters.get(name) === value) return; // The last client had changed it.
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
    // A COPY cannot end without the messages that are waiting.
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

  /** The answer cannot be sent between the pieces of a CopyData message. */
  #sendOwedAnswer(): void {
    if (this.#owedAnswer === undefined || this.#incoming.isInsideMessage) return;
    this.#server?.sendData(this.#owedAnswer);
    this.#owedAnswer = undefined;
  }

  reported(kind: number, payload: Buffer): void {
    this.#forwarding?.noteReport(kind, payload, this.#lender === this.#source);
  }

  sessionChanged(state: SessionState): void {
    // What a read replica has rejected is executed again, from the state before it.
    if (this.#forwarding?.refused === undefined && !this.#isProbing) this.#left.update(state);
  }

  allAnswered(): void {
    const server = this.#server;
    if (server === undefined) return;
    if (server.cancelling !== undefined) {
      // It would hit the next one, or the pool's own.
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

  /** `isUntouched`: nothing that the client sent was executed. */
  serverLost(isUntouched = false, cause?: WireError): void {
    const server = this.#server;
    if (server === undefined) return;
    const isKept = !this.#left.isPinned && this.#forwarding?.begin === undefined;
    const isIdle = isKept && server.isQuiet && !server.isInTransaction;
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
    if (refused !== undefined && isKept) return this.#sendToWriter(this.#forwarding!, refused);
    const { isCancelled } = this.#attempt;
    // What a transaction has done before is lost with it.
    const canMove = isKept && (cause === undefined || this.#left.noteFailedRestore(cause.code));
    const isUnread = isUntouched || server.hasEndedUnread;
    const messages = canMove && !server.isInTransaction ? this.#attempt.takeBack(isUnread) : undefined;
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

  /** No Postgres has received the client's request yet, so the pool can reject or cancel it. */
  get #isQueued(): boolean {
    return this.#wait === 'writer' || this.#wait === 'connection' || this.#wait === 'replay';
  }

  /** Returns false, and changes nothing, if the client is not in this wait. */
  #endWait(wait: Wait): boolean {
    if (this.#wait !== wait) return false;
    this.#wait = 'none';
    return true;
  }

  /** What the client has sent goes on to Postgres, as far as it can now. */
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
        this.#forwarding.refused = []; // It would be.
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
    server.sendData(FLUSH); // Postgres says how far it is.
  }

  #awaitResponses(): void {
    this.#wait = 'responses';
    this.#incoming.unread();
  }

  /** Undefined: it waits for one. */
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

  /** A transaction, at the read-only endpoint: it can as well begin at the compute that writes. */
  #hasOnlyBegun({ begin }: Forwarding, server: ServerConnection): boolean {
    return begin !== undefined && this.#lender === this.#source && server.isQuiet && !this.#left.isPinned;
  }

  /** Whether the messages that the replica is executing could still be sent to the primary instead. */
  #canMove({ begin }: Forwarding, server: ServerConnection): boolean {
    if (this.#lender !== this.#source || this.#hasEnded || this.#left.isPinned) return false;
    return this.#attempt.unseen !== undefined && (begin !== undefined || !server.isInTransaction);
  }

  /** What comes next, when the server connection has answered. */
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

  /** Whether a message of a read-only Postgres is nothing for the client: it refuses a write that can be made elsewhere, or belongs to the answer that ends so. */
  #isTakenBack(forwarding: Forwarding, message: MessageCutter): boolean {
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
      server.sendSync(); // The client may wait for the answer before it sends one.
      server.flush();
    }
    return true;
  }

  /** All of it is answered. */
  #move(forwarding: Forwarding, refused: readonly Buffer[], server: ServerConnection): void {
    if (server.isInTransaction) {
      server.ask(encodeQuery('ROLLBACK'));
      server.flush();
      return;
    }
    if (server.session !== this.#left.state) server.clearAhead();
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

  /** In the place of Postgres. */
  #answer(bytes: Buffer): void {
    this.#out.add(bytes);
    this.#write();
  }

  /** From here on the server connection is this client's, and its session what this client left. */
  #take(server: ServerConnection): void {
    this.#server = server;
    server.served = this;
    server.noteTaken();
    this.#attempt.begin();
    const forwarding = this.#forwarding;
    this.#isProbing = forwarding?.writtenLsn !== undefined && this.#lender === this.#source;
    if (this.#isProbing) {
      // The client's settings may name a role that the read replica has not replayed yet.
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
    if (this.#hasEnded) server.clearAhead();
    const lender = this.#lender;
    this.#lender = this.#source;
    lender.release(server);
  }

  /** The failed messages once more, on the same connection, which forgets what it had prepared. */
  #repeat(): void {
    const { bound } = this.#attempt;
    const messages = this.#attempt.takeBack(true);
    if (messages === undefined) return;
    for (const statement of bound) this.#server?.statements.forget(statement);
    this.#endWait('results'); // What is held up comes behind them.
    this.#incoming.putBack(messages);
    this.#process();
  }

  /** Nobody reads what comes, so no more is made: as Postgres does when it cannot send. */
  #giveUp(server: ServerConnection): void {
    if (this.#hasGivenUp) return;
    this.#hasGivenUp = true;
    void server.cancel();
  }

  /** The client has gone: what it had begun is rolled back, and its server connection is free when all is answered. */
  #finish(server: ServerConnection): void {
    if (this.#server !== server) return;
    if (server.awaitsClient) {
      // A Sync would commit what the client has not finished.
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
