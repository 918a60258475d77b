/**
 * The proposer: the leader of one timeline's log, or a candidate for that role. It is a state machine with no clock,
 * socket or WAL buffer. It takes acceptor messages and returns actions. The shell (proposer/proposer.ts, or the
 * simulation) executes them and sends the WAL.
 *
 *   electing     Collect the terms of a quorum, request votes for a higher term, and wait for a quorum of votes.
 *   leading      Term, history and start LSN are fixed. The term starts where the most advanced voter's log ends.
 *                Each acceptor is told where its log diverges, and is caught up from there. Nothing is committed
 *                until a quorum has the log up to the start LSN.
 *   established  A quorum has reached the start LSN. That LSN is committed, and Postgres may start there.
 *   fenced       The established leader has seen a higher term. This phase is final.
 *
 * Acceptors that lost their log. The earlier votes and acknowledgements of such an acceptor are void, but a slow
 * candidate may still hold the votes. Only an established leader readmits the acceptor, in two steps:
 * - It raises the generation on a majority that excludes the acceptor. After that, no candidate that holds one of the
 *   old votes can win. In a joint configuration, majorities of both sets must confirm the generation, under that
 *   configuration.
 * - It gives the acceptor an empty log, which may vote once it reaches the leader's commit LSN. All WAL that the lost
 *   log helped to commit is below that LSN.
 *
 * If the caller knows that the log was never used (mayCreate), and no acceptor of a quorum has written to it, the log
 * is created on all connected acceptors.
 *
 * A member that is certain that it never had the log has forgotten nothing. It can be given an empty log in any phase
 * (`createLate`), and then votes like any member that lags.
 *
 * If the caller knows an LSN to be committed, no election is won with a log that ends before it. Only an acceptor that
 * has forgotten WAL without noticing can lead to such a log.
 *
 * Configurations. A proposer adopts a newer configuration at any time, from its shell or from an acceptor. A candidate
 * then restarts its election, because votes under one configuration form no quorum of another. A leader continues,
 * commits with quorums of the new configuration, and announces it to its followers. The configuration is *settled* once
 * a quorum of it has persisted it and has all WAL committed so far. No other member set may follow before then. Terms
 * make this safe: a leader elected under an older configuration got its votes before a majority persisted the new one.
 * Its term is thus lower than that of the settling leader, and it cannot reach a quorum.
 *
 * Until it is established, a proposer may start a new election: when it sees a higher term, or loses the voter with the
 * newest log. It never does so afterwards, because its Postgres runs on the log of this term.
 *
 * Invariants:
 * - A term is used for only one election, and is above every term that the quorum knew.
 * - Acknowledgements below the term's start LSN do not count. WAL of older terms is committed only together with that
 *   LSN.
 * - A vote counts only under the configuration under which it was requested.
 * - An acknowledgement counts only once its acceptor has reported the current configuration, in the same reply or a
 *   later one. Without that report, the acceptor may since have followed a higher term, whose leader has settled a
 *   configuration in which this acceptor alone is a quorum. Counting the stale acknowledgement would then let a deposed
 *   leader commit.
 * - An acceptor that lacks the log, or whose log cannot vote yet, counts in no election.
 * - commitLsn never decreases, and a quorum has acknowledged it.
 */
import assert from 'node:assert/strict';
import type { Lsn } from '../postgres/lsn.ts';
import { type AcceptorState, blankState } from './acceptor.ts';
import { type Configuration, isQuorum, nodesOf, quorumLsn } from './configuration.ts';
import type { AcceptorMessage, AppendReply, Elected, Renew, TermHistory, VoteReply, VoteRequest } from './messages.ts';
import { compareLogs, contradiction, highestCommonPoint, lastLogTerm } from './term-history.ts';

export type ProposerAction =
  | { readonly kind: 'send'; readonly peer: number; readonly message: VoteRequest | Elected | Renew }
  /**
   * Tells an acceptor that lacks the timeline's log to create it. `incarnation` identifies the acceptor process that
   * reported the log missing. The acceptor responds with its greeting.
   */
  | {
      readonly kind: 'create';
      readonly peer: number;
      readonly incarnation: string;
      readonly state: AcceptorState;
      /** True if the log is created after the timeline came into use, on an acceptor that has never had it. */
      readonly isLate?: boolean;
    }
  /** The code that drives this state machine may now send WAL to the safekeeper, starting at its `sendLsn`. */
  | { readonly kind: 'stream'; readonly peer: number }
  /** Tells the caller to close the connection to the safekeeper and reconnect. */
  | { readonly kind: 'reconnect'; readonly peer: number; readonly reason: string }
  /** The election is won. The WAL of the new term begins at `startLsn`. */
  | { readonly kind: 'leading'; readonly term: number; readonly startLsn: Lsn }
  /** Call `elect` after a short random delay, because another proposer may be competing. */
  | { readonly kind: 'retry'; readonly reason: string }
  | { readonly kind: 'committed'; readonly lsn: Lsn }
  /**
   * Connect to a member that a newer configuration has added. `peer` is a new index, or the index that this node had
   * before its removal.
   */
  | { readonly kind: 'added'; readonly peer: number; readonly nodeId: number }
  /** Disconnect from a peer that a newer configuration has removed. */
  | { readonly kind: 'removed'; readonly peer: number }
  /**
   * A quorum has persisted the configuration with this version and has all committed WAL, so the membership change may
   * move on to its final set of safekeepers.
   */
  | { readonly kind: 'settled'; readonly version: number }
  | { readonly kind: 'fenced'; readonly term: number };

/** Where a timeline's WAL begins. A proposer needs this to create the timeline's log on an acceptor. */
export interface LogOrigin {
  readonly startLsn: Lsn;
  /**
   * True if the proposer may create the timeline's log on acceptors that lack it. Set it only if it is known,
   * independently of the acceptors, that no WAL was ever committed to the timeline.
   */
  readonly mayCreate: boolean;
  /** An LSN up to which the log is known to be committed, independently of the acceptors. */
  readonly committedLsn?: Lsn | undefined;
}

/** The greeting reply of an acceptor that has the log. */
export interface AcceptorGreeting {
  readonly term: number;
  readonly generation: number;
  readonly configuration: Configuration;
  /**
   * True if the acceptor has never voted or followed a leader, and its log does not replace a lost one
   * (`Acceptor.isBlank`).
   */
  readonly isBlank: boolean;
}

export type ProposerPhase = 'electing' | 'leading' | 'established' | 'fenced';

interface Peer {
  readonly nodeId: number;
  /** True if the peer has been removed from the configuration. */
  isGone: boolean;
  state: 'lost' | 'absent' | 'creating' | 'greeted' | 'voting' | 'voted' | 'joining' | 'streaming';
  /** The highest term that the peer has reported. */
  term: number;
  /**
   * The generation (a counter of safekeeper disk losses) and the configuration version that the safekeeper has
   * confirmed on this connection.
   */
  generation: number;
  configurationVersion: number;
  isBlank: boolean;
  /**
   * If the safekeeper has reported that it lacks this timeline's log, the ID of the safekeeper process that sent the
   * report.
   */
  incarnation: string;
  /**
   * Set if this safekeeper has lost its log. It gets a new log only after a majority of the other safekeepers has
   * confirmed this value of the disk-loss counter (`generation`).
   */
  admittedBy: number;
  /** The last term in which the peer voted for this proposer. */
  votedTerm: number;
  vote: VoteReply | undefined;
  /**
   * The LSN up to which this safekeeper has durably stored the current leader's WAL, counting only complete records.
   */
  ackedLsn: Lsn;
  /** The end of the peer's durable WAL, which may lie inside a record. */
  writtenLsn: Lsn;
  /** The LSN at which the next append to this peer begins. */
  sendLsn: Lsn;
  sentCommitLsn: Lsn;
}

export interface PeerView {
  readonly nodeId: number;
  readonly isGone: boolean;
  readonly state: Peer['state'];
  readonly ackedLsn: Lsn;
  readonly writtenLsn: Lsn;
  readonly sendLsn: Lsn;
  readonly sentCommitLsn: Lsn;
}

export class ProposerState {
  readonly #peers: Peer[];
  #configuration: Configuration;
  readonly #origin: LogOrigin;
  #phase: ProposerPhase = 'electing';
  #candidateTerm = 0;
  #history: TermHistory = [];
  #startLsn: Lsn = 0;
  #donor = -1;
  #commitLsn: Lsn = 0;
  #retrying = false;
  /**
   * Whether this proposer may assume that the timeline never had WAL, and create empty logs on the safekeepers. Cleared
   * when an election is won, because the log is then in use.
   */
  #mayCreate: boolean;
  #generation = 0;
  /**
   * The disk-loss counter (`generation`) and the configuration version at the time when this election's votes were
   * requested.
   */
  #candidateGeneration = 0;
  #candidateVersion = 0;
  #settledVersion = 0;

  /** Each safekeeper is identified by a peer index, which follows the order of `nodesOf(configuration)`. */
  constructor(configuration: Configuration, origin: LogOrigin) {
    assert(configuration.members.length > 0, 'a log has at least one acceptor');
    this.#origin = origin;
    this.#mayCreate = origin.mayCreate;
    this.#configuration = configuration;
    this.#peers = nodesOf(configuration).map(newPeer);
  }

  get phase(): ProposerPhase {
    return this.#phase;
  }

  /** Returns an independent copy of the state machine, for state-space exploration. */
  clone(): ProposerState {
    const copy = new ProposerState(this.#configuration, this.#origin);
    this.#peers.forEach((peer, index) => {
      copy.#peers[index] = { ...peer };
    });
    copy.#phase = this.#phase;
    copy.#candidateTerm = this.#candidateTerm;
    copy.#history = this.#history;
    copy.#startLsn = this.#startLsn;
    copy.#donor = this.#donor;
    copy.#commitLsn = this.#commitLsn;
    copy.#retrying = this.#retrying;
    copy.#mayCreate = this.#mayCreate;
    copy.#generation = this.#generation;
    copy.#candidateGeneration = this.#candidateGeneration;
    copy.#candidateVersion = this.#candidateVersion;
    copy.#settledVersion = this.#settledVersion;
    return copy;
  }

  /** True from a `retry` action until the code that drives this state machine calls `elect`. */
  get isRetrying(): boolean {
    return this.#retrying;
  }

  /** The term of the election that is in progress or was won. */
  get term(): number {
    return this.#candidateTerm;
  }

  get startLsn(): Lsn {
    return this.#startLsn;
  }

  get commitLsn(): Lsn {
    return this.#commitLsn;
  }

  get history(): TermHistory {
    return this.#history;
  }

  /** The LSN up to which a quorum has written WAL, possibly inside a record. 0 before the election. */
  get quorumWrittenLsn(): Lsn {
    return quorumLsn(this.#configuration, (nodeId) => this.#peerOf(nodeId).writtenLsn);
  }

  /**
   * The peer index of the safekeeper whose WAL this leader adopted when it won the election, or -1 before the election
   * is won.
   */
  get donor(): number {
    return this.#donor;
  }

  peer(index: number): PeerView {
    return this.#peers[index]!;
  }

  /**
   * The number of safekeepers that have been given a peer index. Those removed from the configuration keep their index
   * and are counted.
   */
  get peerCount(): number {
    return this.#peers.length;
  }

  get configuration(): Configuration {
    return this.#configuration;
  }

  /** The version of the configuration under which the votes of this election were requested. */
  get candidateVersion(): number {
    return this.#candidateVersion;
  }

  /**
   * The version of the newest safekeeper configuration that this leader knows to be settled: a quorum has persisted it
   * and has all committed WAL. 0 if there is none.
   */
  get settledVersion(): number {
    return this.#settledVersion;
  }

  get generation(): number {
    return this.#generation;
  }

  /** Returns true if the peers whose index satisfies `has` form a quorum. */
  isQuorum(has: (index: number) => boolean): boolean {
    return isQuorum(this.#configuration, (nodeId) => has(this.#peers.indexOf(this.#peerOf(nodeId))));
  }

  /**
   * Returns true if a membership change is adding this safekeeper, so that it is only in the new set of the joint
   * configuration. This state machine does not create a missing log on such a safekeeper. The code that runs the
   * membership change does that.
   */
  isNewcomer(index: number): boolean {
    return !this.#configuration.members.includes(this.#peers[index]!.nodeId);
  }

  /**
   * Returns true if the safekeeper follows this leader, but has not yet confirmed the newest configuration or the
   * newest `generation`, which counts the safekeepers' disk losses. If this stays true for too long, the caller
   * reconnects to the safekeeper.
   */
  isUnconfirmed(index: number): boolean {
    const { state, generation, configurationVersion } = this.#peers[index]!;
    return (
      state === 'streaming' && (generation < this.#generation || configurationVersion < this.#configuration.version)
    );
  }

  /** Adopts the configuration if it is newer than the current one. */
  configure(configuration: Configuration): ProposerAction[] {
    const actions: ProposerAction[] = [];
    this.#configure(configuration, actions);
    return actions;
  }

  /** Handles the greeting reply of a peer that has the log. */
  greeted(index: number, greeting: AcceptorGreeting): ProposerAction[] {
    const { term, generation, configuration, isBlank } = greeting;
    const actions: ProposerAction[] = [];
    const peer = this.#peers[index]!;
    this.#configure(configuration, actions);
    if (peer.isGone) return actions;
    peer.state = 'greeted';
    // Treat the safekeeper as having confirmed no disk-loss counter (`generation`) and no configuration so far. Its
    // greeting reports both, but it might not have persisted those values yet.
    peer.generation = 0;
    peer.configurationVersion = 0;
    peer.isBlank = isBlank;
    peer.vote = undefined;
    if (this.#noteTerm(peer, term, actions)) return actions;
    this.#noteGeneration(generation, actions);
    if (this.#candidateTerm > 0) this.#askVote(index, actions);
    else this.#elect(actions);
    this.#createFirst(actions);
    return actions;
  }

  /** Handles a peer's report that it does not have the log. */
  absent(index: number, incarnation: string): ProposerAction[] {
    const actions: ProposerAction[] = [];
    const peer = this.#peers[index]!;
    if (peer.isGone) return actions;
    peer.state = 'absent';
    peer.incarnation = incarnation;
    peer.vote = undefined;
    peer.votedTerm = 0;
    peer.ackedLsn = 0;
    peer.writtenLsn = 0;
    peer.generation = 0;
    peer.configurationVersion = 0;
    if (this.#phase === 'established') this.#admit(peer, actions);
    else if (this.#phase === 'leading' && index === this.#donor)
      this.#retry('the voter with the newest log has lost it', actions);
    else this.#createFirst(actions);
    return actions;
  }

  /**
   * Creates an empty log on a member that has reported that it never had one. The log starts at the beginning of the
   * timeline, so call this only if the usual readmission, which copies less, does not happen.
   */
  createLate(index: number): ProposerAction[] {
    const peer = this.#peers[index]!;
    if (peer.state !== 'absent' || this.isNewcomer(index) || !this.#peers.some(hasLog) || this.#phase === 'fenced')
      return [];
    peer.state = 'creating';
    const state = blankState(this.#origin.startLsn, this.#configuration);
    return [{ kind: 'create', peer: index, incarnation: peer.incarnation, state, isLate: true }];
  }

  /** True if every member has voted, but none has the WAL that is known to be committed. */
  get hasLostCommits(): boolean {
    const { committedLsn = 0 } = this.#origin;
    const isShort = (peer: Peer): boolean => this.#hasVote(peer) && peer.vote!.flushLsn < committedLsn;
    return this.#phase === 'electing' && this.#peers.every((peer) => peer.isGone || isShort(peer));
  }

  lost(index: number): ProposerAction[] {
    const actions: ProposerAction[] = [];
    this.#peers[index]!.state = 'lost';
    if (this.#phase === 'leading' && index === this.#donor)
      this.#retry(`the voter with the newest log is unreachable`, actions);
    return actions;
  }

  /**
   * Call after a `retry` action. Starts an election with a higher term, unless the previous one has succeeded
   * meanwhile.
   */
  elect(): ProposerAction[] {
    const actions: ProposerAction[] = [];
    if (!this.#retrying) return actions;
    this.#retrying = false;
    if (this.#phase === 'leading' && hasLog(this.#peers[this.#donor]!) && !this.#hasSeenHigherTerm()) return actions;
    if (this.#phase !== 'electing' && this.#phase !== 'leading') return actions;
    this.#phase = 'electing';
    this.#candidateTerm = 0;
    this.#elect(actions);
    return actions;
  }

  receive(index: number, message: AcceptorMessage): ProposerAction[] {
    const actions: ProposerAction[] = [];
    if (this.#phase === 'fenced') return actions;
    const peer = this.#peers[index]!;
    if (peer.isGone || this.#noteTerm(peer, message.term, actions)) return actions;
    if (peer.state === 'lost' || peer.state === 'absent' || peer.state === 'creating') return actions;
    if (message.kind === 'vote-reply') {
      this.#configure(message.configuration, actions);
      if (peer.isGone) return actions;
      peer.configurationVersion = message.configuration.version;
    } else if (message.kind === 'append-reply') {
      peer.configurationVersion = message.configurationVersion;
      if (message.configurationVersion > this.#configuration.version) {
        actions.push({
          kind: 'reconnect',
          peer: index,
          reason: 'the safekeeper has a newer configuration, which it must report first',
        });
        return actions;
      }
    }
    if (message.kind === 'vote-reply' || message.kind === 'append-reply') {
      peer.generation = Math.max(peer.generation, message.generation);
      if (this.#noteGeneration(message.generation, actions)) return actions;
    }
    if (message.kind === 'vote-reply') this.#voted(index, peer, message, actions);
    else if (message.kind === 'append-reply') this.#acknowledged(index, peer, message, actions);
    else if (message.kind === 'refusal') actions.push({ kind: 'reconnect', peer: index, reason: message.message });
    return actions;
  }

  /** Records that the WAL up to `endLsn` has been passed to the peer's connection. */
  sent(index: number, endLsn: Lsn): void {
    const peer = this.#peers[index]!;
    peer.sendLsn = endLsn;
    peer.sentCommitLsn = this.#commitLsn;
  }

  /**
   * Chooses a safekeeper from which to read the WAL that the lagging safekeeper `index` needs next. The chosen one has
   * acknowledged that WAL in this term, and is not among the excluded ones in `without`. Returns its index, or
   * undefined if there is none.
   */
  recoverySource(index: number, without: Pick<ReadonlySet<number>, 'has'> = new Set()): number | undefined {
    const { sendLsn } = this.#peers[index]!;
    let best: number | undefined;
    this.#peers.forEach((peer, other) => {
      if (other === index || without.has(other) || peer.state !== 'streaming' || peer.ackedLsn <= sendLsn) return;
      if (best === undefined || peer.ackedLsn > this.#peers[best]!.ackedLsn) best = other;
    });
    return best;
  }

  /**
   * Records the term that a safekeeper has reported. Returns true if it is higher than this proposer's term. An
   * established leader is then deposed, and a candidate must retry its election.
   */
  #noteTerm(peer: Peer, term: number, actions: ProposerAction[]): boolean {
    if (term > peer.term) peer.term = term;
    if (this.#candidateTerm === 0 || term <= this.#candidateTerm) return false;
    if (this.#phase === 'established') {
      this.#phase = 'fenced';
      actions.push({ kind: 'fenced', term });
    } else {
      this.#retry(`term ${term} exists`, actions);
    }
    return true;
  }

  #configure(configuration: Configuration, actions: ProposerAction[]): void {
    if (configuration.version <= this.#configuration.version || this.#phase === 'fenced') return;
    this.#configuration = configuration;
    const nodes = nodesOf(configuration);
    this.#peers.forEach((peer, index) => {
      if (peer.isGone || nodes.includes(peer.nodeId)) return;
      // Update the peer's state object instead of replacing it, because the caller of this state machine holds
      // references to that object.
      Object.assign(peer, newPeer(peer.nodeId), { isGone: true });
      actions.push({ kind: 'removed', peer: index });
    });
    for (const nodeId of nodes) {
      const index = this.#peers.findIndex((peer) => peer.nodeId === nodeId);
      if (index >= 0 && !this.#peers[index]!.isGone) continue;
      if (index >= 0) Object.assign(this.#peers[index]!, newPeer(nodeId));
      else this.#peers.push(newPeer(nodeId));
      actions.push({ kind: 'added', peer: index >= 0 ? index : this.#peers.length - 1, nodeId });
    }
    const { version } = configuration;
    if (this.#phase === 'electing') {
      if (this.#candidateTerm > 0) this.#retry(`configuration ${version} exists`, actions);
      else this.#elect(actions);
      return;
    }
    this.#peers.forEach((peer, index) => {
      if (peer.state === 'streaming') this.#renew(index, actions);
    });
    this.#advanceCommit(actions);
    if (this.#phase === 'leading' && this.#peers[this.#donor]!.isGone)
      this.#retry('the voter with the newest log is no longer a member', actions);
  }

  #peerOf(nodeId: number): Peer {
    return this.#peers.find((peer) => peer.nodeId === nodeId)!;
  }

  #isQuorum(has: (peer: Peer) => boolean): boolean {
    return isQuorum(this.#configuration, (nodeId) => has(this.#peerOf(nodeId)));
  }

  /**
   * Handles a safekeeper's report of `generation`, the counter of disk losses. If the value is higher than any seen
   * before and an election is in progress, restarts the election and returns true.
   */
  #noteGeneration(generation: number, actions: ProposerAction[]): boolean {
    const isNews = generation > this.#generation;
    if (isNews) this.#generation = generation;
    if (this.#phase === 'established') {
      this.#createAgain(actions);
      return false;
    }
    if (!isNews || this.#phase !== 'electing' || this.#candidateTerm === 0) return false;
    this.#retry(`generation ${generation} exists`, actions);
    return true;
  }

  /**
   * Creates a new timeline's empty log on the safekeepers that lack it. This happens only if `mayCreate` is set, a
   * quorum is connected, and every connected safekeeper's log is missing or unused.
   */
  #createFirst(actions: ProposerAction[]): void {
    if (!this.#mayCreate || this.#phase !== 'electing') return;
    const connected = this.#peers.filter((peer) => peer.state !== 'lost');
    const isConnected = this.#isQuorum((peer) => peer.state !== 'lost');
    const isFresh = connected.every((peer) => peer.state === 'absent' || peer.state === 'creating' || peer.isBlank);
    if (!isConnected || !isFresh) return;
    this.#peers.forEach((peer, index) => {
      if (peer.state !== 'absent') return;
      peer.state = 'creating';
      const state = blankState(this.#origin.startLsn, this.#configuration);
      actions.push({ kind: 'create', peer: index, incarnation: peer.incarnation, state });
    });
  }

  /**
   * Step 1 of readmitting a safekeeper that lost its log: raises the generation (a counter of such losses) on the
   * followers, which voids that safekeeper's earlier votes.
   */
  #admit(peer: Peer, actions: ProposerAction[]): void {
    this.#generation++;
    peer.admittedBy = this.#generation;
    this.#peers.forEach((other, index) => {
      if (other.state === 'streaming') this.#renew(index, actions);
    });
  }

  #renew(index: number, actions: ProposerAction[]): void {
    const { generation, configuration } = this;
    const message: Renew = { kind: 'renew', term: this.#candidateTerm, generation, configuration };
    actions.push({ kind: 'send', peer: index, message });
  }

  /**
   * Step 2 of readmitting a safekeeper that lost its log: recreates the log once a majority of the others has confirmed
   * the raised generation (a counter of such losses).
   */
  #createAgain(actions: ProposerAction[]): void {
    this.#peers.forEach((peer, index) => {
      if (peer.state !== 'absent') return;
      const { version } = this.#configuration;
      const isKnown = this.#isQuorum(
        (other) => other !== peer && other.generation >= peer.admittedBy && other.configurationVersion === version,
      );
      if (!isKnown) return;
      peer.state = 'creating';
      const state: AcceptorState = {
        ...blankState(this.#history[0]!.startLsn, this.#configuration),
        term: this.#candidateTerm,
        generation: this.#generation,
        votesFrom: { lastLogTerm: this.#candidateTerm, flushLsn: this.#commitLsn },
      };
      actions.push({ kind: 'create', peer: index, incarnation: peer.incarnation, state });
    });
  }

  #retry(reason: string, actions: ProposerAction[]): void {
    if (this.#retrying) return;
    this.#retrying = true;
    actions.push({ kind: 'retry', reason });
  }

  /** Returns true if an acceptor has a term above this proposer's. */
  #hasSeenHigherTerm(): boolean {
    return this.#peers.some((peer) => peer.term > this.#candidateTerm);
  }

  #elect(actions: ProposerAction[]): void {
    if (this.#retrying || !this.#isQuorum(hasLog)) return;
    this.#candidateTerm = Math.max(...this.#peers.map((peer) => peer.term)) + 1;
    this.#candidateGeneration = this.#generation;
    this.#candidateVersion = this.#configuration.version;
    this.#donor = -1;
    this.#peers.forEach((peer, index) => {
      peer.vote = undefined;
      peer.ackedLsn = 0;
      peer.writtenLsn = 0;
      if (hasLog(peer)) this.#askVote(index, actions);
    });
  }

  #askVote(index: number, actions: ProposerAction[]): void {
    const { term, generation, configuration } = this;
    this.#peers[index]!.state = 'voting';
    actions.push({ kind: 'send', peer: index, message: { kind: 'vote', term, generation, configuration } });
  }

  #voted(index: number, peer: Peer, reply: VoteReply, actions: ProposerAction[]): void {
    if (peer.state !== 'voting' || reply.term !== this.#candidateTerm) return;
    // Ignore the vote if an acceptor has reported a higher term, which would depose this proposer even if it won. A
    // later `elect` call requests new votes.
    if (this.#hasSeenHigherTerm()) return;
    const isOther =
      this.#generation !== this.#candidateGeneration || this.#configuration.version !== this.#candidateVersion;
    // Ignore the vote if, since requesting it, this proposer has learned of a safekeeper's disk loss or of a newer
    // configuration. A disk loss can void votes. Under a newer configuration, the same voters might not form a quorum.
    if (this.#phase === 'electing' && isOther) return;
    const origin: TermHistory = [{ term: 0, startLsn: this.#origin.startLsn }];
    const known = this.#phase === 'electing' ? origin : this.#history;
    const contradicts = contradiction(reply.history, known);
    if (contradicts !== undefined || reply.flushLsn < this.#origin.startLsn) {
      const reason = `its WAL does not belong to this timeline: ${contradicts ?? 'it ends before it begins'}`;
      actions.push({ kind: 'reconnect', peer: index, reason });
      return;
    }
    if (reply.granted) peer.votedTerm = reply.term;
    if (this.#phase === 'electing' && peer.votedTerm !== this.#candidateTerm && reply.isVoter) {
      this.#retry(`a vote for term ${reply.term} went to another proposer, or was lost in transit`, actions);
      return;
    }
    peer.vote = reply;
    peer.state = 'voted';
    peer.isBlank = false;
    if (this.#phase === 'electing') this.#win(actions);
    else this.#join(index, actions);
  }

  #win(actions: ProposerAction[]): void {
    let donor: VoteReply | undefined;
    this.#peers.forEach((peer, index) => {
      if (!this.#hasVote(peer) || peer.vote === undefined) return;
      if (donor !== undefined && compareLogs(positionOf(peer.vote), positionOf(donor)) <= 0) return;
      donor = peer.vote;
      this.#donor = index;
    });
    if (donor === undefined || !this.#isQuorum((peer) => this.#hasVote(peer))) return;
    if (donor.flushLsn < (this.#origin.committedLsn ?? 0)) return;
    this.#phase = 'leading';
    this.#mayCreate = false;
    this.#startLsn = donor.flushLsn;
    this.#history = [...donor.history, { term: this.#candidateTerm, startLsn: this.#startLsn }];
    actions.push({ kind: 'leading', term: this.#candidateTerm, startLsn: this.#startLsn });
    this.#peers.forEach((peer, index) => {
      if (peer.state === 'voted') this.#join(index, actions);
    });
  }

  #hasVote(peer: Peer): boolean {
    return peer.state === 'voted' && peer.vote !== undefined && peer.votedTerm === this.#candidateTerm;
  }

  #join(index: number, actions: ProposerAction[]): void {
    const peer = this.#peers[index]!;
    const vote = peer.vote!;
    const startLsn = highestCommonPoint(this.#history, vote);
    peer.state = 'joining';
    peer.sendLsn = startLsn;
    // Cap the LSNs that this safekeeper has acknowledged at the point where its log matches the leader's. This has an
    // effect only if a membership change has recreated the safekeeper's log since those acknowledgements.
    peer.ackedLsn = Math.min(peer.ackedLsn, startLsn);
    peer.writtenLsn = Math.min(peer.writtenLsn, startLsn);
    peer.sentCommitLsn = 0;
    const message: Elected = { kind: 'elected', term: this.#candidateTerm, startLsn, history: this.#history };
    actions.push({ kind: 'send', peer: index, message });
  }

  #acknowledged(index: number, peer: Peer, reply: AppendReply, actions: ProposerAction[]): void {
    const { term, flushLsn, writeLsn } = reply;
    if (term !== this.#candidateTerm || (peer.state !== 'joining' && peer.state !== 'streaming')) return;
    if (peer.state === 'joining') {
      peer.state = 'streaming';
      actions.push({ kind: 'stream', peer: index });
      if (this.isUnconfirmed(index)) this.#renew(index, actions);
    }
    if (writeLsn > peer.writtenLsn) peer.writtenLsn = writeLsn;
    if (flushLsn > peer.ackedLsn) peer.ackedLsn = flushLsn;
    this.#advanceCommit(actions);
    this.#settle(actions);
  }

  #settle(actions: ProposerAction[]): void {
    const { version } = this.#configuration;
    if (this.#phase !== 'established' || version === 0 || this.#settledVersion === version) return;
    const isSettled = this.#isQuorum(
      (peer) => peer.state === 'streaming' && peer.configurationVersion === version && peer.ackedLsn >= this.#commitLsn,
    );
    if (!isSettled) return;
    this.#settledVersion = version;
    actions.push({ kind: 'settled', version });
  }

  #advanceCommit(actions: ProposerAction[]): void {
    const { version } = this.#configuration;
    const lsn = quorumLsn(this.#configuration, (nodeId) => {
      const { ackedLsn, configurationVersion } = this.#peerOf(nodeId);
      return ackedLsn >= this.#startLsn && configurationVersion === version ? ackedLsn : 0;
    });
    if (lsn < this.#startLsn || lsn === 0) return;
    if (this.#phase === 'leading' && this.#hasSeenHigherTerm()) return;
    const isFirst = this.#phase === 'leading';
    if (!isFirst && lsn <= this.#commitLsn) return;
    this.#phase = 'established';
    this.#commitLsn = lsn;
    actions.push({ kind: 'committed', lsn });
    if (!isFirst) return;
    for (const peer of this.#peers) if (peer.state === 'absent') this.#admit(peer, actions);
  }
}

function newPeer(nodeId: number): Peer {
  return {
    nodeId,
    isGone: false,
    state: 'lost',
    term: 0,
    generation: 0,
    configurationVersion: 0,
    isBlank: false,
    incarnation: '',
    admittedBy: 0,
    votedTerm: 0,
    vote: undefined,
    ackedLsn: 0,
    writtenLsn: 0,
    sendLsn: 0,
    sentCommitLsn: 0,
  };
}

function hasLog(peer: Peer): boolean {
  return peer.state !== 'lost' && peer.state !== 'absent' && peer.state !== 'creating';
}

function positionOf(vote: VoteReply): { lastLogTerm: number; flushLsn: Lsn } {
  return { lastLogTerm: lastLogTerm(vote.history, vote.flushLsn), flushLsn: vote.flushLsn };
}
