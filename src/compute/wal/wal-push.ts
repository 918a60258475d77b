/**
 * Streams WAL from the local Postgres to the proposer, as Postgres' only synchronous standby. A commit returns to its
 * client when the proposer has replicated it to a quorum and this class has reported that to Postgres.
 *
 * No timer delays this path: WAL is appended as it arrives, and each advance of the commit LSN is reported immediately.
 * When the proposer's buffer is full, reading stops, and the slot retains the WAL in Postgres. When storage lags too
 * far behind, reading is throttled (backpressure.ts).
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { SharedCpu } from '../../base/process/cpu-affinity.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { DELAY_MS_MAX, delayMs } from '../../proposer/backpressure.ts';
import type { Proposer } from '../../proposer/proposer.ts';
import { ReplicationClient, type ReplicationHandlers, type ReplicationOptions } from './replication-client.ts';
import { PROPOSER_NAME } from '../process/settings.ts';

export interface WalPushOptions extends Omit<ReplicationOptions, 'applicationName'> {
  readonly slotName: string;
  readonly proposer: Proposer;
  readonly signal?: AbortSignal;
  readonly log?: Logger;
  /** Returns true once Postgres has exited, so that connecting again is pointless. */
  readonly hasExited?: () => boolean;
  /** The CPU to which both Postgres' walsender and this process are pinned. */
  readonly processor?: SharedCpu | undefined;
  /**
   * True if no commit waits for the safekeepers. The commit LSN is then reported to Postgres only periodically, or when
   * Postgres asks.
   */
  readonly isUnhurried?: boolean;
  /**
   * Returns whether the branch has read replicas. It matters when Postgres sends WAL in batches (`isUnhurried`): with
   * replicas, WAL is also requested between batches, so that they do not lag (shim/wal/walsender.c).
   */
  readonly isFollowed?: () => boolean;
  /** Returns true while this branch's WAL yields to that of production. */
  readonly isYielding?: (() => boolean) | undefined;
  readonly onFlushed?: ReplicationHandlers['onFlushed'];
}

/** How long to retry a failed or lost connection before assuming that Postgres has exited. */
const RECONNECT_FOR_MS = 5_000;
const RECONNECT_DELAY_MS = 50;
/** The interval of status updates. Postgres drops a standby that is silent for wal_sender_timeout. */
const STATUS_INTERVAL_MS = 10_000;
/**
 * The shortest pause in reading WAL that backpressure applies. A shorter pause is skipped, because it is not worth a
 * timer.
 */
const SLOW_MS_MIN = 1;
/** The bytes of WAL per second that a branch may send while it yields to production. */
const YIELDING_RATE = 16 * 1024 ** 2;
const FOLLOWED_MS = 5;
/**
 * When commits do not wait for the safekeepers, Postgres sends WAL in batches: at this interval, and whenever it gets a
 * status update. Must match BATCH_MS in shim/wal/walsender.c.
 */
const BATCH_MS = 500;
/** Pinning the walsender to a CPU is delayed, so that it does not slow down a Postgres that has just started. */
const KEEP_AFTER_MS = 1_000;

/** Resolves when Postgres is streaming WAL. Throws `unavailable` with Postgres' error message. */
export async function startWalPush(options: WalPushOptions): Promise<WalPush> {
  const push = new WalPush(options);
  await push.start();
  return push;
}

export class WalPush {
  /**
   * Resolves to the reason when the stream has ended permanently: Postgres has exited, the proposer is fenced, or
   * `close` was called.
   */
  readonly closed: Promise<string>;
  readonly #options: WalPushOptions;
  readonly #onCommit = (lsn: Lsn): void => {
    if (this.#options.isUnhurried !== true || this.#isAsked) this.#client?.sendStatus(lsn);
    else this.#laterTimer ??= setTimeout(() => this.reportStatus(), BATCH_MS);
  };
  readonly #onDrain = (): void => {
    this.#isFull = false;
    this.#resume();
  };
  readonly #onFenced = (): void => this.#end('another proposer leads');
  readonly #onAbort = (): void => this.#end('aborted');
  readonly #statusTimer: NodeJS.Timeout;
  #resolveClosed: ((reason: string) => void) | undefined;
  #client: ReplicationClient | undefined;
  #isFull = false;
  /**
   * True once Postgres has requested a status update, as it does at shutdown. Every commit is then reported
   * immediately.
   */
  #isAsked = false;
  #laterTimer: NodeJS.Timeout | undefined;
  /** A timer that is set while storage lags behind the compute. No WAL is read from Postgres until it fires. */
  #slowTimer: NodeJS.Timeout | undefined;
  #keepTimer: NodeJS.Timeout | undefined;
  #followTimer: NodeJS.Timeout | undefined;
  #heardAtMs = 0;
  #leaveCpu: (() => void) | undefined;
  #ended = false;

  constructor(options: WalPushOptions) {
    this.#options = options;
    this.closed = new Promise((resolve) => {
      this.#resolveClosed = resolve;
    });
    const { proposer, signal } = options;
    proposer.on('commit', this.#onCommit);
    proposer.on('drain', this.#onDrain);
    proposer.on('fenced', this.#onFenced);
    signal?.addEventListener('abort', this.#onAbort, { once: true });
    this.#statusTimer = setInterval(() => this.#client?.sendStatus(proposer.commitLsn), STATUS_INTERVAL_MS);
    this.#statusTimer.unref();
  }

  /** Connects to Postgres and starts streaming its WAL to the proposer. If retries fail, ends the stream and throws. */
  async start(): Promise<void> {
    try {
      this.#options.signal?.throwIfAborted();
      await this.#keepConnecting();
    } catch (error) {
      this.#end(toStrataError(error).message);
      throw error;
    }
  }

  close(): Promise<void> {
    this.#end('closed');
    return Promise.resolve();
  }

  /** Reports the commit LSN to Postgres, which also makes Postgres send its pending WAL immediately. */
  reportStatus(): void {
    clearTimeout(this.#laterTimer);
    this.#laterTimer = undefined;
    this.#client?.sendStatus(this.#options.proposer.commitLsn);
  }

  #askSoon(): void {
    const { isUnhurried = false, isFollowed } = this.#options;
    if (!isUnhurried || this.#followTimer !== undefined || isFollowed?.() !== true) return;
    this.#followTimer = setTimeout(() => {
      this.#followTimer = undefined;
      if (this.#ended || performance.now() - this.#heardAtMs > BATCH_MS) return;
      this.reportStatus();
      this.#askSoon();
    }, FOLLOWED_MS);
  }

  async #connect(): Promise<void> {
    const { slotName, proposer } = this.#options;
    const client = await ReplicationClient.connect({ ...this.#options, applicationName: PROPOSER_NAME });
    try {
      await client.ensureSlot(slotName);
      this.#client = client;
      await client.stream(slotName, proposer.endLsn, {
        onWal: (lsn, bytes) => {
          this.#heardAtMs = performance.now();
          this.#askSoon();
          if (!proposer.append(lsn, bytes)) this.#isFull = true;
          const rate = Math.min(proposer.allowedRate, this.#options.isYielding?.() ? YIELDING_RATE : Infinity);
          const waitMs = delayMs(bytes.length, rate);
          if (waitMs >= SLOW_MS_MIN) this.#slow(waitMs);
          if (this.#isFull || this.#slowTimer !== undefined) client.pause();
        },
        onFlushed: this.#options.onFlushed,
        onStatusWanted: () => {
          this.#isAsked = true;
          client.sendStatus(proposer.commitLsn);
        },
        onClose: (reason) => void this.#lost(reason),
      });
    } catch (error) {
      client.close();
      throw error;
    }
    client.sendStatus(proposer.commitLsn);
    if (this.#ended) client.close();
    else this.#pinSenderSoon(client);
  }

  #pinSenderSoon(client: ReplicationClient): void {
    const { processor: cpu } = this.#options;
    const { serverPid } = client;
    this.#leaveSender();
    if (cpu === undefined || serverPid === undefined) return;
    this.#keepTimer = setTimeout(() => {
      if (this.#client === client) this.#leaveCpu = cpu.pinSender(serverPid);
    }, KEEP_AFTER_MS);
    this.#keepTimer.unref();
  }

  #leaveSender(): void {
    clearTimeout(this.#keepTimer);
    this.#leaveCpu?.();
    this.#leaveCpu = undefined;
  }

  #slow(waitMs: number): void {
    if (this.#slowTimer !== undefined) return;
    this.#slowTimer = setTimeout(() => {
      this.#slowTimer = undefined;
      // When storage's lag reaches the hard limit, no WAL is read from Postgres until the lag has decreased.
      if (this.#options.proposer.allowedRate === 0 && !this.#ended) this.#slow(DELAY_MS_MAX);
      else this.#resume();
    }, waitMs);
  }

  #resume(): void {
    if (!this.#isFull && this.#slowTimer === undefined) this.#client?.resume();
  }

  async #lost(reason: string): Promise<void> {
    this.#client = undefined;
    if (this.#ended) return;
    this.#options.log?.info({ reason }, 'the WAL stream was interrupted; reconnecting');
    await sleep(RECONNECT_DELAY_MS);
    if (!this.#ended) await this.#keepConnecting().catch((error: unknown) => this.#end(toStrataError(error).message));
  }

  /** Retries, because clients can occupy the postmaster's connection slots or all walsenders for a moment. */
  async #keepConnecting(): Promise<void> {
    for (let deadlineMs: number | undefined; ;) {
      try {
        return await this.#connect();
      } catch (error) {
        deadlineMs ??= performance.now() + RECONNECT_FOR_MS;
        await sleep(RECONNECT_DELAY_MS);
        if (this.#ended || this.#options.hasExited?.() === true || performance.now() > deadlineMs) throw error;
      }
    }
  }

  #end(reason: string): void {
    if (this.#ended) return;
    this.#ended = true;
    const { proposer, signal } = this.#options;
    proposer.off('commit', this.#onCommit);
    proposer.off('drain', this.#onDrain);
    proposer.off('fenced', this.#onFenced);
    signal?.removeEventListener('abort', this.#onAbort);
    clearInterval(this.#statusTimer);
    clearTimeout(this.#slowTimer);
    clearTimeout(this.#laterTimer);
    clearTimeout(this.#followTimer);
    this.#leaveSender();
    this.#client?.close();
    this.#resolveClosed?.(reason);
  }
}
