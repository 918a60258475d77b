/** How storage follows the metadata in the object store: it removes no data that the stored metadata still needs. */
import type { PageserverClient } from '../../api/pageserver.ts';
import type { Logger } from '../../base/log.ts';

export interface MetadataUploads {
  readonly intervalMs: number;
  /** The age of the oldest change that is not in the object store, or 0. */
  readonly delayMs: number;
  /** Why the last upload failed. */
  readonly failure: string | undefined;
  /** Uploads all changes now. Throws `unavailable` if that fails or takes too long. */
  flush(timeoutMs?: number): Promise<void>;
  /** Calls `action` once all changes so far are in the object store. */
  afterUpload(action: () => void): void;
}

const RETENTION_WAIT_MS = 3_000;

/** Sends retention periods to the pageserver. During an outage of the object store, a shorter one is sent later. */
export class RetentionSender {
  readonly #pageserver: Pick<PageserverClient, 'setRetention'>;
  readonly #log: Logger;
  readonly #tenants = new Map<string, { sentMs: number }>();

  constructor(pageserver: Pick<PageserverClient, 'setRetention'>, log: Logger) {
    this.#pageserver = pageserver;
    this.#log = log;
  }

  async send(tenantId: string, retentionMs: number, uploads: MetadataUploads | undefined): Promise<void> {
    if (uploads === undefined) return this.#pageserver.setRetention(tenantId, retentionMs);
    const call = { sentMs: this.#tenants.get(tenantId)?.sentMs ?? 0 };
    this.#tenants.set(tenantId, call);
    const sendIfLatest = async (): Promise<void> => {
      if (this.#tenants.get(tenantId) !== call) return;
      call.sentMs = retentionMs;
      await this.#pageserver.setRetention(tenantId, retentionMs);
    };
    if (retentionMs >= call.sentMs) return sendIfLatest();
    const warn = (error: unknown) => this.#log.warn({ err: error, tenantId }, 'could not shorten the retention period');
    const sendLater = () => uploads.afterUpload(() => void sendIfLatest().catch(warn));
    await uploads.flush(RETENTION_WAIT_MS).then(sendIfLatest, sendLater);
  }
}
