/**
 * Reads the slot's changes, and confirms positions to the source. See
 * https://www.postgresql.org/docs/17/protocol-replication.html.
 *
 * While the stream is paused, status messages continue, so that the source keeps the session.
 *
 * The stream starts at the slot's own position. If that is earlier than the branch's, as after a crash or a restore of
 * the source, the changes in between must end with the branch's last commit. Nothing is confirmed before that is known.
 */
import type { Duplex } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { Client, Submittable } from 'pg';
import { connectionOf } from '../../../pg-tools/raw-query.ts';
import { formatLsn, type Lsn, parseLsn } from '../../../postgres/lsn.ts';
import { literal, quoteName } from '../../../postgres/sql-text.ts';
import { encodeMessage } from '../../../postgres/wire.ts';
import type { RecoverablePosition } from '../../source/recoverable-position.ts';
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
  /** The number of received transactions, including those without changes. */
  commitCount = 0;
  /** When the source last sent anything. A silent source is asked to respond. */
  heardAtMs = Date.now();
  onFailure: ((error: Error) => void) | undefined;
  readonly #client: Client;
  readonly #socket: Duplex;
  readonly #startLsn: Lsn;
  readonly #timer: NodeJS.Timeout;
  readonly #deliver: (message: Message) => void;
  readonly #recoverable: RecoverablePosition;
  #confirmedLsn: Lsn;
  #appliedLsn: Lsn = 0;
  /** The transaction that is arriving. It is delivered with its first change, because many have none. */
  #open: { readonly xid: number; begin?: Begin } | undefined;
  #receivedCommit: Commit | undefined;
  /**
   * The branch's last commit. Set while the source resends transactions that the branch already has, until this one
   * arrives.
   */
  #awaited: Commit | undefined;
  /** True once the stream has reached the branch's position with no sign that the source's history has diverged. */
  #isVerified = false;
  #isStarted = false;
  #failure: Error | undefined;
  readonly #waiters = new Set<() => void>();

  /**
   * Starts streaming from the slot. First terminates any session that still uses the slot, such as one whose connection
   * broke.
   */
  static async open(
    client: Client,
    name: string,
    start: Mark,
    recoverable: RecoverablePosition,
    deliver: (message: Message) => void,
  ): Promise<ChangeStream> {
    const slot = `FROM pg_replication_slots WHERE slot_name = ${literal(name)}`;
    const release = `SELECT pg_terminate_backend(active_pid) ${slot} AND active`;
    while ((await ask(client, release)).length > 0) await sleep(RELEASE_POLL_MS);
    const [row] = await ask<{ lsn: string }>(client, `SELECT confirmed_flush_lsn AS lsn ${slot}`);
    const slotLsn = row === undefined ? start.lsn : parseLsn(row.lsn);
    if (slotLsn > start.lsn) throw new SourceError(new Error(`the replication slot was advanced to ${row!.lsn}`));
    return new ChangeStream(client, name, slotLsn, start, recoverable, deliver);
  }

  private constructor(
    client: Client,
    name: string,
    slotLsn: Lsn,
    start: Mark,
    recoverable: RecoverablePosition,
    deliver: (message: Message) => void,
  ) {
    const { lsn: position, lastCommit } = start;
    this.#deliver = deliver;
    this.#recoverable = recoverable;
    this.#client = client;
    this.#socket = connectionOf(client).stream;
    this.receivedLsn = this.#confirmedLsn = this.#startLsn = position;
    this.#receivedCommit = lastCommit;
    if (lastCommit !== undefined && slotLsn < lastCommit.endLsn) this.#awaited = lastCommit;
    this.#isVerified = slotLsn === position;
    const isSilent = (): boolean => Date.now() - this.heardAtMs > STATUS_INTERVAL_MS / 2;
    this.#timer = setInterval(() => this.#sendStatus(isSilent()), STATUS_INTERVAL_MS).unref();
    const sql = `START_REPLICATION SLOT ${quoteName(name)} LOGICAL ${formatLsn(slotLsn)} ("include-timestamp")`;
    connectionOf(client).once('replicationStart', () => (this.#isStarted = true));
    const query = {
      submit: () => void this.#socket.write(encodeMessage('Q', sql, Buffer.alloc(1))),
      handleCopyData: ({ chunk }: { chunk: Buffer }) => {
        try {
          if (this.#failure === undefined) this.#receive(chunk);
          this.#wake();
        } catch (error) {
          this.fail(error as Error);
        }
      },
      handleError: (error: Error) => this.fail(streamError(error)),
      handleCommandComplete: () => this.fail(new SourceError(new Error('the replication stream has ended'))),
      handleReadyForQuery: () => {},
    };
    client.query(query as Submittable);
  }

  /** Waits until the source is known to continue the branch's history. */
  async verified(): Promise<void> {
    await this.pingUntil(() => this.#isVerified);
  }

  /** Lets the source discard the WAL before `lsn`, once that is recoverable. It shows `appliedLsn` as `replay_lsn`. */
  confirm(lsn: Lsn, appliedLsn: Lsn): void {
    [this.#confirmedLsn, this.#appliedLsn] = [lsn, appliedLsn];
    this.#sendStatus(false);
  }

  pause(): void {
    this.#socket.pause();
  }

  resume(): void {
    this.#socket.resume();
  }

  /** Waits until a message makes `isDone` true. Asks the source for its position meanwhile. */
  async pingUntil(isDone: () => boolean): Promise<void> {
    for (this.throwIfFailed(); !isDone(); await this.wait(PING_INTERVAL_MS, isDone)) this.#sendStatus(true);
  }

  /** Waits until a message makes `isDone` true, or the time is over. */
  async wait(timeoutMs: number, isDone: () => boolean): Promise<void> {
    if (this.#failure === undefined && timeoutMs > 0 && !isDone()) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const timer = setTimeout(resolve, timeoutMs);
      const check = (): void => (this.#failure !== undefined || isDone() ? resolve() : undefined);
      this.#waiters.add(check);
      await promise;
      clearTimeout(timer);
      this.#waiters.delete(check);
    }
    this.throwIfFailed();
  }

  throwIfFailed(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }

  /** Closes the stream. All waits then throw the first error. */
  fail(error: Error): void {
    this.#failure ??= error;
    clearInterval(this.#timer);
    disconnect(this.#client);
    this.onFailure?.(this.#failure);
    this.#wake();
  }

  #receive(chunk: Buffer): void {
    const lsn = readInt64(chunk, 1);
    this.heardAtMs = Date.now();
    if (chunk[0] !== XLOG_DATA) {
      // A keepalive's position advances the slot while only other databases are written.
      if (this.#open === undefined) this.#reach(lsn);
      if (chunk[17] === 1) this.#sendStatus(false, true);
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
        this.#deliver(open.begin);
      }
      this.#deliver(line);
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
    if (lsn >= this.#startLsn) this.#isVerified = true;
    if (lsn <= this.receivedLsn) return;
    this.receivedLsn = lsn;
    this.#deliver({ kind: 'position', lsn, lastCommit: this.#receivedCommit });
  }

  #sendStatus(wantsReply: boolean, isReply = false): void {
    if (!this.#isStarted || this.#failure !== undefined) return;
    const status = Buffer.alloc(34);
    status.write('r');
    const durableLsn = this.#isVerified ? this.#confirmedLsn : 0;
    status.writeBigUInt64BE(BigInt(durableLsn), 1);
    status.writeBigUInt64BE(BigInt(this.#recoverable.flushLsn(durableLsn, isReply)), 9);
    status.writeBigUInt64BE(BigInt(this.#appliedLsn), 17);
    status.writeBigInt64BE(BigInt(Date.now() - POSTGRES_EPOCH_MS) * 1000n, 25);
    status[33] = wantsReply ? 1 : 0;
    this.#socket.write(encodeMessage('d', status));
  }

  #wake(): void {
    for (const check of this.#waiters) check();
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
