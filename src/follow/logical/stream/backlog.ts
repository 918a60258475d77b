/**
 * The messages that the source has sent and the branch has not applied. Any number of cursors can read them. Messages
 * that wait for long, or exceed the memory limit, move to the spool, so that no slow step makes the source keep WAL.
 *
 * Invariants:
 * - The source is told a position only when everything before it is applied or in the spool.
 * - The spool has no gaps: segments are stored in order, after the applied ones have been deleted.
 */
import type { Client } from 'pg';
import { sharedRead } from '../../../base/concurrency/shared-read.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import type { RecoverablePosition } from '../../source/recoverable-position.ts';
import type { Mark } from '../source/history.ts';
import { precedes } from '../source/visibility.ts';
import type { Blob } from '../target/scratch.ts';
import { ChangeStream, type Message } from './change-stream.ts';
import { isTruncation } from './decoding.ts';
import type { SegmentSummary, Spool } from './spool.ts';

export interface Cursor {
  /** Returns the next message without taking it, or undefined if that needs `next`. */
  peek(): Message | undefined;
  /** Waits for the next message, and returns it without taking it. */
  next(): Promise<Message>;
  take(): void;
}

export interface Batch {
  /** A position that covers the transactions. */
  readonly endLsn: Lsn;
  readonly xids: readonly number[];
  /** The positions before and after its large transactions, which get commits of their own in the branch. */
  readonly cutLsns: readonly Lsn[];
  /** If it has few transactions, the positions between all of them. */
  readonly optionalCutLsns: readonly Lsn[];
}

interface Transaction {
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
  changeCount: number;
}

interface Segment {
  readonly summary: SegmentSummary;
  /** Absent if they are only in the spool. */
  messages?: Message[] | undefined;
  blob?: Blob;
  /** The memory that the messages take until they are stored, and when the first one arrived. */
  sizeBytes: number;
  receivedAtMs?: number;
  /** Absent in the last segment, which receives the new messages. */
  next?: Segment;
}

const SEGMENT_BYTES_MAX = 8 * 1024 * 1024;
const UNSTORED_BYTES_MAX = 2 * SEGMENT_BYTES_MAX;
/** An estimate of the memory that a message takes in addition to its bytes. */
const OBJECT_BYTES = 200;
const CACHED_SEGMENTS_MAX = 3;
const SPOOL_AFTER_MS = 2_000;
const PATIENCE_MS = 1_000;
const CHECK_INTERVAL_MS = 500;
const LARGE_CHANGES_MIN = 100;
/** Limits the additional commits of a batch, so that a source with only large transactions causes no lag. */
const LARGE_COUNT_MAX = 8;
const SEPARATE_COUNT_MAX = 32;

export class Backlog {
  appliedLsn: Lsn;
  /** The position up to which everything is applied or in the spool. */
  durable: Mark;
  readonly #spool: Spool;
  readonly #flush = sharedRead(() => this.#store().catch((error: Error) => this.#stream?.fail(error)));
  #stream: ChangeStream | undefined;
  #timer: NodeJS.Timeout | undefined;
  /** The last position that has been received. */
  #wholeLsn: Lsn;
  #head: Segment;
  #tail: Segment;
  readonly #unstored = new Set<Segment>();
  #unstoredBytes = 0;
  #patienceMs = PATIENCE_MS;
  readonly #cached: Segment[] = [];
  readonly #obsolete: Segment[] = [];

  static async recover(spool: Spool, applied: Mark): Promise<Backlog> {
    const stored = await spool.recover(applied.lsn);
    const segments = stored.map(({ blob, ...summary }) => ({ summary, blob, sizeBytes: 0 }));
    return new Backlog(spool, applied, segments);
  }

  private constructor(spool: Spool, applied: Mark, stored: readonly Segment[]) {
    const end = stored.at(-1)?.summary;
    [this.#spool, this.appliedLsn, this.durable] = [spool, applied.lsn, end?.last ?? applied];
    this.#wholeLsn = this.durable.lsn;
    this.#tail = emptySegment((end?.number ?? 0) + 1);
    this.#head = stored.reduceRight((next, segment) => ({ ...segment, next }), this.#tail);
  }

  /** Starts streaming, and resolves once the source is known to continue the history up to `durable`. */
  async connect(
    client: Client,
    slot: string,
    recoverable: RecoverablePosition,
    onFailure: (error: Error) => void,
  ): Promise<void> {
    this.#stream = await ChangeStream.open(client, slot, this.durable, recoverable, (message) => this.#append(message));
    this.#stream.onFailure = onFailure;
    this.#timer = setInterval(() => this.#flushIfDue(), CHECK_INTERVAL_MS).unref();
    await this.#stream.verified();
  }

  close(): void {
    clearInterval(this.#timer);
    this.#stream?.fail(new Error('the replication stream is closed'));
  }

  /** The number of received transactions, including those without changes. */
  get commitCount(): number {
    return this.#stream?.commitCount ?? 0;
  }

  get heardAtMs(): number {
    return this.#stream?.heardAtMs ?? Date.now();
  }

  /** The commit time of the oldest transaction that is not applied. */
  get oldestCommitMs(): number | undefined {
    for (let segment: Segment | undefined = this.#head; segment !== undefined; segment = segment.next) {
      const { messages, summary } = segment;
      if (summary.firstCommitMs === undefined) continue;
      if (messages === undefined) return summary.firstCommitMs;
      for (const each of messages)
        if (each.kind === 'begin' && each.minLsn >= this.appliedLsn) return each.committedAtMs;
    }
    return undefined;
  }

  /**
   * Returns a cursor at the branch's position. If `xid` is given, the cursor may skip transactions with lower IDs. It
   * must not be used after `release`.
   */
  cursor(xid?: number): Cursor {
    let [segment, startLsn] = [this.#head, this.appliedLsn];
    for (let each = segment; xid !== undefined && each.next !== undefined; each = each.next) {
      const { newestXid, last } = each.summary;
      if (newestXid !== undefined && !precedes(newestXid, xid)) break;
      // Start just before the position, so that the cursor delivers it.
      if (last !== undefined && last.lsn > startLsn) [segment, startLsn] = [each, last.lsn - 1];
    }
    let [messages, at, hasStarted] = [undefined as readonly Message[] | undefined, 0, false];
    const next = async (): Promise<Message> => {
      for (;;) {
        const message = (messages ??= await this.#load(segment))[at];
        if (message !== undefined && (hasStarted ||= isAfter(message, startLsn))) return message;
        if (message !== undefined) at++;
        else if (segment.next !== undefined) [segment, messages, at] = [segment.next, undefined, 0];
        else await this.#stream!.pingUntil(() => at < messages!.length || segment.next !== undefined);
      }
    };
    return { peek: () => messages?.[at], next, take: () => void at++ };
  }

  /** Returns the transactions that have begun to arrive, up to a size limit. */
  async nextBatch(): Promise<Batch> {
    const [cursor, { receivedLsn }, xids] = [this.cursor(), this.#stream!, [] as number[]];
    let [endLsn, sizeBytes] = [this.appliedLsn, 0];
    const [large, startLsns]: [Transaction[], Lsn[]] = [[], []];
    let open: Transaction | undefined;
    // Read enough of the last transaction to know whether it is large.
    const isInDoubt = (): boolean => open !== undefined && open.changeCount < LARGE_CHANGES_MIN;
    for (; (endLsn < receivedLsn && sizeBytes < UNSTORED_BYTES_MAX) || isInDoubt(); cursor.take()) {
      const message = cursor.peek() ?? (await cursor.next());
      sizeBytes += sizeOf(message);
      if (message.kind === 'change') {
        open!.changeCount += isTruncation(message.bytes) ? Infinity : 1;
      } else if (message.kind === 'begin') {
        open = { startLsn: endLsn, endLsn: (endLsn = message.minLsn + 1), changeCount: 0 };
        xids.push(message.xid);
        startLsns.push(open.startLsn);
      } else {
        endLsn = message.lsn;
        if (open !== undefined && !isInDoubt()) large.push({ ...open, endLsn });
        open = undefined;
      }
    }
    if (open !== undefined) large.push({ ...open, changeCount: Infinity });
    const largest = large.sort((a, b) => b.changeCount - a.changeCount).slice(0, LARGE_COUNT_MAX);
    const cuts = largest.flatMap((each) => [each.startLsn, each.endLsn]).sort((a, b) => a - b);
    const cutLsns = [...new Set(cuts)].filter((lsn) => lsn > this.appliedLsn && lsn < endLsn);
    return { endLsn, xids, cutLsns, optionalCutLsns: xids.length > SEPARATE_COUNT_MAX ? [] : startLsns.slice(1) };
  }

  /** Waits at least `minMs` unless much has arrived, and then until a transaction arrives or `maxMs` have passed. */
  async gather(minMs: number, maxMs: number): Promise<void> {
    await this.#stream!.wait(minMs, () => this.#unstoredBytes >= SEGMENT_BYTES_MAX || this.#head.blob !== undefined);
    await this.#stream!.wait(maxMs - minMs, () => this.oldestCommitMs !== undefined);
  }

  /**
   * Waits for the commits before the barrier of an open snapshot. Returns false if that takes long, as while a large
   * transaction arrives. The limit doubles after each failure, so that a slow stream cannot prevent all progress.
   */
  async reachesSoon(barrier: Lsn): Promise<boolean> {
    const deadlineMs = performance.now() + this.#patienceMs;
    await this.#stream!.pingUntil(() => this.#wholeLsn >= barrier || performance.now() >= deadlineMs);
    this.#patienceMs = this.#wholeLsn >= barrier ? PATIENCE_MS : 2 * this.#patienceMs;
    return this.#wholeLsn >= barrier;
  }

  /**
   * Makes the source's history up to `lsn` durable in the branch. Call this before committing anything that was read
   * from a snapshot, so that a later run notices if the source has lost commits that the snapshot saw.
   */
  async secure(lsn: Lsn): Promise<void> {
    while (this.durable.lsn < lsn) {
      await this.#stream!.pingUntil(() => this.#wholeLsn >= lsn);
      await this.#flush();
    }
  }

  /** Discards the messages before the position, which the branch has committed. */
  release(applied: Mark): void {
    this.appliedLsn = applied.lsn;
    this.#seal();
    let head = this.#head;
    for (let each = head; each.next !== undefined; each = each.next) {
      const { firstLsn, last, count, wholeCount } = each.summary;
      if (firstLsn === undefined) continue;
      if (firstLsn > applied.lsn) break;
      head = last!.lsn <= applied.lsn && count === wholeCount ? each.next : each;
    }
    while (this.#head !== head) this.#dropHead();
    this.#confirm(applied);
  }

  #dropHead(): void {
    const segment = this.#head;
    this.#head = segment.next!;
    // A segment that is still cached must not keep all later ones in memory.
    delete segment.next;
    if (this.#unstored.delete(segment)) this.#unstoredBytes -= segment.sizeBytes;
    else this.#obsolete.push(segment);
  }

  #append(message: Message): void {
    const [segment, sizeBytes] = [this.#tail, sizeOf(message)];
    const { summary } = segment;
    summary.count = segment.messages!.push(message);
    if (summary.count === 1) this.#unstored.add(Object.assign(segment, { receivedAtMs: performance.now() }));
    if (message.kind === 'position') {
      [summary.last, summary.wholeCount, this.#wholeLsn] = [message, summary.count, message.lsn];
      summary.firstLsn ??= message.lsn;
    } else if (message.kind === 'begin') {
      summary.firstCommitMs ??= message.committedAtMs;
      if (summary.newestXid === undefined || precedes(summary.newestXid, message.xid)) summary.newestXid = message.xid;
    }
    if ((segment.sizeBytes += sizeBytes) >= SEGMENT_BYTES_MAX) this.#seal();
    if ((this.#unstoredBytes += sizeBytes) < UNSTORED_BYTES_MAX) return;
    this.#stream!.pause();
    void this.#flush();
  }

  #seal(): void {
    const { count, number } = this.#tail.summary;
    if (count > 0) this.#tail = this.#tail.next = emptySegment(number + 1);
  }

  #flushIfDue(): void {
    const [oldest] = this.#unstored;
    if (oldest !== undefined && performance.now() - oldest.receivedAtMs! >= SPOOL_AFTER_MS) void this.#flush();
    else void this.#deleteObsolete().catch((error: Error) => this.#stream!.fail(error));
  }

  async #store(): Promise<void> {
    // After a failed write, a later segment would leave a gap.
    this.#stream!.throwIfFailed();
    this.#seal();
    for (const segment of Array.from(this.#unstored)) {
      while (this.#obsolete.length > 0) await this.#deleteObsolete();
      if (!this.#unstored.delete(segment)) continue;
      segment.blob = await this.#spool.write(segment.summary, segment.messages!);
      this.#unstoredBytes -= segment.sizeBytes;
      this.#cache(segment);
      this.#confirm(segment.summary.last ?? this.durable);
    }
  }

  /** Leaves out a segment that is still being written. */
  #deleteObsolete(): Promise<void> {
    const stored = this.#obsolete.splice(0, this.#obsolete.findLastIndex(({ blob }) => blob !== undefined) + 1);
    return this.#spool.delete(stored.map(({ summary }) => summary));
  }

  #confirm(mark: Mark): void {
    if (mark.lsn > this.durable.lsn) this.durable = mark;
    this.#stream!.confirm(this.durable.lsn, this.appliedLsn);
    if (this.#unstoredBytes < UNSTORED_BYTES_MAX) this.#stream!.resume();
  }

  async #load(segment: Segment): Promise<readonly Message[]> {
    if (segment.messages !== undefined) return segment.messages;
    const messages = (segment.messages = await this.#spool.read(segment.summary, segment.blob!));
    this.#cache(segment);
    return messages;
  }

  #cache(segment: Segment): void {
    if (this.#cached.push(segment) > CACHED_SEGMENTS_MAX) this.#cached.shift()!.messages = undefined;
  }
}

function emptySegment(number: number): Segment {
  return { summary: { number, count: 0, wholeCount: 0 }, messages: [], sizeBytes: 0 };
}

function sizeOf(message: Message): number {
  return OBJECT_BYTES + (message.kind === 'change' ? message.bytes.length : 0);
}

function isAfter(message: Message, lsn: Lsn): boolean {
  return message.kind === 'begin' ? message.minLsn >= lsn : message.kind === 'position' && message.lsn > lsn;
}
