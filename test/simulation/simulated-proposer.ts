/**
 * A simulated proposer: the real state machine with an in-memory log, and a fake Postgres that writes records
 * continuously.
 */
import { type Configuration, quorumLsn } from '../../src/consensus/configuration.ts';
import { RENEWALS_PER_LEASE } from '../../src/consensus/lease.ts';
import type { AcceptorMessage, Elected, Renew, TermHistory, VoteRequest } from '../../src/consensus/messages.ts';
import { type ProposerAction, ProposerState } from '../../src/consensus/proposer.ts';
import { historyUpTo } from '../../src/consensus/term-history.ts';
import type { Invariants } from './invariants.ts';
import { findEnd, LOG_START, makeRecord } from './log-records.ts';
import type { Random } from './random.ts';
import type { Scheduler } from './scheduler.ts';
import type { FromAcceptor, ToAcceptor } from './acceptor-messages.ts';
import type { Bug } from './simulated-acceptor.ts';
import { LOG_CAPACITY } from './simulated-disk.ts';
import { SIMULATED_LEASE_MS, SimulatedLease } from './simulated-lease.ts';
import { describe, type Trace } from './trace.ts';

const MAX_CHUNK_BYTES = 200;
const MAX_IN_FLIGHT_BYTES = 1_500;
const MAX_PENDING_BYTES = 3_000;
const RETAINED_BYTES = 600;
const PATIENCE_MS = 80;
const MAX_UNCONFIRMED = 10;
const RETRY_MS = 60;
const MAX_DOUBLINGS = 4;
const MAX_IDLE_MS = 500;
const NO_IMAGE = Buffer.alloc(0);

type CreateAction = Extract<ProposerAction, { kind: 'create' }>;

export interface ProposerWorld {
  readonly scheduler: Scheduler;
  readonly random: Random;
  readonly invariants: Invariants;
  readonly bug: Bug | undefined;
  readonly trace: Trace;
  readonly isCluster?: boolean;
  /** True if acceptors delete old WAL from their disks in this simulation run. */
  readonly removesWal: boolean;
  /** Opens a connection to an acceptor, replacing any earlier connection. */
  connect(proposer: SimulatedProposer, acceptor: number): string;
  send(connection: string, acceptor: number, message: ToAcceptor): void;
  /**
   * Called when the leader reports that this version of the safekeeper membership is settled, which means that the next
   * step of the membership change is safe.
   */
  settled(proposer: SimulatedProposer, version: number): void;
  /**
   * Called twice in a proposer's term: when it wins the election, and when a quorum has its log up to the LSN at which
   * the term begins.
   */
  advanced(proposer: SimulatedProposer): void;
}

export class SimulatedProposer {
  readonly name: string;
  readonly #world: ProposerWorld;
  readonly #state: ProposerState;
  readonly #lease: SimulatedLease | undefined;
  // The connection to each acceptor, indexed by the proposer's peer index for that acceptor. The other per-acceptor
  // arrays of this class use the same index.
  readonly #connections: string[] = [];
  readonly #heardAt: number[] = [];
  readonly #reading: boolean[] = [];
  /**
   * For each acceptor, the number of consecutive periodic checks at which it had not confirmed the newest membership
   * configuration.
   */
  readonly #unconfirmedCounts: number[] = [];
  /** The copy of its log that each simulated acceptor attached to its last vote. */
  readonly #images: Buffer[] = [];
  /**
   * For each acceptor that has lost its log: the pending request to create a new log. The proposer sends the request
   * once another acceptor has reported the LSN at which the new log can begin.
   */
  readonly #creating: (CreateAction | undefined)[] = [];
  /**
   * The simulated proposer's whole log. A real proposer keeps only recent WAL in memory, and fetches older WAL from an
   * acceptor. The simulation does the same for WAL before `#memoryStart`, although this buffer has it.
   */
  readonly #log = Buffer.alloc(LOG_CAPACITY);
  #memoryStart = LOG_START;
  #endLsn = LOG_START;
  #lastRecordStart = 0;
  readonly #mayCreate: boolean;
  /**
   * Until this time, the simulated primary is idle: it writes nothing, and ignores notices of higher terms. Only the
   * expiry of its lease can then stop it from answering reads.
   */
  #idleUntilMs = 0;
  #retryCount = 0;
  #stopped = false;
  #writing = true;
  /** True until this proposer has advanced the commit LSN for the first time in its term. */
  #isStart = true;

  constructor(name: string, configuration: Configuration, mayCreate: boolean, world: ProposerWorld) {
    this.name = name;
    this.#mayCreate = mayCreate;
    this.#world = world;
    // In a cluster, give the proposer either the current commit LSN or 0, at random. This models the pageserver, which
    // may know only a part of the committed WAL.
    const committedLsn = world.isCluster === true ? world.random.pick([0, world.invariants.committedEnd]) : 0;
    this.#state = new ProposerState(this.#doctored(configuration), { startLsn: LOG_START, mayCreate, committedLsn });
    for (let peer = 0; peer < this.#state.peerCount; peer++) this.#added(peer);
    this.#watch();
    this.#write();
    if (world.isCluster !== true) return;
    this.#lease = new SimulatedLease(world, this.#state);
    this.#idleUntilMs = world.scheduler.now + world.random.pick([0, MAX_IDLE_MS]);
    this.#renewLease();
  }

  get isFenced(): boolean {
    return this.#state.phase === 'fenced';
  }

  /**
   * True while this proposer is still allowed to create the timeline's log on acceptors that have none. That ends with
   * its election.
   */
  get mayStillCreate(): boolean {
    return this.#mayCreate && !this.#stopped && this.#state.phase === 'electing';
  }

  get isEstablished(): boolean {
    return this.#state.phase === 'established';
  }

  get commitLsn(): number {
    return this.#state.commitLsn;
  }

  get configuration(): Configuration {
    return this.#state.configuration;
  }

  get term(): number {
    return this.#state.term;
  }

  get startLsn(): number {
    return this.#state.startLsn;
  }

  get history(): TermHistory {
    return this.#state.history;
  }

  /** The simulated proposer's log, up to its current end. Its first byte is at the LSN LOG_START. */
  get log(): Buffer {
    return this.#log.subarray(0, this.#endLsn - LOG_START);
  }

  get lastRecordStart(): number {
    return this.#lastRecordStart;
  }

  /** Appends the given WAL to the simulated proposer's log. Used if the proposer generates no records itself. */
  append(bytes: Buffer): void {
    bytes.copy(this.#log, this.#endLsn - LOG_START);
    this.#endLsn += bytes.length;
    for (const peer of this.#peers()) this.#pump(peer);
  }

  /** Tells the proposer about a newer safekeeper membership configuration. */
  configure(configuration: Configuration): void {
    if (this.#stopped) return;
    this.#perform(this.#state.configure(this.#doctored(configuration)));
  }

  /** Stops writing records, but continues to commit the existing ones. */
  quiesce(): void {
    this.#writing = false;
  }

  get isQuiet(): boolean {
    return this.isEstablished && this.commitLsn === this.#endLsn;
  }

  stop(): void {
    this.#world.trace(this.name, () => 'stops');
    if (this.#lease !== undefined && this.isEstablished && this.#world.random.chance(0.5)) this.#releaseLease();
    this.#stopped = true;
  }

  deliver(connection: string, message: FromAcceptor): void {
    const peer = this.#connections.indexOf(connection);
    if (this.#stopped || peer < 0 || (message.kind === 'term-notice' && this.#isIdle)) return;
    // The simulated network can lose an append on a connection that stays open, which TCP cannot. Only a new connection
    // resends that WAL, so a granted lease must not postpone the timeout.
    if (message.kind !== 'lease') this.#heardAt[peer] = this.#world.scheduler.now;
    this.#world.trace(this.name, () => `hears a${this.#nodeOf(peer)}: ${describe(message)}`);
    // Ignore two kinds of reply here, because other methods handle them. `deliverRead` handles WAL that was read from
    // an acceptor. `deliverResumePoint` handles the LSN at which a lost log can be recreated.
    if (message.kind === 'read-reply' || message.kind === 'resume-reply') return;
    if (message.kind === 'greeting-reply') {
      this.#perform(this.#state.greeted(peer, message));
    } else if (message.kind === 'absent') {
      this.#perform(this.#state.absent(peer, message.incarnation));
      if (message.neverHad === true && this.#world.bug !== 'never-create-late') this.#createLateSoon(peer, connection);
    } else if (message.kind === 'lease') {
      this.#lease!.granted(this.#nodeOf(peer), message);
    } else if (message.kind !== 'read-refusal') {
      const isVote = message.kind === 'vote-reply' && message.term === this.#state.term;
      if (isVote) this.#images[peer] = message.image ?? NO_IMAGE;
      this.#perform(this.#state.receive(peer, this.#misread(message)));
      if (this.#world.bug === 'count-old-term-acks') this.#countOldTermAcks();
      this.#pump(peer);
    }
  }

  /**
   * Forwards WAL that was read from another acceptor to the acceptor `peer`. Drops the reply if the read was requested
   * in an earlier term, because the log may have changed since then.
   */
  deliverRead(peer: number, { term, lsn, bytes }: Extract<FromAcceptor, { kind: 'read-reply' }>): void {
    this.#reading[peer] = false;
    const view = this.#state.peer(peer);
    if (this.#stopped || term !== this.#state.term || view.state !== 'streaming' || view.sendLsn !== lsn) return;
    this.#append(peer, lsn, bytes);
    this.#pump(peer);
  }

  /**
   * Asks the acceptor `peer`, which has lost its log, to create a new one. `lsn` is the start position that another
   * acceptor has suggested for the new log. The final choice of the start position follows proposer/proposer-peer.ts.
   */
  deliverResumePoint(peer: number, lsn: number): void {
    const create = this.#creating[peer];
    this.#creating[peer] = undefined;
    if (this.#stopped || create === undefined || this.#state.peer(peer).state !== 'creating') return;
    const { state } = create;
    const isLater = lsn > state.commitLsn && lsn <= this.#limitOfResume();
    const history = historyUpTo(this.#state.history, lsn);
    this.#send(peer, isLater ? { ...create, state: { ...state, commitLsn: lsn, history } } : create);
  }

  /** Called when this proposer tried to read WAL from an acceptor that has lost its log. */
  readRefused(acceptor: number): void {
    const peer = this.#peers().find((each) => this.#nodeOf(each) === acceptor);
    if (peer === undefined || this.#stopped) return;
    if (this.#state.peer(peer).state === 'streaming') this.#reconnect(peer);
  }

  #perform(actions: readonly ProposerAction[]): void {
    const { scheduler, random, invariants } = this.#world;
    this.#lease?.update();
    for (const action of actions) {
      switch (action.kind) {
        case 'send':
          this.#send(action.peer, action.message);
          break;
        case 'create':
          this.#give(action.peer, action);
          break;
        case 'reconnect':
          this.#reconnect(action.peer);
          break;
        case 'stream':
          for (const peer of this.#peers()) this.#pump(peer);
          break;
        case 'added':
          this.#added(action.peer);
          break;
        case 'removed':
          this.#connections[action.peer] = '';
          break;
        case 'settled':
          this.#world.trace(this.name, () => `has settled configuration ${action.version}`);
          this.#world.settled(this, action.version);
          break;
        case 'retry':
          scheduler.after(random.between(1, RETRY_MS * 2 ** Math.min(this.#retryCount++, MAX_DOUBLINGS)), () => {
            if (!this.#stopped) this.#perform(this.#state.elect());
          });
          break;
        case 'leading':
          invariants.leads(this.name, action.term);
          this.#world.trace(this.name, () => `leads term ${action.term} from ${action.startLsn}`);
          this.#begin(action.startLsn);
          this.#world.advanced(this);
          break;
        case 'committed':
          this.#committed(action.lsn);
          break;
        case 'fenced':
          this.#world.trace(this.name, () => `is fenced by term ${action.term}`);
          this.#releaseLease();
          this.#stopped = true;
          break;
      }
    }
  }

  /**
   * A planted bug: counts WAL from an older term as committed as soon as a quorum has it. The real proposer must not do
   * that.
   */
  #countOldTermAcks(): void {
    if (this.#state.phase !== 'leading') return;
    const peers = this.#peers();
    const nodes = peers.map((peer) => this.#nodeOf(peer));
    const lsn = quorumLsn(this.configuration, (nodeId) => this.#state.peer(peers[nodes.indexOf(nodeId)]!).ackedLsn);
    if (lsn < LOG_START || lsn >= this.#state.startLsn) return;
    this.#world.trace(this.name, () => `commits up to ${lsn}, of an older term`);
    this.#world.invariants.committed(this.name, this.#state.term, this.#log, lsn, false);
  }

  #createLateSoon(peer: number, connection: string): void {
    this.#world.scheduler.after(this.#world.random.between(0, PATIENCE_MS / 2), () => {
      if (!this.#stopped && this.#connections[peer] === connection) this.#perform(this.#state.createLate(peer));
    });
  }

  get #isIdle(): boolean {
    return this.#world.scheduler.now < this.#idleUntilMs;
  }

  #renewLease(): void {
    if (this.#stopped) return;
    const { scheduler } = this.#world;
    for (const peer of this.isEstablished ? this.#peers() : []) {
      if (this.#state.peer(peer).state !== 'streaming') continue;
      this.#send(peer, { kind: 'lease', term: this.term, askedAtMs: scheduler.now });
    }
    scheduler.after(SIMULATED_LEASE_MS / RENEWALS_PER_LEASE, () => this.#renewLease());
  }

  #releaseLease(): void {
    if (this.#lease === undefined) return;
    this.#lease.revoke();
    for (const peer of this.#peers()) this.#send(peer, { kind: 'release', term: this.term });
  }

  #begin(startLsn: number): void {
    this.#images[this.#state.donor]!.copy(this.#log, 0, 0, startLsn - LOG_START);
    this.#memoryStart = startLsn;
    this.#endLsn = startLsn;
    this.#lastRecordStart = findEnd(this.#log, LOG_START, startLsn, 0).lastStart;
    this.#isStart = true;
  }

  #committed(lsn: number): void {
    const { invariants, scheduler } = this.#world;
    this.#world.trace(this.name, () => `commits up to ${lsn}`);
    invariants.committed(this.name, this.#state.term, this.#log, lsn, this.#isStart);
    invariants.noStaleReads(scheduler.now);
    if (this.#isStart) this.#world.advanced(this);
    this.#isStart = false;
    this.#memoryStart = Math.max(this.#memoryStart, Math.min(lsn, lsn - RETAINED_BYTES));
    scheduler.after(1, () => {
      if (this.#stopped) return;
      for (const peer of this.#peers()) {
        const view = this.#state.peer(peer);
        if (view.state === 'streaming' && view.sentCommitLsn < this.#state.commitLsn) {
          this.#append(peer, view.sendLsn, Buffer.alloc(0));
        }
      }
    });
  }

  #pump(peer: number): void {
    const view = this.#state.peer(peer);
    while (view.state === 'streaming' && view.sendLsn < this.#endLsn) {
      if (view.sendLsn - view.writtenLsn > MAX_IN_FLIGHT_BYTES) return;
      if (view.sendLsn < this.#memoryStart) {
        this.#read(peer);
        return;
      }
      const length = Math.min(this.#world.random.between(1, MAX_CHUNK_BYTES), this.#endLsn - view.sendLsn);
      const at = view.sendLsn - LOG_START;
      this.#append(peer, view.sendLsn, Buffer.from(this.#log.subarray(at, at + length)));
    }
  }

  /**
   * Asks a peer acceptor to create its log. If the peer has lost an earlier log, the new one begins at the oldest WAL
   * that another acceptor still has on disk.
   */
  #give(peer: number, create: CreateAction): void {
    const source = create.state.votesFrom === undefined ? undefined : this.#state.recoverySource(peer);
    if (source === undefined || !this.#world.removesWal) {
      this.#send(peer, create);
      return;
    }
    this.#creating[peer] = create;
    this.#world.send(`${this.name}#resume${peer}`, this.#nodeOf(source), { kind: 'resume' });
  }

  #limitOfResume(): number {
    return this.#world.bug === 'begin-past-commit' ? Infinity : this.commitLsn;
  }

  #append(peer: number, beginLsn: number, bytes: Buffer): void {
    const { term, commitLsn } = this.#state;
    this.#send(peer, { kind: 'append', term, beginLsn, commitLsn, bytes });
    this.#state.sent(peer, beginLsn + bytes.length);
  }

  #read(peer: number): void {
    const source = this.#state.recoverySource(peer);
    if (source === undefined || this.#reading[peer]!) return;
    this.#reading[peer] = true;
    const fromLsn = this.#state.peer(peer).sendLsn;
    this.#world.send(`${this.name}#read${peer}`, this.#nodeOf(source), {
      kind: 'read',
      fromLsn,
      term: this.#state.term,
    });
    this.#world.scheduler.after(PATIENCE_MS, () => {
      this.#reading[peer] = false;
    });
  }

  #send(peer: number, message: VoteRequest | Elected | Renew | ToAcceptor): void {
    this.#world.send(this.#connections[peer]!, this.#nodeOf(peer), message);
  }

  #added(peer: number): void {
    this.#reading[peer] = false;
    this.#unconfirmedCounts[peer] = 0;
    this.#images[peer] = NO_IMAGE;
    this.#connect(peer);
  }

  #nodeOf(peer: number): number {
    return this.#state.peer(peer).nodeId;
  }

  /** Returns the peers that are still members. */
  #peers(): number[] {
    return this.#connections.map((_, peer) => peer).filter((peer) => !this.#state.peer(peer).isGone);
  }

  #doctored(configuration: Configuration): Configuration {
    if (this.#world.bug !== 'count-new-set-only' || configuration.newMembers === undefined) return configuration;
    return { version: configuration.version, members: configuration.newMembers };
  }

  #misread(message: AcceptorMessage): AcceptorMessage {
    if (this.#world.bug !== 'settle-unconfirmed' || message.kind !== 'append-reply') return message;
    return { ...message, configurationVersion: Math.max(message.configurationVersion, this.configuration.version) };
  }

  #connect(peer: number): void {
    this.#creating[peer] = undefined;
    this.#connections[peer] = this.#world.connect(this, this.#nodeOf(peer));
    this.#heardAt[peer] = this.#world.scheduler.now;
    this.#send(peer, { kind: 'greeting' });
  }

  #reconnect(peer: number): void {
    if (this.#state.peer(peer).isGone) return;
    this.#perform(this.#state.lost(peer));
    this.#connect(peer);
  }

  /**
   * Runs periodically. Reconnects to each acceptor whose reply is overdue, or that has not confirmed the newest
   * configuration for too long. Continues sending WAL to the others.
   */
  #watch(): void {
    if (this.#stopped) return;
    const { scheduler, random } = this.#world;
    for (const peer of this.#peers()) {
      const view = this.#state.peer(peer);
      const isOwed = view.state === 'streaming' ? view.writtenLsn < view.sendLsn : true;
      const unconfirmedCount = this.#state.isUnconfirmed(peer) ? this.#unconfirmedCounts[peer]! + 1 : 0;
      this.#unconfirmedCounts[peer] = unconfirmedCount;
      if (unconfirmedCount > MAX_UNCONFIRMED) this.#reconnect(peer);
      else if (isOwed && scheduler.now - this.#heardAt[peer]! > PATIENCE_MS) this.#reconnect(peer);
      else this.#pump(peer);
    }
    scheduler.after(random.between(20, 40), () => this.#watch());
  }

  #write(): void {
    if (this.#stopped) return;
    const { scheduler, random } = this.#world;
    if (this.#writing && !this.#isIdle && this.isEstablished && this.#endLsn - this.commitLsn < MAX_PENDING_BYTES) {
      for (let count = random.between(1, 3); count > 0; count--) {
        const record = makeRecord(this.#lastRecordStart, random);
        if (this.#endLsn + record.length > LOG_START + LOG_CAPACITY) break;
        record.copy(this.#log, this.#endLsn - LOG_START);
        this.#lastRecordStart = this.#endLsn;
        this.#endLsn += record.length;
      }
      for (const peer of this.#peers()) this.#pump(peer);
    }
    scheduler.after(random.between(2, 20), () => this.#write());
  }
}
