/**
 * The physical method: a base backup becomes the branch's timeline, and the source's WAL becomes the branch's WAL. No
 * compute runs. See docs/internals/follow-physical.md.
 *
 * If the timeline exists, the base backup is complete, and the end of its log is where to resume.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type {
  CutoverOptions,
  CutoverResult,
  Follower,
  FollowHalt,
  FollowObserver,
  FollowProgress,
  FollowSpec,
} from '../../api/follow/follower.ts';
import type { LogIdentity, PageserverClient, PageserverTimelineStatus } from '../../api/pageserver.ts';
import type { SafekeeperDirectory, SafekeeperGroups } from '../../api/safekeeper-set.ts';
import type { BackpressureLimits } from '../../api/settings/backpressure-limits.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { within } from '../../base/time-limit.ts';
import type { Token } from '../../base/trust/credentials.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { toPgVersion } from '../../postgres/version.ts';
import { electionLimit, electProposer, type Proposer } from '../../proposer/proposer.ts';
import { RecoverablePosition } from '../source/recoverable-position.ts';
import { cutOver } from './cutover.ts';
import { copySource } from './first-copy.ts';
import { Halt } from './halt.ts';
import { ReplicationSession } from './replication-session.ts';
import {
  assertAsynchronous,
  branchEnd,
  type BranchWal,
  createSlot,
  isWalGone,
  prepareResumption,
} from './resumption.ts';
import { identify } from './source-wal.ts';
import { SourceWatch } from './source-watch.ts';
import { WalRelay } from './wal-relay.ts';
import { WalSpool } from './wal-spool.ts';

export interface PhysicalFollowerOptions {
  readonly pageserver: PageserverClient;
  readonly safekeepers: SafekeeperGroups;
  readonly token: Token;
  readonly backpressure?: BackpressureLimits | undefined;
  /** Reads committed WAL from the safekeepers. */
  readonly readWal: (spec: FollowSpec, fromLsn: Lsn, toLsn: Lsn) => ReturnType<BranchWal['read']>;
  /** Returns the end of a timeline's WAL, once the pageserver has ingested it. */
  readonly headLsn: (timelineId: string) => Promise<Lsn>;
  /** Returns the file that has a timeline's WAL during its first copy. */
  readonly spoolPath: (timelineId: string) => string;
  readonly log: Logger;
}

const ELECTION_TIMEOUT_MS = 60_000;
const INGEST_TIMEOUT_MS = 60_000;
const REPORT_MS = 250;

export class PhysicalFollower implements Follower {
  readonly #options: PhysicalFollowerOptions;
  /** By the IDs of the timelines that have a run. */
  readonly #watches = new Map<string, SourceWatch>();

  constructor(options: PhysicalFollowerOptions) {
    this.#options = options;
  }

  async run(spec: FollowSpec, observer: FollowObserver, signal: AbortSignal): Promise<FollowHalt> {
    const [watch, ended] = [new SourceWatch(spec.source, observer), new AbortController()];
    this.#watches.set(spec.timelineId, watch);
    void watch.watch(ended.signal);
    try {
      return await new Run(this.#options, spec, observer, watch, signal).untilHalt();
    } finally {
      ended.abort();
      this.#watches.delete(spec.timelineId);
    }
  }

  async cutover(
    spec: FollowSpec,
    options: CutoverOptions,
    onStep: (text: string) => Promise<void>,
    signal: AbortSignal,
  ): Promise<CutoverResult> {
    const watch = this.#watches.get(spec.timelineId);
    const lockouts = (await watch?.beginCutover()) ?? [];
    const headLsn = (): Promise<Lsn> => this.#options.headLsn(spec.timelineId);
    const withOwn = (notes: readonly string[]): string[] => [...notes, ...lockouts, ...(watch?.notes ?? [])];
    const checkNotes = (notes: readonly string[]) => options.checkNotes?.(withOwn(notes));
    const startedAtMs = performance.now();
    const writtenAtMs = (): number => this.#watches.get(spec.timelineId)?.writtenAtMs ?? startedAtMs;
    const result = await cutOver({ ...options, checkNotes, spec, headLsn, writtenAtMs, onStep, signal });
    await watch?.recordChange();
    return { ...result, notes: withOwn(result.notes) };
  }
}

/** One attempt to follow the source, which lasts as long as one replication connection. */
class Run {
  readonly #options: PhysicalFollowerOptions;
  readonly #spec: FollowSpec;
  readonly #observer: FollowObserver;
  readonly #watch: SourceWatch;
  readonly #ended = new AbortController();
  readonly #signal: AbortSignal;
  readonly #tasks: Promise<void>[] = [];
  #isCopied: boolean;
  #spool: WalSpool | undefined;
  #copy: FollowProgress['copy'];
  /** The request for the pageserver's position that is in flight. */
  #status: Promise<PageserverTimelineStatus | undefined> | undefined;
  #streaming: { readonly proposer: Proposer; readonly relay: WalRelay } | undefined;

  constructor(
    options: PhysicalFollowerOptions,
    spec: FollowSpec,
    observer: FollowObserver,
    watch: SourceWatch,
    signal: AbortSignal,
  ) {
    this.#options = options;
    this.#watch = watch;
    this.#spec = spec;
    this.#observer = observer;
    this.#signal = AbortSignal.any([signal, this.#ended.signal]);
    this.#isCopied = spec.isCopied;
  }

  async untilHalt(): Promise<FollowHalt> {
    const session = await ReplicationSession.open(this.#spec.source, this.#signal);
    try {
      this.#inBackground(this.#report());
      const timeline = await this.#findTimeline();
      if (timeline !== undefined) return await this.#follow(session, timeline);
      const backupEndLsn = await this.#copySource(session);
      return await this.#follow(session, (await this.#findTimeline())!, backupEndLsn);
    } catch (caught) {
      const error: unknown = this.#signal.aborted ? this.#signal.reason : caught;
      if (!(error instanceof Halt)) throw error;
      await this.#spool?.remove();
      return { reason: error.reason, message: error.message };
    } finally {
      this.#ended.abort();
      await Promise.all(this.#tasks);
    }
  }

  async #findTimeline(): Promise<LogIdentity | undefined> {
    try {
      return await this.#options.pageserver.timelineIdentity(this.#spec.timelineId, this.#signal);
    } catch (error) {
      if (toStrataError(error).code === 'not-found' && !this.#isCopied) return undefined;
      throw error;
    }
  }

  async #copySource(session: ReplicationSession): Promise<Lsn> {
    const spec = this.#spec;
    // Replace the slot of an earlier attempt, which retains WAL that no backup needs any more.
    const [type] = (await session.query(`READ_REPLICATION_SLOT ${spec.name}`))[0]!;
    if (type !== undefined) await session.query(`DROP_REPLICATION_SLOT ${spec.name} WAIT`);
    await createSlot(spec, session);
    const onProgress = (copy: FollowProgress['copy']): void => void (this.#copy = copy);
    const [{ pageserver, spoolPath }, signal] = [this.#options, this.#signal];
    const spoolFrom = (lsn: Lsn): WalSpool => {
      this.#spool = new WalSpool(spoolPath(spec.timelineId), lsn);
      const filling = this.#spool.fill(spec, signal).catch((error: unknown) => {
        const problem = 'the source removed WAL before the first copy could read it: raise its max_slot_wal_keep_size';
        throw isWalGone(error) ? new Halt('slot-lost', problem) : error;
      });
      this.#inBackground(filling);
      return this.#spool;
    };
    return copySource({ spec, session, pageserver, spoolFrom, onProgress, signal });
  }

  async #follow(session: ReplicationSession, timeline: LogIdentity, backupEndLsn?: Lsn): Promise<never> {
    const { pageserver, safekeepers, token, backpressure, readWal, log } = this.#options;
    const [spec, signal] = [this.#spec, this.#signal];
    const { timelineId } = spec;
    const source = await identify(session);
    if (source.systemId !== timeline.systemId) {
      const ids = `its system identifier is ${source.systemId}, not ${timeline.systemId}`;
      throw new Halt('diverged', `the source is now another Postgres cluster, as after an upgrade: ${ids}`);
    }
    // Create the WAL on the safekeepers only after the timeline is durable. If the timeline were lost, a new base
    // backup would begin at another LSN than that WAL.
    if (!timeline.hasWal) await pageserver.waitStored(timelineId);
    const proposer = await electProposer({
      ...{ safekeepers: overTcp(safekeepers.of(timelineId)), token, timeline, mayCreate: !timeline.hasWal },
      ...(backpressure && { backpressure }),
      signal: AbortSignal.any([signal, electionLimit(ELECTION_TIMEOUT_MS)]),
      log: log.child({ timelineId }),
    });
    try {
      const fail = (reason: string): void => this.#ended.abort(new StrataError('unavailable', reason));
      proposer.once('fenced', () => fail("another process took over the branch's WAL")).once('unfit', fail);
      await pageserver.waitLsn(timelineId, proposer.endLsn, INGEST_TIMEOUT_MS, signal);
      let { prevRecordLsn: lastRecordLsn } = await pageserver.resolveLsn(timelineId, proposer.endLsn);
      const pgVersion = toPgVersion(timeline.pgVersion);
      const recoverable = new RecoverablePosition(this.#observer.uploaded);
      const onWrite = (): void => void (this.#watch.writtenAtMs = performance.now());
      const relay = new WalRelay({
        ...{ session, slot: spec.name, proposer, recoverable, pgVersion, lastRecordLsn, onWrite, signal },
      });
      if (!this.#isCopied) {
        this.#spool ??= new WalSpool(this.#options.spoolPath(timelineId), timeline.startLsn);
        lastRecordLsn = await relay.appendStored(this.#spool.drain(proposer.endLsn));
        await this.#spool.remove();
        onWrite();
      }
      const read: BranchWal['read'] = (fromLsn, toLsn) => readWal(spec, fromLsn, toLsn);
      const branch = { startLsn: timeline.startLsn, endLsn: proposer.endLsn, lastRecordLsn, read };
      await prepareResumption(spec, session, branch, () => this.#observer.failedOver());
      await assertAsynchronous(session);
      this.#streaming = { proposer, relay };
      // After an interruption, the base backup's end LSN is unknown. The end of the source's WAL is a safe upper bound.
      if (!this.#isCopied) this.#inBackground(this.#announceCopy(proposer, backupEndLsn ?? source.endLsn));
      return await relay.run();
    } catch (error) {
      throw isWalGone(error) ? new Halt('slot-lost', `${error.message}; ${branchEnd(proposer.commitLsn)}`) : error;
    } finally {
      await proposer.close();
    }
  }

  /** Reports the first record boundary at or after `consistentLsn` as the beginning of the branch. */
  async #announceCopy(proposer: Proposer, consistentLsn: Lsn): Promise<void> {
    const { pageserver } = this.#options;
    const { timelineId } = this.#spec;
    await proposer.waitCommitted(consistentLsn, this.#signal);
    const { commitLsn } = proposer;
    await pageserver.waitLsn(timelineId, commitLsn, INGEST_TIMEOUT_MS, this.#signal);
    const { lsn } = await pageserver.resolveLsn(timelineId, consistentLsn);
    await this.#observer.copied(lsn === consistentLsn ? lsn : commitLsn);
    this.#isCopied = true;
    await this.#observer.progress({ phase: 'following', appliedLsn: commitLsn });
  }

  async #report(): Promise<void> {
    for (;;) {
      const progress = await this.#progress();
      if (progress !== undefined) await this.#observer.progress(progress);
      await sleep(REPORT_MS, undefined, { signal: this.#signal });
    }
  }

  async #progress(): Promise<FollowProgress | undefined> {
    if (!this.#isCopied) return { phase: 'copying', ...(this.#copy && { copy: this.#copy }) };
    if (this.#streaming === undefined) return undefined;
    const { proposer, relay } = this.#streaming;
    // Keep relaying WAL while the pageserver is unreachable, so that the source need not retain it.
    this.#status ??= this.#options.pageserver
      .timelineStatus(this.#spec.timelineId)
      .catch(() => undefined)
      .finally(() => (this.#status = undefined));
    const status = await within(REPORT_MS, this.#status).catch(() => undefined);
    if (status?.ingestError !== undefined) {
      throw new StrataError('unavailable', `the pageserver cannot apply the source's WAL: ${status.ingestError}`);
    }
    return {
      phase: 'following',
      appliedLsn: proposer.commitLsn,
      lagMs: relay.lagMs(status?.lastRecordLsn ?? 0),
      silentMs: Date.now() - relay.heardAtMs,
    };
  }

  /** Runs `task` beside the stream. Its failure ends the run. */
  #inBackground(task: Promise<void>): void {
    this.#tasks.push(task.catch((error: unknown) => this.#ended.abort(error)));
  }
}

/**
 * A Unix socket holds only about 200 kB, and the proposer refills it once per turn of the event loop. On a busy
 * machine, that is less than a source writes. TCP's buffers grow to megabytes.
 */
function overTcp(directory: SafekeeperDirectory): SafekeeperDirectory {
  return {
    get current() {
      const { configuration, addresses } = directory.current;
      const entries = Array.from(addresses, ([id, address]) => {
        const { socketPath: _, ...tcpAddress } = address;
        return [id, tcpAddress] as const;
      });
      return { configuration, addresses: new Map(entries) };
    },
    watch: (callback) => directory.watch(callback),
    settled: (timelineId, version) => directory.settled(timelineId, version),
  };
}
