/**
 * Streams committed WAL from the safekeepers into ingest.
 *
 * It watches every safekeeper for commit LSNs. A timeline whose commit LSN is ahead of its ingested LSN gets a stream
 * from one safekeeper, which is closed after an idle period. A stream is replaced by one from another safekeeper if it
 * breaks, or if it is silent while another safekeeper has the missing WAL.
 *
 * A record that cannot be ingested stops only its own timeline. The error is logged once, appears in the timeline's
 * status, and fails requests that wait for an LSN. Corrupt WAL is first requested from the other safekeepers.
 *
 * Invariant: each timeline has at most one stream at a time, which starts at the end of the last ingested record.
 */

import { setImmediate as yieldToOthers, setTimeout as sleep } from 'node:timers/promises';
import { readWal, watchCommits } from '../../api/safekeeper.ts';
import type { PageserverFeedback, ReadWalOptions, SafekeeperAddress, WalChunk } from '../../api/safekeeper.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { counters } from '../../base/metrics.ts';
import type { Token } from '../../base/trust/credentials.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { WalError } from '../../postgres/wal/error.ts';
import { WalReader } from '../../postgres/wal/reader.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { attemptRead, UncachedError } from '../disk/kernel-cache.ts';
import { type Handover, Ingest } from './ingest.ts';
import { LayerCorruptError } from '../layers/block.ts';
import type { Timeline } from '../timeline/timeline.ts';
import type { Timelines } from '../store/timelines.ts';
import { isTransient } from '../transient-error.ts';

export interface WalReceiverOptions {
  readonly safekeepers: readonly SafekeeperAddress[];
  /** How many of the safekeepers store each timeline. By default, all do. */
  readonly groupSize?: number | undefined;
  readonly token: Token;
  readonly timelines: Timelines;
  readonly log: Logger;
  /** Repairs a corrupt layer that ingest has tried to read. */
  readonly repair?: (damage: LayerCorruptError) => Promise<void>;
  readonly idleMs?: number;
}

const IDLE_MS = 30_000;
/**
 * The timeout for a silent WAL read. It allows time for a safekeeper to fetch an offloaded segment from the object
 * store.
 */
const STALL_MS = 30_000;
const RETRY_DELAY_MIN_MS = 20;
const RETRY_DELAY_MAX_MS = 2_000;
const LAG_MAX_MS = 2_000;
/** The interval for reporting the progress of changed timelines to the safekeepers. */
const FEEDBACK_MS = 250;
const IDLE_FEEDBACK_MS = 1_000;
const FEEDBACK_BATCH = 10_000;
const ANCESTOR_WAIT_MS = 60_000;
const SLICE_MS = 2;
const SMALL_BYTES = 256;
/** The most consecutive layer repairs that ingest may trigger without making progress. */
const REPAIRS_MAX = 16;

/** The receive state of one timeline's WAL. It is also tracked for timelines that this pageserver does not have. */
interface Reception {
  readonly timelineId: string;
  /** The highest commit LSN that each safekeeper has reported. */
  readonly commitLsns: Lsn[];
  /** The end of the received WAL, which may lie beyond the last complete record. */
  receivedLsn: Lsn;
  ingest: Ingest | undefined;
  /** What an `Ingest` whose record was aborted has left for the next `Ingest`. */
  handover: Handover | undefined;
  /** The currently open WAL stream, if any. */
  stream: Stream | undefined;
  /**
   * The number of this timeline's WAL streams that have stalled since ingest last fell behind the safekeepers. Each
   * stall doubles the timeout of the next stream, because a safekeeper may be slow only while it downloads offloaded
   * WAL.
   */
  stallCount: number;
  /** The safekeeper whose WAL stream was most recently replaced because it had stopped sending data. */
  silentAt: number | undefined;
  /** The safekeepers that have sent corrupt WAL since the last valid record. */
  readonly damagedAt: Map<number, WalError>;
  /**
   * Selects which of the candidate safekeepers to stream WAL from. It is incremented after a failure, so that the next
   * attempt uses another safekeeper.
   */
  rotation: number;
}

interface Stream {
  readonly safekeeper: number;
  readonly aborter: AbortController;
  lastChunkMs: number;
  /**
   * When the WAL stream began to wait for the next chunk from its safekeeper. Undefined while a chunk is being
   * ingested.
   */
  waitingSinceMs: number | undefined;
}

/** The channel on which the pageserver reports its ingest progress to one safekeeper. */
interface FeedbackChannel {
  readonly tell: (entries: readonly PageserverFeedback[]) => void;
  /** True for a new connection to a safekeeper, which must be sent the ingest progress of all timelines. */
  isNew: boolean;
}

const ingestedBytes = counters('strata_ingested_wal_bytes_total', 'Bytes of WAL that the pageserver has ingested').of();

export class WalReceiver {
  readonly #options: WalReceiverOptions;
  readonly #receptions = new Map<string, Reception>();
  /** The receptions that have a stream, or that try to open one. Most of a pageserver's timelines are idle. */
  readonly #receiving = new Set<Reception>();
  /**
   * The channel for reporting ingest progress to each safekeeper, or undefined while that safekeeper is disconnected.
   */
  readonly #told: (FeedbackChannel | undefined)[] = [];
  /**
   * Every safekeeper that this WAL receiver was ever configured with. A removed safekeeper stays in the array, so that
   * the array indexes of the others do not change.
   */
  readonly #safekeepers: { readonly address: SafekeeperAddress; readonly gone: AbortController }[] = [];
  readonly #stopped = new AbortController();
  readonly #running = new Set<Promise<void>>();
  #upkeepTimer: NodeJS.Timeout | undefined;

  constructor(options: WalReceiverOptions) {
    this.#options = options;
    for (const address of options.safekeepers) this.#safekeepers.push({ address, gone: new AbortController() });
  }

  start(): void {
    this.#safekeepers.forEach((_, safekeeper) => this.#track(this.#watch(safekeeper)));
    this.#scheduleUpkeep();
  }

  get safekeepers(): readonly SafekeeperAddress[] {
    return this.#safekeepers.filter(({ gone }) => !gone.signal.aborted).map(({ address }) => address);
  }

  /** Returns all safekeepers, starting with those that have reported the timeline. */
  safekeepersOf(timelineId: string): readonly SafekeeperAddress[] {
    const commitLsns = this.#receptions.get(timelineId)?.commitLsns ?? [];
    const reporting = this.#safekeepers.flatMap(({ address }, at) => ((commitLsns[at] ?? 0) > 0 ? address : []));
    return [...new Set([...reporting, ...this.safekeepers])];
  }

  /** Replaces the set of safekeepers to receive WAL from. */
  setSafekeepers(addresses: readonly SafekeeperAddress[]): void {
    const isSame = (one: SafekeeperAddress, other: SafekeeperAddress): boolean =>
      one.host === other.host && one.port === other.port && one.nodeId === other.nodeId;
    this.#safekeepers.forEach(({ address, gone }, safekeeper) => {
      if (gone.signal.aborted || addresses.some((each) => isSame(each, address))) return;
      gone.abort();
      for (const reception of this.#receptions.values()) {
        reception.commitLsns[safekeeper] = 0;
        if (reception.stream?.safekeeper === safekeeper) reception.stream.aborter.abort();
      }
    });
    for (const address of addresses) {
      if (this.safekeepers.some((known) => isSame(known, address))) continue;
      this.#safekeepers.push({ address, gone: new AbortController() });
      for (const { commitLsns } of this.#receptions.values()) commitLsns.push(0);
      this.#track(this.#watch(this.#safekeepers.length - 1));
    }
  }

  /** Stops receiving WAL, and resolves when all ingest has finished. */
  async stop(): Promise<void> {
    this.#stopped.abort();
    clearTimeout(this.#upkeepTimer);
    await Promise.allSettled(this.#running);
  }

  /** Returns the highest commit LSN that any safekeeper has reported for the timeline. */
  commitLsn(timelineId: string): Lsn | undefined {
    const reception = this.#receptions.get(timelineId);
    return reception === undefined ? undefined : highestCommit(reception);
  }

  /** Returns the timelines that receive WAL or wait for it. Every other one has caught up, or cannot ingest. */
  receivingTimelines(): Timeline[] {
    return [...this.#receiving].flatMap(({ timelineId }) => this.#options.timelines.find(timelineId) ?? []);
  }

  /** Returns the end of the received WAL of each timeline that has more committed WAL to receive. */
  positionsBehind(): (readonly [timelineId: string, lsn: Lsn])[] {
    return [...this.#receiving].flatMap((reception) => {
      const timeline = this.#options.timelines.find(reception.timelineId);
      if (timeline === undefined || !this.#isBehind(reception, timeline)) return [];
      return [[reception.timelineId, Math.max(reception.receivedLsn, timeline.lastRecordLsn)] as const];
    });
  }

  /** Call after creating a timeline, because a safekeeper may already have reported WAL for it. */
  timelineAdded(timelineId: string): void {
    const reception = this.#receptions.get(timelineId);
    if (reception !== undefined) this.#startIfBehind(reception);
  }

  /** Call after removing a timeline, to close its WAL stream and drop its receive state. */
  timelineRemoved(timelineId: string): void {
    const reception = this.#receptions.get(timelineId);
    if (reception === undefined) return;
    reception.stream?.aborter.abort();
    this.#receiving.delete(reception);
    this.#receptions.delete(timelineId);
  }

  /**
   * Stops receiving WAL for a timeline that was detached from this pageserver. The commit LSNs that the safekeepers
   * reported for it are retained, because they are not reported again if the timeline is reattached.
   */
  timelineDetached(timelineId: string): void {
    const commitLsns = this.#receptions.get(timelineId)?.commitLsns;
    this.timelineRemoved(timelineId);
    if (commitLsns !== undefined) this.#receptions.set(timelineId, newReception(timelineId, commitLsns));
  }

  async #watch(safekeeper: number): Promise<void> {
    const { token, log } = this.#options;
    const { address, gone } = this.#safekeepers[safekeeper]!;
    const signal = AbortSignal.any([this.#stopped.signal, gone.signal]);
    let delayMs = RETRY_DELAY_MIN_MS;
    let wasLost = false;
    while (!signal.aborted) {
      try {
        const onConnected = (tell: FeedbackChannel['tell']): void => {
          this.#told[safekeeper] = { tell, isNew: true };
        };
        for await (const batch of watchCommits({ address, token, signal, onConnected })) {
          if (wasLost) log.info({ safekeeper: address }, 'safekeeper is reachable again');
          wasLost = false;
          delayMs = RETRY_DELAY_MIN_MS;
          for (const { timelineId, commitLsn } of batch) this.#committed(safekeeper, timelineId, commitLsn);
        }
      } catch (error) {
        // Warn about an unreachable safekeeper only once the retry delay has grown to its maximum. This avoids a
        // warning for a safekeeper that is merely starting.
        if (!wasLost && !gone.signal.aborted && delayMs === RETRY_DELAY_MAX_MS) {
          log.warn({ safekeeper: address, reason: toStrataError(error).message }, 'safekeeper is unreachable');
          wasLost = true;
        }
      }
      this.#told[safekeeper] = undefined;
      await pause(delayMs, signal);
      delayMs = Math.min(delayMs * 2, RETRY_DELAY_MAX_MS);
    }
  }

  #committed(safekeeper: number, timelineId: string, commitLsn: Lsn): void {
    let reception = this.#receptions.get(timelineId);
    if (reception === undefined) {
      reception = newReception(
        timelineId,
        this.#safekeepers.map(() => 0),
      );
      this.#receptions.set(timelineId, reception);
    }
    reception.commitLsns[safekeeper] = Math.max(reception.commitLsns[safekeeper]!, commitLsn);
    this.#startIfBehind(reception);
  }

  #startIfBehind(reception: Reception): void {
    if (this.#receptions.get(reception.timelineId) !== reception) return;
    const timeline = this.#options.timelines.find(reception.timelineId);
    if (timeline === undefined || this.#receiving.has(reception) || !this.#isBehind(reception, timeline)) return;
    this.#receiving.add(reception);
    if (this.#receiving.size === 1) this.#scheduleUpkeep();
    this.#track(
      this.#receive(reception, timeline).finally(() => {
        this.#receiving.delete(reception);
        // Check whether a new WAL stream is needed, because more WAL may have been committed while the previous stream
        // was closing.
        if (!this.#stopped.signal.aborted) this.#startIfBehind(reception);
      }),
    );
  }

  #isBehind(reception: Reception, timeline: Timeline): boolean {
    if (timeline.isStopped || timeline.ingestError !== undefined) return false;
    return highestCommit(reception) > Math.max(reception.receivedLsn, timeline.lastRecordLsn);
  }

  /** Receives WAL until the timeline has caught up and its stream has been idle for a while. */
  async #receive(reception: Reception, timeline: Timeline): Promise<void> {
    const { log } = this.#options;
    const { timelineId } = timeline;
    const { signal } = this.#stopped;
    let delayMs = RETRY_DELAY_MIN_MS;
    let isLogged = false;
    let repairsLeft = REPAIRS_MAX;
    while (!signal.aborted && this.#isBehind(reception, timeline)) {
      const before = timeline.lastRecordLsn;
      try {
        // Wait until the ancestors have ingested WAL up to the branch point, because ingest reads from them.
        await timeline.waitLsn(timeline.lastRecordLsn, ANCESTOR_WAIT_MS, signal);
        await this.#receiveFrom(reception, timeline, choose(reception));
      } catch (error) {
        if (error instanceof IngestStopped) {
          if (timeline.isStopped) return;
          reception.rotation++;
          if (timeline.lastRecordLsn > before) repairsLeft = REPAIRS_MAX;
          if (repairsLeft-- > 0 && (await this.#isRepaired(error.reason))) continue;
          timeline.setIngestError(error.reason);
          log.error({ timelineId, lsn: formatLsn(timeline.lastRecordLsn), err: error.reason }, 'ingest has stopped');
          return;
        }
        const level = isLogged || signal.aborted ? 'debug' : 'warn';
        isLogged = true;
        log[level]({ timelineId, reason: toStrataError(error).message }, 'WAL stream was lost');
        reception.rotation++;
        // Allow WAL to be streamed again from the safekeeper that stopped sending: it may have recovered, and the
        // others may be down.
        reception.silentAt = undefined;
        if (timeline.lastRecordLsn > before) delayMs = RETRY_DELAY_MIN_MS;
        await pause(delayMs, signal);
        delayMs = Math.min(delayMs * 2, RETRY_DELAY_MAX_MS);
      }
    }
  }

  async #isRepaired(reason: Error): Promise<boolean> {
    const { repair } = this.#options;
    if (!(reason instanceof LayerCorruptError) || repair === undefined) return false;
    return repair(reason).then(
      () => true,
      () => false,
    );
  }

  async #receiveFrom(reception: Reception, timeline: Timeline, safekeeper: number): Promise<void> {
    const { token, timelines, log } = this.#options;
    const { address } = this.#safekeepers[safekeeper]!;
    const { tenantId, timelineId } = timeline;
    const fromLsn = timeline.lastRecordLsn;
    const aborter = new AbortController();
    const stream: Stream = { safekeeper, aborter, lastChunkMs: performance.now(), waitingSinceMs: performance.now() };
    reception.stream = stream;
    reception.receivedLsn = fromLsn;
    const onStop = (): void => aborter.abort();
    this.#stopped.signal.addEventListener('abort', onStop, { once: true });
    const idleMs = this.#options.idleMs ?? IDLE_MS;
    const idle = setTimeout(() => aborter.abort(), idleMs);
    const reader = new WalReader(fromLsn, timeline.pgVersion, { prevLsn: timeline.lastRecordStartLsn });
    const { waiters } = timeline;
    const onConnected = (hurry: (lsn: Lsn) => void): void => {
      waiters.onWait = hurry;
      if (waiters.highestLsn > 0) hurry(waiters.highestLsn);
    };
    const { signal } = aborter;
    try {
      log.debug({ timelineId, safekeeper: address, fromLsn: formatLsn(fromLsn) }, 'WAL stream started');
      const request = { address, token, tenantId, timelineId, fromLsn, signal, onConnected };
      for await (const chunk of readWal({ ...request, reusesMemory: true })) {
        stream.lastChunkMs = performance.now();
        if (chunk.bytes.length === 0) continue;
        idle.refresh();
        stream.waitingSinceMs = undefined;
        reader.push(chunk.lsn, chunk.bytes);
        const ingested = this.#ingestAll(reader, reception, timeline, signal);
        if (!(await ingested.finally(() => timelines.moved(timeline)))) return;
        reader.keepRest();
        this.#progressed(reception, reader.pushLsn);
        await timeline.writable();
        await timelines.memoryRoom(signal);
        stream.waitingSinceMs = performance.now();
      }
    } catch (error) {
      if (!(error instanceof WalError)) throw error;
      reception.damagedAt.set(safekeeper, error);
      log.error({ timelineId, safekeeper: address, err: error }, 'a safekeeper sent invalid WAL');
      if (reception.damagedAt.size >= (this.#options.groupSize ?? this.safekeepers.length))
        throw new IngestStopped(error);
      throw new StrataError('internal', error.message, { cause: error });
    } finally {
      clearTimeout(idle);
      waiters.onWait = undefined;
      this.#stopped.signal.removeEventListener('abort', onStop);
      reception.stream = undefined;
    }
  }

  /** Call when all complete records before `receivedLsn` have been ingested. */
  #progressed(reception: Reception, receivedLsn: Lsn): void {
    ingestedBytes.value += receivedLsn - reception.receivedLsn;
    reception.receivedLsn = receivedLsn;
    reception.damagedAt.clear();
    if (receivedLsn >= highestCommit(reception)) reception.stallCount = 0;
    this.#options.timelines.relieveMemory();
  }

  /** Ingests all complete records in `reader`. Returns false if it stopped early, so that the stream must restart. */
  async #ingestAll(reader: WalReader, reception: Reception, timeline: Timeline, signal: AbortSignal): Promise<boolean> {
    let sliceStartMs = performance.now();
    let count = 0;
    let abortCount = 0;
    const repair = (damage: LayerCorruptError): Promise<void> => this.#options.timelines.repair(damage);
    const newIngest = (): Ingest => new Ingest(timeline, reception.handover);
    for (let record = reader.next(); record !== undefined;) {
      if (timeline.isStopped) throw new IngestStopped(new Error('the timeline was closed or deleted'));
      try {
        const ingest = (reception.ingest ??= attemptRead(abortCount, newIngest));
        // Some records need slow preparation before they are ingested, such as copying a database, which may take
        // minutes. If the WAL stream is dropped in that time, the WAL after the record is requested again.
        const preparing = ingest.prepare(record, { signal: this.#stopped.signal, repair });
        if (preparing === undefined) attemptIngest(abortCount, ingest, record);
        else {
          await prepared(preparing, timeline);
          // Let this record wait for the disk, because aborting it would repeat the whole preparation.
          ingest.ingest(record);
        }
        abortCount = 0;
      } catch (error) {
        reception.handover = reception.ingest?.handover ?? reception.handover;
        reception.ingest = undefined;
        if (error instanceof NotPrepared) throw error.reason;
        if (error instanceof UncachedError) {
          // Nothing from this WAL record was stored. Ingest it again when the layer data that it needs is in memory.
          abortCount++;
          await error.loaded;
          if (signal.aborted) return false;
          continue;
        }
        if (!(error instanceof LayerCorruptError)) {
          throw new IngestStopped(error instanceof Error ? error : new Error(String(error)));
        }
        // Ingest tried to read a layer that is evicted or corrupt. Nothing from this WAL record was stored. Restore the
        // layer, and then restart the WAL stream at this record.
        await this.#options.timelines.repair(error).catch((reason: unknown) => {
          throw isTransient(reason) ? reason : new IngestStopped(error);
        });
        return false;
      }
      timeline.freezeIfFull();
      // Read the clock only for every 16th small record, because a clock read costs a tenth of ingesting one.
      if ((record.totalLength > SMALL_BYTES || ++count % 16 === 0) && performance.now() - sliceStartMs > SLICE_MS) {
        await yieldToOthers();
        if (signal.aborted) return false;
        sliceStartMs = performance.now();
      }
      record = reader.next();
    }
    return true;
  }

  /** Schedules the periodic work. It runs less often while no timeline receives WAL, to save an idle process's CPU. */
  #scheduleUpkeep(): void {
    clearTimeout(this.#upkeepTimer);
    if (this.#stopped.signal.aborted) return;
    const upkeep = async (): Promise<void> => {
      this.#scheduleUpkeep();
      this.#reportProgress();
      this.#replaceSilentStreams();
    };
    const delayMs = this.#receiving.size > 0 ? FEEDBACK_MS : IDLE_FEEDBACK_MS;
    this.#upkeepTimer = setTimeout(() => this.#track(upkeep()), delayMs);
  }

  /** Sends new progress to every connected safekeeper. The cost depends only on the timelines that have advanced. */
  #reportProgress(): void {
    const { timelines } = this.#options;
    const moved = timelines.takeMoved();
    for (const told of this.#told) {
      if (told === undefined) continue;
      sendFeedback(told, told.isNew ? timelines.all() : moved);
      told.isNew = false;
    }
  }

  /**
   * Replaces a WAL stream that has stopped delivering data when another safekeeper has more WAL. This detects a dead
   * host, which does not close its connections.
   */
  #replaceSilentStreams(): void {
    const now = performance.now();
    for (const reception of this.#receiving) {
      const { stream, receivedLsn, commitLsns, stallCount } = reception;
      if (stream === undefined || stream.aborter.signal.aborted || now - stream.lastChunkMs < LAG_MAX_MS) continue;
      const othersLsn = Math.max(...commitLsns.toSpliced(stream.safekeeper, 1));
      const isBehind = othersLsn > commitLsns[stream.safekeeper]!;
      const isStalled = now - (stream.waitingSinceMs ?? now) >= LAG_MAX_MS * 2 ** stallCount;
      if (othersLsn <= receivedLsn || !(isBehind || isStalled)) continue;
      if (!isBehind) reception.stallCount++;
      reception.silentAt = stream.safekeeper;
      stream.aborter.abort();
    }
  }

  #track(promise: Promise<void>): void {
    const tracked = promise.catch((error: unknown) => {
      this.#options.log.error({ err: error }, 'WAL receiver failed');
    });
    this.#running.add(tracked);
    void tracked.finally(() => this.#running.delete(tracked));
  }
}

/**
 * Reads a timeline's WAL from one safekeeper, and fails over to the next on error. Callers read only WAL that is known
 * to be committed, so a safekeeper that sends nothing for `stallMs` also counts as failed: it may lag behind the
 * others.
 */
export async function* readWalOfAny(
  safekeepers: readonly SafekeeperAddress[],
  request: Omit<ReadWalOptions, 'address'> & { readonly signal: AbortSignal },
  stallMs = STALL_MS,
): AsyncGenerator<WalChunk, void, void> {
  let { fromLsn } = request;
  let failure: unknown;
  for (const address of safekeepers) {
    const stalled = new AbortController();
    const signal = AbortSignal.any([request.signal, stalled.signal]);
    let timer = setTimeout(() => stalled.abort(), stallMs);
    try {
      for await (const chunk of readWal({ ...request, address, fromLsn, signal })) {
        if (chunk.bytes.length === 0) continue;
        // Time that the caller spends processing the WAL does not count towards the safekeeper's read timeout.
        clearTimeout(timer);
        yield chunk;
        fromLsn = chunk.lsn + chunk.bytes.length;
        timer = setTimeout(() => stalled.abort(), stallMs);
      }
      if (stalled.signal.aborted) {
        const what = `safekeeper ${address.host}:${address.port} sent no WAL after ${formatLsn(fromLsn)}`;
        failure = new StrataError('timeout', `${what} within ${stallMs} ms`);
      }
    } catch (error) {
      failure = error;
    } finally {
      clearTimeout(timer);
    }
    if (request.signal.aborted) break;
  }
  if (failure !== undefined) throw toStrataError(failure);
}

/** Wraps an error after which the timeline's ingest cannot continue. */
class IngestStopped extends Error {
  readonly reason: Error;

  constructor(reason: Error) {
    super(reason.message, { cause: reason });
    this.reason = reason;
  }
}

/** Wraps a transient error, such as a full disk or an unreachable server, after which the record can be retried. */
class NotPrepared extends Error {
  readonly reason: Error;

  constructor(reason: Error) {
    super(reason.message, { cause: reason });
    this.reason = reason;
  }
}

function attemptIngest(abortCount: number, ingest: Ingest, record: WalRecord): void {
  attemptRead(abortCount, () => ingest.ingest(record));
}

async function prepared(preparing: Promise<void>, timeline: Timeline): Promise<void> {
  try {
    await preparing;
    timeline.assertRunning();
  } catch (error) {
    throw isTransient(error) ? new NotPrepared(error) : error;
  }
}

function newReception(timelineId: string, commitLsns: Lsn[]): Reception {
  return {
    timelineId,
    commitLsns,
    receivedLsn: 0,
    ingest: undefined,
    handover: undefined,
    stream: undefined,
    stallCount: 0,
    silentAt: undefined,
    damagedAt: new Map(),
    rotation: parseInt(timelineId.slice(-4), 16),
  };
}

export function feedbackOf(timeline: Timeline): PageserverFeedback {
  return {
    timelineId: timeline.timelineId,
    ingestedLsn: timeline.lastRecordLsn,
    flushedLsn: timeline.diskConsistentLsn,
    remoteLsn: timeline.remoteConsistentLsn,
    oldestLsn: timeline.remoteOldestLsn,
  };
}

function sendFeedback({ tell }: FeedbackChannel, timelines: Iterable<Timeline>): void {
  let batch: PageserverFeedback[] = [];
  for (const timeline of timelines) {
    batch.push(feedbackOf(timeline));
    if (batch.length < FEEDBACK_BATCH) continue;
    tell(batch);
    batch = [];
  }
  if (batch.length > 0) tell(batch);
}

function highestCommit(reception: Reception): Lsn {
  return Math.max(...reception.commitLsns);
}

/** Picks a safekeeper that has WAL beyond the received position. Rotates to another one after each failure. */
function choose(reception: Reception): number {
  const { commitLsns, damagedAt, rotation } = reception;
  const behindEnd = commitLsns
    .map((commitLsn, safekeeper) => ({ commitLsn, safekeeper }))
    .filter(({ commitLsn, safekeeper }) => commitLsn > reception.receivedLsn && !damagedAt.has(safekeeper));
  const others = behindEnd.filter(({ safekeeper }) => safekeeper !== reception.silentAt);
  const candidates = [others, behindEnd].find(({ length }) => length > 0) ?? [
    { safekeeper: rotation % commitLsns.length },
  ];
  return candidates[rotation % candidates.length]!.safekeeper;
}

async function pause(ms: number, signal: AbortSignal): Promise<void> {
  await sleep(ms, undefined, { signal }).catch(() => {});
}
