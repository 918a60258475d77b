/** Implements the control plane's storage interface (api/control.ts) on the safekeepers and the pageserver. */
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type {
  BranchPoint,
  NewImport,
  NewTimeline,
  Storage,
  StoredTimelines,
  TimelineStatus,
} from '../../api/control.ts';
import {
  type ChangesPage,
  type ChangedRows,
  type ChangedRowsRequest,
  type ChangesRequest,
  type ImportableCluster,
  type ObjectStoreStatus,
  type PageserverClient,
  type TimelineSizes,
} from '../../api/pageserver.ts';
import type { RebuiltLog } from '../../api/files/rebuilt-wal.ts';
import type { Follower } from '../../api/follow/follower.ts';
import type { CommitPoint } from '../../api/row-comparison.ts';
import { SafekeeperClient, type SafekeeperTimelineStatus, type TimelineIdentity } from '../../api/safekeeper.ts';
import { addressesOf, type SafekeeperDirectory, type SafekeeperGroups } from '../../api/safekeeper-set.ts';
import type { BackpressureLimits } from '../../api/settings/backpressure-limits.ts';
import type { PgBuildName } from '../../api/settings/pg-builds.ts';
import type { UploadDelay } from '../../api/settings/upload-delay.ts';
import type { TimelineUpgrades } from '../../api/upgrade/timelines.ts';
import type { DiskReserve } from '../../base/disk/disk-reserve.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Token } from '../../base/trust/credentials.ts';
import type { ByteProgress } from '../../base/format.ts';
import { electionLimit, electProposer } from '../../proposer/proposer.ts';
import { acknowledgedBound } from '../../consensus/term-history.ts';
import { commitsIn } from '../../merge/commit-point.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { toPgVersion } from '../../postgres/version.ts';
import { readRanges, type WalRange } from './branch-wal.ts';
import { type MetadataUploads, RetentionSender } from './continuous-upload.ts';
import { storedTimelines } from './stored-timelines.ts';
import { walDelayMs, type WalTransits } from './wal-delay.ts';

export interface StorageAdminOptions {
  readonly pageserver: PageserverClient;
  readonly safekeepers: SafekeeperGroups;
  readonly token: Token;
  readonly dataDirectory: string;
  readonly reserve: DiskReserve;
  /** Finds or creates the template for a Postgres version. */
  readonly provideTemplate: (pgVersion: number, pgBuild: PgBuildName) => Promise<BranchPoint>;
  readonly upgrades?: TimelineUpgrades;
  /**
   * Returns the timelines whose WAL was rebuilt after a loss. Rebuilt WAL may begin after the last checkpoint, and a
   * standby then cannot start from that checkpoint.
   */
  readonly rebuiltLogs: () => readonly RebuiltLog[];
  /** The commit LSN of a timeline whose primary is running. */
  readonly commitLsnOf: (timelineId: string) => Promise<Lsn | undefined>;
  /**
   * True if a primary that the control plane considers stopped may still be running on an unreachable host, as in a
   * cluster.
   */
  readonly mayLosePrimaries?: boolean;
  /** The backpressure limits for WAL that arrives from a physically followed source. */
  readonly backpressure?: BackpressureLimits;
  readonly log: Logger;
}

const WAIT_LSN_TIMEOUT_MS = 60_000;
const ELECTION_TIMEOUT_MS = 30_000;
const LEADER_WAIT_MS = 10;
const STRAGGLER_WAIT_MS = 1_000;

export class StorageAdmin implements Storage {
  /** Set while continuous upload is on. */
  uploads: MetadataUploads | undefined;
  /** The delay of commits on their way to the safekeepers. */
  walTransits: (() => WalTransits) | undefined;
  /** Set to the `performance.now` time of the start while the object store may lack commits from before a crash. */
  crashedSinceMs: number | undefined;
  readonly #closing = new AbortController();
  readonly #options: StorageAdminOptions;
  readonly #retention: RetentionSender;
  /** Safekeeper clients by node ID. */
  readonly #safekeepers = new Map<number, SafekeeperClient>();
  readonly #templates = new Map<string, Promise<BranchPoint>>();
  #loadedFollower: Follower | undefined;

  constructor(options: StorageAdminOptions) {
    this.#options = options;
    this.#retention = new RetentionSender(options.pageserver, options.log);
  }

  get upgrades(): TimelineUpgrades | undefined {
    return this.#options.upgrades;
  }

  get commits(): Storage['commits'] {
    return this.#options.pageserver.commits;
  }

  /** Follows an outside Postgres by physical replication. Its code is loaded on first use. */
  readonly physicalFollower: Follower = {
    run: async (...request) => (await this.#follower()).run(...request),
    cutover: async (...request) => (await this.#follower()).cutover(...request),
  };

  async #follower(): Promise<Follower> {
    const { PhysicalFollower } = await import('../../follow/physical/follower.ts');
    return (this.#loadedFollower ??= new PhysicalFollower({
      ...this.#options,
      readWal: ({ tenantId, timelineId }, fromLsn, toLsn) => this.#readWal({ tenantId, timelineId, fromLsn, toLsn }),
      headLsn: (timelineId) => this.headLsn(timelineId),
      spoolPath: (timelineId) => this.#spoolPath(timelineId),
    }));
  }

  #spoolPath(timelineId: string): string {
    return join(this.#options.dataDirectory, 'follow-wal', timelineId);
  }

  #readWal(range: WalRange): ReturnType<typeof readRanges> {
    const { safekeepers, token } = this.#options;
    const endpoints = addressesOf(safekeepers.of(range.timelineId).current).map((address) => ({ address, token }));
    return readRanges(endpoints, [range]);
  }

  /** Closes the safekeeper clients. Only needed if the safekeepers outlive this process. */
  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  close(): void {
    this.#closing.abort();
    for (const client of this.#safekeepers.values()) client.close();
  }

  ensureTemplate(pgVersion: number, pgBuild: PgBuildName): Promise<BranchPoint> {
    const key = `${pgVersion} ${pgBuild ?? ''}`;
    let template = this.#templates.get(key);
    if (template === undefined) {
      template = this.#options.provideTemplate(pgVersion, pgBuild);
      this.#templates.set(key, template);
      template.catch(() => this.#templates.delete(key));
    }
    return template;
  }

  async createTimeline(timeline: NewTimeline): Promise<void> {
    await this.#options.pageserver.createTimeline({
      tenantId: timeline.tenantId,
      timelineId: timeline.timelineId,
      pgVersion: timeline.pgVersion,
      ancestorTimelineId: timeline.ancestor.timelineId,
      ancestorLsn: timeline.ancestor.lsn,
    });
  }

  async deleteTimeline(tenantId: string, timelineId: string): Promise<void> {
    const { pageserver, reserve } = this.#options;
    const group = this.#options.safekeepers.of(timelineId);
    await rm(this.#spoolPath(timelineId), { force: true });
    // Otherwise a recovery could find a branch without its timeline. The deletion needs the object store anyway.
    const { uploads } = this;
    if (uploads !== undefined) await reserve.withRoom(() => uploads.flush());
    await reserve.withRoom(() => pageserver.deleteTimeline(tenantId, timelineId));
    const safekeepers = [...this.#clientsOf(group).values()];
    await reserve.withRoom(() => Promise.all(safekeepers.map((each) => each.deleteTimeline(tenantId, timelineId))));
  }

  async listTimelines(): Promise<StoredTimelines> {
    const { pageserver, safekeepers } = this.#options;
    const groups = safekeepers.all();
    const membersOf = (timelineId: string) => safekeepers.of(timelineId).current.configuration.members;
    const found = await storedTimelines(pageserver, this.#clientsOf(...groups), membersOf);
    return { ...found, safekeeperCount: groups[0]!.current.configuration.members.length };
  }

  inspectImport(dataDirectory: string): Promise<ImportableCluster> {
    return this.#options.pageserver.inspectImport(dataDirectory);
  }

  async importTimeline(timeline: NewImport): Promise<Lsn> {
    const { pageserver } = this.#options;
    await pageserver.importTimeline(timeline);
    return (await pageserver.timelineStatus(timeline.timelineId)).startLsn;
  }

  cancelImport(timelineId: string): Promise<void> {
    return this.#options.pageserver.cancelImport(timelineId);
  }

  importProgress(timelineId: string): Promise<ByteProgress | undefined> {
    return this.#options.pageserver.importProgress(timelineId);
  }

  async canBeFollowed(timelineId: string): Promise<boolean> {
    const start = await this.#options.pageserver.standbyStart(timelineId);
    if (start === undefined) return false;
    const rebuilt = this.#options.rebuiltLogs().filter((log) => log.timelineId === timelineId);
    return rebuilt.every(({ keptLsn: retainedLsn }) => retainedLsn <= start.checkpointLsn);
  }

  /** Returns true if the safekeepers respond, and none of them has the timeline. */
  async hasNoLog({ tenantId, timelineId }: TimelineIdentity): Promise<boolean> {
    const { members } = this.#options.safekeepers.of(timelineId).current.configuration;
    return (await this.#positions(tenantId, timelineId)).unknownCount === members.length;
  }

  /** Returns true if the timeline has certainly never had WAL. */
  async isUnwritten(timelineId: string): Promise<boolean> {
    const identity = await this.#options.pageserver.timelineIdentity(timelineId);
    return !identity.hasWal && this.hasNoLog(identity);
  }

  async headLsn(timelineId: string): Promise<Lsn> {
    const lsn = (await this.#options.commitLsnOf(timelineId)) ?? (await this.#committedLsn(timelineId));
    await this.#options.pageserver.waitLsn(timelineId, lsn, WAIT_LSN_TIMEOUT_MS);
    return lsn;
  }

  async trackUpload({ tenantId, timelineId }: { tenantId: string; timelineId: string }, lsn?: Lsn) {
    const endLsn = lsn ?? (await this.#options.commitLsnOf(timelineId)) ?? (await this.#committedLsn(timelineId));
    return async (): Promise<number> => {
      const { known } = await this.#positions(tenantId, timelineId);
      if (known.length === 0 && endLsn <= (await this.#options.pageserver.timelineIdentity(timelineId)).startLsn)
        return 0;
      const stored = known.flatMap(({ upload }) => upload?.storedLsn ?? []);
      // If no safekeeper uploads continuously, there is nothing to wait for.
      return known.length > 0 && stored.length === 0 ? 0 : Math.max(0, endLsn - Math.max(0, ...stored));
    };
  }

  async endWrites(timelineId: string): Promise<void> {
    const { pageserver, commitLsnOf, mayLosePrimaries = false } = this.#options;
    // Find the timeline's final commit LSN. If a primary is running, use its commit LSN, because the election of its
    // proposer has stopped all earlier primaries from committing. Otherwise ask the safekeepers. If an unreachable
    // primary may still be running, hold a new election to stop it from committing.
    const lsn = (await commitLsnOf(timelineId)) ?? (await this.#committedLsn(timelineId, mayLosePrimaries));
    await pageserver.waitLsn(timelineId, lsn, WAIT_LSN_TIMEOUT_MS);
  }

  async resolveLsn(timelineId: string, lsn: Lsn): Promise<Lsn> {
    return (await this.#options.pageserver.resolveLsn(timelineId, lsn)).lsn;
  }

  async lsnForTimestamp(timelineId: string, timestampUs: number, includesPrepared?: boolean): Promise<Lsn> {
    return (await this.#options.pageserver.lsnForTimestamp(timelineId, timestampUs, includesPrepared)).lsn;
  }

  timestampOfLsn(timelineId: string, lsn: Lsn): Promise<number | undefined> {
    return this.#options.pageserver.timestampOfLsn(timelineId, lsn);
  }

  async status(timelineId: string): Promise<TimelineStatus> {
    const status = await this.#options.pageserver.timelineStatus(timelineId);
    const { oldestLsn, oldestTimeMs, lastRecordLsn, layerBytes, memoryBytes } = status;
    return {
      oldestLsn,
      newestLsn: lastRecordLsn,
      storedBytes: layerBytes + memoryBytes,
      ...(oldestTimeMs === undefined ? {} : { oldestTimeMs }),
    };
  }

  objectStore(): Promise<ObjectStoreStatus | undefined> {
    return this.#options.pageserver.objectStoreStatus();
  }

  async storeMetadata(timeoutMs: number): Promise<boolean> {
    const [{ status }] = await Promise.allSettled([this.uploads?.flush(timeoutMs)]);
    return status === 'fulfilled';
  }

  async uploadDelay(): Promise<UploadDelay | undefined> {
    if (this.uploads === undefined) return undefined;
    const { intervalMs, delayMs: metadataMs, failure } = this.uploads;
    const groups = this.#options.safekeepers.all().map((group) => [...this.#clientsOf(group).values()]);
    const crashedMs = this.crashedSinceMs === undefined ? 0 : performance.now() - this.crashedSinceMs;
    const walMs = await walDelayMs(groups, this.walTransits?.());
    return { intervalMs, metadataMs, failure, walMs: walMs === undefined ? undefined : Math.max(walMs, crashedMs) };
  }

  sizes(timelineIds: readonly string[], skipsSharing?: boolean): Promise<readonly TimelineSizes[]> {
    return this.#options.pageserver.storageSizes(timelineIds, skipsSharing);
  }

  changes(request: ChangesRequest): Promise<ChangesPage> {
    return this.#options.pageserver.changes(request);
  }

  changedRows(request: ChangedRowsRequest): Promise<ChangedRows> {
    return this.#options.pageserver.changedRows(request);
  }

  lastCommitLsn(timelineId: string, lsn: Lsn): Promise<Lsn> {
    return this.#options.pageserver.lastCommitLsn(timelineId, lsn);
  }

  commonLsn(a: BranchPoint, b: BranchPoint): Promise<Lsn> {
    return this.#options.pageserver.commonLsn(a.timelineId, a.lsn, b.timelineId, b.lsn);
  }

  openSince({ timelineId, lsn }: BranchPoint): Promise<Lsn> {
    return this.#options.pageserver.openSince(timelineId, lsn);
  }

  async findCommits(
    { timelineId, lsn }: BranchPoint,
    xids: readonly string[],
  ): Promise<ReadonlyMap<string, CommitPoint>> {
    const { tenantId, pgVersion } = await this.#options.pageserver.timelineIdentity(timelineId);
    const chunks = this.#readWal({ tenantId, timelineId, fromLsn: lsn, toLsn: await this.headLsn(timelineId) });
    return commitsIn({ version: toPgVersion(pgVersion), startLsn: lsn, chunks }, xids);
  }

  collectGarbage(tenantId: string): Promise<void> {
    const { pageserver, reserve } = this.#options;
    return reserve.withRoom(() => pageserver.collectGarbage(tenantId));
  }

  async setRetention(tenantId: string, retentionSeconds: number): Promise<void> {
    await this.#retention.send(tenantId, retentionSeconds * 1000, this.uploads);
  }

  /**
   * Returns a committed LSN that covers every commit acknowledged before the call. Usually it is enough to ask the
   * safekeepers for their LSNs. If their responses are inconclusive and no proposer leads the timeline, a temporary
   * proposer is elected to determine the LSN. If `fences` is true, that election always runs, so that the safekeepers
   * reject WAL from every earlier primary.
   */
  async #committedLsn(timelineId: string, fences = false): Promise<Lsn> {
    const { pageserver, token, log } = this.#options;
    const identity = await pageserver.timelineIdentity(timelineId);
    const safekeepers = this.#options.safekeepers.of(timelineId);
    const signal = electionLimit(ELECTION_TIMEOUT_MS);
    let bound: Lsn | undefined;
    for (;;) {
      // It is enough to query the current configuration's safekeepers. A majority of them has all WAL that was
      // acknowledged under this configuration or the previous one.
      const { members } = safekeepers.current.configuration;
      const { known, unknownCount } = await this.#positions(identity.tenantId, timelineId);
      const quorum = Math.floor(members.length / 2) + 1;
      // If a majority of the safekeepers does not know the timeline and it has never had WAL, no compute has run on it.
      // Its history then ends at its start LSN.
      if (known.length === 0 && unknownCount >= quorum && !identity.hasWal) return identity.startLsn;
      bound ??= acknowledgedBound(
        known.filter((status) => status.isVoter),
        members.length,
      );
      const commitLsn = Math.max(...known.map((status) => status.commitLsn));
      if (!fences && bound !== undefined && commitLsn >= bound) return Math.max(commitLsn, identity.ingestedLsn ?? 0);
      if (!fences && known.some((status) => status.hasLeader) && !signal.aborted) {
        // A proposer leads the timeline and will soon advance the commit LSN, so ask the safekeepers again.
        await sleep(LEADER_WAIT_MS);
        continue;
      }
      const election = { safekeepers, token, timeline: identity, mayCreate: false, signal, log };
      try {
        const proposer = await electProposer({ ...election, yieldsToLeader: !fences });
        const { startLsn } = proposer;
        await proposer.close();
        return startLsn;
      } catch (error) {
        if (toStrataError(error).code !== 'conflict' || signal.aborted) throw error;
      }
    }
  }

  /**
   * Returns clients for the safekeepers of `groups`, by node ID. Closes the clients of safekeepers that are no longer
   * in any group.
   */
  #clientsOf(...groups: readonly SafekeeperDirectory[]): Map<number, SafekeeperClient> {
    const { token, safekeepers } = this.#options;
    for (const [nodeId, client] of this.#safekeepers) {
      if (safekeepers.all().some(({ current }) => current.addresses.has(nodeId))) continue;
      client.close();
      this.#safekeepers.delete(nodeId);
    }
    const addresses = groups.flatMap(({ current }) => [...current.addresses]);
    for (const [nodeId, address] of addresses) {
      if (!this.#safekeepers.has(nodeId)) this.#safekeepers.set(nodeId, new SafekeeperClient({ address, token }));
    }
    return new Map(addresses.map(([nodeId]) => [nodeId, this.#safekeepers.get(nodeId)!]));
  }

  /**
   * Collects the safekeepers' statuses. Once a majority agrees on whether the timeline exists, it waits only briefly
   * for the others, which may be partitioned.
   */
  async #positions(
    tenantId: string,
    timelineId: string,
  ): Promise<{ known: SafekeeperTimelineStatus[]; unknownCount: number }> {
    const group = this.#options.safekeepers.of(timelineId);
    const { members } = group.current.configuration;
    const clients = this.#clientsOf(group);
    const known: SafekeeperTimelineStatus[] = [];
    let unknownCount = 0;
    const majority = Promise.withResolvers<void>();
    const ask = async (client: SafekeeperClient): Promise<void> => {
      try {
        known.push(await client.status(tenantId, timelineId));
      } catch (error) {
        if (toStrataError(error).code === 'not-found') unknownCount++;
      }
      if (Math.max(known.length, unknownCount) > members.length / 2) majority.resolve();
    };
    const all = Promise.all(members.flatMap((nodeId) => clients.get(nodeId) ?? []).map(ask));
    await Promise.race([all, majority.promise.then(() => sleep(STRAGGLER_WAIT_MS, undefined, { ref: false }))]);
    return { known: [...known], unknownCount };
  }
}
