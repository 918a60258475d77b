/**
 * One connection of the pool to Postgres. It knows from the headers of what goes each way where in the protocol it stands: a transaction is over when every Sync and Query has had
 * its ReadyForQuery, and the last one says so. Rows are never looked into.
 *
 * Messages of the pool's own go between those of clients; what Postgres answers to them is taken out again. As Postgres keeps the order, and skips what follows an error up to the next
 * Sync, so do they.
 */
import { decodeErrorResponse, encodeCancelRequest, type WireError } from '../../postgres/wire.ts';
import type { Connection } from '../native/connections.ts';
import { MessageCutter } from './message-cutter.ts';
import {
  COPY_MESSAGES,
  decodeParameterStatus,
  encodeQuery,
  FAILED,
  FLUSH,
  FROM_CLIENT,
  FROM_SERVER,
  IDLE,
  SYNC,
} from './messages.ts';
import { Outgoing } from './outgoing.ts';
import { CopyIn } from './protocol/copy-in.ts';
import { Description } from './protocol/description.ts';
import type { LoggedIn } from './server-login.ts';
import { KIND_OFFSET, PAYLOAD_OFFSET, REPORT } from './session/channel.ts';
import type { Pin } from './session/left-behind.ts';
import {
  encodeRestore,
  NEW_SESSION,
  retiresBackend,
  type SessionState,
  withPins,
  withSequences,
  withSettings,
} from './session/session-state.ts';
import { type Acknowledgement, type Sender, ServerStatements } from './server-statements.ts';

const HEADER_BYTES = 5;

/** The types of messages that end the answer to something of the pool's own. */
const ENDS = {
  query: [FROM_SERVER.ready],
  /** Whether a ReadyForQuery comes or not. */
  queryOrError: [FROM_SERVER.ready, FROM_SERVER.error],
  restore: [FROM_SERVER.report, FROM_SERVER.error],
} as const;

/** Whom a connection serves. */
export interface Served {
  readonly address: string;
  readonly pins: readonly Pin[];
  /** One or more messages of a type, or a piece of them: what was found last. */
  receive(message: MessageCutter): void;
  /** After everything of a chunk was received. */
  flush(): void;
  /** Responses have arrived, so a message that was waiting for them may be ready. */
  responded(): void;
  /** All that was sent is answered. */
  allAnswered(): void;
  /** A query of the pool's own is answered. */
  poolAnswered(): void;
  /** All prepared statements are gone, by the client's own wish. */
  statementsDropped(): void;
  /** A query waits for the list of the client's prepared statements, or for the deallocation of one. */
  statementsAsked(deallocatedName?: Buffer): void;
  sessionChanged(state: SessionState): void;
  /** Any other report of the shim. */
  reported(kind: number, payload: Buffer): void;
  /** `isUntouched`: nothing that the client sent was executed, because of the error `cause`. */
  serverLost(isUntouched?: boolean, cause?: WireError): void;
}

/** Between the OIDs of a shard and those that clients know. */
export interface OidTranslation {
  /** Changes a RowDescription or ParameterDescription in place. */
  incoming(message: MessageCutter): void;
  outgoing(parse: Buffer): Buffer;
}

export interface OwnAnswer {
  readonly row: Buffer | undefined;
  readonly error: WireError | undefined;
}

/** What is answered by one ReadyForQuery; of the pool's own, by what `ends` it. */
interface Batch {
  sent: number;
  done: number;
  readonly acknowledgements: { readonly index: number; readonly acknowledgement: Acknowledgement }[];
  readonly isQuery: boolean;
  /** The count of sent messages at the pool's last Flush. */
  flushed?: number;
  hasFailed?: boolean;
  readonly own?: {
    row?: Buffer;
    error?: WireError;
    readonly answered: (answer: OwnAnswer) => void;
    readonly ends: readonly number[];
  };
}

export class ServerConnection implements Sender {
  readonly login: LoggedIn;
  readonly out = new Outgoing();
  readonly #socket: Connection;
  readonly #incoming = new MessageCutter([FROM_SERVER.dataRow, FROM_SERVER.copyData]);
  readonly statements = new ServerStatements(this);
  /** What waits for the end of its answer, in order. */
  readonly #expected: Batch[] = [];
  /** Sent without a Sync until now. */
  #open: Batch | undefined;
  #status = IDLE;
  #copy: CopyIn | undefined;
  /** From the response to a Describe of the pool's own, until its second message arrives. */
  #parameterTypes = '';
  #isClosed = false;
  #hasEndedIdle = false;
  #sentBytesWhenTaken: number | undefined;
  /** Defined while the socket is full. */
  #drainWaiters: Set<() => void> | undefined;
  served: Served | undefined;
  oids: OidTranslation | undefined;
  /** Who was served last: what is left in the session is theirs. */
  lastServedId = 0;
  /** That client may have changed its state on another connection since. */
  session = NEW_SESSION;
  /** The backend keeps traces of that client, so it can serve no other. */
  isRetired = false;
  #isParsingLocally = false;
  parameters: ReadonlyMap<string, string>;
  /** Why it can serve nobody else: it ends with its client. */
  spoiledBy: string | undefined;
  /** How many were sent. */
  syncCount = 0;
  idleSinceMs = 0;
  servedSinceMs = 0;
  /** Cancel requests that Postgres has not taken yet. */
  cancelling: Promise<void> | undefined;

  constructor(login: LoggedIn, socket: Connection, closed: () => void) {
    this.login = login;
    this.parameters = login.parameters;
    this.#socket = socket;
    this.#socket.on('data', (chunk: Buffer) => this.#received(chunk));
    this.#socket.on('error', () => this.#socket.destroy());
    this.#socket.resume();
    this.#socket.once('close', () => {
      this.#isClosed = true;
      closed();
      this.served?.serverLost();
      this.#drained();
    });
  }

  get processId(): number {
    return this.login.cancelKey.readUInt32BE(0);
  }

  onClose(listener: () => void): void {
    this.#socket.once('close', listener);
  }

  canServe(clientId: number): boolean {
    return !this.isRetired || this.lastServedId === clientId;
  }

  get isClosed(): boolean {
    return this.#isClosed || this.#socket.destroyed;
  }

  noteTaken(): void {
    this.servedSinceMs = Date.now();
    this.#sentBytesWhenTaken = this.#socket.sentBytes;
  }

  /**
   * For a lost connection: whether Postgres has provably not read the messages that have no response. Either the
   * backend has reported that it ended while it waited for them, or the socket has accepted nothing since `noteTaken`.
   */
  get hasEndedUnread(): boolean {
    const { sentBytes } = this.#socket;
    return this.#hasEndedIdle || (sentBytes !== undefined && sentBytes === this.#sentBytesWhenTaken);
  }

  /** Everything that was sent is answered. */
  get isQuiet(): boolean {
    return this.#expected.length === 0 && this.#open === undefined && this.#copy === undefined;
  }

  get isInTransaction(): boolean {
    return this.#status !== IDLE;
  }

  get hasFailedTransaction(): boolean {
    return this.#status === FAILED;
  }

  /** The key of the settings that statements are parsed under. Undefined if they cannot be shared with other clients. */
  get parsedUnder(): string | undefined {
    return this.#isParsingLocally || this.session.pins.length > 0 ? undefined : this.session.settingsKey;
  }

  /** The pool's own queries come first in line. */
  get isAnsweringPool(): boolean {
    return this.#expected[0]?.own !== undefined;
  }

  /** Those of clients. Without what the pool needs before them this connection serves nobody. */
  get areSyncsAnswered(): boolean {
    return this.#expected.every(({ own }) => own !== undefined);
  }

  /** Postgres may be through with what the pool needs first: it says so only with what it answers to the client. */
  get isPastPool(): boolean {
    const [first, second = this.#open] = this.#expected;
    return first?.own?.ends === ENDS.restore && second !== undefined && second.own === undefined;
  }

  /** Postgres would do what comes next even if what the pool needs before it fails: that ends what is skipped after an error. */
  get hasSyncBehindPool(): boolean {
    return this.isAnsweringPool && this.#expected.at(-1)?.isQuery === false;
  }

  /** Nothing was sent behind what is being answered. */
  get isAtLastBatch(): boolean {
    return this.#expected.length === 1 && this.#open === undefined;
  }

  /** Something was sent that waits for its Sync. */
  get hasOpenBatch(): boolean {
    return this.#open !== undefined;
  }

  /** To all messages that wait for a Sync, and to what was sent before. */
  get hasAnsweredAll(): boolean {
    return this.#expected.length === 0 && this.#open?.sent === this.#open?.done;
  }

  get isCopying(): boolean {
    return this.#copy !== undefined;
  }

  /** Only another message of the client can end the COPY or the batch that is in progress. */
  get awaitsClient(): boolean {
    return this.#copy?.awaitsClient ?? (this.#open !== undefined && this.areSyncsAnswered);
  }

  /** How many answers are to come that end something. */
  get expectedCount(): number {
    return this.#expected.length;
  }

  /** False if the client's next message has to wait, because the pool could not predict the responses to it yet. */
  accepts(type: number): boolean {
    if (this.#copy !== undefined) return this.#copy.accepts(type);
    if (this.cancelling !== undefined && this.isQuiet) return false; // The cancel request would hit it.
    const isQuery = type === FROM_CLIENT.query || type === FROM_CLIENT.functionCall;
    // Postgres ignores COPY messages unless a COPY begins first, and skips a Query if the open batch fails.
    const dependsOnEarlier = isQuery ? this.#open !== undefined : COPY_MESSAGES.has(type);
    if (!dependsOnEarlier || this.hasAnsweredAll || this.#open?.hasFailed === true) return true;
    this.requestResponses();
    return false;
  }

  /**
   * Handles an accepted message that has no response of its own: a part of a COPY, or a message that Postgres would
   * ignore. Returns false for all others. `isInsideMessage`: the bytes end within a CopyData message.
   */
  absorbs(type: number, bytes: Buffer, isInsideMessage: boolean): boolean {
    if (this.#copy === undefined) {
      return this.#open?.hasFailed === true ? type !== FROM_CLIENT.sync : COPY_MESSAGES.has(type);
    }
    this.#copy.send(type, bytes, isInsideMessage);
    return true;
  }

  /** Makes Postgres send its responses to the open batch without waiting for a Sync. */
  requestResponses(): void {
    const open = this.#open;
    if (open === undefined || open.flushed === open.sent) return;
    open.flushed = open.sent;
    this.out.add(FLUSH);
  }

  /** A message that is answered by a ReadyForQuery of its own. */
  sendQuery(bytes: Buffer): void {
    this.#open = undefined; // It is answered (`accepts`), and this ReadyForQuery ends it.
    this.#expected.push({ sent: 0, done: 0, acknowledgements: [], isQuery: true });
    this.syncCount++;
    if (bytes[0] === FROM_CLIENT.query) this.statements.noteUnnamedDropped();
    this.out.add(bytes);
  }

  /** A message of the extended protocol that is answered by itself. */
  send(bytes: Buffer, acknowledgement?: Acknowledgement): void {
    const batch = (this.#open ??= { sent: 0, done: 0, acknowledgements: [], isQuery: false });
    if (acknowledgement !== undefined) batch.acknowledgements.push({ index: batch.sent, acknowledgement });
    batch.sent++;
    this.out.add(this.oids !== undefined && bytes[0] === FROM_CLIENT.parse ? this.oids.outgoing(bytes) : bytes);
  }

  sendSync(bytes: Buffer = SYNC): void {
    this.#endBatch();
    this.out.add(bytes);
  }

  #endBatch(): void {
    this.syncCount++;
    this.#expected.push(this.#open ?? { sent: 0, done: 0, acknowledgements: [], isQuery: false });
    this.#open = undefined;
  }

  /** What has no answer of its own. */
  sendData(bytes: Buffer): void {
    this.out.add(bytes);
  }

  /** A query of the pool's own, between transactions. */
  ask(query: Buffer, answered: (answer: OwnAnswer) => void = () => {}, ends: readonly number[] = ENDS.query): void {
    this.#expected.push({ sent: 0, done: 0, acknowledgements: [], isQuery: true, own: { answered, ends } });
    this.syncCount++;
    this.statements.noteUnnamedDropped();
    this.out.add(query);
  }

  /** Replaces the session state before a client's first message. The acknowledgement comes with the answer to that, or to a Flush. Unless `isWhole`, only the settings. */
  restore(state: SessionState, isWhole = true): void {
    this.prepare(encodeRestore(state, isWhole), ENDS.restore);
    this.session = state;
    this.statements.doubtUnnamed(); // It is the last client's.
  }

  /** Something of the pool's own without which nobody may be served: when it fails, Postgres does nothing of what was sent behind it, and another connection gets that. */
  prepare(query: Buffer, ends: readonly number[] = ENDS.queryOrError): void {
    this.ask(
      query,
      ({ error }) => {
        if (error === undefined) return;
        if (this.served === undefined) this.close();
        else this.served.serverLost(true, error);
      },
      ends,
    );
  }

  /** As its last client has left, for whoever comes next: nobody waits for that, and locks end with who had them. */
  clearAhead(): void {
    this.lastServedId = 0;
    if (this.isRetired) return this.end();
    this.restore(NEW_SESSION);
    this.ask(encodeQuery('')); // Postgres sends the acknowledgement with the answer.
    this.flush();
  }

  /** False when Postgres takes no more for now. */
  flush(): boolean {
    if (!this.out.flush(this.#socket) && this.#drainWaiters === undefined) {
      this.#drainWaiters = new Set();
      this.#socket.once('drain', () => this.#drained());
    }
    return this.#drainWaiters === undefined;
  }

  /** After `flush` has returned false. Also calls `work` if the connection closes. */
  whenDrained(work: () => void): void {
    this.#drainWaiters?.add(work);
  }

  #drained(): void {
    const waiters = this.#drainWaiters ?? [];
    this.#drainWaiters = undefined;
    for (const work of waiters) work();
  }

  pause(): void {
    this.#socket.pause();
  }

  resume(): void {
    this.#socket.resume();
  }

  close(): void {
    this.#socket.destroy();
  }

  /** Says goodbye, as a client does. */
  end(): void {
    this.#socket.write(Buffer.from([0x58, 0, 0, 0, 4]));
    this.#socket.end();
  }

  /** Ends what Postgres does for this connection now. Resolves when that can hit nothing later. */
  cancel(): Promise<void> {
    const { compute, cancelKey } = this.login;
    const cancelled = compute.cancel(encodeCancelRequest(cancelKey.readUInt32BE(0), cancelKey.subarray(4)));
    const all = Promise.all([this.cancelling, cancelled]).then(() => {
      if (this.cancelling === all) this.cancelling = undefined;
    });
    this.cancelling = all;
    return all;
  }

  /** Nothing that is not answered yet will be. */
  abandon(): void {
    this.served = undefined;
    this.#forgetSent();
    this.close();
  }

  /** The shim is discarding everything that was sent. `resume` is the private message that ends this. */
  takeBack(resume: Buffer): void {
    this.#forgetSent();
    this.statements.doubtUnnamed();
    this.out.add(resume);
    this.flush();
  }

  #forgetSent(): void {
    for (const batch of [...this.#expected.splice(0), this.#open].reverse()) if (batch !== undefined) undoAll(batch);
    this.#open = this.#copy = undefined;
  }

  #received(chunk: Buffer): void {
    const incoming = this.#incoming;
    try {
      incoming.push(chunk);
      while (incoming.find()) {
        if (this.#copy === undefined || !this.#takeCopy(this.#copy, incoming)) this.#take(incoming);
      }
    } catch {
      this.close(); // Not the protocol: whoever is served hears that the connection is lost.
      return;
    }
    const { served } = this;
    if (served === undefined) return;
    if (this.isQuiet) served.allAnswered();
    served.responded();
    served.flush();
  }

  #take(message: MessageCutter): void {
    const { type } = message;
    const batch = this.#expected[0] ?? this.#open;
    if (batch === undefined && type === FROM_SERVER.error && this.#isUnheld) return this.close(); // Its goodbye concerns nobody.
    if (type === FROM_SERVER.rowDescription || type === FROM_SERVER.parameterDescription) this.oids?.incoming(message);
    if (type === FROM_SERVER.parameterStatus) this.#noteParameter(message.bytes);
    if (type === FROM_SERVER.report && message.chunk[message.from + KIND_OFFSET] !== REPORT.restored) {
      return this.#takeReport(
        message.chunk[message.from + KIND_OFFSET]!,
        message.chunk.subarray(message.from + PAYLOAD_OFFSET, message.to),
      );
    }
    if (type === FROM_SERVER.ready && message.chunk[message.from + HEADER_BYTES] === IDLE)
      this.#isParsingLocally = false;
    if (batch?.own !== undefined) return this.#takeOwn(batch.own, type, message.bytes);
    switch (type) {
      case FROM_SERVER.ready:
        this.#status = message.chunk[message.from + HEADER_BYTES]!;
        this.#answered();
        if (batch !== undefined) undoAll(batch); // sent after an error, and skipped
        break;
      case FROM_SERVER.parseComplete:
      case FROM_SERVER.bindComplete:
      case FROM_SERVER.closeComplete:
      case FROM_SERVER.noData:
      case FROM_SERVER.rowDescription:
        if (batch !== undefined && this.#acknowledge(batch, message)) return;
        break;
      case FROM_SERVER.parameterDescription:
        if (batch === undefined || currentOf(batch)?.described === undefined) break;
        this.#parameterTypes = payloadOf(message);
        return;
      case FROM_SERVER.commandComplete:
      case FROM_SERVER.emptyQuery:
      case FROM_SERVER.portalSuspended:
        if (batch !== undefined) batch.done++;
        break;
      case FROM_SERVER.error:
        if (batch !== undefined && this.#fail(batch, message)) return;
        break;
      case FROM_SERVER.copyIn:
        this.#beginCopyIn();
        break;
      default:
    }
    this.served?.receive(message);
  }

  #takeReport(kind: number, payload: Buffer): void {
    switch (kind) {
      case REPORT.settings:
        return this.#noteSession(withSettings(this.session, payload));
      case REPORT.sequences:
        return this.#noteSession(withSequences(this.session, payload));
      case REPORT.pins:
        this.isRetired = retiresBackend(payload);
        return this.#noteSession(withPins(this.session, payload));
      case REPORT.endsIdle:
        this.#hasEndedIdle = true;
        return;
      case REPORT.parsedLocally:
        this.#isParsingLocally = true;
        return;
      case REPORT.statementsDropped:
        this.statements.clear();
        return this.served?.statementsDropped();
      case REPORT.listStatements:
        return this.served?.statementsAsked();
      case REPORT.deallocate:
        return this.served?.statementsAsked(payload);
      default:
        return this.served?.reported(kind, payload);
    }
  }

  #noteSession(state: SessionState): void {
    // A report that precedes a restore describes the state that the restore replaces.
    if (this.isAnsweringPool && this.#expected.some(({ own }) => own?.ends === ENDS.restore)) return;
    this.session = state;
    this.served?.sessionChanged(state);
  }

  /** The first of what waits for its ReadyForQuery. */
  #answered(): void {
    if (this.#expected.length === 1) this.#expected.pop();
    else this.#expected.shift();
  }

  get #isUnheld(): boolean {
    return !this.isInTransaction && (this.served?.pins.length ?? 0) === 0;
  }

  #takeOwn(own: NonNullable<Batch['own']>, type: number, bytes: Buffer): void {
    if (type === FROM_SERVER.dataRow) own.row = own.row === undefined ? bytes : Buffer.concat([own.row, bytes]);
    else if (type === FROM_SERVER.error) own.error ??= decodeErrorResponse(bytes.subarray(5));
    if (own.ends.includes(type)) {
      if (type === FROM_SERVER.ready) this.#status = bytes[HEADER_BYTES]!;
      this.#answered();
      own.answered({ row: own.row, error: own.error });
      this.served?.poolAnswered();
    }
  }

  /** True when the answer is to a message of the pool's own. */
  #acknowledge(batch: Batch, message: MessageCutter): boolean {
    const acknowledgement = currentOf(batch);
    batch.done++;
    if (acknowledgement === undefined) return false;
    batch.acknowledgements.shift();
    acknowledgement.done?.();
    acknowledgement.described?.(new Description(this.#parameterTypes, payloadOf(message)));
    if (acknowledgement.instead !== undefined) this.#pass(acknowledgement.instead);
    return acknowledgement.isOwn === true;
  }

  /** True when the client has received other messages instead of the error. */
  #fail(batch: Batch, error: MessageCutter): boolean {
    const instead = currentOf(batch)?.mapError?.(error.bytes);
    batch.hasFailed = true;
    undoAll(batch);
    if (instead !== undefined) this.#pass(instead);
    return instead !== undefined;
  }

  /** Gives the client messages as if Postgres had sent them. */
  #pass(bytes: Buffer): void {
    for (const message of cut(bytes)) this.served?.receive(message);
  }

  /** The Syncs that were sent after the COPY command are no longer expected to have a response. */
  #beginCopyIn(): void {
    const [current, ...later] = this.#open === undefined ? this.#expected : [...this.#expected, this.#open];
    if (current === undefined) return this.close();
    if (current.sent > current.done + 1 || later.some(({ isQuery, sent }) => isQuery || sent > 0)) {
      // Postgres ends the session when it reads that message. If the COPY fails first, it responds to every message.
      this.spoiledBy = 'a message that was sent during COPY';
      return;
    }
    const hasSyncs = this.#expected.length > (current.isQuery ? 1 : 0);
    this.#expected.length = current.isQuery ? 1 : 0;
    if (!current.isQuery) this.#open = current;
    this.#copy = new CopyIn(this.out, !current.isQuery, hasSyncs, (ready) => {
      if (this.#expected.length === 0) this.#endBatch();
      for (const message of cut(ready)) this.#take(message);
    });
  }

  #takeCopy(copy: CopyIn, message: MessageCutter): boolean {
    const isTaken = copy.receive(message.type, message.bytes);
    if (copy.isOver) this.#copy = undefined;
    this.flush();
    return isTaken;
  }

  #noteParameter(bytes: Buffer): void {
    const { name, value } = decodeParameterStatus(bytes);
    this.parameters = new Map(this.parameters).set(name, value);
  }
}

/** What is not answered was not done: the first has failed, the rest was skipped. */
function undoAll(batch: Batch): void {
  if (batch.acknowledgements.length === 0) return;
  for (const { index, acknowledgement } of batch.acknowledgements.splice(0).reverse()) {
    acknowledgement.undo?.(index === batch.done);
  }
}

/** The acknowledgement of the message that Postgres is responding to, if it has one. */
function currentOf({ acknowledgements, done }: Batch): Acknowledgement | undefined {
  const first = acknowledgements[0];
  return first?.index === done ? first.acknowledgement : undefined;
}

function payloadOf({ chunk, from, to }: MessageCutter): string {
  return chunk.toString('latin1', from + HEADER_BYTES, to);
}

function* cut(bytes: Buffer): Generator<MessageCutter> {
  const cutter = new MessageCutter([FROM_SERVER.dataRow]);
  cutter.push(bytes);
  while (cutter.find()) yield cutter;
}
