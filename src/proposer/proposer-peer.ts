/**
 * The proposer's connection to one safekeeper. It reconnects indefinitely, carries the election messages, and sends WAL
 * from memory. If the safekeeper needs WAL that is no longer in memory, it is recovered from another safekeeper's disk.
 *
 * WAL read from a disk is verified in transit. Only complete records with a correct CRC are forwarded, so silent
 * corruption on one disk cannot spread to a quorum. A safekeeper with corrupt WAL is logged, and other sources are
 * tried first.
 */
import type { Logger } from '../base/log.ts';
import { errorTable, StrataError, toStrataError } from '../base/errors.ts';
import type { Frame } from '../base/net/frames.ts';
import type { Token } from '../base/trust/credentials.ts';
import {
  greetingOf,
  readWal,
  type SafekeeperAddress,
  SafekeeperClient,
  SafekeeperConnection,
  type TimelineIdentity,
} from '../api/safekeeper.ts';
import {
  decodeAcceptorMessage,
  decodeFeedback,
  decodeGreetingReply,
  decodeJson,
  decodeLease,
  type CreateRequest,
  encodeAppendHead,
  encodeJson,
  encodeLease,
  encodeProposerMessage,
  encodeRelease,
  FRAME,
  type LoadReply,
  type LoadRequest,
  type PageserverFeedback,
} from '../api/safekeeper-protocol.ts';
import type { AcceptorState } from '../consensus/acceptor.ts';
import type { LeaseRequest } from '../consensus/lease.ts';
import type { Elected, Renew, VoteRequest } from '../consensus/messages.ts';
import type { ProposerAction, ProposerState } from '../consensus/proposer.ts';
import { historyUpTo } from '../consensus/term-history.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { toPgVersion } from '../postgres/version.ts';
import { WholeRecords } from '../postgres/wal/whole-records.ts';
import type { WalBuffer } from './wal-buffer.ts';

/**
 * The most appends smaller than `SMALL_APPEND_BYTES` that one safekeeper may leave unacknowledged. Further WAL
 * accumulates and is sent later in one append, which saves messages and disk writes.
 */
const MAX_SMALL_APPENDS = 1;
const SMALL_APPEND_BYTES = 64 * 1024;
/** The most bytes that may be buffered in this process for the socket. */
const MAX_QUEUED_BYTES = 1024 * 1024;
const RECONNECT_MIN_MS = 20;
const RECONNECT_MAX_MS = 1_000;
const RECOVERY_RETRY_MS = 100;
/**
 * After a safekeeper fails to supply WAL for another's catch-up, because it is unresponsive or sent corrupt WAL, it is
 * avoided as a source for this long. It is tried again afterwards, because it may have been repaired, or the WAL may
 * have been corrupted only in transit.
 */
const SOURCE_RETRY_MS = 10_000;
const NEWCOMER_RETRY_MS = 50;
/**
 * The interval for reconnecting to a safekeeper that lacks the timeline's log. If a majority has lost the log, no
 * leader can restore it, but a WAL rebuild can. The proposer notices such a rebuild only by reconnecting.
 */
const ABSENT_RETRY_MS = 2_000;
/**
 * How long the proposer waits before it tries to create the timeline on a safekeeper that never had it. Normally an
 * elected leader adds such a safekeeper. If that has not happened by then, the election presumably needs this
 * safekeeper for a majority.
 */
const LATE_CREATE_MS = 1_000;
const NO_BYTES = Buffer.alloc(0);

export interface ProposerPeerOptions {
  readonly index: number;
  /**
   * Returns the safekeeper's address. Returns undefined if the proposer has learned of this safekeeper only from other
   * safekeepers, and has no address for it yet.
   */
  readonly findAddress: () => SafekeeperAddress | undefined;
  readonly token: Token;
  readonly timeline: TimelineIdentity;
  readonly yieldsToLeader: boolean;
  /** The timeout for a safekeeper that has a response outstanding, or that is supplying WAL to catch up another. */
  readonly stallMs: number;
  readonly state: ProposerState;
  readonly buffer: () => WalBuffer;
  /**
   * Returns true if the proposer may send this safekeeper a small amount of WAL now. If it returns false, the WAL
   * accumulates and is sent later as one batch.
   */
  readonly mayBegin: () => boolean;
  readonly perform: (actions: readonly ProposerAction[]) => void;
  /** Returns the address of a connected peer. */
  readonly addressOf: (peer: number) => SafekeeperAddress;
  /** Called before an acknowledgement of records that the safekeeper has read itself, with their end. */
  readonly onLoaded: (lsn: Lsn) => void;
  readonly onAcknowledged: () => void;
  readonly onLeaseGranted: (request: LeaseRequest) => void;
  /**
   * The election term of an earlier primary that has permanently stopped serving. On each new connection, the proposer
   * tells the safekeeper to release that primary's lease.
   */
  readonly revokedTerm: number | undefined;
  /** Called with the pageserver's ingest and upload progress. */
  readonly onFeedback: (feedback: PageserverFeedback) => void;
  /** Called when the safekeeper returns an error that a retry cannot fix. */
  readonly onRefused: () => void;
  readonly log: Logger | undefined;
}

export class ProposerPeer {
  readonly index: number;
  readonly #options: ProposerPeerOptions;
  #address: SafekeeperAddress | undefined;
  #connection: SafekeeperConnection | undefined;
  #reconnectTimer: NodeJS.Timeout | undefined;
  #reconnectDelayMs = RECONNECT_MIN_MS;
  #recovery: AbortController | undefined;
  /**
   * The safekeepers that failed to supply WAL for catching up this one, because they were corrupt or unresponsive, with
   * the time of each failure.
   */
  readonly #failedSources = new Map<number, number>();
  /**
   * The state of a catch-up, in which the proposer copies missing WAL to this safekeeper from a source safekeeper.
   * `#source` is the source's index. `#sourceSilentSinceMs` is the time since which the source has sent nothing.
   */
  #source = -1;
  #sourceSilentSinceMs = Infinity;
  #waitingForDrain = false;
  /** The end LSNs of the WAL appends that this safekeeper has not acknowledged yet. */
  #unacknowledged: Lsn[] = [];
  #roomWaiter: (() => void) | undefined;
  #loadWaiter: ((reply: LoadReply | undefined) => void) | undefined;
  #heardAtMs = 0;
  /** The LSN up to which WAL had been sent to this safekeeper when the proposer's batching timer last fired. */
  #sentLsn: Lsn = 0;
  #wasUnconfirmed = false;
  #owesLease = false;
  /** True once the safekeeper has reported on this connection that it has the timeline. */
  #isAttached = false;
  #lastError: StrataError | undefined;
  #closed = false;

  constructor(options: ProposerPeerOptions) {
    this.index = options.index;
    this.#options = options;
    // Connect only after the proposer's constructor has finished, because connecting uses its callbacks.
    queueMicrotask(() => this.#connect());
  }

  /** The safekeeper's address. Undefined until the first connection attempt. */
  get address(): SafekeeperAddress | undefined {
    return this.#address;
  }

  get #name(): string {
    return this.#address === undefined ? 'without an address' : `${this.#address.host}:${this.#address.port}`;
  }

  /** The error that ended the last connection. */
  get lastError(): StrataError | undefined {
    return this.#lastError;
  }

  get isRefused(): boolean {
    return (
      this.#options.state.peer(this.index).state !== 'creating' &&
      this.#lastError !== undefined &&
      !errorTable[this.#lastError.code].retry &&
      this.#lastError.code !== 'internal'
    );
  }

  send(message: VoteRequest | Elected | Renew): void {
    // After a new election, forget the unacknowledged appends that were sent to this safekeeper before it. The
    // safekeeper will never acknowledge them, and they would block new appends.
    if (message.kind === 'elected') this.#unacknowledged = [];
    this.#connection?.write(encodeProposerMessage(message));
  }

  /**
   * Creates an empty copy of the timeline's WAL on a safekeeper that has reported having none. `incarnation` identifies
   * the safekeeper process that sent the report.
   */
  create({ incarnation, state, isLate }: CreateRequest): void {
    const connection = this.#connection;
    const give = (given: AcceptorState): void => {
      if (this.#connection !== connection) return;
      connection?.write(encodeJson(FRAME.create, { incarnation, state: given, isLate } satisfies CreateRequest));
    };
    if (state.votesFrom === undefined) {
      give(state);
      return;
    }
    this.#options.log?.warn({ safekeeper: this.#name }, 'safekeeper has lost this timeline; restoring it');
    this.#resumed(state).then(give, (error: unknown) => {
      if (this.#connection === connection) this.reconnect(String(error));
    });
  }

  /**
   * Chooses the LSN from which to restore the WAL that this safekeeper has lost, and returns `state` adjusted to that
   * LSN. Restoring starts at the oldest record that another safekeeper has on disk. Earlier WAL need not be copied: it
   * is in the object store with its layers, or is no longer retained. That earlier WAL is committed, so the returned
   * state copies the leader's term history up to the chosen LSN.
   */
  async #resumed(state: AcceptorState): Promise<AcceptorState> {
    const { state: proposer, index, addressOf, token, timeline } = this.#options;
    const source = proposer.recoverySource(index, this.#failedSources);
    if (source === undefined) {
      if (this.#failedSources.size === 0) return state;
      throw new StrataError('unavailable', 'no safekeeper reported where the restored WAL can start');
    }
    const client = new SafekeeperClient({ address: addressOf(source), token });
    try {
      const resumeLsn = await client.resumePoint(timeline.tenantId, timeline.timelineId);
      if (resumeLsn <= state.commitLsn || resumeLsn > proposer.commitLsn) return state;
      return { ...state, commitLsn: resumeLsn, history: historyUpTo(proposer.history, resumeLsn) };
    } catch (error) {
      const { code, message } = toStrataError(error);
      if (code === 'internal') this.#foundCorruption(source, message);
      throw error;
    } finally {
      client.close();
    }
  }

  /**
   * Makes the safekeeper read WAL from a compute's files. The safekeeper must be streaming, and have acknowledged all
   * WAL. Resolves to undefined if the connection is lost, in which case the safekeeper may have read some of it.
   */
  load(request: LoadRequest): Promise<LoadReply | undefined> {
    return new Promise((resolve) => {
      if (this.#connection === undefined) return resolve(undefined);
      this.#loadWaiter = resolve;
      this.#connection.write(encodeJson(FRAME.load, request));
    });
  }

  askForLease(request: LeaseRequest): void {
    const { state, index } = this.#options;
    const connection = this.#connection;
    if (connection === undefined || state.peer(index).state !== 'streaming') return;
    this.#owesLease = true;
    connection.write(encodeLease(request, Date.now()));
  }

  releaseLease(term: number): void {
    if (this.#isAttached) this.#connection?.write(encodeRelease(term));
  }

  reconnect(reason: string): void {
    this.#options.log?.warn({ safekeeper: this.#name, reason }, 'reconnecting');
    this.#connection?.close();
  }

  /**
   * Sends as much buffered WAL to the safekeeper as is allowed now. `what` decides when an amount below
   * `SMALL_APPEND_BYTES` is sent:
   * - 'round': only if the proposer allows this safekeeper another small append now.
   * - 'held-back': the WAL has been delayed to combine it with later WAL, and is now due.
   * - 'rest': always, because the proposer is closing.
   */
  pump(what: 'round' | 'held-back' | 'rest' = 'round'): void {
    const { state, index, mayBegin } = this.#options;
    const buffer = this.#options.buffer();
    const peer = state.peer(index);
    while (peer.state === 'streaming' && this.#recovery === undefined && peer.sendLsn < buffer.endLsn) {
      if (!this.#hasRoom()) return;
      if (peer.sendLsn < buffer.startLsn) {
        if (state.recoverySource(index, this.#failedSources) !== undefined) this.#startRecovery();
        return;
      }
      const isSmall = buffer.endLsn - peer.sendLsn < SMALL_APPEND_BYTES;
      if (isSmall && what !== 'rest') {
        if (this.#unacknowledged.length >= MAX_SMALL_APPENDS || !(what === 'held-back' || mayBegin())) return;
      }
      this.#append(peer.sendLsn, buffer.view(peer.sendLsn));
    }
  }

  /**
   * True if the safekeeper has acknowledged all WAL that had been sent when the proposer's batching timer last fired.
   */
  get isPrompt(): boolean {
    const peer = this.#options.state.peer(this.index);
    return peer.state === 'streaming' && this.#recovery === undefined && peer.writtenLsn >= this.#sentLsn;
  }

  /**
   * Sends this safekeeper the updates that the proposer has delayed for batching. The proposer's periodic timer calls
   * it. Delayed WAL is sent if `maySend` is true. The commit LSN is sent if `isQuiet` is true, which means that no new
   * WAL has arrived. Returns true if the safekeeper is still behind, in which case the timer must run again.
   */
  catchUp(maySend: boolean, isQuiet: boolean): boolean {
    this.pump(maySend ? 'held-back' : 'round');
    const { state, index } = this.#options;
    const peer = state.peer(index);
    // Send the commit LSN separately only if no new WAL has arrived. Otherwise the next append carries it.
    if (isQuiet) this.sendCommitLsn();
    this.#sentLsn = peer.sendLsn;
    const isBehind = peer.sendLsn < this.#options.buffer().endLsn || peer.writtenLsn < peer.sendLsn;
    return peer.state === 'streaming' && (isBehind || peer.sentCommitLsn < state.commitLsn);
  }

  /** Sends an empty append if the safekeeper does not have the latest commit LSN yet. */
  sendCommitLsn(): void {
    const { state, index } = this.#options;
    const peer = state.peer(index);
    if (peer.state === 'streaming' && peer.sentCommitLsn < state.commitLsn) this.#append(peer.sendLsn, NO_BYTES);
  }

  /** Called periodically. Reconnects if the safekeeper has had a response outstanding for too long. */
  checkStall(): void {
    const { state, index, stallMs } = this.#options;
    this.#forgetFailures();
    if (this.#recovery !== undefined && performance.now() - this.#sourceSilentSinceMs > stallMs) {
      const { nodeId } = state.peer(this.#source);
      this.#options.log?.warn(
        { safekeeper: this.#name, nodeId },
        'the recovery source does not respond; trying other safekeepers',
      );
      this.#failedSources.set(this.#source, performance.now());
      this.#recovery.abort();
    }
    const peer = state.peer(index);
    const isAsked =
      peer.state === 'voting' || peer.state === 'joining' || peer.state === 'creating' || peer.state === 'lost';
    const isUnconfirmed = state.isUnconfirmed(index);
    if (isUnconfirmed && this.#wasUnconfirmed) this.reconnect('the safekeeper did not confirm the configuration');
    this.#wasUnconfirmed = isUnconfirmed;
    const owes = isAsked || (peer.state === 'streaming' && (peer.writtenLsn < peer.sendLsn || this.#owesLease));
    if (this.#connection !== undefined && owes && performance.now() - this.#heardAtMs > stallMs)
      this.reconnect('no response');
  }

  #forgetFailures(): void {
    const nowMs = performance.now();
    for (const [source, seenAtMs] of this.#failedSources) {
      if (nowMs - seenAtMs < SOURCE_RETRY_MS) continue;
      this.#failedSources.delete(source);
      this.pump();
    }
  }

  async close(timeoutMs: number): Promise<void> {
    if (this.#closed) return;
    if (timeoutMs > 0) this.pump('rest');
    this.sendCommitLsn();
    this.#closed = true;
    clearTimeout(this.#reconnectTimer);
    this.#recovery?.abort();
    const connection = this.#connection;
    if (connection === undefined) return;
    if (timeoutMs > 0) await connection.end(timeoutMs);
    connection.close();
  }

  #connect(): void {
    if (this.#closed) return;
    const { findAddress, token, timeline, state, perform, index } = this.#options;
    const address = (this.#address ??= findAddress());
    if (address === undefined) return this.#scheduleReconnect();
    this.#heardAtMs = performance.now();
    const connection = new SafekeeperConnection(
      { address, token },
      {
        onFrame: (frame) => this.#received(frame),
        keepsFrames: false,
        onClose: (error) => {
          this.#connection = undefined;
          // Our own close must not hide the reason of an earlier failure.
          if (!this.#closed || this.#lastError === undefined) this.#lastError = error;
          this.#waitingForDrain = false;
          this.#recovery?.abort();
          this.#roomWaiter?.();
          this.#loadWaiter?.(undefined);
          perform(state.lost(index));
          this.#scheduleReconnect();
        },
      },
    );
    this.#connection = connection;
    this.#owesLease = false;
    this.#isAttached = false;
    this.#unacknowledged = [];
    connection.write(encodeJson(FRAME.greeting, greetingOf(timeline)));
  }

  #scheduleReconnect(): void {
    if (this.#closed) return;
    this.#options.log?.debug({ safekeeper: this.#name, reason: this.#lastError?.message }, 'connection lost');
    this.#reconnectTimer = setTimeout(() => this.#connect(), this.#reconnectDelayMs);
    this.#reconnectDelayMs = Math.min(2 * this.#reconnectDelayMs, RECONNECT_MAX_MS);
    if (this.isRefused) this.#options.onRefused();
  }

  #received(frame: Frame): void {
    const { state, perform, index } = this.#options;
    this.#heardAtMs = performance.now();
    if (frame.type === FRAME.greetingReply) {
      this.#lastError = undefined;
      const greeting = decodeGreetingReply(frame.payload);
      if (
        greeting.kind === 'present' &&
        greeting.hasLeader &&
        this.#options.yieldsToLeader &&
        state.phase === 'electing'
      ) {
        this.#lastError = new StrataError('conflict', `a leader is connected to safekeeper ${this.#name}`);
        this.#options.onRefused();
        return;
      }
      if (greeting.kind === 'present') {
        this.#isAttached = true;
        if (this.#options.revokedTerm !== undefined) this.releaseLease(this.#options.revokedTerm);
        perform(state.greeted(index, greeting));
        return;
      }
      perform(state.absent(index, greeting.incarnation));
      const { timelineId } = this.#options.timeline;
      if (state.peer(index).state !== 'absent') return;
      // If this safekeeper is being added to the set of safekeepers, the proposer must not create the timeline on it.
      // The membership change does that.
      const isNewcomer = state.isNewcomer(index);
      if (isNewcomer || state.phase !== 'electing') {
        const connection = this.#connection;
        setTimeout(
          () => {
            if (state.peer(index).state === 'absent') connection?.close();
          },
          isNewcomer ? NEWCOMER_RETRY_MS : ABSENT_RETRY_MS,
        ).unref();
      }
      if (isNewcomer) return;
      if (greeting.neverHad === true) this.#createLateSoon();
      this.#lastError = new StrataError('not-found', `safekeeper ${this.#name} has no timeline ${timelineId}`);
      this.#options.onRefused();
      return;
    }
    if (frame.type === FRAME.lease) {
      this.#owesLease = false;
      this.#options.onLeaseGranted(decodeLease(frame.payload));
      return;
    }
    if (frame.type === FRAME.loadReply) {
      this.#loadWaiter?.(decodeJson(frame.payload) as LoadReply);
      return;
    }
    if (frame.type === FRAME.feedback) {
      for (const feedback of decodeFeedback(frame.payload)) this.#options.onFeedback(feedback);
      return;
    }
    const message = decodeAcceptorMessage(frame.type, frame.payload);
    if (message === undefined)
      throw new StrataError('bad-request', `unexpected frame type ${frame.type} from a safekeeper`);
    if (message.kind !== 'append-reply') {
      perform(state.receive(index, message));
      return;
    }
    while (this.#unacknowledged.length > 0 && this.#unacknowledged[0]! <= message.writeLsn)
      this.#unacknowledged.shift();
    if (state.phase === 'established' && message.term === state.term) {
      if (message.flushLsn > this.#options.buffer().endLsn) this.#options.onLoaded(message.flushLsn);
      if (message.flushLsn > state.peer(index).sendLsn) state.sent(index, message.flushLsn);
    }
    perform(state.receive(index, message));
    this.#reconnectDelayMs = RECONNECT_MIN_MS;
    this.#roomWaiter?.();
    this.#options.onAcknowledged();
    this.pump();
  }

  #createLateSoon(): void {
    const { state, index, perform } = this.#options;
    const connection = this.#connection;
    const create = (): void => {
      if (this.#closed || this.#connection !== connection || state.peer(index).state !== 'absent') return;
      perform(state.createLate(index));
      if (state.peer(index).state === 'absent') this.#createLateSoon();
    };
    setTimeout(create, LATE_CREATE_MS).unref();
  }

  #append(beginLsn: Lsn, bytes: Buffer): void {
    const { state, index } = this.#options;
    const { term, commitLsn } = state;
    const head = encodeAppendHead({ kind: 'append', term, beginLsn, commitLsn, bytes });
    if (bytes.length === 0) this.#connection?.write(head);
    else this.#connection?.write(head, bytes);
    if (bytes.length > 0) this.#unacknowledged.push(beginLsn + bytes.length);
    state.sent(index, beginLsn + bytes.length);
  }

  #hasRoom(): boolean {
    const connection = this.#connection;
    if (connection === undefined) return false;
    if (connection.queuedBytes > MAX_QUEUED_BYTES) {
      if (!this.#waitingForDrain) {
        this.#waitingForDrain = true;
        connection.onceDrained(() => {
          this.#waitingForDrain = false;
          this.#roomWaiter?.();
          this.pump();
        });
      }
      return false;
    }
    return true;
  }

  /**
   * Starts catching up a lagging safekeeper from another safekeeper's disk, until it reaches the WAL that the proposer
   * still has in memory.
   */
  #startRecovery(): void {
    const recovery = new AbortController();
    this.#recovery = recovery;
    const { state, index } = this.#options;
    const source = state.recoverySource(index, this.#failedSources);
    this.#recover(source, recovery.signal)
      .catch((error: unknown) => {
        const { code, message } = toStrataError(error);
        // These errors mean that the safekeeper that supplies WAL for a catch-up cannot read that WAL from its disk.
        const isUnreadable = code === 'internal' || code === 'history-gone';
        if (source !== undefined && isUnreadable && !recovery.signal.aborted) this.#foundCorruption(source, message);
        this.#options.log?.info({ safekeeper: this.#name, err: error }, 'recovery must restart');
        return new Promise((resolve) => setTimeout(resolve, RECOVERY_RETRY_MS));
      })
      .finally(() => {
        this.#recovery = undefined;
        this.#sourceSilentSinceMs = Infinity;
        this.#options.onAcknowledged();
      });
  }

  async #recover(source: number | undefined, signal: AbortSignal): Promise<void> {
    const { state, index, buffer, timeline, token, addressOf, log } = this.#options;
    const peer = state.peer(index);
    if (source === undefined) throw new StrataError('unavailable', 'no safekeeper with the WAL is connected');
    const { tenantId, timelineId } = timeline;
    // Start reading the other safekeeper's WAL at the lagging safekeeper's last acknowledged LSN, even if that repeats
    // some bytes. That LSN is a record boundary, so the CRC of every record read can be checked.
    const fromLsn = peer.ackedLsn;
    const whole = new WholeRecords(fromLsn, toPgVersion(timeline.pgVersion));
    let { sendLsn } = peer;
    const { term } = state;
    log?.info({ safekeeper: this.#name, source, fromLsn: formatLsn(fromLsn) }, 'recovering from another safekeeper');
    const address = addressOf(source);
    const chunks = readWal({ address, token, tenantId, timelineId, fromLsn, term, signal });
    let lsn = fromLsn;
    this.#source = source;
    this.#sourceSilentSinceMs = performance.now();
    for await (const chunk of chunks) {
      this.#sourceSilentSinceMs = performance.now();
      if (chunk.bytes.length === 0) continue;
      for (const bytes of whole.push(chunk.bytes)) {
        const needed = bytes.subarray(Math.max(0, sendLsn - lsn));
        lsn += bytes.length;
        if (needed.length === 0) continue;
        while (!this.#hasRoom() && !signal.aborted) {
          // Suspend the timeout for the safekeeper that supplies the WAL. The proposer does not read from it while
          // waiting for the lagging safekeeper to accept more.
          this.#sourceSilentSinceMs = Infinity;
          await new Promise<void>((resolve) => {
            this.#roomWaiter = resolve;
          });
          this.#roomWaiter = undefined;
          this.#sourceSilentSinceMs = performance.now();
        }
        // Stop the catch-up if the term or the lagging safekeeper's position changed during the wait. A new election
        // may have chosen another safekeeper's log, and the WAL read in the old term may then be wrong.
        if (signal.aborted || state.term !== term || peer.state !== 'streaming' || peer.sendLsn !== sendLsn) return;
        this.#append(sendLsn, needed);
        ({ sendLsn } = peer);
      }
      const { damage } = whole;
      if (damage !== undefined) this.#foundCorruption(source, damage.message);
      if (damage !== undefined || sendLsn >= buffer().startLsn) return;
    }
  }

  #foundCorruption(source: number, reason: string): void {
    const { state, log } = this.#options;
    const { nodeId } = state.peer(source);
    this.#failedSources.set(source, performance.now());
    log?.error(
      { nodeId, reason },
      'the WAL on this safekeeper is corrupt; reading from other safekeepers. Check its disk',
    );
  }
}
