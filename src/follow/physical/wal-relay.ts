/**
 * Appends the source's WAL to the branch's log, as a compute's proposer does for its Postgres.
 *
 * Invariants:
 * - Only whole, verified and supported records enter the log. The branch thus stays usable whatever the source sends.
 * - The source is told only of WAL that a quorum of safekeepers has committed.
 * - A source that shuts down waits until its WAL is confirmed. If that is not possible, the relay disconnects.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { StrataError } from '../../base/errors.ts';
import { withTimeLimit } from '../../base/time-limit.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { RM_XACT } from '../../postgres/rmgr.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { WholeRecords } from '../../postgres/wal/whole-records.ts';
import {
  plainCommitTimeUs,
  XLOG_XACT_COMMIT,
  XLOG_XACT_COMMIT_PREPARED,
  XLOG_XACT_OPMASK,
} from '../../postgres/xact-record.ts';
import { delayMs } from '../../proposer/backpressure.ts';
import type { Proposer } from '../../proposer/proposer.ts';
import type { RecoverablePosition } from '../source/recoverable-position.ts';
import { type Halt, haltAt } from './halt.ts';
import { changesData } from './heap-changes.ts';
import { type ReplicationSession, SILENCE_MS } from './replication-session.ts';
import { diverged } from './resumption.ts';
import { identify, sendStatus, type SourceState, streamWal, timelineAt } from './source-wal.ts';

export interface RelayOptions {
  readonly session: ReplicationSession;
  readonly slot: string;
  readonly proposer: Proposer;
  readonly recoverable: RecoverablePosition;
  readonly pgVersion: PgVersion;
  /** The start of the log's last record. */
  readonly lastRecordLsn: Lsn;
  readonly onWrite: () => void;
  readonly signal: AbortSignal;
}

const STATUS_MS = 100;
/** Without progress, a status is sent this often, and the source's reply shows that it is alive. */
const PING_MS = 1_000;
/** The pause after the source has sent little WAL. One wakeup then serves many of its commits. */
const BATCH_MS = 5;
const SMALL_BYTES = 32 * 1024;
const CONFIRM_WAIT_MS = 1_000;
/**
 * After this many consecutive requests for a confirmation that Strata cannot give, the source is assumed to be waiting
 * to shut down.
 */
const UNANSWERED_MAX = 3;
/** The replication lag is measured by sampling one commit per interval of this length. */
const SAMPLE_MS = 50;
const SAMPLES_MAX = 10_000;

export class WalRelay {
  /** When the source last sent a message. */
  heardAtMs = Date.now();
  readonly #options: RelayOptions;
  #lastRecordLsn: Lsn;
  /** Commits that may not be ingested yet, oldest first. `atMs` is the commit time on the clock of `performance`. */
  readonly #commits: { readonly endLsn: Lsn; readonly atMs: number }[] = [];
  /** The lag of the last sampled commit on arrival, which shows how far the relay is behind the source. */
  #arrival = { atMs: -Infinity, lagMs: 0 };
  #isCaughtUp = false;

  constructor(options: RelayOptions) {
    this.#options = options;
    this.#lastRecordLsn = options.lastRecordLsn;
  }

  /** Returns the age of the oldest commit that lies beyond `ingestedLsn`, or 0 if there is none. */
  lagMs(ingestedLsn: Lsn): number {
    const waiting = this.#commits.findIndex(({ endLsn }) => endLsn > ingestedLsn);
    this.#commits.splice(0, waiting < 0 ? Infinity : waiting);
    const [oldest] = this.#commits;
    if (oldest !== undefined) return Math.round(performance.now() - oldest.atMs);
    return this.#isCaughtUp ? 0 : Math.round(this.#arrival.lagMs);
  }

  /** Appends WAL that has arrived earlier, as far as it is intact. Returns the start of the log's last record. */
  async appendStored(chunks: AsyncIterable<Buffer>): Promise<Lsn> {
    const { proposer, pgVersion, signal } = this.#options;
    const onRecord = (record: WalRecord): void => {
      const halt = haltAt(record);
      if (halt !== undefined) throw halt;
      this.#lastRecordLsn = record.startLsn;
    };
    const records = new WholeRecords(proposer.endLsn, pgVersion, { prevLsn: this.#lastRecordLsn, onRecord });
    for await (const chunk of chunks) {
      signal.throwIfAborted();
      for (const bytes of records.push(chunk)) await this.#append(bytes);
    }
    await proposer.waitCommitted(proposer.endLsn, signal);
    return this.#lastRecordLsn;
  }

  /** Relays WAL across promotions of the source, until something fails. */
  async run(): Promise<never> {
    const { session, signal } = this.#options;
    for (;;) {
      await this.#relayTimeline(await identify(session));
      await sleep(BATCH_MS, undefined, { signal });
    }
  }

  async #relayTimeline(source: SourceState): Promise<void> {
    const { session, slot, proposer, pgVersion } = this.#options;
    const fromLsn = proposer.endLsn;
    let accepted = { endLsn: fromLsn, startLsn: this.#lastRecordLsn };
    let halt: Halt | undefined;
    let sentAtUs = 0;
    const onRecord = (record: WalRecord): void => {
      halt ??= haltAt(record);
      if (halt !== undefined) return;
      accepted = record;
      if (isCommit(record)) this.#sample(record, sentAtUs);
      else if (changesData(record)) this.#options.onWrite();
    };
    const records = new WholeRecords(fromLsn, pgVersion, { prevLsn: this.#lastRecordLsn, onRecord });
    let receivedLsn = fromLsn;
    let unanswered = 0;
    const timer = this.#startStatusUpdates();
    try {
      for await (const message of streamWal(session, fromLsn, timelineAt(source, fromLsn).tli, slot)) {
        this.heardAtMs = Date.now();
        if (message.kind === 'keepalive') {
          if (message.wantsReply) unanswered = (await this.#confirm()) === receivedLsn ? 0 : unanswered + 1;
          if (unanswered >= UNANSWERED_MAX) throw new StrataError('unavailable', 'the source is shutting down');
          continue;
        }
        ({ sentAtUs } = message);
        receivedLsn = message.lsn + message.bytes.length;
        this.#isCaughtUp = receivedLsn >= message.sourceEndLsn;
        unanswered = 0;
        for (const bytes of records.push(message.bytes)) {
          await this.#append(bytes.subarray(0, accepted.endLsn - proposer.endLsn));
        }
        this.#lastRecordLsn = accepted.startLsn;
        if (halt !== undefined || records.damage !== undefined) {
          await this.#confirm();
          // If not even the first record is valid, the source's WAL is not the continuation of the branch's.
          throw halt ?? (records.endLsn === fromLsn ? diverged(source, fromLsn) : records.damage);
        }
        if (this.#isCaughtUp && session.isDrained && message.bytes.length < SMALL_BYTES) await sleep(BATCH_MS);
      }
    } finally {
      clearInterval(timer);
    }
  }

  #startStatusUpdates(): NodeJS.Timeout {
    const { session, proposer, recoverable } = this.#options;
    let sent = { lsn: 0, atMs: 0 };
    return setInterval(() => {
      const now = { lsn: proposer.commitLsn, atMs: performance.now() };
      if (now.lsn === sent.lsn && now.atMs - sent.atMs < PING_MS) return;
      sendStatus(session, now.lsn, now.lsn === sent.lsn, recoverable.flushLsn(now.lsn));
      sent = now;
    }, STATUS_MS);
  }

  async #append(bytes: Buffer): Promise<void> {
    const { proposer } = this.#options;
    if (bytes.length === 0) return;
    const hasRoom = proposer.append(proposer.endLsn, bytes);
    if (hasRoom && proposer.allowedRate === Infinity) return;
    const limit = {
      step: "storing the source's WAL",
      limitMs: SILENCE_MS,
      outcome: 'the slot retains it meanwhile; run "strata doctor"',
    };
    await withTimeLimit(limit, async (expiry) => {
      const signal = AbortSignal.any([expiry, this.#options.signal]);
      if (!hasRoom) await proposer.waitTaken(proposer.endLsn, signal);
      do await sleep(delayMs(bytes.length, proposer.allowedRate), undefined, { signal });
      while (proposer.allowedRate === 0);
    });
  }

  /** Waits briefly until the appended WAL is committed, and reports the committed LSN to the source. */
  async #confirm(): Promise<Lsn> {
    const { session, proposer, recoverable } = this.#options;
    await proposer.waitCommitted(proposer.endLsn, AbortSignal.timeout(CONFIRM_WAIT_MS)).catch(() => {});
    sendStatus(session, proposer.commitLsn, false, recoverable.flushLsn(proposer.commitLsn, true));
    return proposer.commitLsn;
  }

  /** Both times come from the source's clock, so the clocks of the hosts need not agree. */
  #sample(commit: WalRecord, sentAtUs: number): void {
    const nowMs = performance.now();
    if (nowMs - this.#arrival.atMs < SAMPLE_MS || this.#commits.length >= SAMPLES_MAX) return;
    const lagMs = Math.max(0, (sentAtUs - plainCommitTimeUs(commit)) / 1000);
    this.#arrival = { atMs: nowMs, lagMs };
    this.#commits.push({ endLsn: commit.endLsn, atMs: nowMs - lagMs });
  }
}

function isCommit({ rmid, info }: WalRecord): boolean {
  const operation = info & XLOG_XACT_OPMASK;
  return rmid === RM_XACT && (operation === XLOG_XACT_COMMIT || operation === XLOG_XACT_COMMIT_PREPARED);
}
