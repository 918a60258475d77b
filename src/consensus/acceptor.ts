/**
 * The acceptor: one safekeeper's role in the consensus on one timeline's log. It is a state machine with no clock,
 * socket or disk. It takes messages and I/O completions and returns actions, which the shell (safekeeper/timeline.ts,
 * or the simulation) executes in order.
 *
 * At most one I/O action (write, truncate, persist) is in flight; `completed` reports that it is durable. Appends that
 * arrive during a write are batched into the next write (group commit). Votes and elections wait until everything
 * received before them is durable. After an I/O error the disk's contents are unknown, so the acceptor must not be used
 * again.
 *
 * Invariants:
 * - A vote is granted only for a term above every known term. The reply is sent only once the term and all received WAL
 *   are durable.
 * - No vote is granted under a configuration older than the known one, or by a non-member. A newer configuration is
 *   durable before it is confirmed.
 * - An acceptor whose log replaces a lost log does not vote until the log has reached `votesFrom`.
 * - WAL is accepted only from the leader whose term history this log carries, and only at the write position.
 * - flushLsn is durable and is the end of a complete record. Nothing above it was ever acknowledged.
 * - commitLsn ≤ flushLsn. It never decreases, and WAL below it is never truncated.
 * - A divergent tail is truncated before the new term history is persisted. A crash between the two steps leaves a
 *   shorter log with the old history, which is harmless. The opposite order would make the tail look like the new
 *   leader's WAL.
 */
import assert from 'node:assert/strict';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { type Configuration, isMember, NO_CONFIGURATION } from './configuration.ts';
import type { AcceptorMessage, Append, Elected, ProposerMessage, Renew, TermHistory, VoteRequest } from './messages.ts';
import {
  contradiction,
  hasReached,
  type LogPosition,
  highestCommonPoint,
  historyUpTo,
  lastLogTerm,
  prunedHistory,
} from './term-history.ts';

/** The acceptor state that must survive a restart. It is always replaced as a whole. */
export interface AcceptorState {
  readonly term: number;
  readonly history: TermHistory;
  /**
   * The commit LSN as last persisted, which may lag behind the one that the leader has announced. It only tells crash
   * recovery where to start scanning for the end of the acceptor's WAL.
   */
  readonly commitLsn: Lsn;
  /**
   * A counter of safekeeper disk losses for this timeline. It is incremented each time a safekeeper returns after
   * losing its disk.
   */
  readonly generation: number;
  /** The newest configuration that this acceptor knows. */
  readonly configuration: Configuration;
  /** Set if this log replaces a lost log. The acceptor may vote only once the log has reached this position. */
  readonly votesFrom?: LogPosition;
}

/** Returns the state of an acceptor whose log has never been written to. */
export function blankState(startLsn: Lsn, configuration = NO_CONFIGURATION): AcceptorState {
  return { term: 0, history: [{ term: 0, startLsn }], commitLsn: startLsn, generation: 0, configuration };
}

/** Finds record boundaries in a log that is fed to it from a start LSN. `push` throws on invalid WAL. */
export interface BoundaryTracker {
  push(lsn: Lsn, bytes: Buffer): void;
  /** The LSN at which the last complete WAL record ends, or the start LSN if no record is complete yet. */
  readonly boundaryLsn: Lsn;
}

export interface AcceptorOptions {
  /** The ID by which configurations refer to this acceptor. */
  readonly nodeId: number;
  readonly state: AcceptorState;
  /** The end of the last complete record on disk. The disk must hold no WAL beyond this LSN. */
  readonly flushLsn: Lsn;
  readonly trackBoundaries: (startLsn: Lsn) => BoundaryTracker;
}

export type AcceptorAction<Sender> =
  /** I/O: write the chunks consecutively, starting at `beginLsn`, and make them durable. */
  | { readonly kind: 'write'; readonly beginLsn: Lsn; readonly chunks: readonly Buffer[] }
  /** I/O: durably truncate the log at `lsn`, so that no later byte can ever be read again. */
  | { readonly kind: 'truncate'; readonly lsn: Lsn }
  /** An I/O action: atomically replace the acceptor's state on disk. */
  | { readonly kind: 'persist'; readonly state: AcceptorState }
  | { readonly kind: 'send'; readonly to: Sender; readonly message: AcceptorMessage }
  /** Tells the caller that the acceptor's flushLsn or commitLsn has changed. */
  | { readonly kind: 'progress' }
  /** Notify every connected proposer of the new term, except the proposer that raised it. */
  | { readonly kind: 'term-raised'; readonly by: Sender; readonly term: number };

interface Waiting<Sender> {
  readonly sender: Sender;
  readonly message: ProposerMessage;
}

export class Acceptor<Sender> {
  readonly #nodeId: number;
  readonly #trackBoundaries: (startLsn: Lsn) => BoundaryTracker;
  #term: number;
  #history: TermHistory;
  #commitLsn: Lsn;
  #generation: number;
  #configuration: Configuration;
  #votesFrom: LogPosition | undefined;
  #persistedCommitLsn: Lsn;
  #flushLsn: Lsn;
  /** The end of the durable WAL. May lie inside a record. */
  #durableLsn: Lsn;
  /** The end of the received WAL, durable or not. May lie inside a record. */
  #writeLsn: Lsn;
  #tracker: BoundaryTracker;
  /** The LSN at which the last completely received WAL record ends. */
  #boundaryLsn: Lsn;
  /**
   * True once the acceptor has processed the current leader's `elected` message, so that the leader's WAL appends
   * continue the acceptor's log.
   */
  #following = false;
  /** The highest commit LSN that the leader has announced. May exceed this acceptor's flush LSN. */
  #announcedCommitLsn: Lsn;

  /** Callback to run when the in-flight I/O completes. */
  #afterIo: ((actions: AcceptorAction<Sender>[]) => void) | undefined;
  #queue: Waiting<Sender>[] = [];
  /** Total WAL bytes of the appends in `#queue`. */
  #queuedBytes = 0;
  /** WAL that has been received but not yet passed to a write action. */
  #unwritten: Buffer[] = [];
  #unwrittenBytes = 0;
  #toAcknowledge = new Set<Sender>();
  #saveWanted = false;

  constructor(options: AcceptorOptions) {
    const { nodeId, state, flushLsn, trackBoundaries } = options;
    assert(state.commitLsn <= flushLsn, 'what is committed is found on disk');
    this.#nodeId = nodeId;
    this.#term = state.term;
    this.#history = state.history;
    this.#commitLsn = state.commitLsn;
    this.#generation = state.generation;
    this.#configuration = state.configuration;
    this.#votesFrom = state.votesFrom;
    this.#persistedCommitLsn = state.commitLsn;
    this.#announcedCommitLsn = state.commitLsn;
    this.#flushLsn = flushLsn;
    this.#durableLsn = flushLsn;
    this.#writeLsn = flushLsn;
    this.#trackBoundaries = trackBoundaries;
    this.#tracker = trackBoundaries(flushLsn);
    this.#boundaryLsn = flushLsn;
  }

  get term(): number {
    return this.#term;
  }

  get history(): TermHistory {
    return this.#history;
  }

  get flushLsn(): Lsn {
    return this.#flushLsn;
  }

  get commitLsn(): Lsn {
    return this.#commitLsn;
  }

  get generation(): number {
    return this.#generation;
  }

  get configuration(): Configuration {
    return this.#configuration;
  }

  /**
   * True if the log is unused: this acceptor has never voted or followed a leader, and the log does not replace a lost
   * log.
   */
  get isBlank(): boolean {
    const isUnwritten = this.#history.length === 1 && this.#flushLsn === this.#history[0]!.startLsn;
    return this.#term === 0 && isUnwritten && this.#votesFrom === undefined;
  }

  get isVoter(): boolean {
    const votesFrom = this.#votesFrom;
    if (!isMember(this.#configuration, this.#nodeId)) return false;
    return votesFrom === undefined || hasReached(this.#history, this.#flushLsn, votesFrom);
  }

  get lastLogTerm(): number {
    return lastLogTerm(this.#history, this.#flushLsn);
  }

  /**
   * The acceptor's current term, if its flushed WAL is known to match the log of that term's leader. Otherwise
   * undefined.
   */
  get leaderTerm(): number | undefined {
    const last = this.#history[this.#history.length - 1]!;
    return last.term === this.#term && this.lastLogTerm === this.#term ? this.#term : undefined;
  }

  /** True if the acceptor follows the leader of the current term, and so accepts its WAL. */
  get isFollowing(): boolean {
    return this.#following;
  }

  /** The highest commit LSN that the leader announced. */
  get announcedCommitLsn(): Lsn {
    return this.#announcedCommitLsn;
  }

  /** The number of WAL bytes that are buffered in memory, waiting for the next write. */
  get unwrittenBytes(): number {
    return this.#queuedBytes + this.#unwrittenBytes;
  }

  /** The number of messages that are queued behind the in-flight I/O. */
  get waitingCount(): number {
    return this.#queue.length;
  }

  get isIdle(): boolean {
    return this.#afterIo === undefined && this.#queue.length === 0 && this.#unwrittenBytes === 0;
  }

  receive(sender: Sender, message: ProposerMessage): AcceptorAction<Sender>[] {
    const actions: AcceptorAction<Sender>[] = [];
    if (message.kind === 'append' && this.#queue.length === 0) {
      this.#append(sender, message, actions);
    } else {
      this.#queue.push({ sender, message });
      this.#queuedBytes += walBytesOf(message);
    }
    this.#advance(actions);
    return actions;
  }

  /** Reports that the in-flight I/O action has completed and is durable. */
  completed(): AcceptorAction<Sender>[] {
    const actions: AcceptorAction<Sender>[] = [];
    const after = this.#afterIo;
    assert(after !== undefined, 'an I/O action was out');
    this.#afterIo = undefined;
    after(actions);
    this.#advance(actions);
    return actions;
  }

  /** Persists the commit LSN at the next opportunity, if it has changed. */
  save(): AcceptorAction<Sender>[] {
    const actions: AcceptorAction<Sender>[] = [];
    this.#saveWanted = true;
    this.#advance(actions);
    return actions;
  }

  /** Returns an independent copy, for state-space exploration. The acceptor must be idle and at a record boundary. */
  clone(): Acceptor<Sender> {
    assert(this.isIdle && this.#writeLsn === this.#flushLsn, 'nothing is under way in what is cloned');
    const copy = new Acceptor<Sender>({
      nodeId: this.#nodeId,
      state: this.#state(),
      flushLsn: this.#flushLsn,
      trackBoundaries: this.#trackBoundaries,
    });
    copy.#persistedCommitLsn = this.#persistedCommitLsn;
    copy.#announcedCommitLsn = this.#announcedCommitLsn;
    copy.#following = this.#following;
    return copy;
  }

  /**
   * Prunes the term history below `committedLsn`, which must be committed. The next persist action stores the result.
   */
  prune(committedLsn: Lsn): void {
    this.#history = prunedHistory(this.#history, committedLsn);
  }

  /** Drops the queued messages and pending acknowledgements of a disconnected sender. */
  forget(sender: Sender): void {
    this.#toAcknowledge.delete(sender);
    this.#queue = this.#queue.filter((waiting) => waiting.sender !== sender);
    this.#queuedBytes = 0;
    for (const { message } of this.#queue) this.#queuedBytes += walBytesOf(message);
  }

  /**
   * Frees the memory of the parser that finds WAL record boundaries. Call it after the last proposer has disconnected.
   * The parser's state is no longer needed, because a leader sends `elected` on every new connection, and that restarts
   * the parser.
   */
  rest(): void {
    this.#following = false;
    this.#tracker = this.#trackBoundaries(this.#flushLsn);
    this.#boundaryLsn = this.#flushLsn;
  }

  #advance(actions: AcceptorAction<Sender>[]): void {
    while (this.#afterIo === undefined) {
      if (this.#saveWanted) {
        // Persist the acceptor's state before starting the next WAL write. Under load a write is always pending, so the
        // state would otherwise never be persisted.
        this.#saveWanted = false;
        if (this.#commitLsn !== this.#persistedCommitLsn) this.#persist(actions, () => {});
        continue;
      }
      const next = this.#queue[0];
      // Start the disk write only when the next queued message is not an append, so that consecutive appends share one
      // write.
      if (this.#unwritten.length > 0 && next?.message.kind !== 'append') {
        this.#startWrite(actions);
        return;
      }
      if (next === undefined) break;
      this.#queue.shift();
      const { sender, message } = next;
      this.#queuedBytes -= walBytesOf(message);
      if (message.kind === 'vote') this.#vote(sender, message, actions);
      else if (message.kind === 'elected') this.#elected(sender, message, actions);
      else if (message.kind === 'renew') this.#renew(sender, message, actions);
      else this.#append(sender, message, actions);
    }
  }

  #vote(sender: Sender, message: VoteRequest, actions: AcceptorAction<Sender>[]): void {
    const { configuration } = message;
    const isOutdated = message.generation < this.#generation || configuration.version < this.#configuration.version;
    if (message.term <= this.#term || isOutdated) {
      actions.push({ kind: 'send', to: sender, message: this.#voteReply(false) });
      return;
    }
    this.#configuration = configuration;
    const granted = this.isVoter;
    this.#raiseTerm(message.term);
    this.#generation = message.generation;
    this.#persist(actions, (later) => {
      later.push({ kind: 'send', to: sender, message: this.#voteReply(granted) });
      later.push({ kind: 'term-raised', by: sender, term: message.term });
    });
  }

  #voteReply(granted: boolean): AcceptorMessage {
    return {
      kind: 'vote-reply',
      term: this.#term,
      granted,
      isVoter: this.isVoter,
      generation: this.#generation,
      configuration: this.#configuration,
      flushLsn: this.#flushLsn,
      commitLsn: this.#commitLsn,
      history: historyUpTo(this.#history, this.#flushLsn),
    };
  }

  #elected(sender: Sender, message: Elected, actions: AcceptorAction<Sender>[]): void {
    const { term, startLsn, history } = message;
    if (term < this.#term) {
      this.#refuse(sender, `term ${term} has ended`, actions);
      return;
    }
    if (term > this.#term) {
      // Usually a vote request has already raised the acceptor's term. If not, persist the new term in a separate step,
      // before any WAL is truncated.
      this.#raiseTerm(term);
      this.#queue.unshift({ sender, message });
      this.#persist(actions, (later) => later.push({ kind: 'term-raised', by: sender, term }));
      return;
    }
    if (!isMember(this.#configuration, this.#nodeId)) {
      const { version } = this.#configuration;
      this.#refuse(sender, `safekeeper ${this.#nodeId} is not a member of configuration ${version}`, actions);
      return;
    }
    if (history[history.length - 1]?.term !== term) {
      this.#refuse(sender, `the history of the leader of term ${term} does not end with its term`, actions);
      return;
    }
    const reason = contradiction(history, this.#history);
    if (reason !== undefined) {
      this.#refuse(sender, `the WAL does not belong to this timeline: ${reason}`, actions);
      return;
    }
    const [flushLsn, commitLsn] = [this.#flushLsn, this.#commitLsn];
    const commonLsn = highestCommonPoint(history, { history: this.#history, flushLsn, commitLsn });
    if (commonLsn !== startLsn) {
      // The leader chose the LSN from which to send WAL based on this acceptor's vote reply. Since then, an older
      // connection of the same leader has changed this acceptor's log. Reject the message, so that the leader
      // reconnects and asks for the log's position again.
      const logs = `${formatLsn(commonLsn)}, not ${formatLsn(startLsn)}`;
      this.#refuse(sender, `the logs match up to ${logs}`, actions);
      return;
    }
    if (startLsn < this.#commitLsn) {
      const cut = `truncate at ${formatLsn(startLsn)}, below the commit LSN ${formatLsn(this.#commitLsn)}`;
      this.#refuse(sender, `the leader of term ${term} would ${cut}`, actions);
      return;
    }
    if (this.#writeLsn === startLsn) {
      this.#follow(sender, message, actions);
      return;
    }
    actions.push({ kind: 'truncate', lsn: startLsn });
    this.#following = false;
    this.#afterIo = (later) => {
      this.#flushLsn = startLsn;
      this.#durableLsn = startLsn;
      this.#writeLsn = startLsn;
      later.push({ kind: 'progress' });
      this.#follow(sender, message, later);
    };
  }

  #renew(sender: Sender, message: Renew, actions: AcceptorAction<Sender>[]): void {
    const { term, generation, configuration } = message;
    if (term !== this.#term || !this.#following) {
      this.#refuse(sender, `renewal from the leader of term ${term}, which this safekeeper does not follow`, actions);
      return;
    }
    const isNews = generation > this.#generation || configuration.version > this.#configuration.version;
    if (!isNews) {
      actions.push({ kind: 'send', to: sender, message: this.#appendReply() });
      return;
    }
    this.#generation = Math.max(generation, this.#generation);
    if (configuration.version > this.#configuration.version) this.#configuration = configuration;
    this.#persist(actions, (later) => later.push({ kind: 'send', to: sender, message: this.#appendReply() }));
  }

  #follow(sender: Sender, message: Elected, actions: AcceptorAction<Sender>[]): void {
    const finish = (later: AcceptorAction<Sender>[]): void => {
      this.#tracker = this.#trackBoundaries(this.#flushLsn);
      this.#boundaryLsn = this.#flushLsn;
      this.#following = true;
      this.#announcedCommitLsn = this.#commitLsn;
      later.push({ kind: 'send', to: sender, message: this.#appendReply() });
    };
    if (isSameLog(this.#history, message.history)) {
      finish(actions);
      return;
    }
    this.#following = false;
    this.#history = message.history;
    this.#persist(actions, finish);
  }

  #append(sender: Sender, message: Append, actions: AcceptorAction<Sender>[]): void {
    const { term, beginLsn, commitLsn, bytes } = message;
    if (term !== this.#term) {
      this.#refuse(sender, `unexpected append of term ${term}`, actions);
      return;
    }
    if (!this.#following || this.#history[this.#history.length - 1]!.term !== term) {
      this.#refuse(sender, `append received before the leader of term ${term} announced its election`, actions);
      return;
    }
    if (bytes.length > 0) {
      if (beginLsn !== this.#writeLsn) {
        const gap = `append at ${formatLsn(beginLsn)}, but the write position is ${formatLsn(this.#writeLsn)}`;
        this.#refuse(sender, gap, actions);
        return;
      }
      try {
        this.#tracker.push(beginLsn, bytes);
      } catch (error) {
        // The parser of WAL record boundaries is unusable after an error, so the leader must resend from the last
        // complete record.
        this.#following = false;
        this.#refuse(
          sender,
          `append is not valid WAL: ${error instanceof Error ? error.message : String(error)}`,
          actions,
        );
        return;
      }
      this.#boundaryLsn = this.#tracker.boundaryLsn;
      this.#writeLsn += bytes.length;
      this.#unwritten.push(bytes);
      this.#unwrittenBytes += bytes.length;
      this.#toAcknowledge.add(sender);
    }
    if (commitLsn > this.#announcedCommitLsn) this.#announcedCommitLsn = commitLsn;
    if (this.#adoptCommit()) actions.push({ kind: 'progress' });
  }

  #startWrite(actions: AcceptorAction<Sender>[]): void {
    const chunks = this.#unwritten;
    const endLsn = this.#writeLsn;
    const boundaryLsn = this.#boundaryLsn;
    const senders = this.#toAcknowledge;
    actions.push({ kind: 'write', beginLsn: endLsn - this.#unwrittenBytes, chunks });
    this.#unwritten = [];
    this.#unwrittenBytes = 0;
    this.#toAcknowledge = new Set();
    this.#afterIo = (later) => {
      this.#durableLsn = endLsn;
      const moved = boundaryLsn > this.#flushLsn;
      if (moved) this.#flushLsn = boundaryLsn;
      if (this.#adoptCommit() || moved) later.push({ kind: 'progress' });
      for (const sender of senders) later.push({ kind: 'send', to: sender, message: this.#appendReply() });
    };
  }

  #adoptCommit(): boolean {
    const commitLsn = Math.min(this.#announcedCommitLsn, this.#flushLsn);
    if (commitLsn <= this.#commitLsn) return false;
    this.#commitLsn = commitLsn;
    return true;
  }

  /**
   * Builds the acknowledgement of a leader's WAL. Call it only while following a leader. The reply identifies that
   * leader by the last term in the acceptor's term history.
   */
  #appendReply(): AcceptorMessage {
    const { term } = this.#history[this.#history.length - 1]!;
    const [flushLsn, writeLsn, commitLsn] = [this.#flushLsn, this.#durableLsn, this.#commitLsn];
    const { version: configurationVersion } = this.#configuration;
    const generation = this.#generation;
    return { kind: 'append-reply', term, flushLsn, writeLsn, commitLsn, generation, configurationVersion };
  }

  #refuse(sender: Sender, message: string, actions: AcceptorAction<Sender>[]): void {
    actions.push({ kind: 'send', to: sender, message: { kind: 'refusal', term: this.#term, message } });
  }

  #state(): AcceptorState {
    // Lift the voting ban on an acceptor that lost its disk once its new log has reached `votesFrom`. By then it has
    // all WAL that it might have helped to commit. `votesFrom` is cleared for good, so the ban does not return if a
    // leader with a pruned term history later truncates the log.
    if (this.#votesFrom !== undefined && hasReached(this.#history, this.#flushLsn, this.#votesFrom)) {
      this.#votesFrom = undefined;
    }
    const votesFrom = this.#votesFrom;
    return {
      term: this.#term,
      history: this.#history,
      commitLsn: this.#commitLsn,
      generation: this.#generation,
      configuration: this.#configuration,
      ...(votesFrom === undefined ? {} : { votesFrom }),
    };
  }

  #raiseTerm(term: number): void {
    this.#term = term;
    this.#following = false;
  }

  #persist(actions: AcceptorAction<Sender>[], after: (actions: AcceptorAction<Sender>[]) => void): void {
    const state = this.#state();
    actions.push({ kind: 'persist', state });
    this.#afterIo = (later) => {
      this.#persistedCommitLsn = state.commitLsn;
      after(later);
    };
  }
}

function walBytesOf(message: ProposerMessage): number {
  return message.kind === 'append' ? message.bytes.length : 0;
}

/**
 * Returns true if the acceptor's term history, `known`, matches the leader's. It matches if it is identical, or differs
 * only in that old entries have been pruned from it.
 */
function isSameLog(known: TermHistory, leader: TermHistory): boolean {
  const left = leader.length - known.length;
  return (
    left >= 0 &&
    known.length > 1 &&
    known.every(({ term, startLsn }, index) => {
      const same = leader[index === 0 ? 0 : left + index]!;
      return term === same.term && startLsn === same.startLsn;
    })
  );
}
