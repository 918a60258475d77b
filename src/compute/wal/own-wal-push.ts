/**
 * Brings a running compute's own WAL (own-wal.ts) to the safekeeper, in batches. No commit waits for this.
 *
 * The replication connection carries no WAL. It only tells how far Postgres has flushed, once per status update
 * (shim/wal/positions.c). The proposer then has that range read from `pg_wal`. When storage lags too far behind, the
 * ranges are paced (backpressure.ts).
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { SingleRun } from '../../base/concurrency/single-run.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { delayMs } from '../../proposer/backpressure.ts';
import type { ReplicationHandlers } from './replication-client.ts';
import { SlotClient, type SlotClientOptions } from './slot-client.ts';

export interface OwnWalPushOptions extends SlotClientOptions {
  readonly instanceDir: string;
  /** Returns whether the branch has read replicas. Batches are then frequent, so that the replicas do not lag. */
  readonly isFollowed?: (() => boolean) | undefined;
  /** Called with the end of the WAL that Postgres has flushed. */
  readonly onFlushed: (lsn: Lsn) => void;
}

/** The longest time between two batches. Each batch wakes four processes, and flushes the disk. */
const BATCH_MS = 500;
/** Batches follow sooner if they would be larger than this, because a new branch has to wait for the last one. */
const BATCH_BYTES = 4 * 1024 * 1024;
const FOLLOWED_MS = 5;
/** Under backpressure, a range has the WAL that is allowed in this time, but at least `PACED_BYTES_MIN`. */
const PACED_MS = 100;
const PACED_BYTES_MIN = 64 * 1024;
const RETRY_MS = 1_000;

export class OwnWalPush extends SlotClient {
  readonly #options: OwnWalPushOptions;
  readonly #sending = new SingleRun(
    () => this.#sendFlushed(),
    () => this.#isBehind,
  );
  #flushedLsn: Lsn;
  /** The safekeeper has all records that end at or before this LSN. */
  #sentLsn: Lsn;
  /** Postgres' last report. */
  #reported = { lsn: 0, atMs: -Infinity };
  #statusTimer: NodeJS.Timeout | undefined;
  /** True once Postgres has requested a status update, as it does at shutdown. Each commit is then reported at once. */
  #isAsked = false;

  constructor(options: OwnWalPushOptions) {
    super(options);
    this.#options = options;
    this.#flushedLsn = this.#sentLsn = options.proposer.endLsn;
    this.ended.addEventListener('abort', () => clearTimeout(this.#statusTimer));
  }

  /** Sends the WAL before `flushedLsn` without waiting for the next batch. Postgres must have flushed that WAL. */
  send(flushedLsn: Lsn): void {
    if (flushedLsn <= this.#flushedLsn) return;
    this.#flushedLsn = flushedLsn;
    this.#options.onFlushed(flushedLsn);
    this.#sending.start();
  }

  protected override handlersFor(): Omit<ReplicationHandlers, 'onClose'> {
    return {
      onFlushed: (lsn) => {
        const [last, atMs] = [this.#reported, performance.now()];
        this.#reported = { lsn, atMs };
        const fillMs = ((atMs - last.atMs) * BATCH_BYTES) / Math.max(1, lsn - last.lsn);
        clearTimeout(this.#statusTimer);
        this.#reportIn(this.#options.isFollowed?.() === true ? FOLLOWED_MS : Math.min(BATCH_MS, fillMs));
        this.send(lsn);
      },
      onStatusWanted: () => {
        this.#isAsked = true;
        this.reportStatus();
      },
    };
  }

  protected override onCommit(): void {
    if (this.#isAsked) this.reportStatus();
    else if (this.#statusTimer === undefined) this.#reportIn(BATCH_MS);
  }

  #reportIn(waitMs: number): void {
    this.#statusTimer = setTimeout(() => {
      this.#statusTimer = undefined;
      this.reportStatus();
    }, waitMs);
  }

  get #isBehind(): boolean {
    return this.#sentLsn < this.#flushedLsn && !this.ended.aborted;
  }

  async #sendFlushed(): Promise<void> {
    while (this.#isBehind) {
      const pauseMs = await this.#sendRange().catch((error: unknown) => this.#failed(error));
      if (pauseMs > 0) await sleep(pauseMs, undefined, { signal: this.ended }).catch(() => {});
    }
  }

  /** Resolves to the pause before the next range. */
  async #sendRange(): Promise<number> {
    const { proposer, instanceDir } = this.#options;
    const [rate, fromLsn, startedAtMs] = [this.allowedRate, this.#sentLsn, performance.now()];
    if (rate === 0) return PACED_MS;
    const untilLsn = Math.min(
      this.#flushedLsn,
      fromLsn + Math.max(PACED_BYTES_MIN, Math.floor((rate * PACED_MS) / 1000)),
    );
    const { readLsn, damage } = await proposer.appendFromPgWal(instanceDir, untilLsn, this.ended);
    if (damage !== undefined) this.end(`pg_wal is corrupt: ${damage}`);
    this.#sentLsn = Math.max(fromLsn, readLsn);
    return Math.floor(delayMs(this.#sentLsn - fromLsn, rate) - (performance.now() - startedAtMs));
  }

  /** Returns the pause before the next attempt. The slot retains the WAL meanwhile. */
  #failed(error: unknown): number {
    const { code, message } = toStrataError(error);
    if (code === 'conflict') this.end(message);
    else if (!this.ended.aborted) this.#options.log?.warn({ err: error }, 'could not read pg_wal; trying again');
    return RETRY_MS;
  }
}
