/**
 * Uploads the changes of the metadata to the object store, as the entries of a log (metadata-log.ts).
 *
 * Invariants:
 * - An entry is written only after its predecessor is stored, so a log has no gaps.
 * - An entry is written after the WAL that was committed before it, unless that WAL is more than `WAL_WAIT_MS` late.
 * - A failed put is repeated with the same entry, so it does no harm if it takes effect late.
 * - Only entries that precede a complete scan of this log are deleted. A deposed leader therefore cannot delete the
 *   entries of its successor.
 */
import { isDeepStrictEqual } from 'node:util';
import { SingleRun } from '../../base/concurrency/single-run.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { within } from '../../base/time-limit.ts';
import type { StoreOwnership } from '../../control/core/store-ownership.ts';
import type { ChangeFeed } from '../../control/metadata/changes/change-feed.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { bothNames } from '../../object-store/encryption/copies.ts';
import { type CallOptions, isObjectError, type ObjectStore } from '../../object-store/object-store.ts';
import type { MetadataUploads } from '../storage/continuous-upload.ts';
import { IDENTITY_NAME } from '../storage/object-store.ts';
import { type HostOptions, type HostState, readHostState } from './host-state.ts';
import { encodeEntry, type EntryId, entryName, listEntries, listLogObjects, type LogEntry } from './metadata-log.ts';

export interface UploadTarget {
  readonly store: ObjectStore;
  readonly metadataKey: string;
}

export interface UploaderOptions extends HostOptions {
  readonly metadata: Metadata;
  /** Called until it succeeds. */
  readonly open: () => Promise<UploadTarget>;
  /** Resolves when the WAL that is committed so far is in the object store, or after the timeout. */
  readonly storeWal: (timeoutMs: number) => Promise<void>;
  /** The time within which a change must be in the object store. */
  readonly intervalMs: number;
  readonly ownership: Pick<StoreOwnership, 'lastMetadata'> | undefined;
  readonly log: Logger;
}

interface OpenLog extends UploadTarget, EntryId {
  sequence: number;
}

const REQUEST_TIMEOUT_MS = 15_000;
/** One branch whose WAL is late must not delay all metadata beyond the default interval. */
const WAL_WAIT_MS = 2_000;
const FLUSH_TIMEOUT_MS = 15_000;
/** A cluster's standby takes over only after the last upload. */
const CLOSE_TIMEOUT_MS = 4_000;
/** A small entry counts as this large, because a recovery needs a request for it. */
const ENTRY_BYTES_MIN = 4 * 1024;
/** A new scan starts when the entries after the last one are larger than it, and than this. */
const RESCAN_BYTES_MIN = 2 * 1024 * 1024;
/** Deleted rows stay at most this long. */
const DAY_MS = 24 * 3_600_000;
const INTERVALS_PER_CHECK = 4;
const EMPTIED =
  `the object store has lost its object "${IDENTITY_NAME}", and probably more: stop the platform, ` +
  'and restore the contents or start with --refill-object-store';

export class MetadataUploader implements MetadataUploads {
  readonly intervalMs: number;
  readonly #options: UploaderOptions;
  readonly #feed: ChangeFeed;
  readonly #stop = new AbortController();
  readonly #call: CallOptions = { signal: this.#stop.signal, timeoutMs: REQUEST_TIMEOUT_MS };
  readonly #uploads = new SingleRun(
    () => this.#attempt(),
    () => this.#flushes.length > 0 || (this.#feed.isScanning && this.#failure === undefined),
  );
  readonly #flushes: PromiseWithResolvers<void>[] = [];
  readonly #afterUpload: (() => void)[] = [];
  #timer: NodeJS.Timeout | undefined;
  #checkTimer: NodeJS.Timeout | undefined;
  #emptiedAtMs: number | undefined;
  #log: OpenLog | undefined;
  #host: HostState | undefined;
  #unstored: LogEntry | undefined;
  /** The time of the oldest change that has left the feed, but cannot be recovered yet. */
  #behindSinceMs: number | undefined = performance.now();
  #failure: string | undefined;
  #scan = { sequence: 0, atMs: Date.now(), bytes: 0, laterBytes: 0 };
  #isUnstoredInScan = false;
  /** True if the metadata has changed since the first entry of the last scan. */
  #hasOutdatedRows = false;
  /** The start of the last scan that is stored completely. */
  #firstSequence: number | undefined;
  #prunedSequence: number | undefined;
  #pruning: Promise<void> | undefined;
  #isClosing = false;

  constructor(options: UploaderOptions) {
    this.#options = options;
    this.intervalMs = options.intervalMs;
    this.#feed = options.metadata.openChangeFeed();
    this.#feed.startScan();
  }

  get delayMs(): number {
    const sinceMs = this.#emptiedAtMs ?? this.#behindSinceMs ?? this.#feed.changedAtMs;
    return sinceMs === undefined ? 0 : performance.now() - sinceMs;
  }

  get failure(): string | undefined {
    return this.#emptiedAtMs === undefined ? this.#failure : EMPTIED;
  }

  /** Call it once the control plane has accepted the metadata and the keys, which then replace the stored ones. */
  start(): void {
    if (this.#isClosing) return;
    // The other half of the interval is for the request.
    this.#timer = setInterval(() => this.#uploads.start(), this.intervalMs / 2).unref();
    this.#checkTimer = setInterval(() => void this.#checkContents(), this.intervalMs * INTERVALS_PER_CHECK).unref();
    this.#uploads.start();
  }

  flush(timeoutMs = FLUSH_TIMEOUT_MS): Promise<void> {
    const flush = Promise.withResolvers<void>();
    this.#flushes.push(flush);
    this.#uploads.start();
    return within(timeoutMs, flush.promise, 'the upload of the metadata to the object store');
  }

  afterUpload(action: () => void): void {
    this.#afterUpload.push(action);
  }

  /** Uploads the last changes if the object store responds. The metadata database must still be open. */
  async close(): Promise<void> {
    clearInterval(this.#timer);
    clearInterval(this.#checkTimer);
    this.#isClosing = true;
    if (this.#timer !== undefined) {
      const finished = this.flush(CLOSE_TIMEOUT_MS).then(() => this.#pruning);
      await within(CLOSE_TIMEOUT_MS, finished).catch((error: unknown) =>
        this.#options.log.warn({ err: error }, 'could not upload the last changes of the metadata'),
      );
    }
    this.#stop.abort(new StrataError('unavailable', 'the control plane is stopping'));
  }

  /** Puts to an emptied bucket succeed. The identity is its oldest object, so a lifecycle rule deletes that first. */
  async #checkContents(): Promise<void> {
    try {
      await this.#log?.store.head(IDENTITY_NAME, this.#call);
      this.#emptiedAtMs = undefined;
    } catch (error) {
      if (isObjectError(error, 'not-found')) this.#emptiedAtMs ??= performance.now() - this.delayMs;
    }
  }

  async #attempt(): Promise<void> {
    await Promise.resolve(); // The caller may be in a transaction.
    const flushes = this.#flushes.splice(0);
    const actionCount = this.#afterUpload.length;
    try {
      await this.#upload();
      if (this.#failure !== undefined) this.#options.log.info('metadata uploads have resumed');
      this.#failure = undefined;
      for (const flush of flushes) flush.resolve();
      for (const action of this.#afterUpload.splice(0, actionCount)) action();
    } catch (error) {
      const what = 'could not upload the metadata to the object store';
      if (this.#failure === undefined && !this.#isClosing) this.#options.log.warn({ err: error }, what);
      this.#failure = toStrataError(error).message;
      for (const flush of flushes) flush.reject(new StrataError('unavailable', `${what}: ${this.#failure}`));
    }
  }

  /** Resolves when all changes before the call can be recovered. */
  async #upload(): Promise<void> {
    const log = (this.#log ??= await this.#openLog());
    await this.#store(log);
    do {
      this.#stop.signal.throwIfAborted();
      this.#unstored = this.#nextEntry(log.sequence);
      await this.#store(log);
    } while (this.#firstSequence === undefined);
    if (this.#prunedSequence === this.#firstSequence) return;
    this.#pruning ??= this.#prune(log, this.#firstSequence)
      .catch((error: unknown) => this.#options.log.debug({ err: error }, 'could not delete older metadata; retrying'))
      .finally(() => (this.#pruning = undefined));
  }

  /** The counter covers a predecessor's put that is still under way. The listing covers a restored database. */
  async #openLog(): Promise<OpenLog> {
    const target = await this.#options.open();
    const ownerEpoch = target.store.ownerEpoch ?? 0;
    const last = (await listEntries(target.store, this.#call)).findLast((id) => id.ownerEpoch === ownerEpoch);
    const settings = new Settings(this.#options.metadata);
    const logNumber = Math.max(Number(settings.get('metadata-log') ?? 0), last?.logNumber ?? 0) + 1;
    settings.set('metadata-log', String(logNumber));
    return { ...target, ownerEpoch, logNumber, sequence: 0 };
  }

  /** Returns undefined if there is nothing to upload. */
  #nextEntry(sequence: number): LogEntry | undefined {
    const feed = this.#feed;
    if (!feed.isScanning && this.#isScanDue()) {
      feed.startScan();
      this.#scan = { sequence, atMs: Date.now(), bytes: 0, laterBytes: 0 };
    }
    const host = readHostState(this.#options, this.#host);
    const hasHost = sequence === this.#scan.sequence || !isDeepStrictEqual(host, this.#host);
    const hasRows = feed.isScanning || feed.changedAtMs !== undefined || (this.#isClosing && !feed.isEmpty);
    if (!hasHost && !hasRows) return undefined;
    this.#behindSinceMs ??= feed.changedAtMs ?? performance.now();
    this.#isUnstoredInScan = feed.isScanning;
    this.#hasOutdatedRows =
      sequence > this.#scan.sequence && (this.#hasOutdatedRows || hasHost || feed.changedAtMs !== undefined);
    const changes = feed.take();
    this.#host = host;
    const firstSequence = feed.isScanning ? this.#firstSequence : this.#scan.sequence;
    return { ...changes, atMs: Date.now(), firstSequence, ...(hasHost && { host }) };
  }

  #isScanDue(): boolean {
    const { atMs, bytes, laterBytes } = this.#scan;
    if (laterBytes > Math.max(bytes, RESCAN_BYTES_MIN)) return true;
    return Date.now() - atMs > DAY_MS && this.#hasOutdatedRows;
  }

  async #store(log: OpenLog): Promise<void> {
    const entry = this.#unstored;
    if (entry === undefined) return;
    const name = entryName(log);
    const bytes = await encodeEntry(log.metadataKey, name, entry);
    // No recovery ends within the first scan.
    if (entry.firstSequence !== undefined) await this.#options.storeWal(WAL_WAIT_MS);
    const names = this.#isUnstoredInScan ? bothNames(name) : [name];
    await Promise.all(names.map((each) => log.store.put(each, bytes, this.#call)));
    log.sequence++;
    this.#unstored = undefined;
    this.#scan[this.#isUnstoredInScan ? 'bytes' : 'laterBytes'] += Math.max(bytes.length, ENTRY_BYTES_MIN);
    this.#firstSequence = entry.firstSequence;
    if (entry.firstSequence === undefined) return;
    this.#behindSinceMs = undefined;
    if (this.#options.ownership !== undefined) this.#options.ownership.lastMetadata = name;
  }

  async #prune(log: OpenLog, sequence: number): Promise<void> {
    const first = entryName({ ...log, sequence });
    const names = (await listLogObjects(log.store, this.#call)).filter((name) => name < first);
    if (names.length > 0) await log.store.deleteMany(names, { signal: this.#stop.signal });
    this.#prunedSequence = sequence;
  }
}
