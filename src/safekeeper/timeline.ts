/**
 * One timeline on a safekeeper: the acceptor (consensus/acceptor.ts) together with its files and connections.
 *
 * An idle timeline holds only the contents of its control file, with no open file or timer. The first proposer opens
 * the timeline, which finds the end of its WAL. When the last proposer disconnects, the commit LSN is saved and the
 * files are closed.
 *
 * After an I/O error, the timeline acknowledges and serves nothing until the disk recovers (#ioFailed) or turns out to
 * be empty (main.ts). If acknowledged WAL is found corrupt at startup, the timeline does not vote until it has been
 * repaired from other safekeepers (flush-mark.ts).
 */
import { open, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import type { Logger } from '../base/log.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import type { PageserverFeedback, SafekeeperTimelineStatus, TimelineIdentity } from '../api/safekeeper.ts';
import type { LoadReply, LoadRequest } from '../api/safekeeper-protocol.ts';
import { Acceptor, type AcceptorAction, type AcceptorState, type BoundaryTracker } from '../consensus/acceptor.ts';
import type { AcceptorMessage, ProposerMessage, TermHistory } from '../consensus/messages.ts';
import type { AcceptorGreeting } from '../consensus/proposer.ts';
import { compareLogs, hasReached, historyUpTo, lastLogTerm, type LogPosition } from '../consensus/term-history.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { toPgVersion } from '../postgres/version.ts';
import { WalBoundaryTracker } from '../postgres/wal/boundary-tracker.ts';
import { readPgWal } from '../postgres/wal/pg-wal.ts';
import { SegmentSums } from '../postgres/wal/segment-sums.ts';
import { CONTROL_FILE_NAME, writeControlFile } from './control-file.ts';
import { FLUSH_MARK_NAME, FlushMark } from './flush-mark.ts';
import type { RetainedWal } from './retained-wal.ts';
import type { OffloadedWal } from './offloaded-wal.ts';
import { EXTENT_FILE_NAME } from './wal-extent.ts';
import { WalStore } from './wal-store.ts';
import { WithheldVotes } from './withheld-votes.ts';

/** The timeline's interface to a proposer's connection. */
export interface ProposerLink {
  send(message: AcceptorMessage): void;
  tell(feedback: PageserverFeedback): void;
  fail(error: StrataError): void;
}

/** The limit on WAL that is waiting to be written. Beyond it, connections are paused. */
const MAX_UNWRITTEN_BYTES = 8 * 1024 * 1024;
/** The limit on messages that are queued behind disk I/O. Beyond it, connections are paused. */
const MAX_WAITING = 64;
const REVIVE_MIN_MS = 1_000;
const REVIVE_MAX_MS = 4_000;
/** After a disk failure, a timeline is served again only once this many bytes can be written to the disk. */
const ROOM_BYTES = 4 * 1024 * 1024;

export class Timeline {
  readonly identity: TimelineIdentity;
  readonly directory: string;
  readonly kept: RetainedWal;
  /** The source of WAL that is no longer on this disk. Undefined if there is no object store. */
  readonly offloadedWal: OffloadedWal | undefined;
  /** The checksums of the segments that `load` has verified. */
  readonly sums = new SegmentSums();
  readonly #nodeId: number;
  readonly #store: WalStore;
  readonly #mark: FlushMark;
  readonly #votes: WithheldVotes;
  readonly #log: Logger;
  readonly #onProgress: (timeline: Timeline) => void;
  readonly #onLost: () => void;
  readonly #links = new Set<ProposerLink>();
  readonly #progressListeners = new Set<() => void>();
  /** Callbacks to run when the next I/O completes. */
  readonly #ioWaiters: (() => void)[] = [];
  readonly #writableWaiters: (() => void)[] = [];
  #state: AcceptorState;
  #savedCommitLsn: Lsn;
  #acceptor: Acceptor<ProposerLink> | undefined;
  /** The connection of the proposer that most recently announced its election as leader. */
  #leader: ProposerLink | undefined;
  #opening: Promise<void> | undefined;
  #failure: StrataError | undefined;
  #isDamaged = false;
  #isDeleted = false;
  /**
   * True once the timeline is closed, deleted or replaced. It must then not touch its directory, which may belong to
   * its replacement.
   */
  #isOver = false;
  /** A message that says which acknowledged WAL was missing when the timeline was opened. Undefined if none was. */
  #loss: string | undefined;
  #reviveTimer: NodeJS.Timeout | undefined;
  #reviving: Promise<void> | undefined;
  /** The target LSN of a WAL truncation that is in progress or has failed. */
  #cutLsn: Lsn | undefined;
  #markedLsn: Lsn = 0;

  constructor(options: {
    /** The safekeeper's node ID. */
    readonly nodeId: number;
    readonly directory: string;
    readonly identity: TimelineIdentity;
    readonly state: AcceptorState;
    readonly kept: RetainedWal;
    readonly offloadedWal: OffloadedWal | undefined;
    /** True if this copy of the timeline's WAL was just created, so that no scan for its end is needed. */
    readonly isNew: boolean;
    /**
     * The `performance.now` time at which the safekeeper started, and so lost its record of the leases that it had
     * granted to primaries. Undefined if the safekeeper is not in a cluster, because only clusters use leases.
     */
    readonly forgotLeasesAtMs?: number | undefined;
    readonly log: Logger;
    readonly onProgress: (timeline: Timeline) => void;
    /** Called if the timeline's files have disappeared from the disk. */
    readonly onLost: () => void;
  }) {
    this.#nodeId = options.nodeId;
    this.directory = options.directory;
    this.identity = options.identity;
    this.kept = options.kept;
    this.offloadedWal = options.offloadedWal;
    this.#state = options.state;
    this.#savedCommitLsn = options.state.commitLsn;
    this.#onProgress = options.onProgress;
    this.#onLost = options.onLost;
    this.#votes = new WithheldVotes(options.forgotLeasesAtMs ?? -Infinity);
    this.#log = options.log.child({ timelineId: options.identity.timelineId });
    this.#mark = new FlushMark(options.directory, (error) =>
      this.#log.warn({ err: error }, 'could not write the flush mark'),
    );
    this.#store = new WalStore(options.directory, options.identity, options.kept.logStartLsn);
    if (options.isNew) this.#opening = Promise.resolve(this.#opened(options.state.commitLsn));
  }

  get term(): number {
    return this.#acceptor?.term ?? this.#state.term;
  }

  get commitLsn(): Lsn {
    return this.#acceptor?.commitLsn ?? this.#state.commitLsn;
  }

  /** The end of the durable WAL. Until the timeline is opened, this is only a lower bound. */
  get flushLsn(): Lsn {
    return this.#acceptor?.flushLsn ?? this.#state.commitLsn;
  }

  /** The commit LSN in the control file, where startup begins to scan for the end of the WAL. */
  get savedCommitLsn(): Lsn {
    return Math.min(this.#savedCommitLsn, this.commitLsn);
  }

  get history(): TermHistory {
    return this.#acceptor?.history ?? this.#state.history;
  }

  /** The error that prevents the timeline from being served, if any. */
  get failure(): StrataError | undefined {
    return this.#failure;
  }

  get isFailed(): boolean {
    return this.#failure !== undefined;
  }

  get isDeleted(): boolean {
    return this.#isDeleted;
  }

  /**
   * A message that describes the corruption of this timeline's files. Undefined if there is none, or once it has been
   * repaired from other safekeepers.
   */
  get damage(): string | undefined {
    if (this.#isDamaged) return this.#failure?.message;
    return this.#acceptor?.isVoter === true ? undefined : this.#loss;
  }

  /** True if the timeline cannot be opened because its files are corrupt. */
  get isDamaged(): boolean {
    return this.#isDamaged;
  }

  /** The term of the leader with which this safekeeper's WAL is known to be consistent (`Acceptor.leaderTerm`). */
  get leaderTerm(): number | undefined {
    return this.#acceptor?.leaderTerm;
  }

  /** The greeting reply for a proposer. The timeline must be open. */
  get greeting(): AcceptorGreeting {
    const { term, generation, configuration, isBlank } = this.#acceptor!;
    return { term, generation, configuration, isBlank };
  }

  /** True if the proposer that currently leads this safekeeper's copy of the timeline is connected. */
  get hasLeader(): boolean {
    return this.#leader !== undefined && this.#links.has(this.#leader) && this.leaderTerm !== undefined;
  }

  get status(): SafekeeperTimelineStatus {
    const isVoter = this.#acceptor?.isVoter ?? false;
    const { votesFrom } = this.#state;
    return {
      ...this.identity,
      term: this.term,
      generation: this.#acceptor?.generation ?? this.#state.generation,
      configuration: this.#acceptor?.configuration ?? this.#state.configuration,
      lastLogTerm: lastLogTerm(this.#acceptor?.history ?? this.#state.history, this.flushLsn),
      history: historyUpTo(this.history, this.flushLsn),
      flushLsn: this.flushLsn,
      commitLsn: this.commitLsn,
      localStartLsn: this.kept.localStartLsn,
      offloadedLsn: this.kept.offloadedLsn,
      isVoter,
      ...(isVoter || votesFrom === undefined ? {} : { votesFrom }),
      hasLeader: this.hasLeader,
      proposerCount: this.#links.size,
    };
  }

  /** Opens the timeline. The first call scans for the end of the WAL. Rejects while the timeline is failed. */
  async open(): Promise<void> {
    if (this.#isOver) this.throwIfFailed();
    this.#opening ??= this.#recover();
    await this.#opening;
    this.throwIfFailed();
  }

  throwIfFailed(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }

  /** Registers a proposer's connection. The timeline must be open. */
  attach(link: ProposerLink): void {
    this.#links.add(link);
  }

  detach(link: ProposerLink): void {
    if (!this.#links.delete(link)) return;
    this.#acceptor?.forget(link);
    if (this.#links.size === 0 && this.#failure === undefined)
      this.#rest().catch((error: unknown) => this.#ioFailed(error));
  }

  /** Handles a message from a connected proposer. Returns false if the caller should pause until `onWritable` fires. */
  receive(link: ProposerLink, message: ProposerMessage): boolean {
    this.throwIfFailed();
    const acceptor = this.#acceptor!;
    if (message.kind === 'elected') this.#leader = link;
    this.#perform(acceptor.receive(link, message));
    return hasRoom(acceptor);
  }

  /**
   * Reads records from a compute's `pg_wal`, and handles them as appends from the proposer. The timeline stores its own
   * copy of the verified bytes, so later changes to the compute's files have no effect. Resolves when the records are
   * durable and acknowledged.
   */
  async load(link: ProposerLink, request: LoadRequest): Promise<LoadReply> {
    const { term, commitLsn } = request;
    const read = await readPgWal(request, toPgVersion(this.identity.pgVersion)).catch(toStrataError);
    if (read instanceof StrataError) return { error: { code: read.code, message: read.message } };
    // The leader may have reconnected meanwhile, and then relies on the end of the WAL that it was told.
    if (this.#leader !== link || !this.#links.has(link))
      throw new StrataError('unavailable', 'this connection does not lead the timeline');
    let beginLsn = request.fromLsn;
    for (const bytes of read.chunks) {
      this.receive(link, { kind: 'append', term, beginLsn, commitLsn, bytes });
      this.sums.add(beginLsn, bytes);
      beginLsn += bytes.length;
    }
    await this.#whenIdle();
    this.throwIfFailed();
    // After a failure, a write may still be using the memory, so it is reused only here.
    read[Symbol.dispose]();
    return read.progress;
  }

  /**
   * Grants a primary's lease (consensus/lease.ts) to the leader of `term`. Returns false if the lease is refused. The
   * timeline must be open.
   */
  grantLease(term: number): boolean {
    this.throwIfFailed();
    return this.#votes.grant(this.#acceptor!, term);
  }

  releaseLease(term: number): void {
    this.#votes.release(term);
  }

  /** Records the pageserver's progress, and forwards it to the connected proposers. */
  receiveFeedback(feedback: PageserverFeedback): void {
    this.kept.feedback = feedback;
    for (const link of this.#links) link.tell(feedback);
  }

  onWritable(callback: () => void): void {
    this.#writableWaiters.push(callback);
  }

  /** Calls back each time that flushLsn, commitLsn or the term changes, until the returned function is called. */
  listen(callback: () => void): () => void {
    this.#progressListeners.add(callback);
    return () => this.#progressListeners.delete(callback);
  }

  /**
   * Durably saves the commit LSN, which shortens the WAL scan at the next startup.
   *
   * Also removes the terms of already offloaded WAL from the term history. Every wake adds a term, so the history would
   * otherwise grow without limit. The offloaded objects still record the removed terms (offloaded-segment.ts).
   */
  async save(): Promise<void> {
    const acceptor = this.#acceptor;
    if (this.#failure !== undefined || acceptor === undefined) return;
    acceptor.prune(Math.min(this.kept.offloadedLsn, acceptor.commitLsn));
    const { commitLsn } = acceptor;
    this.#perform(acceptor.save());
    await this.#when(() => acceptor.isIdle || this.#savedCommitLsn >= commitLsn);
  }

  /** Durably replaces the timeline with a tombstone. Safe to repeat after a crash. */
  async delete(): Promise<void> {
    const { tenantId, timelineId } = this.identity;
    this.#isDeleted = true;
    await this.#end(new StrataError('not-found', `timeline ${timelineId} was deleted`));
    await writeControlFile(this.directory, { kind: 'deleted', tenantId, timelineId });
    await this.#store.remove();
    for (const name of [FLUSH_MARK_NAME, EXTENT_FILE_NAME]) await rm(join(this.directory, name), { force: true });
  }

  /** Shuts the timeline down so that a rebuilt copy can replace it, and leaves its files in place. */
  async retire(): Promise<void> {
    await this.#end(new StrataError('unavailable', `timeline ${this.identity.timelineId} is being rebuilt`));
  }

  /** Saves the state and closes the files. All clients must have disconnected. */
  async close(): Promise<void> {
    await this.#opening?.catch(() => {});
    await this.save();
    await this.#whenIdle();
    this.#isOver = true;
    await this.#release();
  }

  /**
   * Shuts the timeline down, and fails all its pending and future operations with `reason`. That error replaces any
   * earlier one. Once this resolves, the timeline no longer touches its directory.
   */
  async #end(reason: StrataError): Promise<void> {
    await this.#opening?.catch(() => {});
    await this.#whenIdle();
    this.#isOver = true;
    this.#failure = undefined;
    this.#fail(reason);
    await this.#release();
    await this.kept.close();
  }

  async #release(): Promise<void> {
    clearTimeout(this.#reviveTimer);
    await this.#reviving;
    await this.#releaseMark();
    await this.#store.release();
  }

  async #releaseMark(): Promise<void> {
    // Ignore a failed write of the flush mark, which records the end of the durable WAL. The mark then stays too low,
    // which is safe.
    await this.#mark.release().catch(() => {});
  }

  async #recover(): Promise<void> {
    try {
      const mark = await this.#mark.read();
      const { commitLsn, history } = this.#state;
      const isLoss = (endLsn: Lsn): boolean => mark !== undefined && !hasReached(history, endLsn, mark);
      const flushLsn = await this.#store.recover(commitLsn, isLoss);
      if (mark !== undefined && isLoss(flushLsn)) this.#noteLoss(flushLsn, mark);
      // Write the control file again, to make sure that it is durable. The previous process may have been killed after
      // renaming the file but before the fsync, and later steps rely on its contents.
      await this.#writeControl();
      // Close the WAL segment file. A timeline that is opened only for a status request is never written, and would
      // otherwise keep the file open.
      await this.#store.release();
      this.#opened(flushLsn);
    } catch (error) {
      this.#isDamaged = (error as NodeJS.ErrnoException).code === undefined;
      this.#ioFailed(error);
    }
  }

  /**
   * Called if the WAL on disk ends before the position that this safekeeper has acknowledged. Stops the acceptor from
   * voting until the WAL has been refilled to that position.
   */
  #noteLoss(flushLsn: Lsn, mark: LogPosition): void {
    const state = this.#state;
    const [ends, was] = [formatLsn(flushLsn), formatLsn(mark.flushLsn)];
    this.#loss = `it ends at ${ends}, but was acknowledged up to ${was}`;
    this.#log.error(
      { ends, acknowledged: was },
      'the WAL on this disk is corrupt: it ends before the acknowledged position. ' +
        'This safekeeper does not vote until other safekeepers have repaired it',
    );
    const { votesFrom } = state;
    if (votesFrom === undefined || compareLogs(mark, votesFrom) > 0) this.#state = { ...state, votesFrom: mark };
  }

  async #writeControl(): Promise<void> {
    const acceptor = this.#state;
    await writeControlFile(this.directory, { kind: 'timeline', identity: this.identity, acceptor });
    this.#savedCommitLsn = acceptor.commitLsn;
  }

  #opened(flushLsn: Lsn): void {
    const state = this.#state;
    this.#acceptor = new Acceptor({
      nodeId: this.#nodeId,
      state,
      flushLsn,
      trackBoundaries: (startLsn) => new Boundaries(startLsn),
    });
    const term = lastLogTerm(state.history, flushLsn);
    this.#log.debug({ term, commitLsn: formatLsn(state.commitLsn), flushLsn: formatLsn(flushLsn) }, 'opened');
  }

  async #rest(): Promise<void> {
    await this.save();
    await this.#whenIdle();
    if (this.#links.size > 0 || this.#acceptor?.isIdle !== true) return;
    this.#acceptor.rest();
    // Release the WAL file right now, while no write is in flight. A leader that reconnects meanwhile reopens it.
    await Promise.all([this.#store.release(), this.#releaseMark()]);
  }

  #perform(actions: readonly AcceptorAction<ProposerLink>[]): void {
    for (const action of actions) {
      switch (action.kind) {
        case 'write':
          this.#write(action.beginLsn, action.chunks);
          break;
        case 'send': {
          const { to, message } = action;
          if (message.kind === 'vote-reply') this.#votes.reply(this.#acceptor!, message.term, () => to.send(message));
          else to.send(message);
          break;
        }
        case 'progress':
          this.#progressed();
          break;
        case 'truncate':
          this.#log.info({ lsn: formatLsn(action.lsn) }, 'truncating WAL that the new leader does not have');
          this.#cutLsn = action.lsn;
          this.#io(this.#cut(action.lsn).then(() => (this.#cutLsn = undefined)));
          break;
        case 'persist':
          this.#state = action.state;
          this.#io(this.#writeControl());
          break;
        case 'term-raised':
          for (const link of this.#links) {
            if (link !== action.by) link.send({ kind: 'term-notice', term: action.term });
          }
          this.#progressed(); // Wake the WAL readers that stream for the deposed leader's term, so that they stop.
          break;
      }
    }
  }

  #write(lsn: Lsn, chunks: readonly Buffer[]): void {
    let writing: Promise<void> | undefined;
    try {
      writing = this.#store.write(lsn, chunks);
    } catch (error) {
      this.#ioFailed(error);
      return;
    }
    if (writing === undefined) this.#ioDone();
    else this.#io(writing);
  }

  #io(operation: Promise<unknown>): void {
    operation.then(
      () => this.#ioDone(),
      (error: unknown) => this.#ioFailed(error),
    );
  }

  #ioDone(): void {
    if (this.#failure !== undefined) return;
    const acceptor = this.#acceptor!;
    this.#perform(acceptor.completed());
    if (hasRoom(acceptor)) this.#wake(this.#writableWaiters);
    if (this.#ioWaiters.length > 0) this.#wake(this.#ioWaiters);
  }

  async #cut(lsn: Lsn): Promise<void> {
    const { history } = this.#acceptor!;
    await this.#mark.lower({ lastLogTerm: lastLogTerm(history, lsn), flushLsn: lsn });
    await this.#store.truncate(lsn);
  }

  #progressed(): void {
    const acceptor = this.#acceptor;
    if (acceptor !== undefined && acceptor.flushLsn !== this.#markedLsn) {
      this.#markedLsn = acceptor.flushLsn;
      this.#mark.note({ lastLogTerm: acceptor.lastLogTerm, flushLsn: acceptor.flushLsn });
    }
    this.#onProgress(this);
    for (const callback of this.#progressListeners) callback();
  }

  /**
   * Takes the timeline out of service after an I/O error, until the disk recovers. The timeline then resumes as after a
   * restart.
   *
   * Acknowledged WAL is intact, because it was written synchronously. Anything after it is unreliable after a failed
   * write or fsync, and is truncated. If the error interrupted a truncation, that truncation is completed.
   */
  #ioFailed(error: unknown): void {
    const { code } = (error ?? {}) as NodeJS.ErrnoException;
    const reason = error instanceof Error ? error.message : String(error);
    const { timelineId } = this.identity;
    if (code === undefined) {
      // An error without an errno means corrupt data rather than a failing disk.
      this.#log.error(
        { err: error },
        'the timeline is unavailable until other safekeepers have repaired it or this safekeeper restarts',
      );
      this.#fail(new StrataError('internal', `timeline ${timelineId} is unavailable: ${reason}`, { cause: error }));
      return;
    }
    const isFull = code === 'ENOSPC' || code === 'EDQUOT';
    const what = isFull ? 'the disk is full' : 'the disk failed';
    this.#log.error({ err: error }, `${what}: the timeline is not served until the disk recovers`);
    this.#fail(new StrataError('unavailable', `timeline ${timelineId}: ${what}: ${reason}`, { cause: error }));
    this.#scheduleRevival(REVIVE_MIN_MS);
  }

  #scheduleRevival(delayMs: number): void {
    clearTimeout(this.#reviveTimer);
    if (this.#isOver) return;
    this.#reviveTimer = setTimeout(() => {
      this.#reviving = this.#revive().catch(async (error: unknown) => {
        if (await this.#isLost()) {
          this.#onLost();
          return;
        }
        this.#log.debug({ err: error }, 'the disk has not recovered yet');
        this.#scheduleRevival(Math.min(2 * delayMs, REVIVE_MAX_MS));
      });
    }, delayMs);
    this.#reviveTimer.unref();
  }

  async #revive(): Promise<void> {
    await assertRoom(this.directory);
    if (this.#isOver) return;
    const acceptor = this.#acceptor;
    if (acceptor === undefined) {
      this.#opening = undefined; // Opening the timeline failed, so let the next `open` retry.
    } else {
      // A failed truncation may have removed only part of the WAL's tail, so complete it.
      const endLsn = this.#cutLsn ?? acceptor.flushLsn;
      if (this.#cutLsn === undefined) await this.#store.truncate(endLsn);
      else await this.#cut(endLsn);
      await this.#writeControl();
      if (this.#isOver) return;
      this.#cutLsn = undefined;
      this.#opened(endLsn);
    }
    this.#failure = undefined;
    this.#log.info({ flushLsn: formatLsn(this.flushLsn) }, 'the disk has recovered');
    this.#progressed();
  }

  async #isLost(): Promise<boolean> {
    const found = await stat(join(this.directory, CONTROL_FILE_NAME)).catch((error: NodeJS.ErrnoException) => error);
    return found instanceof Error && found.code === 'ENOENT' && !this.#isOver;
  }

  #fail(failure: StrataError): void {
    this.#failure ??= failure;
    for (const link of this.#links) link.fail(failure);
    for (const callback of this.#progressListeners) callback();
    this.#wake(this.#writableWaiters);
    this.#wake(this.#ioWaiters);
  }

  #whenIdle(): Promise<void> {
    return this.#when(() => this.#acceptor?.isIdle ?? true);
  }

  /** Resolves when `isSo` returns true or the timeline has failed. */
  async #when(isSo: () => boolean): Promise<void> {
    while (this.#failure === undefined && !isSo()) {
      await new Promise<void>((resolve) => this.#ioWaiters.push(resolve));
    }
  }

  #wake(waiters: (() => void)[]): void {
    for (const wake of waiters.splice(0)) wake();
  }
}

/** Returns true if the acceptor's buffers have room for more input from proposers. */
function hasRoom(acceptor: Acceptor<ProposerLink>): boolean {
  return acceptor.unwrittenBytes < MAX_UNWRITTEN_BYTES && acceptor.waitingCount < MAX_WAITING;
}

/** Writes and fsyncs a probe file of `ROOM_BYTES`. Throws the disk's error if that fails. */
async function assertRoom(directory: string): Promise<void> {
  const path = join(directory, 'room.partial');
  try {
    const file = await open(path, 'w', 0o600);
    try {
      await file.write(Buffer.alloc(ROOM_BYTES, 1));
      await file.sync();
    } finally {
      await file.close();
    }
  } finally {
    await rm(path, { force: true });
  }
}

class Boundaries implements BoundaryTracker {
  readonly #tracker: WalBoundaryTracker;

  constructor(startLsn: Lsn) {
    this.#tracker = new WalBoundaryTracker(startLsn);
  }

  get boundaryLsn(): Lsn {
    return this.#tracker.endLsn;
  }

  push(_lsn: Lsn, bytes: Buffer): void {
    this.#tracker.push(bytes);
  }
}
