/**
 * Streams WAL from the local Postgres to the proposer, as Postgres' only synchronous standby. A commit returns to its
 * client when the proposer has replicated it to a quorum and this class has reported that to Postgres.
 *
 * No timer delays this path: WAL is appended as it arrives, and each advance of the commit LSN is reported immediately.
 * When the proposer's buffer is full, reading stops, and the slot retains the WAL in Postgres. When storage lags too
 * far behind, reading is throttled (backpressure.ts).
 */
import type { SharedCpu } from '../../base/process/cpu-affinity.ts';
import { DELAY_MS_MAX, delayMs } from '../../proposer/backpressure.ts';
import type { ReplicationClient, ReplicationHandlers } from './replication-client.ts';
import { SlotClient, type SlotClientOptions } from './slot-client.ts';

export interface WalPushOptions extends SlotClientOptions {
  /** The CPU to which both Postgres' walsender and this process are pinned. */
  readonly processor?: SharedCpu | undefined;
}

/**
 * The shortest pause in reading WAL that backpressure applies. A shorter pause is skipped, because it is not worth a
 * timer.
 */
const SLOW_MS_MIN = 1;
/** Pinning the walsender to a CPU is delayed, so that it does not slow down a Postgres that has just started. */
const KEEP_AFTER_MS = 1_000;

/** Resolves when Postgres is streaming WAL. Throws `unavailable` with Postgres' error message. */
export async function startWalPush(options: WalPushOptions): Promise<WalPush> {
  const push = new WalPush(options);
  await push.start();
  return push;
}

export class WalPush extends SlotClient {
  readonly #options: WalPushOptions;
  #isFull = false;
  /** A timer that is set while storage lags behind the compute. No WAL is read from Postgres until it fires. */
  #slowTimer: NodeJS.Timeout | undefined;
  #keepTimer: NodeJS.Timeout | undefined;
  #leaveCpu: (() => void) | undefined;

  constructor(options: WalPushOptions) {
    super(options);
    this.#options = options;
    const onDrain = (): void => {
      this.#isFull = false;
      this.#resume();
    };
    options.proposer.on('drain', onDrain);
    this.ended.addEventListener('abort', () => {
      options.proposer.off('drain', onDrain);
      clearTimeout(this.#slowTimer);
      this.#leaveSender();
    });
  }

  protected override handlersFor(client: ReplicationClient): Omit<ReplicationHandlers, 'onClose'> {
    return {
      onWal: (lsn, bytes) => {
        if (!this.#options.proposer.append(lsn, bytes)) this.#isFull = true;
        const waitMs = delayMs(bytes.length, this.allowedRate);
        if (waitMs >= SLOW_MS_MIN) this.#slow(waitMs);
        if (this.#isFull || this.#slowTimer !== undefined) client.pause();
      },
      onStatusWanted: () => this.reportStatus(),
    };
  }

  protected override onCommit(): void {
    this.reportStatus();
  }

  protected override onConnected(client: ReplicationClient): void {
    const { processor: cpu } = this.#options;
    const { serverPid } = client;
    this.#leaveSender();
    if (cpu === undefined || serverPid === undefined) return;
    this.#keepTimer = setTimeout(() => {
      if (this.client === client) this.#leaveCpu = cpu.pinSender(serverPid);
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
      if (this.#options.proposer.allowedRate === 0 && !this.ended.aborted) this.#slow(DELAY_MS_MAX);
      else this.#resume();
    }, waitMs);
  }

  #resume(): void {
    if (!this.#isFull && this.#slowTimer === undefined) this.client?.resume();
  }
}
