/**
 * Takes one backup of the running platform. Each branch is captured at some point after the backup began, and the
 * metadata is captured last.
 *
 * - Step 1: copy the metadata (control/metadata/metadata-copy.ts). For each branch in it, and for its ancestors, upload
 *   all acknowledged commits to the object store and capture the newest index. That index lists the layers of the
 *   branch's whole history, up to the end of a WAL record.
 * - Step 2: copy the layers that the backup directory lacks, and verify them against the length and CRC32 in the index.
 * - Step 3: repeat from step 1 until every branch in the metadata is captured. Only then is the backup consistent:
 *   branches created meanwhile are included, and deleted ones are left out.
 * - Step 4: replace the older backup's indexes, metadata and secrets (backup-directory.ts), and delete unreferenced
 *   layers.
 *
 * The backup blocks neither compaction nor garbage collection. If a layer disappears before it is copied, its branch is
 * captured again from the next index. A child's branch point is always readable in its captured parent: storage retains
 * that point while the child exists, and a child deleted before the last metadata copy is not in the backup.
 *
 * The shards of a branch are captured together. All are captured again if one must be, or if the layout in the metadata
 * has changed. Layout versions only increase, so a layout that is the same before and after the capture is the layout
 * of the captured points.
 */
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { makeDirectories } from '../../base/disk/directories.ts';
import { replaceFile, syncDirectory } from '../../base/disk/durable-file.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { ByteProgress } from '../../base/format.ts';
import type { BranchTimeline } from '../../control/metadata/metadata-copy.ts';
import { STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { isObjectError } from '../../object-store/object-store.ts';
import { type IndexName, INDEXES_PREFIX, indexObjectName } from '../../pageserver/remote/object-names.ts';
import { decodeRemoteIndex, type RemoteIndex } from '../../pageserver/remote/remote-index.ts';
import {
  type IndexObject,
  indexesInStore,
  listIndexes,
  newestIndex,
} from '../../pageserver/remote/timeline-objects.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import { BackupLayers, layersOf, sizeOf } from './backup-layers.ts';
import type { BackupSource } from './backup-source.ts';
import type { BackupLayer, BackupTarget, StoredLayers } from './backup-target.ts';

export interface BackupContent {
  readonly sizeBytes: number;
  readonly branchCount: number;
}

const TIMELINES_AT_A_TIME = 16;
/**
 * How many times a backup looks for a branch that is in the metadata but not in storage. The branch may be in the
 * middle of being deleted. If it is still in the metadata after these attempts, the backup fails.
 */
const ABSENT_MAX = 20;
const ABSENT_PAUSE_MS = 500;
/**
 * The maximum number of attempts to back up all shards of a branch in a mutually consistent state. An attempt fails if
 * a shard uploads a newer layer before the backup has read that shard's index.
 */
const SHARD_ATTEMPTS = 20;

interface CapturedTimeline {
  /** Object name of the timeline's index. */
  readonly name: string;
  readonly bytes: Buffer;
  readonly index: RemoteIndex;
}

export class BackupRun {
  readonly #source: BackupSource;
  readonly #target: BackupTarget;
  readonly #signal: AbortSignal;
  readonly #taken = new Map<string, CapturedTimeline>();
  readonly #absentCounts = new Map<string, number>();
  /** Shard layout by timeline ID, from the latest copy of the metadata. */
  #layouts = new Map<string, BranchTimeline['layout']>();
  #stored: StoredLayers | undefined;
  #layers: BackupLayers | undefined;

  constructor(source: BackupSource, target: BackupTarget, signal: AbortSignal) {
    this.#source = source;
    this.#target = target;
    this.#signal = signal;
  }

  get layers(): BackupLayer[] {
    return layersOf(this.#indexes());
  }

  get progress(): ByteProgress {
    return this.#layers?.progress ?? { doneBytes: 0, totalBytes: 0 };
  }

  /**
   * Copies the metadata and the layers, repeating until they are consistent with each other, and stages the result in
   * the backup directory. The caller then calls the directory's `commit`, followed by `tidy`.
   */
  async run(): Promise<BackupContent> {
    this.#stored = await this.#target.openLayers();
    this.#layers = new BackupLayers(this.#source.store, this.#target.incoming, this.#stored, this.#signal);
    const recordedLsns = new Map<string, number>();
    for (;;) {
      const branches = await this.#source.copyState(join(this.#target.partial, STATE_FILE_NAME));
      for (const { timelineId, recordedLsn, layout } of branches) {
        if (!isDeepStrictEqual(layout, this.#layouts.get(timelineId))) this.#taken.delete(timelineId);
        const takenLsn = this.#taken.get(timelineId)?.index.timeline.diskConsistentLsn ?? 0;
        if (recordedLsn > (recordedLsns.get(timelineId) ?? 0) && recordedLsn >= takenLsn)
          this.#taken.delete(timelineId);
        recordedLsns.set(timelineId, recordedLsn);
      }
      this.#layouts = new Map(branches.map(({ timelineId, layout }) => [timelineId, layout]));
      const timelineIds = branches.map(({ timelineId }) => timelineId);
      const hasNews = await this.#takeTimelines(timelineIds);
      const absent = branches.filter(({ timelineId, isReady }) => isReady && !this.#taken.has(timelineId));
      if (!hasNews && absent.length === 0) {
        const wanted = this.#withAncestors(timelineIds);
        for (const timelineId of this.#taken.keys()) if (!wanted.has(timelineId)) this.#taken.delete(timelineId);
        await this.#writeFiles();
        const branchCount = branches.filter(({ isReady }) => isReady).length;
        return { sizeBytes: sizeOf(this.#indexes()), branchCount };
      }
      for (const timelineId of await this.#layers.copy(this.#indexes())) this.#taken.delete(timelineId);
      await this.#waitFor(absent.map(({ timelineId }) => timelineId));
    }
  }

  /** Deletes from the backup directory the layers that the new backup does not reference. */
  async tidy(): Promise<void> {
    await this.#stored?.removeOthers(this.layers);
  }

  /**
   * Adds to the backup the newest index of each timeline that it still lacks, and of their ancestors. Returns true if
   * it added any.
   */
  async #takeTimelines(timelineIds: readonly string[]): Promise<boolean> {
    const { store } = this.#source;
    let hasNews = false;
    let wanted = [...new Set([...timelineIds.filter((id) => !this.#taken.has(id)), ...this.#lackingAncestors()])];
    while (wanted.length > 0) {
      for (const homeId of new Set(wanted.flatMap((id) => this.#layouts.get(id)?.homeTimelineId ?? []))) {
        if (await this.#takeShards(homeId)) hasNews = true;
      }
      const lsns = await this.#bringToStore(wanted.filter((id) => this.#layouts.get(id) === undefined));
      // List the indexes of all timelines once, rather than once per timeline. Each listing may have to read a
      // directory with ten thousand entries.
      const indexes = lsns.size === 0 ? new Map<string, IndexObject[]>() : await listIndexes(store);
      await forEachLimited(lsns, TIMELINES_AT_A_TIME, async ([timelineId, lsn]) => {
        this.#signal.throwIfAborted();
        const taken = await this.#take(timelineId, indexes.get(timelineId) ?? [], lsn);
        if (taken === undefined) return this.#leaveOut(timelineId);
        this.#taken.set(timelineId, taken);
        hasNews = true;
      });
      wanted = this.#lackingAncestors();
    }
    return hasNews;
  }

  /**
   * Adds the timeline indexes of all shards of a branch to the backup. Adds none of them if any shard has been deleted.
   */
  async #takeShards(homeId: string): Promise<boolean> {
    const members = [...this.#layouts].flatMap(([id, layout]) => (layout?.homeTimelineId === homeId ? id : []));
    for (let attempt = 0; attempt < SHARD_ATTEMPTS; attempt++) {
      this.#signal.throwIfAborted();
      const ranges = await this.#source.storeShards(homeId).catch((error: unknown) => {
        if (toStrataError(error).code !== 'not-found') throw error;
        return [];
      });
      const indexes = await listIndexes(this.#source.store);
      const found = await Promise.all(
        ranges.map(({ timelineId, lsn }) => this.#take(timelineId, indexes.get(timelineId) ?? [], lsn)),
      );
      const taken = found.filter((each) => each !== undefined);
      if (ranges.length === 0 || taken.length < ranges.length) {
        for (const timelineId of members) this.#leaveOut(timelineId);
        return false;
      }
      if (taken.some(({ index }, at) => index.timeline.diskConsistentLsn > ranges[at]!.lastLsn)) continue;
      // Replace the backup's indexes of this branch's shards with those just captured. A shard that was not captured
      // has left the branch's layout, so it is backed up as an independent timeline.
      for (const timelineId of members) this.#taken.delete(timelineId);
      for (const each of taken) this.#taken.set(each.index.timeline.timelineId, each);
      for (const timelineId of members) if (!this.#taken.has(timelineId)) this.#layouts.delete(timelineId);
      return true;
    }
    const message =
      `the shards of timeline ${homeId} are written too fast to be captured at one point: ` +
      'try again under less load';
    throw new StrataError('unavailable', message);
  }

  /**
   * Uploads the timelines, and returns the LSN up to which each is in the object store. Deleted timelines are omitted.
   */
  async #bringToStore(timelineIds: readonly string[]): Promise<Map<string, Lsn>> {
    const lsns = new Map<string, Lsn>();
    await forEachLimited(timelineIds, TIMELINES_AT_A_TIME, async (timelineId) => {
      this.#signal.throwIfAborted();
      try {
        lsns.set(timelineId, await this.#source.storeHead(timelineId));
      } catch (error) {
        if (toStrataError(error).code !== 'not-found') throw error;
        this.#leaveOut(timelineId);
      }
    });
    return lsns;
  }

  /**
   * Removes from the backup a timeline that was deleted while the backup ran. Its children are removed too, because
   * they must have been deleted first. The backup's next copy of the metadata will no longer list them.
   */
  #leaveOut(timelineId: string): void {
    this.#taken.delete(timelineId);
    for (const [childId, { index }] of this.#taken) {
      if (index.timeline.ancestor?.timelineId === timelineId) this.#taken.delete(childId);
    }
  }

  /**
   * Returns the ancestor timelines that the backup still has to capture. An ancestor is needed if the backup has its
   * child, but lacks the ancestor's history up to that child's branch point.
   */
  #lackingAncestors(): string[] {
    const lacking = new Set<string>();
    for (const { index } of this.#taken.values()) {
      const { ancestor } = index.timeline;
      if (ancestor === undefined) continue;
      const known = this.#taken.get(ancestor.timelineId);
      if (known === undefined || known.index.timeline.diskConsistentLsn < ancestor.lsn)
        lacking.add(ancestor.timelineId);
    }
    return [...lacking];
  }

  #withAncestors(timelineIds: readonly string[]): Set<string> {
    const found = new Set<string>();
    for (const timelineId of timelineIds) {
      for (let at: string | undefined = timelineId; at !== undefined && !found.has(at);) {
        const taken = this.#taken.get(at);
        if (taken === undefined) break;
        found.add(at);
        at = taken.index.timeline.ancestor?.timelineId;
      }
    }
    return found;
  }

  /** Reads a timeline's newest index, which must reach `lsn`. Returns undefined if the timeline is deleted. */
  async #take(timelineId: string, listed: readonly IndexName[], lsn: Lsn): Promise<CapturedTimeline | undefined> {
    const { store } = this.#source;
    for (let indexes = listed; ;) {
      const newest = newestIndex(indexes);
      if (newest === undefined || newest.isDeleted) return undefined;
      const name = indexObjectName(newest);
      try {
        const bytes = await store.get(name, { signal: this.#signal });
        const index = decodeRemoteIndex(bytes, name);
        const { diskConsistentLsn } = index.timeline;
        if (diskConsistentLsn >= lsn) return { name, bytes, index };
        throw new StrataError(
          'unavailable',
          `the object store has timeline ${timelineId} only up to ${formatLsn(diskConsistentLsn)}, ` +
            `not up to ${formatLsn(lsn)}: see "strata status"`,
        );
      } catch (error) {
        if (!isObjectError(error, 'not-found')) throw error;
        // A newer index has replaced the listed one, so list the indexes again.
        indexes = await indexesInStore(store, newest.tenantId, timelineId);
      }
    }
  }

  #indexes(): RemoteIndex[] {
    return Array.from(this.#taken.values(), ({ index }) => index);
  }

  async #waitFor(absent: readonly string[]): Promise<void> {
    for (const timelineId of absent) {
      const count = (this.#absentCounts.get(timelineId) ?? 0) + 1;
      this.#absentCounts.set(timelineId, count);
      if (count < ABSENT_MAX) continue;
      throw new StrataError(
        'unavailable',
        `a branch is missing from storage (timeline ${timelineId}): see "strata status" and logs/pageserver.log`,
      );
    }
    if (absent.length > 0) await sleep(ABSENT_PAUSE_MS, undefined, { signal: this.#signal });
  }

  async #writeFiles(): Promise<void> {
    const { partial } = this.#target;
    const directories = new Set(Array.from(this.#taken.values(), ({ name }) => dirname(join(partial, name))));
    for (const directory of directories) makeDirectories(directory, 0o700);
    await forEachLimited(this.#taken.values(), TIMELINES_AT_A_TIME, ({ name, bytes }) =>
      replaceFile(join(partial, name), bytes),
    );
    makeDirectories(join(partial, 'tls'), 0o700);
    for (const [name, bytes] of await this.#source.readKeys()) await replaceFile(join(partial, name), bytes);
    for (const directory of [INDEXES_PREFIX, '.']) await syncDirectory(join(partial, directory));
  }
}
