/**
 * A typed client for the pageserver's RPC methods (base/net/rpc.ts). Computes fetch pages on a separate port, with the
 * protocol of pages.ts.
 *
 * Every call may reject with `unavailable` or `timeout`, and with `not-found` if the timeline does not exist. All calls
 * are safe to retry.
 */
import { randomUUID } from 'node:crypto';
import { RpcClient } from '../base/net/rpc.ts';
import type { Token } from '../base/trust/credentials.ts';
import type { ByteProgress } from '../base/format.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { RelationForkKey } from '../postgres/relation.ts';
import { type Basebackup, type BasebackupHeader, decodeBasebackup } from './basebackup.ts';
import { decodeStartBasebackup, type StartBasebackup } from './basebackup.ts';
import type { BaseChoice, BaseRequest } from './bases.ts';
import type { SavedUnlogged } from './files/saved-unlogged.ts';
import type { Commit, CommitList, CommitReader, HistoryRange, Removal, WriteCount } from './history/commits.ts';
import type { SafekeeperAddress, TimelineIdentity } from './safekeeper.ts';

export interface CreateTimelineRequest {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly pgVersion: number;
  readonly ancestorTimelineId: string;
  /**
   * The branch point: the end of a WAL record in the ancestor timeline. The pageserver need not have ingested it yet.
   */
  readonly ancestorLsn: Lsn;
}

export interface ImportTimelineRequest {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly pgVersion: number;
  /** The data directory of the cleanly stopped Postgres cluster to import. The pageserver must be able to read it. */
  readonly dataDirectory: string;
}

/** Identifies a base backup of a running Postgres, which becomes a timeline. */
export interface BackupRequest {
  readonly tenantId: string;
  readonly timelineId: string;
  /** Distinguishes the attempts to create one timeline. */
  readonly backupId: string;
  /** Where the backup's WAL begins: the end of the record before its redo point. */
  readonly lsn: Lsn;
}

export interface ImportUpgradeRequest extends Omit<CreateTimelineRequest, 'pgVersion'> {
  /**
   * The data directory that `pg_upgrade --link` used as its input. It holds the ancestor timeline's state. The
   * pageserver uses modification times to detect which of its relation files pg_upgrade changed. The caller must
   * therefore set those times to 0 before running pg_upgrade.
   */
  readonly oldDirectory: string;
  readonly newDirectory: string;
  /** The unlogged relations whose data the old directory had. All others become empty. */
  readonly unlogged?: SavedUnlogged | undefined;
}

/** A description of a data directory that can be imported. */
export interface ImportableCluster {
  readonly pgVersion: number;
  readonly systemId: string;
  readonly relationBytes: number;
  /** True if its configuration compresses values with LZ4. */
  readonly usesLz4?: boolean;
  /** Notes for the user about what will differ after the import. */
  readonly notes: readonly string[];
}

export interface PageserverTimelineStatus {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly pgVersion: number;
  readonly ancestorTimelineId?: string;
  readonly ancestorLsn?: Lsn;
  /** The LSN at which the timeline's WAL begins, excluding the WAL inherited from its ancestor. */
  readonly startLsn: Lsn;
  /** The oldest LSN that can be read, in the timeline or its ancestors. */
  readonly oldestLsn: Lsn;
  /**
   * The time that corresponds to `oldestLsn`, in milliseconds since 1970. Present if older history has been removed.
   */
  readonly oldestTimeMs?: number;
  /** The end of the last ingested record. */
  readonly lastRecordLsn: Lsn;
  /** The start of the last ingested record. */
  readonly lastRecordStartLsn: Lsn;
  /** WAL before this LSN is in local layers, and need not be fetched from the safekeepers again. */
  readonly diskConsistentLsn: Lsn;
  /**
   * WAL before this LSN is durably in layers in the object store, so no pageserver will need it again. Equals
   * `startLsn` until some of the timeline's layers are known to be in the object store.
   */
  readonly remoteConsistentLsn: Lsn;
  /** The highest commit LSN that a safekeeper has reported, if any. */
  readonly commitLsn?: Lsn;
  readonly layerCount: number;
  readonly layerBytes: number;
  readonly memoryBytes: number;
  /** Why ingest of this timeline has stopped. It stays stopped until the pageserver restarts. */
  readonly ingestError?: string;
  /** Why the last flush of ingested WAL to a layer failed. The flush is retried. */
  readonly flushError?: string;
}

/** A timeline in the result of `listTimelines`. */
export type ListedTimeline =
  | ({ readonly kind: 'loaded' } & PageserverTimelineStatus)
  | { readonly kind: 'broken'; readonly timelineId: string; readonly reason: string };

/** Where a hot standby starts to replay a timeline's WAL: at its last checkpoint. */
export interface StandbyStart {
  /** The LSN at which the standby reads its initial state from the pageserver. */
  readonly lsn: Lsn;
  /** The start LSN of the checkpoint's record. */
  readonly checkpointLsn: Lsn;
  /** The checkpoint's redo LSN. */
  readonly redoLsn: Lsn;
  /** The end of the last ingested record. */
  readonly newestLsn: Lsn;
}

export interface ResolvedLsn {
  /** The requested LSN, rounded down to the end of a WAL record. */
  readonly lsn: Lsn;
  /** The start of the record that ends at `lsn`, which is the next record's xl_prev. */
  readonly prevRecordLsn: Lsn;
}

export interface LsnForTimestamp {
  /**
   * How `lsn` relates to the requested time:
   * - present: `lsn` is just before the first later commit, in this timeline or an ancestor.
   * - future: no commit is later, and `lsn` is the end of the last record.
   * - past: every known commit is later, and `lsn` is the start of the history.
   * - nodata: no commit is known, and `lsn` is the end of the last record.
   */
  readonly kind: 'present' | 'future' | 'past' | 'nodata';
  readonly lsn: Lsn;
}

export interface LsnLease {
  /** How long the lease lasts unless it is renewed, in milliseconds. */
  readonly durationMs: number;
}

/** The size of all relations of a timeline at an LSN. */
export interface DataSize {
  readonly bytes: number;
  readonly lsn: Lsn;
}

export interface TimelineSizes {
  readonly timelineId: string;
  /** The size of all relations, as Postgres would count it. */
  readonly logicalBytes: number;
  /** The size of the timeline's layer files, excluding those of its ancestors. */
  readonly historyBytes: number;
  /** The size of ingested data that is not in layers yet. */
  readonly memoryBytes: number;
  /** The part of `logicalBytes` that is inherited unchanged from the ancestor. */
  readonly sharedBytes: number;
  readonly freedByDeletionBytes: number;
  readonly childCount: number;
  /** The start of the timeline's retained history. Pages can be read at every LSN from this one on. */
  readonly oldestLsn: Lsn;
  /**
   * The time of the start of the retained history (`oldestLsn`), in milliseconds since 1970. Absent until garbage
   * collection has removed some history.
   */
  readonly oldestTimeMs?: number;
  /**
   * The number of individual LSNs that garbage collection must keep readable, because a child timeline starts there or
   * a reader has leased them. They may lie before or after `oldestLsn`.
   */
  readonly retainedLsns: number;
}

/** An object that the object store has lost and that cannot be uploaded again, with the reason. */
export interface LostObject {
  readonly name: string;
  readonly reason: string;
}

export interface ObjectStoreStatus {
  /** The object store's location, without secrets. */
  readonly store: string;
  readonly generation: number;
  /**
   * The generation since which the pageserver has continuously used its current local disk. Earlier generations might
   * have used another disk, so the pageserver does not rely on the timeline indexes that they wrote.
   */
  readonly since: number;
  /** True if a later pageserver has taken over, so that this one no longer writes. */
  readonly isStale: boolean;
  /** The number of timelines whose latest state is not in the object store yet. */
  readonly pendingTimelines: number;
  /** The size of the layers that are not uploaded yet. */
  readonly pendingBytes: number;
  readonly pendingDeletions: number;
  /** Why the last upload failed. Absent once an upload has succeeded. */
  readonly failure?: string;
  /** When uploads began to fail, in milliseconds since 1970. */
  readonly failingSinceMs?: number;
}

/**
 * Combines the object store upload statuses of several projects or pageservers into one. Pending work is summed, and
 * the oldest failure is reported. The fields `generation` and `since` are generation numbers, which differ between
 * projects. The result takes the lowest `generation` and the highest `since`.
 */
export function combinedStatus([first, ...others]: readonly ObjectStoreStatus[]): ObjectStoreStatus | undefined {
  if (first === undefined) return undefined;
  return others.reduce(
    (sum, each) => ({
      ...((each.failingSinceMs ?? Infinity) < (sum.failingSinceMs ?? Infinity) ? each : sum),
      generation: Math.min(sum.generation, each.generation),
      since: Math.max(sum.since, each.since),
      isStale: sum.isStale && each.isStale,
      pendingTimelines: sum.pendingTimelines + each.pendingTimelines,
      pendingBytes: sum.pendingBytes + each.pendingBytes,
      pendingDeletions: sum.pendingDeletions + each.pendingDeletions,
    }),
    first,
  );
}

/** A change window of a timeline: the changes after `fromLsn`, up to and including `toLsn`. */
export interface ChangesRequest {
  readonly timelineId: string;
  readonly fromLsn: Lsn;
  readonly toLsn: Lsn;
  /** The pagination cursor: the position at which the previous result page ended. */
  readonly after?: BlockPosition;
  /** If true, the result lists which blocks changed, as ranges. Otherwise, it only counts the changed blocks. */
  readonly withRanges: boolean;
}

export interface BlockPosition {
  readonly fork: RelationForkKey;
  /**
   * The block at which the next page of a paginated list of changes starts. If absent, `fork` has been listed
   * completely, and the next page starts with the following fork.
   */
  readonly blk?: number;
}

/**
 * The changed blocks of one relation fork, in a paginated list. The fork's remaining blocks may follow on the next page
 * of results.
 */
export interface ChangedFork {
  readonly fork: RelationForkKey;
  /**
   * The number of the fork's blocks that were written between the two requested LSNs, and that still exist at the later
   * LSN.
   */
  readonly blockCount: number;
  /** The changed blocks, as ascending ranges `[start, end)`. */
  readonly ranges?: readonly (readonly [start: number, end: number])[];
  /**
   * The fork's size in blocks at the start and at the end of the change window. `before` or `after` is absent if the
   * fork does not exist at that LSN. `size` is absent if the size did not change.
   */
  readonly size?: { readonly before?: number; readonly after?: number };
}

export interface ChangesPage {
  /** The changed relation forks, sorted by tablespace, database, relation and fork. */
  readonly forks: readonly ChangedFork[];
  /** The cursor for the next result page. Absent on the last page. */
  readonly next?: BlockPosition;
  /** The number of index blocks that the pageserver read from layer files to list these changes. */
  readonly keyBlocksRead: number;
  /**
   * The number of changed SLRU pages, such as those that hold transaction statuses. Present only on the last page of a
   * paginated list of changes.
   */
  readonly slruPageCount?: number;
}

export interface ChangedRowsRequest {
  readonly timelineId: string;
  /** The main fork of the table whose rows are compared. */
  readonly fork: RelationForkKey;
  readonly fromLsn: Lsn;
  readonly toLsn: Lsn;
  /** The ranges of a table's blocks to compare between the two LSNs. */
  readonly ranges: readonly (readonly [start: number, end: number])[];
  /**
   * If true, the result also has rows that were written before `fromLsn` by a transaction that committed after it. Such
   * rows become visible between the two LSNs, although they were written earlier.
   */
  readonly withOpen: boolean;
}

/** The rows of a table that may differ between two LSNs. Any row that is not included is the same at both. */
export interface ChangedRows {
  /** The table's blocks in which any row may differ between the two LSNs, as ascending ranges `[start, end)`. */
  readonly whole: readonly (readonly [start: number, end: number])[];
  readonly places: readonly (readonly [block: number, item: number])[];
}

export interface PageserverClientOptions {
  readonly host: string;
  readonly port: number;
  readonly token: Token;
}

const WAIT_MARGIN_MS = 5_000;
const DEFAULT_TIMEOUT_MS = 60_000;
/** The timeout for status calls is short, because a user is waiting for them. */
const STATUS_TIMEOUT_MS = 5_000;
const IMPORT_TIMEOUT_MS = 7 * 24 * 60 * 60_000;
const COLLECT_TIMEOUT_MS = 60 * 60_000;
const FLUSH_TIMEOUT_MS = 10 * 60_000;
const CHANGES_TIMEOUT_MS = 10 * 60_000;
const REPAIR_TIMEOUT_MS = 35 * 60_000;

/** The values that identify a timeline to the safekeepers, which need them to create its WAL. */
export interface LogIdentity extends TimelineIdentity {
  /**
   * True if the pageserver has ingested WAL of this timeline itself, not only of its ancestors. That proves that the
   * timeline has been written to.
   */
  readonly hasWal: boolean;
  /** The end of the WAL that the pageserver has ingested, all of which is committed. */
  readonly ingestedLsn?: Lsn;
}

type Caller = Pick<RpcClient, 'call' | 'close'>;

export class PageserverClient {
  readonly #rpc: Caller;

  readonly commits: CommitReader = {
    listCommits: async (request, signal) => (await this.#search('listCommits', request, signal)) as CommitList,
    countWrites: async (request, signal) => (await this.#search('countWrites', request, signal)) as WriteCount[],
    findCommit: async (search, signal) => (await this.#search('findCommit', search, signal)) as Commit | undefined,
    findRemoval: async (search, signal) => (await this.#search('findRemoval', search, signal)) as Removal | undefined,
  };

  constructor(options: PageserverClientOptions | Caller) {
    this.#rpc = 'call' in options ? options : new RpcClient({ ...options, role: 'pageserver' });
  }

  /**
   * Returns a pageserver client whose calls are authorized by `token`. It shares this client's connection, and need not
   * be closed.
   */
  withToken(token: Token): PageserverClient {
    return new PageserverClient({
      call: (method, params, options) => this.#rpc.call(method, params, { token, ...options }),
      close: async () => {},
    });
  }

  /**
   * Creates a timeline, which is durable when this resolves. Idempotent. Rejects with `conflict` if the timeline exists
   * with another tenant, ancestor or LSN.
   */
  async createTimeline(request: CreateTimelineRequest): Promise<void> {
    await this.#rpc.call('createTimeline', request);
  }

  /**
   * Describes a data directory for import. Rejects with `bad-request`, with the reason and a hint, if it cannot be
   * imported.
   */
  async inspectImport(dataDirectory: string): Promise<ImportableCluster> {
    return (await this.#rpc.call('inspectImport', { dataDirectory })).result as ImportableCluster;
  }

  /** Returns the progress of `importTimeline`, or undefined if it is not running. */
  async importProgress(timelineId: string): Promise<ByteProgress | undefined> {
    return ((await this.#rpc.call('importProgress', { timelineId })).result as ByteProgress | null) ?? undefined;
  }

  /** Makes a running `importTimeline` fail and clean up. */
  async cancelImport(timelineId: string): Promise<void> {
    await this.#rpc.call('cancelImport', { timelineId });
  }

  /**
   * Imports a data directory as a timeline, which is durable when this resolves. Succeeds if this ID was already
   * imported. If the connection is lost, the import stops and cleans up.
   */
  async importTimeline(request: ImportTimelineRequest): Promise<void> {
    await this.#rpc.call('importTimeline', request, { timeoutMs: IMPORT_TIMEOUT_MS });
  }

  /**
   * Sends the next part of a base backup's tar archive. Offset 0 replaces an earlier attempt. The pageserver discards
   * the backup if the connection is lost.
   */
  async receiveBackup(backup: BackupRequest, offset: number, bytes: Buffer, signal: AbortSignal): Promise<void> {
    const options = { attachment: bytes, timeoutMs: DEFAULT_TIMEOUT_MS, signal };
    await this.#rpc.call('receiveBackup', { ...backup, offset }, options);
  }

  /**
   * Creates a timeline from a received backup. It is durable when this resolves, but consistent only once it has the
   * WAL up to the backup's end. `recordLsn` is the start of the record that ends at `backup.lsn`.
   */
  async importBackup(backup: BackupRequest, recordLsn: Lsn, signal: AbortSignal): Promise<void> {
    await this.#rpc.call('importBackup', { ...backup, recordLsn }, { timeoutMs: IMPORT_TIMEOUT_MS, signal });
  }

  /** Cancels a backup's import, and removes its files. */
  async discardBackup(backup: BackupRequest): Promise<void> {
    await this.#rpc.call('discardBackup', backup);
  }

  /**
   * Stores the output of pg_upgrade as a child timeline with a newer Postgres major version. The timeline is durable
   * when this resolves. Rejects with `conflict` if it already exists.
   */
  async importUpgrade(request: ImportUpgradeRequest): Promise<void> {
    await this.#rpc.call('importUpgrade', request, { timeoutMs: IMPORT_TIMEOUT_MS });
  }

  /** Durably deletes a timeline. Succeeds if it does not exist. Rejects with `conflict` if it has children. */
  async deleteTimeline(tenantId: string, timelineId: string): Promise<void> {
    await this.#rpc.call('deleteTimeline', { tenantId, timelineId });
  }

  async timelineStatus(timelineId: string): Promise<PageserverTimelineStatus> {
    return (await this.#rpc.call('timelineStatus', { timelineId })).result as PageserverTimelineStatus;
  }

  /**
   * Returns the values that identify the timeline to a safekeeper, which are needed to create the timeline's WAL there.
   */
  async timelineIdentity(timelineId: string, signal?: AbortSignal): Promise<LogIdentity> {
    const options = signal === undefined ? {} : { signal };
    return (await this.#rpc.call('timelineIdentity', { timelineId }, options)).result as LogIdentity;
  }

  /** Tells the pageserver that the set of safekeepers has changed. */
  async setSafekeepers(safekeepers: readonly SafekeeperAddress[]): Promise<void> {
    await this.#rpc.call('setSafekeepers', { safekeepers });
  }

  async listTimelines(): Promise<readonly ListedTimeline[]> {
    return (await this.#rpc.call('listTimelines', {})).result as ListedTimeline[];
  }

  /** Resolves when `lsn` is ingested. Rejects with `timeout` if ingest stalls, or `unavailable` if it has stopped. */
  async waitLsn(timelineId: string, lsn: Lsn, timeoutMs: number, signal?: AbortSignal): Promise<void> {
    const options = { timeoutMs: timeoutMs + WAIT_MARGIN_MS, hasOwnLimit: true, signal };
    await this.#rpc.call('waitLsn', { timelineId, lsn, timeoutMs }, options);
  }

  /**
   * Rounds `lsn` down to the end of an ingested WAL record. Rejects with `history-gone` if `lsn` precedes the retained
   * history.
   */
  async resolveLsn(timelineId: string, lsn: Lsn): Promise<ResolvedLsn> {
    return (await this.#rpc.call('resolveLsn', { timelineId, lsn })).result as ResolvedLsn;
  }

  /**
   * Finds the LSN for a time in the ingested WAL. `timestampUs` is in microseconds since 1970. Rejects with
   * `history-gone` if that state is no longer retained.
   */
  async lsnForTimestamp(timelineId: string, timestampUs: number, includesPrepared = false): Promise<LsnForTimestamp> {
    return (await this.#rpc.call('lsnForTimestamp', { timelineId, timestampUs, includesPrepared }))
      .result as LsnForTimestamp;
  }

  /**
   * Returns the time of the latest commit at or before `lsn`, in microseconds since 1970, or undefined if none is
   * known.
   */
  async timestampOfLsn(timelineId: string, lsn: Lsn): Promise<number | undefined> {
    const { result } = await this.#rpc.call('timestampOfLsn', { timelineId, lsn });
    return (result as { timestampUs?: number }).timestampUs;
  }

  /**
   * Returns the end of the last commit record at or before `lsn`. Searches only recent WAL before `lsn`, and returns
   * `lsn` itself if that has no commit.
   */
  async lastCommitLsn(timelineId: string, lsn: Lsn): Promise<Lsn> {
    return ((await this.#rpc.call('lastCommitLsn', { timelineId, lsn })).result as { lsn: Lsn }).lsn;
  }

  /**
   * Returns the checkpoint from which a hot standby can start. The checkpoint must be within the retained history, and
   * in this timeline's WAL rather than an ancestor's. Returns undefined if there is none. To get such a checkpoint,
   * start a primary on the timeline, or make the running primary write a checkpoint.
   */
  async standbyStart(timelineId: string, signal?: AbortSignal): Promise<StandbyStart | undefined> {
    const options = signal === undefined ? {} : { signal };
    const { result } = await this.#rpc.call('standbyStart', { timelineId }, options);
    return (result as StandbyStart | null) ?? undefined;
  }

  /**
   * Waits until the pageserver has ingested `lsn`, and returns a basebackup at that LSN. `lsn` must be the end of a
   * record, or undefined for the last ingested record. A basebackup normally omits files that a compute fetches on
   * demand. With `isWhole`, it includes them, for callers that cannot fetch them later.
   */
  async basebackup(
    timelineId: string,
    lsn: Lsn | undefined,
    timeoutMs = DEFAULT_TIMEOUT_MS,
    signal?: AbortSignal,
    isWhole = false,
  ): Promise<Basebackup> {
    const options = { timeoutMs: timeoutMs + WAIT_MARGIN_MS, hasOwnLimit: true, signal };
    const { result, attachment } = await this.#rpc.call('basebackup', { timelineId, lsn, timeoutMs, isWhole }, options);
    return decodeBasebackup(result as BasebackupHeader, attachment ?? Buffer.alloc(0));
  }

  /** Like `basebackup`, in the form that is fastest for a compute's start. */
  async startBasebackup(
    timelineId: string,
    lsn: Lsn | undefined,
    timeoutMs: number,
    signal: AbortSignal,
  ): Promise<StartBasebackup> {
    const options = { timeoutMs: timeoutMs + WAIT_MARGIN_MS, hasOwnLimit: true, signal };
    const params = { timelineId, lsn, timeoutMs, isWhole: false, takesDeflated: true };
    const { result, attachment } = await this.#rpc.call('basebackup', params, options);
    return decodeStartBasebackup(result as BasebackupHeader, attachment ?? Buffer.alloc(0));
  }

  /**
   * Chooses the base (shared page cache) for a starting compute, and lists the blocks that have changed since that
   * base's LSN.
   */
  async chooseBase(request: BaseRequest, signal: AbortSignal): Promise<BaseChoice> {
    const { result, attachment } = await this.#rpc.call('chooseBase', request, { signal });
    const changed = new Uint32Array(new Uint8Array(attachment ?? []).buffer);
    return { ...(result as Omit<BaseChoice, 'changed'>), changed };
  }

  /** Returns `count` pages as of `lsn`, for tools and tests. */
  async getPages(timelineId: string, fork: RelationForkKey, blk: number, count: number, lsn: Lsn): Promise<Buffer> {
    const { spc, db, rel, fork: number } = fork;
    const params = { timelineId, spc, db, rel, fork: number, blk, count, lsn };
    const { attachment } = await this.#rpc.call('getPages', params);
    return attachment ?? Buffer.alloc(0);
  }

  /**
   * Prevents garbage collection of the timeline's state at `lsn`, by taking a lease for `holder`. The lease replaces
   * any previous lease of that holder, and must be renewed well before it expires. Rejects with `history-gone` if the
   * LSN can no longer be read.
   */
  async leaseLsn(timelineId: string, lsn: Lsn, holder: string, signal?: AbortSignal): Promise<LsnLease> {
    const options = signal === undefined ? {} : { signal };
    return (await this.#rpc.call('leaseLsn', { timelineId, lsn, holder }, options)).result as LsnLease;
  }

  async releaseLsn(timelineId: string, holder: string): Promise<void> {
    await this.#rpc.call('releaseLsn', { timelineId, holder });
  }

  /**
   * Durably sets the retention period for all branches of a project. Rejects with `bad-request` unless it is between 6
   * hours and 30 days.
   */
  async setRetention(tenantId: string, retentionMs: number): Promise<void> {
    await this.#rpc.call('setRetention', { tenantId, retentionMs });
  }

  /**
   * Lists the blocks that changed between two ingested LSNs. Reads only the layers' indexes, not their page data.
   * Rejects with `history-gone` if one of the LSNs is no longer retained.
   */
  async changes(request: ChangesRequest): Promise<ChangesPage> {
    return (await this.#rpc.call('changes', request, { timeoutMs: CHANGES_TIMEOUT_MS })).result as ChangesPage;
  }

  /** Finds the rows of a table that differ between two LSNs, by comparing pages. */
  async changedRows(request: ChangedRowsRequest): Promise<ChangedRows> {
    return (await this.#rpc.call('changedRows', request, { timeoutMs: CHANGES_TIMEOUT_MS })).result as ChangedRows;
  }

  /**
   * Returns the last LSN of the history that two timelines share. Considers the first timeline up to `lsn`, and the
   * second up to `otherLsn`. Rejects with `bad-request` if they share no history.
   */
  async commonLsn(timelineId: string, lsn: Lsn, otherTimelineId: string, otherLsn: Lsn): Promise<Lsn> {
    const { result } = await this.#rpc.call('commonLsn', { timelineId, lsn, otherTimelineId, otherLsn });
    return (result as { lsn: Lsn }).lsn;
  }

  /**
   * Returns an LSN that precedes every write of the transactions that are open at `lsn` and might still commit. Rejects
   * with `history-gone` if that LSN is no longer retained.
   */
  async openSince(timelineId: string, lsn: Lsn): Promise<Lsn> {
    return ((await this.#rpc.call('openSince', { timelineId, lsn })).result as { lsn: Lsn }).lsn;
  }

  /**
   * Garbage-collects all history that is older than the project's retention period, even if that frees little space.
   * Resolves when the space is free. Rejects with `unavailable` shortly after a pageserver start, because readers might
   * not have renewed their leases yet.
   */
  async collectGarbage(tenantId: string): Promise<void> {
    await this.#rpc.call('collectGarbage', { tenantId }, { timeoutMs: COLLECT_TIMEOUT_MS });
  }

  /** Returns the size of the timeline's data at its last ingested LSN. */
  async dataSize(timelineId: string): Promise<DataSize> {
    return (await this.#rpc.call('dataSize', { timelineId })).result as DataSize;
  }

  /** Returns the storage sizes of the given timelines. Timelines that this pageserver does not have are omitted. */
  async storageSizes(timelineIds: readonly string[], skipsSharing?: boolean): Promise<readonly TimelineSizes[]> {
    return (await this.#rpc.call('storageSizes', { timelineIds, skipsSharing })).result as TimelineSizes[];
  }

  /** Returns the status of the pageserver's uploads to the object store, or undefined if there is no object store. */
  async objectStoreStatus(): Promise<ObjectStoreStatus | undefined> {
    return (
      ((await this.#rpc.call('objectStoreStatus', {}, { timeoutMs: STATUS_TIMEOUT_MS }))
        .result as ObjectStoreStatus | null) ?? undefined
    );
  }

  /** Repairs a layer that is corrupt at `offset`. Rejects with the reason if that is impossible. */
  async repairLayer(timelineId: string, file: string, offset: number): Promise<void> {
    await this.#rpc.call('repairLayer', { timelineId, file, offset }, { timeoutMs: REPAIR_TIMEOUT_MS });
  }

  /**
   * Re-uploads those objects of a timeline that the object store has lost. `names` are objects that are known to be
   * unusable. Resolves, once everything recoverable is stored, to the objects that could not be restored.
   */
  async restoreObjects(timelineId: string, names: readonly string[]): Promise<LostObject[]> {
    const options = { timeoutMs: REPAIR_TIMEOUT_MS };
    return (await this.#rpc.call('restoreObjects', { timelineId, names }, options)).result as LostObject[];
  }

  /** Makes the ingested WAL durable in layers. With `isStored`, also waits for their upload to the object store. */
  async flush(timelineId: string, { isStored = false } = {}): Promise<void> {
    await this.#rpc.call('flush', { timelineId, isStored }, { timeoutMs: FLUSH_TIMEOUT_MS });
  }

  /**
   * Waits until all existing layers of the timeline are uploaded to the object store. Unlike `flush`, it does not write
   * in-memory data to a new layer first.
   */
  async waitStored(timelineId: string): Promise<void> {
    await this.#rpc.call('flush', { timelineId, isStored: true, onlyWaits: true }, { timeoutMs: FLUSH_TIMEOUT_MS });
  }

  async close(): Promise<void> {
    await this.#rpc.close();
  }

  /** An aborted call leaves the shared connection open, so the pageserver must be told to stop its search. */
  async #search(method: string, request: HistoryRange, signal: AbortSignal | undefined): Promise<unknown> {
    const search = { timelineId: request.timelineId, searchId: randomUUID() };
    try {
      const options = { timeoutMs: CHANGES_TIMEOUT_MS, signal };
      return (await this.#rpc.call(method, { ...request, ...search }, options)).result ?? undefined;
    } catch (error) {
      this.#rpc.call('stopSearch', search).catch(() => {});
      throw error;
    }
  }
}
