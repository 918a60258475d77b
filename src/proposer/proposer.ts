/**
 * The proposer replicates a timeline's WAL to a quorum of safekeepers. There is one per running primary. The protocol
 * rules are in consensus/proposer.ts; this file adds networking and buffering.
 *
 * Uncommitted WAL stays in memory, up to a limit. Beyond the limit, `append` tells the caller to wait, and the caller
 * stops reading from Postgres. A bounded tail of committed WAL is also retained, for safekeepers that lag slightly. A
 * safekeeper that lags further, or returns after an outage, is caught up from another safekeeper's disk while commits
 * continue.
 *
 * WAL that is in a compute's files need not pass through this process (`appendFromPgWal`). A single safekeeper on this
 * host reads it itself, and its acknowledgements then move the end of the log. Several safekeepers never do that,
 * because a compute could show them different bytes.
 */
import assert from 'node:assert/strict';
import { EventEmitter } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Logger } from '../base/log.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import { timeLimitSignal, unlessAborted } from '../base/time-limit.ts';
import type { Token } from '../base/trust/credentials.ts';
import { type SafekeeperAddress, type TimelineIdentity, toError } from '../api/safekeeper.ts';
import { fixedSafekeepers, type SafekeeperDirectory } from '../api/safekeeper-set.ts';
import type { TermHistory } from '../consensus/messages.ts';
import { ProposerState, type ProposerAction } from '../consensus/proposer.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { toPgVersion } from '../postgres/version.ts';
import { WalBoundaryTracker } from '../postgres/wal/boundary-tracker.ts';
import { type PgWalProgress, type PgWalRange, readPgWal } from '../postgres/wal/pg-wal.ts';
import { EagerPeers } from './eager-peers.ts';
import type { BackpressureLimits } from '../api/settings/backpressure-limits.ts';
import { allowedRate, lagOf } from './backpressure.ts';
import { type LeaseHolder, ProposerLease } from './proposer-lease.ts';
import { ProposerPeer } from './proposer-peer.ts';
import { WalBuffer } from './wal-buffer.ts';

export interface ProposerOptions {
  /**
   * The safekeepers to which the proposer sends WAL. Pass a `SafekeeperDirectory` to follow membership changes, or a
   * list of addresses for a fixed set.
   */
  readonly safekeepers: SafekeeperDirectory | readonly SafekeeperAddress[];
  /** A token with scope `control`, or with scope `timeline-write` for this timeline. */
  readonly token: Token;
  /**
   * The timeline to lead. `ingestedLsn`, if given, is the LSN up to which the pageserver has ingested it. The election
   * never chooses an end of the WAL before that LSN.
   */
  readonly timeline: TimelineIdentity & { readonly ingestedLsn?: Lsn };
  /** Cancels the election. Has no effect once the proposer is elected. */
  readonly signal?: AbortSignal;
  readonly log?: Logger;
  /** The limit on buffered WAL that a quorum has not written yet. Beyond it, `append` tells the caller to wait. */
  readonly maxPendingBytes?: number;
  /** How much committed WAL to retain in memory for lagging safekeepers. */
  readonly retainedBytes?: number;
  /**
   * Whether the proposer is allowed to create an empty log of the timeline on safekeepers that have none. Set this only
   * if the caller knows independently that nothing was ever committed to the timeline. If false, a missing log counts
   * as lost, and is recreated only when doing so cannot lose a commit.
   */
  readonly mayCreate: boolean;
  /** The storage lag limits for throttling WAL. The defaults are in api/settings/backpressure-limits.ts. */
  readonly backpressure?: BackpressureLimits;
  /**
   * If true, this proposer does not depose a running leader. Its election proceeds only if a quorum of safekeepers has
   * no leader connected. If there is no such quorum, the election fails with `conflict`, and raises no safekeeper's
   * term.
   */
  readonly yieldsToLeader?: boolean;
  /** How long a safekeeper may take to respond before the proposer reconnects. */
  readonly stallMs?: number;
  /**
   * If present, the proposer obtains a lease that permits its primary to serve clients, and this object enforces that
   * lease. The lease is revoked when the proposer is closed or fenced.
   */
  readonly lease?: LeaseHolder | undefined;
}

export interface ProposerEvents {
  /** Emitted when the commit LSN advances: all WAL before `lsn` is durable on a quorum of safekeepers. */
  commit: [lsn: Lsn];
  /**
   * Emitted when a safekeeper acknowledges WAL. A quorum of safekeepers has written all WAL before `lsn`. Unlike the
   * commit LSN, `lsn` may lie inside a record. Of WAL from `appendFromPgWal`, they have only the complete records.
   */
  taken: [lsn: Lsn];
  /**
   * Another proposer leads with a higher term, so this proposer will never commit again. Its Postgres must be killed.
   */
  fenced: [term: number];
  /**
   * The last append was invalid WAL and was not sent. No later WAL will ever be committed, so Postgres must be killed.
   */
  unfit: [reason: string];
  /** The buffer has room again, after `append` returned false. */
  drain: [];
}

const MAX_PENDING_BYTES = 32 * 1024 * 1024;
const RETAINED_BYTES = 8 * 1024 * 1024;
/**
 * The period of the proposer's batching timer. The timer sends delayed WAL, and checks whether the safekeepers that get
 * WAL first are late in acknowledging it. A new commit LSN is also delayed this long, in case it can be sent together
 * with more WAL.
 */
const PAUSE_MS = 5;
/**
 * The time after which safekeepers count as late in acknowledging WAL. The proposer first sends WAL only to a quorum.
 * If that quorum is late, the proposer's next periodic check sends the WAL to the remaining safekeepers too.
 */
const LATE_ROUND_MS = 2;
/** How long WAL is batched for the safekeepers outside the quorum that gets it first, while more WAL keeps arriving. */
const HOLD_BACK_MS = 20;
const RETRY_MIN_MS = 20;
/**
 * The range of the random delay before an election is retried. It doubles with each failed election, so that one of
 * several competing proposers eventually has enough time to bring a quorum up to date.
 */
const RETRY_SPREAD_MS = 180;
const MAX_RETRY_DOUBLINGS = 5;
const STALL_MS = 10_000;
const CLOSE_TIMEOUT_MS = 1_000;
const EQUAL_CHECK_MS = 20;
const TAKEN_CHECK_MS = 2;
const LOADER_CHECK_MS = 10;

/**
 * Wins an election among the reachable safekeepers. When this resolves, the log ends at `startLsn` and is committed up
 * to there. Reconnects indefinitely. Rejects if the signal aborts, or if a quorum fails permanently (timeline deleted,
 * access denied).
 */
export async function electProposer(options: ProposerOptions): Promise<Proposer> {
  const proposer = new Proposer(options);
  await proposer.elected();
  return proposer;
}

/** Returns a timeout signal to pass to `electProposer`. */
export function electionLimit(limitMs: number): AbortSignal {
  const outcome = 'it was cancelled; check with "strata status" that a majority of them is running';
  return timeLimitSignal({ step: 'the election among the safekeepers', limitMs, outcome });
}

interface Waiter {
  readonly lsn: Lsn;
  resolve(): void;
  reject(error: Error): void;
}

/** The leader of one timeline's WAL. Create it with `electProposer`. */
export class Proposer extends EventEmitter<ProposerEvents> {
  readonly #options: ProposerOptions;
  readonly #maxPendingBytes: number;
  readonly #stallMs: number;
  readonly #state: ProposerState;
  readonly #lease: ProposerLease | undefined;
  /** The configuration version for which the lease was last computed. */
  #leaseVersion = 0;
  readonly #safekeepers: SafekeeperDirectory;
  readonly #stopWatching: () => void;
  /**
   * The connections to the safekeepers, including removed safekeepers. A position in this array is the number by which
   * the consensus state machine identifies that safekeeper.
   */
  readonly #peers: ProposerPeer[];
  /** The positions in `#peers` of the safekeepers that no membership change has removed. */
  #active: readonly number[] = [];
  /**
   * Chooses the quorum of safekeepers that gets new WAL before the others do. Safekeepers are identified by their
   * position in `#active`.
   */
  #eager: EagerPeers;
  readonly #waiters = new Set<Waiter>();
  readonly #stallTimer: NodeJS.Timeout;
  readonly #onAbort = (): void => void this.close();
  readonly #elected: Promise<void>;
  #settleElection: { resolve(): void; reject(error: Error): void } | undefined;
  #buffer = new WalBuffer(0);
  #boundaries = new WalBoundaryTracker(0);
  #isUnfit = false;
  #pumpScheduled = false;
  #isBeginning = false;
  #roundBeganAtMs = 0;
  /** The LSN that a quorum of safekeepers must write before the proposer sends the next batch of small appends. */
  #roundEndLsn: Lsn = 0;
  /** The time at which batched WAL was last sent to the safekeepers outside the quorum that gets WAL first. */
  #heldBackAtMs = 0;
  /** The end of the appended WAL (`endLsn`) when the proposer's batching timer last fired. */
  #pauseEndLsn: Lsn = 0;
  #full = false;
  /** The highest LSN up to which a quorum has ever acknowledged the WAL. */
  #takenLsn: Lsn = 0;
  /** `appendFromPgWal` has committed all records that end at or before this LSN. */
  #readLsn: Lsn = 0;
  /** The last record that `appendFromPgWal` has read. The next record must link to it. */
  #lastRead: { readonly startLsn: Lsn; readonly endLsn: Lsn } | undefined;
  /** Resolves when the last call of `appendFromPgWal` can no longer change the log. */
  #pgWalDone: Promise<unknown> = Promise.resolve();
  #feedback: { readonly ingestedLsn: Lsn; readonly remoteLsn: Lsn } | undefined;
  #retryCount = 0;
  #pauseTimer: NodeJS.Timeout | undefined;
  #retryTimer: NodeJS.Timeout | undefined;
  #closing: Promise<void> | undefined;

  constructor(options: ProposerOptions) {
    super();
    this.#options = options;
    this.#maxPendingBytes = options.maxPendingBytes ?? MAX_PENDING_BYTES;
    this.#stallMs = options.stallMs ?? STALL_MS;
    const { safekeepers } = options;
    this.#safekeepers = 'current' in safekeepers ? safekeepers : fixedSafekeepers(safekeepers);
    this.#state = new ProposerState(this.#safekeepers.current.configuration, {
      startLsn: options.timeline.startLsn,
      mayCreate: options.mayCreate,
      committedLsn: options.timeline.ingestedLsn,
    });
    this.#lease =
      options.lease &&
      new ProposerLease(options.lease, this.#state, (request) => {
        for (const peer of this.#peers) peer.askForLease(request);
      });
    this.#eager = this.#chooseEager();
    this.#elected = new Promise((resolve, reject) => {
      this.#settleElection = { resolve, reject };
    });
    this.#peers = Array.from({ length: this.#state.peerCount }, (_, index) => this.#newPeer(index));
    this.#stopWatching = this.#safekeepers.watch(() => {
      if (this.#closing === undefined) this.#perform(this.#state.configure(this.#safekeepers.current.configuration));
    });
    this.#stallTimer = setInterval(() => {
      for (const peer of this.#peers) peer.checkStall();
    }, this.#stallMs / 2);
    this.#stallTimer.unref();
    const { signal } = options;
    if (signal === undefined) return;
    if (signal.aborted) void this.close();
    signal.addEventListener('abort', this.#onAbort, { once: true });
    const finish = (): void => signal.removeEventListener('abort', this.#onAbort);
    this.#elected.then(finish, finish);
  }

  /** Resolves when the election is won and a quorum has the WAL up to the start of the new term. */
  elected(): Promise<void> {
    return this.#elected;
  }

  get term(): number {
    return this.#state.term;
  }

  get startLsn(): Lsn {
    return this.#state.startLsn;
  }

  /**
   * The election terms of the timeline's WAL, each with the LSN at which it began. The last entry is this proposer's
   * term.
   */
  get history(): TermHistory {
    return this.#state.history;
  }

  get commitLsn(): Lsn {
    return this.#state.commitLsn;
  }

  /** The end of the appended WAL, where the next append must begin. */
  get endLsn(): Lsn {
    return this.#buffer.endLsn;
  }

  /** The start of the WAL that no quorum has acknowledged yet, or undefined if there is none. It never decreases. */
  get unacknowledgedLsn(): Lsn | undefined {
    const lsn = Math.max(this.#takenLsn, this.commitLsn);
    return lsn < this.endLsn ? lsn : undefined;
  }

  /** The WAL rate that backpressure allows, in bytes per second. Normally Infinity (backpressure.ts). */
  get allowedRate(): number {
    const feedback = this.#feedback;
    if (feedback === undefined) return Infinity;
    return allowedRate(lagOf(this.endLsn, feedback), this.#options.backpressure);
  }

  /** True if new WAL is known not to get through, because the lease has lapsed or storage is at its limit of lag. */
  get isBlocked(): boolean {
    return this.#lease?.hasLapsed === true || this.allowedRate === 0;
  }

  get fenced(): boolean {
    return this.#state.phase === 'fenced';
  }

  /**
   * Copies `bytes`, which must begin at `endLsn`, into the buffer. Returns false if the caller should wait for 'drain'
   * before appending more. The bytes are accepted either way.
   */
  append(lsn: Lsn, bytes: Buffer): boolean {
    assert(
      lsn === this.#buffer.endLsn,
      `append at ${formatLsn(lsn)}, the log ends at ${formatLsn(this.#buffer.endLsn)}`,
    );
    if (this.fenced || this.#closing !== undefined || this.#isUnfit) return true;
    try {
      this.#boundaries.push(bytes);
    } catch (error) {
      this.#isUnfit = true;
      this.emit('unfit', toStrataError(error).message);
      return true;
    }
    this.#buffer.append(bytes);
    this.#schedulePump();
    // Apply the buffer limit to the WAL that a quorum has not written yet, rather than to all uncommitted WAL. Only
    // complete records are committed, so with a limit on uncommitted WAL, a record larger than the limit would block
    // appends forever.
    this.#full = this.#pendingBytes() >= this.#maxPendingBytes;
    return !this.#full;
  }

  /**
   * Appends the next complete records from a compute's `pg_wal`, and resolves when they are committed. It reads a few
   * megabytes, and nothing beyond `untilLsn`. The log must end with a complete record. After the signal has aborted,
   * records may still be appended, so only this method may continue the log.
   */
  appendFromPgWal(instanceDir: string, untilLsn: Lsn, signal: AbortSignal): Promise<PgWalProgress> {
    const appending = this.#pgWalDone.then(async () => {
      signal.throwIfAborted();
      const progress = (await this.#load(instanceDir, untilLsn)) ?? (await this.#appendRead(instanceDir, untilLsn));
      await this.waitCommitted(this.endLsn);
      for (const peer of this.#peers) peer.sendCommitLsn();
      const { readLsn, lastRecordStart } = progress;
      if (lastRecordStart !== undefined) this.#lastRead = { startLsn: lastRecordStart, endLsn: this.endLsn };
      this.#readLsn = Math.max(this.#readLsn, readLsn);
      this.emit('taken', readLsn);
      return progress;
    });
    this.#pgWalDone = appending.catch(() => {});
    return unlessAborted(appending, signal);
  }

  /** Makes a single safekeeper on this host read the WAL. Resolves to undefined if there is no such safekeeper. */
  async #load(instanceDir: string, untilLsn: Lsn): Promise<PgWalProgress | undefined> {
    // If a reply is lost, the end of the log is unknown until that safekeeper has joined again.
    for (let asked: ProposerPeer | undefined; ; await sleep(LOADER_CHECK_MS)) {
      if (this.fenced) throw this.#fencedError();
      if (this.#closing !== undefined) throw closedError();
      const peer = asked ?? this.#loader;
      if (peer === undefined) return undefined;
      const { state, isGone, ackedLsn } = this.#state.peer(peer.index);
      if (!isGone && (state !== 'streaming' || ackedLsn < this.endLsn)) continue;
      asked = this.#loader === peer ? peer : undefined;
      const { term, commitLsn } = this;
      const reply = await asked?.load({ ...this.#pgWalRange(instanceDir, untilLsn), term, commitLsn });
      if (reply === undefined) continue;
      if (!('error' in reply)) return reply;
      throw toError(reply.error);
    }
  }

  get #loader(): ProposerPeer | undefined {
    const peer = this.#peers[this.#active[0]!]!;
    return this.#active.length === 1 && peer.address?.socketPath !== undefined ? peer : undefined;
  }

  async #appendRead(instanceDir: string, untilLsn: Lsn): Promise<PgWalProgress> {
    const range = this.#pgWalRange(instanceDir, untilLsn);
    using read = await readPgWal(range, toPgVersion(this.#options.timeline.pgVersion));
    let lsn = range.fromLsn;
    for (const bytes of read.chunks) {
      this.append(lsn, bytes);
      lsn += bytes.length;
    }
    await this.waitCommitted(lsn);
    return read.progress;
  }

  #pgWalRange(instanceDir: string, untilLsn: Lsn): PgWalRange {
    const prevLsn = this.#lastRead?.endLsn === this.endLsn ? this.#lastRead.startLsn : undefined;
    return { instanceDir, fromLsn: this.endLsn, prevLsn, untilLsn };
  }

  /**
   * Resolves when all WAL before `lsn` is committed. Rejects if the proposer is fenced or closed, or if the signal
   * aborts.
   */
  async waitCommitted(lsn: Lsn, signal?: AbortSignal): Promise<void> {
    if (this.#state.phase === 'established' && this.commitLsn >= lsn) return;
    signal?.throwIfAborted();
    if (this.fenced) throw this.#fencedError();
    if (this.#closing !== undefined) throw closedError();
    await new Promise<void>((resolve, reject) => {
      const onAbort = (): void => {
        this.#waiters.delete(waiter);
        reject(signal?.reason as Error);
      };
      const finish = (): void => {
        this.#waiters.delete(waiter);
        signal?.removeEventListener('abort', onAbort);
      };
      const waiter: Waiter = {
        lsn,
        resolve: () => (finish(), resolve()),
        reject: (error) => (finish(), reject(error)),
      };
      this.#waiters.add(waiter);
      signal?.addEventListener('abort', onAbort, { once: true });
    });
  }

  /**
   * Resolves when a quorum has written all WAL before `lsn`, which may lie inside a record. All complete records before
   * `lsn` are then committed.
   */
  async waitTaken(lsn: Lsn, signal: AbortSignal): Promise<void> {
    while (Math.max(this.#state.quorumWrittenLsn, this.#readLsn) < lsn) {
      if (this.fenced) throw this.#fencedError();
      if (this.#closing !== undefined) throw closedError();
      await sleep(TAKEN_CHECK_MS, undefined, { signal });
    }
  }

  /** How far each safekeeper has acknowledged the WAL. */
  get ackedLsns(): Lsn[] {
    return this.#active.map((index) => this.#state.peer(index).ackedLsn);
  }

  /**
   * Resolves when every safekeeper has all WAL that was committed at the time of the call. Rejects if the signal
   * aborts. Intended for repairing an idle timeline, which gets no new WAL.
   */
  async waitEqual(signal: AbortSignal): Promise<void> {
    const { commitLsn } = this;
    while (this.ackedLsns.some((lsn) => lsn < commitLsn)) {
      if (this.fenced) throw this.#fencedError();
      await sleep(EQUAL_CHECK_MS, undefined, { signal });
    }
  }

  /** Sends the final commit LSN to the safekeepers and disconnects. Uncommitted WAL is dropped from memory. */
  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  async #close(): Promise<void> {
    this.#stop();
    await Promise.all(this.#peers.map((peer) => peer.close(CLOSE_TIMEOUT_MS)));
    const why = this.#peers.map((peer) => peer.lastError?.message).filter((text) => text !== undefined);
    const error = closedError(why.length > 0 ? `: ${why.join('; ')}` : '');
    const reason: unknown = this.#options.signal?.reason;
    const isLate = reason instanceof StrataError && reason.code === 'timeout';
    this.#settleElection?.reject(isLate ? new StrataError('unavailable', [reason.message, ...why].join('; ')) : error);
    for (const waiter of this.#waiters) waiter.reject(error);
  }

  #stop(): void {
    clearInterval(this.#stallTimer);
    clearTimeout(this.#pauseTimer);
    clearTimeout(this.#retryTimer);
    this.#stopWatching();
    if (this.#lease?.end() === true) for (const peer of this.#peers) peer.releaseLease(this.term);
  }

  #perform(actions: readonly ProposerAction[]): void {
    const { version } = this.#state.configuration;
    if (version !== this.#leaseVersion) this.#lease?.update();
    this.#leaseVersion = version;
    for (const action of actions) {
      switch (action.kind) {
        case 'send':
          this.#peers[action.peer]!.send(action.message);
          break;
        case 'create':
          this.#peers[action.peer]!.create(action);
          break;
        case 'reconnect':
          this.#peers[action.peer]!.reconnect(action.reason);
          break;
        case 'stream':
          // This safekeeper is now ready for streaming. Send WAL to all safekeepers, because a lagging one may have
          // been waiting to catch up from this one.
          this.#pump();
          this.#lease?.renew();
          break;
        case 'leading': {
          const startLsn = formatLsn(action.startLsn);
          this.#options.log?.info({ term: action.term, startLsn }, 'election won');
          this.#continueAt(action.startLsn);
          break;
        }
        case 'retry':
          this.#options.log?.info({ reason: action.reason }, 'a new election is needed');
          if (this.#closing !== undefined) break;
          this.#retryTimer = setTimeout(
            () => this.#electAgain(),
            RETRY_MIN_MS + Math.random() * RETRY_SPREAD_MS * 2 ** Math.min(this.#retryCount++, MAX_RETRY_DOUBLINGS),
          );
          break;
        case 'added':
          this.#peers[action.peer] = this.#newPeer(action.peer);
          this.#eager = this.#chooseEager();
          break;
        case 'removed':
          void this.#peers[action.peer]!.close(0);
          this.#eager = this.#chooseEager();
          break;
        case 'settled':
          this.#options.log?.info({ version: action.version }, 'the safekeeper configuration is final');
          this.#safekeepers.settled(this.#options.timeline.timelineId, action.version);
          break;
        case 'committed':
          this.#committed(action.lsn);
          break;
        case 'fenced':
          this.#fencedBy(action.term);
          break;
      }
    }
    if (this.#state.hasLostCommits) this.#failElection(lostCommitsError(this.#options.timeline));
  }

  /** Empties the buffer. `lsn` is the end of a record, and a safekeeper has all WAL before it. */
  #continueAt(lsn: Lsn): void {
    this.#buffer = new WalBuffer(lsn);
    this.#boundaries = new WalBoundaryTracker(lsn);
  }

  #electAgain(): void {
    // Reconnect to the safekeepers before running another election. The proposer that outbid this one may be the leader
    // by now, and a safekeeper reports whether it has a leader only in its reply to a new connection's greeting.
    if (this.#options.yieldsToLeader === true) {
      for (const peer of this.#peers) {
        this.#perform(this.#state.lost(peer.index));
        peer.reconnect('another proposer may have been elected');
      }
    }
    this.#perform(this.#state.elect());
  }

  #newPeer(index: number): ProposerPeer {
    const { token, timeline, yieldsToLeader, log } = this.#options;
    return new ProposerPeer({
      index,
      findAddress: () => this.#safekeepers.current.addresses.get(this.#state.peer(index).nodeId),
      token,
      timeline,
      yieldsToLeader: yieldsToLeader ?? false,
      stallMs: this.#stallMs,
      state: this.#state,
      buffer: () => this.#buffer,
      mayBegin: () => this.#mayBegin(index),
      perform: (actions) => this.#perform(actions),
      addressOf: (peer) => this.#peers[peer]!.address!,
      onLoaded: (lsn) => this.#continueAt(lsn),
      onAcknowledged: () => this.#acknowledged(),
      onLeaseGranted: (request) => this.#lease?.granted(this.#state.peer(index).nodeId, request),
      revokedTerm: this.#options.lease?.revokedTerm,
      onFeedback: (told) => {
        const { ingestedLsn, remoteLsn } = this.#feedback ?? told;
        // Each safekeeper relays the last progress report that it received from the pageserver, so some reports are
        // stale. Keep the highest LSNs, which are the newest.
        this.#feedback = {
          ingestedLsn: Math.max(told.ingestedLsn, ingestedLsn),
          remoteLsn: Math.max(told.remoteLsn, remoteLsn),
        };
      },
      onRefused: () => this.#checkRefusals(),
      log,
    });
  }

  #chooseEager(): EagerPeers {
    const indexes = Array.from({ length: this.#state.peerCount }, (_, index) => index);
    this.#active = indexes.filter((index) => !this.#state.peer(index).isGone);
    return new EagerPeers(this.#active.length, Number.parseInt(this.#options.timeline.timelineId.slice(-4), 16));
  }

  /**
   * Returns true if the safekeeper gets small WAL appends immediately instead of in batches. During a membership
   * change, all safekeepers do.
   */
  #isEager(index: number): boolean {
    return this.#state.configuration.newMembers !== undefined || this.#eager.has(this.#active.indexOf(index));
  }

  /**
   * Returns true if the proposer is allowed to send this safekeeper a small amount of WAL now. Only the members of a
   * preferred quorum get small amounts. They get them in rounds, with one append per member and round. The append is
   * normally sent when the round starts, or later if the member is still busy with the previous round.
   */
  #mayBegin(index: number): boolean {
    return this.#isEager(index) && (this.#isBeginning || this.#state.peer(index).sendLsn < this.#roundEndLsn);
  }

  /**
   * Schedules one call of `#pump` for the end of this event loop iteration. All input that arrives in the iteration,
   * from Postgres and from the safekeepers, is thus handled by a single send to each safekeeper.
   */
  #schedulePump(): void {
    if (this.#pumpScheduled) return;
    this.#pumpScheduled = true;
    setImmediate(() => {
      this.#pumpScheduled = false;
      this.#pump();
    });
  }

  /**
   * Sends buffered WAL to the safekeepers. Small amounts of WAL go to a preferred quorum, in rounds. The next round
   * begins only when a quorum has written the previous round's WAL. Sending to the fastest safekeeper sooner would not
   * speed up a commit, which needs the whole quorum, and would split the same WAL into more messages and writes.
   */
  #pump(): void {
    this.#isBeginning = !this.#isRoundUnderWay;
    if (this.#isBeginning) {
      this.#roundBeganAtMs = performance.now();
      this.#roundEndLsn = this.endLsn;
    }
    for (const peer of this.#peers) peer.pump();
    this.#isBeginning = false;
    this.#startPause();
  }

  get #isRoundUnderWay(): boolean {
    return this.#state.quorumWrittenLsn < this.#roundEndLsn;
  }

  #startPause(): void {
    this.#pauseTimer ??= setTimeout(() => {
      this.#pauseTimer = undefined;
      this.#pauseOver();
    }, PAUSE_MS);
  }

  /**
   * Runs when the proposer's batching timer fires. New WAL goes first to a preferred quorum, and is delayed for the
   * remaining safekeepers. This method sends them the delayed WAL if `HOLD_BACK_MS` has passed, if no new WAL has
   * arrived, or if the preferred quorum is late in acknowledging.
   */
  #pauseOver(): void {
    const nowMs = performance.now();
    const isLate = this.#isRoundUnderWay && nowMs - this.#roundBeganAtMs >= LATE_ROUND_MS;
    const isQuiet = this.endLsn === this.#pauseEndLsn;
    const isDue = isQuiet || isLate || nowMs - this.#heldBackAtMs >= HOLD_BACK_MS;
    if (isDue) this.#heldBackAtMs = nowMs;
    this.#pauseEndLsn = this.endLsn;
    this.#eager.choose((place) => this.#peers[this.#active[place]!]!.isPrompt);
    let isMoreToSay = false;
    for (const peer of this.#peers) {
      const maySend = isLate || (isDue && !this.#isEager(peer.index));
      if (peer.catchUp(maySend, isQuiet)) isMoreToSay = true;
    }
    if (isMoreToSay && this.#closing === undefined && !this.fenced) this.#startPause();
  }

  #committed(lsn: Lsn): void {
    if (this.#settleElection !== undefined) {
      this.#lease?.renew();
      this.#settleElection.resolve();
      this.#settleElection = undefined;
    }
    for (const waiter of this.#waiters) if (waiter.lsn <= lsn) waiter.resolve();
    this.emit('commit', lsn);
    const ackedByAll = Math.min(...this.#active.map((index) => this.#state.peer(index).ackedLsn));
    const retainedLsn = Math.max(ackedByAll, lsn - (this.#options.retainedBytes ?? RETAINED_BYTES));
    this.#buffer.trim(Math.min(lsn, retainedLsn), ackedByAll);
    this.#startPause();
    // Schedule another attempt to send WAL. A lagging safekeeper might now be able to catch up from the safekeepers
    // that have the newly committed WAL.
    this.#schedulePump();
  }

  #pendingBytes(): number {
    return this.#buffer.endLsn - this.#state.quorumWrittenLsn;
  }

  /** Called when a safekeeper has acknowledged WAL. */
  #acknowledged(): void {
    this.#schedulePump();
    const { quorumWrittenLsn } = this.#state;
    this.#takenLsn = Math.max(this.#takenLsn, quorumWrittenLsn);
    this.emit('taken', quorumWrittenLsn);
    if (!this.#full || this.#pendingBytes() >= this.#maxPendingBytes / 2) return;
    this.#full = false;
    this.emit('drain');
  }

  #fencedBy(term: number): void {
    this.#options.log?.warn({ term: this.term, higherTerm: term }, 'fenced by another proposer');
    this.#stop();
    // If this proposer has a lease, give the connections time to close gracefully. An abrupt close could lose the
    // message that releases the lease. The next leader would then have to wait for the lease to expire.
    for (const peer of this.#peers) void peer.close(this.#lease === undefined ? 0 : CLOSE_TIMEOUT_MS);
    const error = this.#fencedError();
    for (const waiter of this.#waiters) waiter.reject(error);
    this.emit('fenced', term);
  }

  #fencedError(): StrataError {
    return new StrataError('conflict', `another proposer leads timeline ${this.#options.timeline.timelineId}`);
  }

  /** Fails the election if so many safekeepers have returned permanent errors that no quorum remains. */
  #checkRefusals(): void {
    const refused = this.#peers.find((peer) => peer.isRefused);
    if (this.#settleElection === undefined || refused === undefined) return;
    if (this.#state.isQuorum((index) => !this.#peers[index]!.isRefused)) return;
    this.#failElection(refused.lastError!);
  }

  #failElection(error: StrataError): void {
    this.#settleElection?.reject(error);
    this.#settleElection = undefined;
    void this.close();
  }
}

function lostCommitsError({ timelineId, ingestedLsn = 0 }: ProposerOptions['timeline']): StrataError {
  return new StrataError(
    'unavailable',
    `timeline ${timelineId} is committed up to ${formatLsn(ingestedLsn)}, but no safekeeper has that WAL: ` +
      'their disks may be old copies, so put the original disks back, or treat the disks as lost',
  );
}

function closedError(why = ''): StrataError {
  return new StrataError('unavailable', `the proposer was closed${why}`);
}
