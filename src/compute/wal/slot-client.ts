/**
 * Keeps a replication connection to the local Postgres, on the proposer's slot. Postgres retains all WAL beyond the
 * commit LSN that this connection has reported. Subclasses bring that WAL to the proposer.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Proposer } from '../../proposer/proposer.ts';
import { ReplicationClient, type ReplicationHandlers, type ReplicationOptions } from './replication-client.ts';
import { PROPOSER_NAME } from '../process/settings.ts';

export interface SlotClientOptions extends Omit<ReplicationOptions, 'applicationName'> {
  readonly slotName: string;
  readonly proposer: Proposer;
  readonly signal?: AbortSignal;
  readonly log?: Logger;
  /** Returns true once Postgres has exited, so that connecting again is pointless. */
  readonly hasExited?: () => boolean;
  /** Returns true while this branch's WAL yields to that of production. */
  readonly isYielding?: (() => boolean) | undefined;
}

/** How long to retry a failed or lost connection before assuming that Postgres has exited. */
const RECONNECT_FOR_MS = 5_000;
const RECONNECT_DELAY_MS = 50;
/** The interval of status updates. Postgres drops a standby that is silent for wal_sender_timeout. */
const STATUS_INTERVAL_MS = 10_000;
/** The bytes of WAL per second that a branch may send while it yields to production. */
const YIELDING_RATE = 16 * 1024 ** 2;

export abstract class SlotClient {
  readonly #options: SlotClientOptions;
  readonly #closed = Promise.withResolvers<string>();
  /**
   * Resolves to the reason when the stream has ended permanently: Postgres has exited, the proposer is fenced, or
   * `close` was called.
   */
  readonly closed = this.#closed.promise;
  readonly #ending = new AbortController();
  /** Aborts at the same time. */
  protected readonly ended = this.#ending.signal;
  protected client: ReplicationClient | undefined;

  constructor(options: SlotClientOptions) {
    this.#options = options;
    const { proposer, signal } = options;
    const onCommit = (): void => this.onCommit();
    const onFenced = (): void => this.end('another proposer leads');
    proposer.on('commit', onCommit).on('fenced', onFenced);
    signal?.addEventListener('abort', () => this.end('aborted'), { signal: this.ended });
    const statusTimer = setInterval(() => this.reportStatus(), STATUS_INTERVAL_MS).unref();
    this.ended.addEventListener('abort', () => {
      proposer.off('commit', onCommit).off('fenced', onFenced);
      clearInterval(statusTimer);
    });
  }

  /** Connects to Postgres. If retries fail, ends the stream and throws. */
  async start(): Promise<void> {
    try {
      this.#options.signal?.throwIfAborted();
      await this.#keepConnecting();
    } catch (error) {
      this.end(toStrataError(error).message);
      throw error;
    }
  }

  close(): Promise<void> {
    this.end('closed');
    return Promise.resolve();
  }

  protected abstract handlersFor(client: ReplicationClient): Omit<ReplicationHandlers, 'onClose'>;
  protected abstract onCommit(): void;
  protected onConnected(_client: ReplicationClient): void {}

  /** The bytes of WAL per second that the proposer may be given now (backpressure.ts). */
  protected get allowedRate(): number {
    const { proposer, isYielding } = this.#options;
    return Math.min(proposer.allowedRate, isYielding?.() ? YIELDING_RATE : Infinity);
  }

  protected reportStatus(): void {
    this.client?.sendStatus(this.#options.proposer.commitLsn);
  }

  protected end(reason: string): void {
    this.#ending.abort();
    this.client?.close();
    this.#closed.resolve(reason);
  }

  async #connect(): Promise<void> {
    const { slotName, proposer } = this.#options;
    const client = await ReplicationClient.connect({ ...this.#options, applicationName: PROPOSER_NAME });
    try {
      await client.ensureSlot(slotName);
      this.client = client;
      const onClose = (reason: string): void => void this.#lost(reason);
      await client.stream(slotName, proposer.endLsn, { ...this.handlersFor(client), onClose });
    } catch (error) {
      client.close();
      throw error;
    }
    client.sendStatus(proposer.commitLsn);
    if (this.ended.aborted) client.close();
    else this.onConnected(client);
  }

  async #lost(reason: string): Promise<void> {
    this.client = undefined;
    if (this.ended.aborted) return;
    this.#options.log?.info({ reason }, 'the WAL stream was interrupted; reconnecting');
    await sleep(RECONNECT_DELAY_MS);
    if (this.ended.aborted) return;
    await this.#keepConnecting().catch((error: unknown) => this.end(toStrataError(error).message));
  }

  /** Retries, because clients can occupy the postmaster's connection slots or all walsenders for a moment. */
  async #keepConnecting(): Promise<void> {
    for (let deadlineMs: number | undefined; ;) {
      try {
        return await this.#connect();
      } catch (error) {
        deadlineMs ??= performance.now() + RECONNECT_FOR_MS;
        await sleep(RECONNECT_DELAY_MS);
        if (this.ended.aborted || this.#options.hasExited?.() === true || performance.now() > deadlineMs) throw error;
      }
    }
  }
}
