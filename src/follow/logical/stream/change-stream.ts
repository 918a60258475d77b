/**
 * Reads the slot's changes into a bounded queue, and confirms positions to the source. See
 * https://www.postgresql.org/docs/17/protocol-replication.html.
 *
 * While the queue is full, the socket is not read, but status messages continue, so that the source keeps the session.
 *
 * The stream starts at the slot's own position. If that is earlier than the branch's, as after a crash or a restore of
 * the source, the changes in between must end with the branch's last commit. Nothing is confirmed before that is known.
 * The first copy is ahead of the branch's position, so its last commit is checked in the same way.
 */
import type { Duplex } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { Client, Submittable } from 'pg';
import { connectionOf } from '../../../pg-tools/raw-query.ts';
import { formatLsn, type Lsn, parseLsn } from '../../../postgres/lsn.ts';
import { literal, quoteName } from '../../../postgres/sql-text.ts';
import { encodeMessage } from '../../../postgres/wire.ts';
import { type Commit, HistoryDiverged, type Mark } from '../source/history.ts';
import { ask, disconnect, SourceError } from '../source/sessions.ts';
import { readLine } from './decoding.ts';

export interface Begin {
  readonly kind: 'begin';
  readonly xid: number;
  /** A lower bound on the LSN of the transaction's commit record. */
  readonly minLsn: Lsn;
  /**
   * The commit time, on the source's clock. Until the commit has arrived, it is the time at which the transaction was
   * sent.
   */
  committedAtMs: number;
}

export type Message =
  | Begin
  | { readonly kind: 'change'; readonly bytes: Buffer }
  /** Ends a transaction, or reports progress between two. Every commit before `lsn` has been sent. */
  | ({ readonly kind: 'position' } & Mark);

/** 2000-01-01, from which Postgres counts microseconds. */
const POSTGRES_EPOCH_MS = 946_684_800_000;
const QUEUE_BYTES_MAX = 16 * 1024 * 1024;
/** An estimate of the memory that a message takes in addition to its bytes. */
const OBJECT_BYTES = 200;
const STATUS_INTERVAL_MS = 1_000;
const PING_INTERVAL_MS = 50;
const RELEASE_POLL_MS = 20;
const PROGRAM_LIMIT_EXCEEDED = '54000';
const XLOG_DATA = 0x77;
const XLOG_DATA_HEADER_BYTES = 25;

/** The source cannot send a change, and would fail at the same record after every reconnection. */
export class ChangeTooLarge extends Error {}

export class ChangeStream {
  /** A position that covers every transaction of which anything has been received. */
  receivedLsn: Lsn;
  /** The last position message that the consumer has taken from the queue. */
  mark: Mark;
  /** The number of received transactions, including those without changes. */
  commitCount = 0;
  readonly #client: Client;
  readonly #socket: Duplex;
  readonly #startLsn: Lsn;
  readonly #timer: NodeJS.Timeout;
  #queue: Message[] = [];
  #queueBytes = 0;
  #head = 0;
  #confirmedLsn: Lsn;
  /**
   * What the consumer has taken from the queue since the last `confirm`: `'changes'` if any changes, or else the latest
   * position message.
   */
  #taken: 'changes' | Message | undefined;
  /** The oldest transaction that is received but not confirmed. */
  #oldest: Begin | undefined;
  /** The transaction that is arriving. It is queued with its first change, because many have none. */
  #open: { readonly xid: number; begin?: Begin } | undefined;
  #receivedCommit: Commit | undefined;
  /**
   * The branch's last commit. Set while the source resends transactions that the branch already has, until this one
   * arrives.
   */
  #awaited: Commit | undefined;
  /**
   * The source's position and last commit at the end of the first copy. Cleared once the stream has reached and
   * verified it.
   */
  #copied: Mark | undefined;
  /** True once the stream has reached the branch's position with no sign that the source's history has diverged. */
  #isVerified = false;
  #isStarted = false;
  #failure: Error | undefined;
  #wake: (() => void) | undefined;

  /**
   * Starts streaming from the slot. First terminates any session that still uses the slot, such as one whose connection
   * broke.
   */
  static async open(client: Client, name: string, start: Mark, copied?: Mark): Promise<ChangeStream> {
    const slot = `FROM pg_replication_slots WHERE slot_name = ${literal(name)}`;
    const release = `SELECT pg_terminate_backend(active_pid) ${slot} AND active`;
    while ((await ask(client, release)).length > 0) await sleep(RELEASE_POLL_MS);
    const [row] = await ask<{ lsn: string }>(client, `SELECT confirmed_flush_lsn AS lsn ${slot}`);
    const slotLsn = row === undefined ? start.lsn : parseLsn(row.lsn);
    if (slotLsn > start.lsn) throw new SourceError(new Error(`the replication slot was advanced to ${row!.lsn}`));
    const stream = new ChangeStream(client, name, slotLsn, start, copied);
    while (!stream.#isVerified && !stream.isFull) await stream.#ping(() => stream.#isVerified);
    return stream;
  }

  private constructor(client: Client, name: string, slotLsn: Lsn, start: Mark, copied: Mark | undefined) {
    const { lsn: position, lastCommit } = (this.mark = start);
    this.#client = client;
    this.#socket = connectionOf(client).stream;
    this.receivedLsn = this.#confirmedLsn = this.#startLsn = position;
    this.#receivedCommit = lastCommit;
    if (copied !== undefined && copied.lsn > position) this.#copied = copied;
    if (lastCommit !== undefined && slotLsn < lastCommit.endLsn) this.#awaited = lastCommit;
    this.#isVerified = slotLsn === position;
    this.#timer = setInterval(() => this.#sendStatus(false), STATUS_INTERVAL_MS).unref();
    const sql = `START_REPLICATION SLOT ${quoteName(name)} LOGICAL ${formatLsn(slotLsn)} ("include-timestamp")`;
    connectionOf(client).once('replicationStart', () => (this.#isStarted = true));
    const query = {
      submit: () => void this.#socket.write(encodeMessage('Q', sql, Buffer.alloc(1))),
      handleCopyData: ({ chunk }: { chunk: Buffer }) => {
        try {
          if (this.#failure === undefined) this.#receive(chunk);
        } catch (error) {
          this.#fail(error as Error);
        }
      },
      handleError: (error: Error) => this.#fail(streamError(error)),
      handleCommandComplete: () => this.#fail(new SourceError(new Error('the replication stream has ended'))),
      handleReadyForQuery: () => {},
    };
    client.query(query as Submittable);
  }

  get hasFailed(): boolean {
    return this.#failure !== undefined;
  }

  get oldestCommitMs(): number | undefined {
    return this.#oldest?.committedAtMs;
  }

  get isFull(): boolean {
    return this.#queueBytes >= QUEUE_BYTES_MAX;
  }

  /** The IDs of the queued transactions. */
  queuedXids(): number[] {
    return this.#queue.slice(this.#head).flatMap((message) => (message.kind === 'begin' ? [message.xid] : []));
  }

  /** Returns the next message without taking it, or undefined if none has arrived. */
  peek(): Message | undefined {
    return this.#queue[this.#head];
  }

  take(): void {
    const message = this.peek()!;
    if (message.kind === 'position') this.mark = message;
    this.#taken = message.kind === 'position' && this.#taken !== 'changes' ? message : 'changes';
    if (++this.#head < this.#queue.length) return;
    [this.#queue, this.#head, this.#queueBytes] = [[], 0, 0];
    this.#socket.resume();
  }

  /** Waits for the next message. Asks the source for its position meanwhile. */
  async next(): Promise<Message> {
    while (this.peek() === undefined) await this.#ping(() => this.peek() !== undefined);
    return this.peek()!;
  }

  /** Discards the messages up to `lsn` or a later position, which it returns. Nothing may be confirmed afterwards. */
  async skipTo(lsn: Lsn): Promise<Mark> {
    // A stream without a confirmed position cannot become a synchronous standby.
    this.confirm(0);
    while (this.mark.lsn < lsn) {
      if (this.peek() === undefined) await this.next();
      this.take();
    }
    return this.mark;
  }

  /** Waits at least `minMs` unless the queue fills, and then until a transaction has arrived or `maxMs` have passed. */
  async gather(minMs: number, maxMs: number): Promise<void> {
    await this.#changed(minMs, () => this.isFull);
    await this.#changed(maxMs - minMs, () => this.oldestCommitMs !== undefined);
  }

  /** Lets the source discard the WAL before `lsn`. Every message that was taken must be durable in the target. */
  confirm(lsn: Lsn): void {
    this.#confirmedLsn = lsn;
    this.#taken = undefined;
    this.#oldest = this.#queue.slice(this.#head).find((message) => message.kind === 'begin');
    this.#sendStatus(false);
  }

  /**
   * Returns the stream to its last confirmed position, after a rollback in the target. Returns false if changes were
   * consumed since, in which case the caller must open a new stream.
   */
  rewind(): boolean {
    if (this.#taken === 'changes') return false;
    if (this.#taken !== undefined) this.#queue.splice(this.#head, 0, this.#taken);
    this.#taken = undefined;
    return true;
  }

  close(): void {
    this.#fail(new Error('the replication stream is closed'));
  }

  #ping(isDone: () => boolean): Promise<void> {
    this.#sendStatus(true);
    return this.#changed(PING_INTERVAL_MS, isDone);
  }

  async #changed(timeoutMs: number, isDone: () => boolean): Promise<void> {
    if (this.#failure === undefined && timeoutMs > 0 && !isDone()) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const timer = setTimeout(resolve, timeoutMs);
      this.#wake = () => (this.#failure !== undefined || isDone() ? resolve() : undefined);
      await promise;
      clearTimeout(timer);
      this.#wake = undefined;
    }
    if (this.#failure !== undefined) throw this.#failure;
  }

  #receive(chunk: Buffer): void {
    const lsn = readInt64(chunk, 1);
    if (chunk[0] !== XLOG_DATA) {
      // A keepalive's position advances the slot while only other databases are written.
      if (this.#open === undefined) this.#reach(lsn);
      if (chunk[17] === 1) this.#sendStatus(false);
      return;
    }
    const line = readLine(chunk.subarray(XLOG_DATA_HEADER_BYTES));
    if (line.kind === 'begin') {
      this.#open = { xid: line.xid };
    } else if (line.kind === 'commit') {
      this.#commit({ xid: line.xid, endLsn: lsn, committedAtMs: line.committedAtMs });
    } else if (line.kind === 'change' && this.#awaited === undefined) {
      const open = this.#open!;
      if (open.begin === undefined) {
        const [minLsn, sentAtMs] = [Math.max(lsn, this.receivedLsn), POSTGRES_EPOCH_MS + readInt64(chunk, 17) / 1000];
        open.begin = { kind: 'begin', xid: open.xid, minLsn, committedAtMs: sentAtMs };
        this.receivedLsn = minLsn + 1;
        this.#oldest ??= open.begin;
        this.#push(open.begin, 0);
      }
      this.#push(line, chunk.length);
    }
  }

  #commit(commit: Commit): void {
    const { begin } = this.#open!;
    this.#open = undefined;
    this.commitCount++;
    if (isDeepStrictEqual(commit, this.#awaited)) this.#awaited = undefined;
    if (begin !== undefined) {
      if (commit.endLsn <= this.#startLsn) {
        throw new HistoryDiverged(
          `it has a commit at ${formatLsn(commit.endLsn)} that the branch lacks`,
          this.#startLsn,
        );
      }
      this.#checkCopied(commit.endLsn - 1);
      begin.committedAtMs = commit.committedAtMs;
      this.#receivedCommit = commit;
    }
    this.#reach(commit.endLsn);
  }

  #reach(lsn: Lsn): void {
    if (this.#awaited !== undefined && lsn >= this.#awaited.endLsn) {
      const time = new Date(this.#awaited.committedAtMs).toISOString();
      throw new HistoryDiverged(`it lacks the commit of ${time} at ${formatLsn(this.#awaited.endLsn)}`, this.#startLsn);
    }
    this.#checkCopied(lsn);
    if (lsn >= this.#startLsn) this.#isVerified = true;
    this.#push({ kind: 'position', lsn, lastCommit: this.#receivedCommit }, 0);
    this.#wake?.();
  }

  /**
   * Once the stream reaches the end of the first copy, throws unless its last commit is the one seen during that copy.
   * Every commit up to `lsn` must have been received, and no later one.
   */
  #checkCopied(lsn: Lsn): void {
    const copied = this.#copied;
    if (copied === undefined || lsn < copied.lsn) return;
    if (!isDeepStrictEqual(this.#receivedCommit, copied.lastCommit)) {
      throw new HistoryDiverged('its commits differ from those that the first copy has', copied.lsn);
    }
    this.#copied = undefined;
  }

  #push(message: Message, bytes: number): void {
    if (message.kind === 'position') {
      if (message.lsn <= this.receivedLsn) return;
      this.receivedLsn = message.lsn;
      if (this.#queue.at(-1)?.kind === 'position') {
        this.#queue[this.#queue.length - 1] = message;
        return;
      }
    }
    this.#queue.push(message);
    this.#queueBytes += bytes + OBJECT_BYTES;
    if (this.isFull) this.#socket.pause();
    this.#wake?.();
  }

  #sendStatus(wantsReply: boolean): void {
    if (!this.#isStarted || this.#failure !== undefined) return;
    const status = Buffer.alloc(34);
    status.write('r');
    for (const at of [1, 9, 17]) status.writeBigUInt64BE(BigInt(this.#isVerified ? this.#confirmedLsn : 0), at);
    status.writeBigInt64BE(BigInt(Date.now() - POSTGRES_EPOCH_MS) * 1000n, 25);
    status[33] = wantsReply ? 1 : 0;
    this.#socket.write(encodeMessage('d', status));
  }

  #fail(error: Error): void {
    this.#failure ??= error;
    clearInterval(this.#timer);
    disconnect(this.#client);
    this.#wake?.();
  }
}

function streamError(cause: Error): Error {
  const error = new SourceError(cause);
  // Postgres reports "invalid memory alloc request size" if a single value is too large. That error has no SQLSTATE of
  // its own, and its text is never translated.
  if (error.sqlState !== PROGRAM_LIMIT_EXCEEDED && !cause.message.startsWith('invalid memory alloc request size'))
    return error;
  return new ChangeTooLarge(
    `the source cannot send a changed row whose text exceeds 1 GB, even in an excluded table (${cause.message}); ` +
      'a new copy continues after that change',
  );
}

function readInt64(bytes: Buffer, at: number): number {
  return bytes.readUInt32BE(at) * 2 ** 32 + bytes.readUInt32BE(at + 4);
}
