/**
 * The path of a primary's WAL to the safekeepers: its proposer, and the connection that feeds it (wal-push.ts, or
 * own-wal-push.ts if commits do not wait for the safekeepers).
 *
 * The WAL stream opens after a delay, or as soon as a caller needs it. Until then, the proposer's replication slot
 * retains all WAL in Postgres. A compute on a test platform may also defer its proposer's election until then. Most
 * such computes are deleted first, and their timelines never reach a safekeeper.
 */
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { Proposer } from '../../proposer/proposer.ts';
import { OwnWalPush } from './own-wal-push.ts';
import { limitWal } from './wal-limit.ts';
import { WalPush, type WalPushOptions } from './wal-push.ts';
import { WalTransit } from './wal-transit.ts';

export interface WalStreamOptions extends Omit<WalPushOptions, 'proposer' | 'signal'> {
  readonly instanceDir: string;
  /** The elected proposer, or a function that runs the deferred election. */
  readonly proposer: Proposer | ((signal: AbortSignal) => Promise<Proposer>);
  readonly delayMs: number;
  /** True if a commit waits only for Postgres' own WAL (own-wal.ts). */
  readonly isOwnWal: boolean;
  readonly isFollowed?: (() => boolean) | undefined;
  readonly uploadIntervalMs?: (() => number | undefined) | undefined;
}

/** WAL is late if its way to the safekeeper takes more than this share of the upload interval. */
const LATE_SHARE = 0.05;

export class WalStream {
  /** Has no measurements if commits wait for the safekeepers. */
  readonly transit = new WalTransit();
  readonly #options: WalStreamOptions;
  readonly #ended = Promise.withResolvers<string>();
  /** Resolves to the reason when no more WAL can be sent, so that Postgres must stop. */
  readonly ended = this.#ended.promise;
  readonly #closing = new AbortController();
  readonly #timer: NodeJS.Timeout;
  #proposer: Proposer | undefined;
  #push: WalPush | OwnWalPush | undefined;
  #electing: Promise<void> | undefined;
  #opening: Promise<Proposer> | undefined;

  constructor(options: WalStreamOptions) {
    this.#options = options;
    if (typeof options.proposer !== 'function') this.#attach(options.proposer);
    // Ignoring the rejection is safe, because a failure also resolves `ended`.
    this.#timer = setTimeout(() => void this.open().catch(() => {}), options.delayMs);
  }

  /** The elected proposer. Undefined while its election is still deferred or running. */
  get proposer(): Proposer | undefined {
    return this.#proposer;
  }

  /** Resolves when Postgres is streaming WAL to the proposer. A failure ends the stream. */
  open(): Promise<Proposer> {
    this.#opening ??= this.#open().catch((error: unknown) => {
      this.#ended.resolve(`the WAL stream ended: ${toStrataError(error).message}`);
      throw error;
    });
    return this.#opening;
  }

  /** Sends the WAL before `flushedLsn`, which Postgres has flushed, without waiting for the next batch. */
  hurry(flushedLsn: Lsn): void {
    if (this.#push instanceof OwnWalPush) this.#push.send(flushedLsn);
  }

  /** Stops reading from Postgres, and cancels an election. The caller must close `proposer` afterwards. */
  async close(): Promise<void> {
    clearTimeout(this.#timer);
    this.#closing.abort(new StrataError('unavailable', 'the compute has stopped'));
    await this.#electing?.catch(() => {});
    await this.#push?.close();
  }

  async #open(): Promise<Proposer> {
    const { proposer: elect } = this.#options;
    const { signal } = this.#closing;
    clearTimeout(this.#timer);
    if (typeof elect === 'function') {
      signal.throwIfAborted();
      await (this.#electing = elect(signal).then((proposer) => this.#attach(proposer)));
    }
    if (!signal.aborted) await this.#push!.start();
    return this.#proposer!;
  }

  #attach(proposer: Proposer): void {
    const end = this.#ended.resolve;
    this.#proposer = proposer;
    const { instanceDir, isOwnWal, uploadIntervalMs } = this.#options;
    // This listener must precede that of `limitWal`.
    proposer.on('taken', (lsn) => this.transit.taken(lsn));
    limitWal(instanceDir, proposer, () => this.transit.unsentMs > LATE_SHARE * (uploadIntervalMs?.() ?? Infinity));
    proposer.once('fenced', (term) => end(`another compute is the primary of this branch (term ${term})`));
    if (proposer.fenced) end('another compute is the primary of this branch');
    proposer.once('unfit', (reason) => end(`could not store the compute's WAL: ${reason}`));
    this.#push = isOwnWal
      ? new OwnWalPush({ ...this.#options, proposer, onFlushed: (lsn) => this.transit.flushed(lsn) })
      : new WalPush({ ...this.#options, proposer });
    void this.#push.closed.then((reason) => end(`the WAL stream ended: ${reason}`));
  }
}
