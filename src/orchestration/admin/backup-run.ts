/**
 * Takes one backup of the running platform. It consists of one copy of the metadata, the *cut*, and of each timeline in
 * that copy at some point after the backup began.
 *
 * - Step 1: copy the metadata (control/metadata/metadata-copy.ts). *Capture* each branch in it, and its ancestors:
 *   upload all acknowledged commits to the object store, and read the newest index. That index lists the layers of the
 *   branch's whole history, up to the end of a WAL record. Copy the layers that the backup directory lacks.
 * - Step 2: copy the metadata again, as the cut. Capture the timelines that are new, and those of which the cut records
 *   a later LSN than the captured one, such as a merge or the replacement of inherited passwords.
 * - Step 3: these timelines are now ahead of the cut, as after a crash. A further copy of the metadata shows whether a
 *   job has changed one of them meanwhile, of which the cut would know nothing. If so, that copy becomes the cut, and
 *   step 2 is repeated. That timeline is then captured and checked before all others, which takes only a moment. Later
 *   branches do not matter, and those that were removed meanwhile are removed from the cut.
 * - Step 4: copy the remaining layers. Replace the older backup's indexes, metadata and secrets (backup-directory.ts),
 *   and delete unreferenced layers.
 *
 * The backup blocks neither compaction nor garbage collection. If a layer disappears before it is copied, its branch is
 * captured again from the next index. A child's branch point is always readable in its captured parent: storage retains
 * that point while the child exists, and a child that was removed before the capture is not in the backup.
 *
 * The shards of a branch are captured together. All are captured again if one must be, or if the layout in the metadata
 * has changed. Layout versions only increase, so a layout that is the same before and after the capture is the layout
 * of the captured points.
 */
import { rename } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { makeDirectories } from '../../base/disk/directories.ts';
import { replaceFile, syncDirectory } from '../../base/disk/durable-file.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { ByteProgress } from '../../base/format.ts';
import { type BranchTimeline, removeBranches } from '../../control/metadata/metadata-copy.ts';
import { STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { isObjectError } from '../../object-store/object-store.ts';
import { type IndexName, INDEXES_PREFIX, indexObjectName } from '../../pageserver/remote/object-names.ts';
import { decodeRemoteIndex, type RemoteIndex } from '../../pageserver/remote/remote-index.ts';
import { indexesInStore, listIndexes, newestIndex } from '../../pageserver/remote/timeline-objects.ts';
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
  #cut: readonly BranchTimeline[] = [];
  /** The timelines that were captured after the cut, and that no later copy of the metadata has vouched for. */
  readonly #ahead = new Set<string>();
  /** The timelines that a job has changed while they were ahead. */
  readonly #contested = new Set<string>();
  /** By the ID of each timeline that was ever captured. */
  readonly #tenantIds = new Map<string, string>();
  /** Shard layout by timeline ID, from the cut. */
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
    const [cutPath, laterPath] = [this.#target.partial, this.#target.incoming].map((at) => join(at, STATE_FILE_NAME));
    const copyLayers = async (): Promise<boolean> => {
      const changed = await this.#layers!.copy(this.#indexes());
      for (const timelineId of changed) this.#taken.delete(timelineId);
      return changed.size === 0;
    };
    this.#adopt(await this.#source.copyState(cutPath!));
    await this.#takeTimelines(this.#lacking());
    await copyLayers();
    this.#adopt(await this.#source.copyState(cutPath!));
    const moveCut = async (later: readonly BranchTimeline[]): Promise<void> => {
      await rename(laterPath!, cutPath!);
      this.#adopt(later);
    };
    for (;;) {
      const contested = this.#lacking().filter((id) => this.#contested.has(id));
      if (contested.length > 0) {
        await this.#takeTimelines(contested);
        const later = await this.#source.copyState(laterPath!);
        if (!this.#vouch(later)) {
          await moveCut(later);
          continue;
        }
      }
      await this.#takeTimelines(this.#lacking());
      if (this.#ahead.size > 0 || this.#absent().length > 0) {
        const later = await this.#source.copyState(laterPath!);
        const removed = this.#vouch(later) ? this.#removed(later) : undefined;
        if (removed === undefined) {
          const absent = this.#absent().filter((id) => later.some((each) => each.timelineId === id && each.isReady));
          await moveCut(later);
          await this.#waitFor(absent);
          continue;
        }
        removeBranches(cutPath!, [...removed]);
        this.#cut = this.#cut.filter(({ timelineId }) => !removed.has(timelineId));
        this.#ahead.clear();
      }
      const wanted = this.#withAncestors(this.#cut.map(({ timelineId }) => timelineId));
      for (const timelineId of this.#taken.keys()) if (!wanted.has(timelineId)) this.#taken.delete(timelineId);
      if (!(await copyLayers())) continue;
      await this.#writeFiles();
      return { sizeBytes: sizeOf(this.#indexes()), branchCount: this.#cut.filter(({ isReady }) => isReady).length };
    }
  }

  /** Deletes from the backup directory the layers that the new backup does not reference. */
  async tidy(): Promise<void> {
    await this.#stored?.removeOthers(this.layers);
  }

  /** Makes a new copy of the metadata the cut, and discards the captured timelines that are too old for it. */
  #adopt(branches: readonly BranchTimeline[]): void {
    const recordedLsns = new Map(this.#cut.map(({ timelineId, recordedLsn }) => [timelineId, recordedLsn]));
    for (const { timelineId, recordedLsn, layout } of branches) {
      if (!isDeepStrictEqual(layout, this.#layouts.get(timelineId))) this.#taken.delete(timelineId);
      const takenLsn = this.#taken.get(timelineId)?.index.timeline.diskConsistentLsn ?? 0;
      if (recordedLsn > (recordedLsns.get(timelineId) ?? 0) && recordedLsn >= takenLsn) this.#taken.delete(timelineId);
    }
    // Their later children would otherwise have them captured last.
    for (const timelineId of this.#contested) this.#taken.delete(timelineId);
    this.#cut = branches;
    this.#layouts = new Map(branches.map(({ timelineId, layout }) => [timelineId, layout]));
    this.#ahead.clear();
  }

  /** Returns false if a job has changed one of the timelines that are ahead of the cut. */
  #vouch(later: readonly BranchTimeline[]): boolean {
    const byTimeline = new Map(later.map((each) => [each.timelineId, each]));
    let isUnchanged = true;
    for (const { timelineId, jobMark, layout } of this.#cut) {
      if (jobMark === undefined) return false;
      const now = byTimeline.get(timelineId);
      if (now === undefined || !this.#ahead.delete(timelineId)) continue;
      if (isDeepStrictEqual([jobMark, layout], [now.jobMark, now.layout])) continue;
      this.#contested.add(timelineId);
      isUnchanged = false;
    }
    return isUnchanged;
  }

  /** Returns the timelines of the cut whose branches were removed since, or undefined if the cut needs one of them. */
  #removed(later: readonly BranchTimeline[]): Set<string> | undefined {
    const timelineIds = new Set(later.map(({ timelineId }) => timelineId));
    const readyIds = new Set(later.filter(({ isReady }) => isReady).map(({ branchId }) => branchId));
    const absent = new Set(this.#absent());
    const gone = this.#cut.filter(({ timelineId }) => !timelineIds.has(timelineId) || absent.has(timelineId));
    if (gone.some(({ branchId, layout }) => readyIds.has(branchId) || layout !== undefined)) return undefined;
    return new Set(gone.map(({ timelineId }) => timelineId));
  }

  #lacking(): string[] {
    return this.#cut.map(({ timelineId }) => timelineId).filter((id) => !this.#taken.has(id));
  }

  /** Returns the timelines of the cut's ready branches that storage did not have. */
  #absent(): string[] {
    return this.#cut.flatMap(({ timelineId, isReady }) => (isReady && !this.#taken.has(timelineId) ? timelineId : []));
  }

  #capture(timeline: CapturedTimeline): void {
    const { tenantId, timelineId } = timeline.index.timeline;
    this.#tenantIds.set(timelineId, tenantId);
    this.#taken.set(timelineId, timeline);
    this.#ahead.add(timelineId);
  }

  /** Adds to the backup the newest index of each of these timelines, and of the ancestors that it lacks. */
  async #takeTimelines(lacking: readonly string[]): Promise<void> {
    const { store } = this.#source;
    let wanted = [...new Set([...lacking, ...this.#lackingAncestors()])];
    while (wanted.length > 0) {
      for (const homeId of new Set(wanted.flatMap((id) => this.#layouts.get(id)?.homeTimelineId ?? []))) {
        await this.#takeShards(homeId);
      }
      const lsns = await this.#bringToStore(wanted.filter((id) => this.#layouts.get(id) === undefined));
      // List the indexes of all timelines once, unless only a few known ones are wanted. Each listing may have to read
      // a directory with ten thousand entries.
      const areFew = lsns.size <= TIMELINES_AT_A_TIME && [...lsns.keys()].every((id) => this.#tenantIds.has(id));
      const indexes = areFew ? undefined : await listIndexes(store);
      await forEachLimited(lsns, TIMELINES_AT_A_TIME, async ([timelineId, lsn]) => {
        this.#signal.throwIfAborted();
        const listed = areFew
          ? await indexesInStore(store, this.#tenantIds.get(timelineId)!, timelineId)
          : indexes!.get(timelineId);
        const taken = await this.#take(timelineId, listed ?? [], lsn);
        if (taken === undefined) this.#leaveOut(timelineId);
        else this.#capture(taken);
      });
      wanted = this.#lackingAncestors();
    }
  }

  /**
   * Adds the timeline indexes of all shards of a branch to the backup. Adds none of them if any shard has been deleted.
   */
  async #takeShards(homeId: string): Promise<void> {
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
        return;
      }
      if (taken.some(({ index }, at) => index.timeline.diskConsistentLsn > ranges[at]!.lastLsn)) continue;
      // Replace the backup's indexes of this branch's shards with those just captured. A shard that was not captured
      // has left the branch's layout, so it is backed up as an independent timeline.
      for (const timelineId of members) this.#taken.delete(timelineId);
      for (const each of taken) this.#capture(each);
      for (const timelineId of members) if (!this.#taken.has(timelineId)) this.#layouts.delete(timelineId);
      return;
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
