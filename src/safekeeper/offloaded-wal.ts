/**
 * Access to all timelines' WAL in the object store, for WAL that is no longer on disk. Caches a few segments in memory.
 *
 * Objects of the store's earlier owners appear cut off where the inherited WAL ends, and those of later owners are
 * hidden.
 */
import { LRUCache } from 'lru-cache';
import pRetry from 'p-retry';
import { StrataError } from '../base/errors.ts';
import type { TimelineIdentity } from '../api/safekeeper.ts';
import { historyUpTo } from '../consensus/term-history.ts';
import { isObjectError, listAll, type ObjectStore } from '../object-store/object-store.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { type Inheritance, readInheritance } from './inherited/inheritance.ts';
import {
  OFFLOADED_PREFIX,
  decodeOffloaded,
  offloadedName,
  type OffloadedName,
  offloadedPrefix,
  type OffloadedSegment,
  encodeOffloaded,
  parseOffloadedName,
  segmentPrefix,
} from './offloaded-segment.ts';

type Ids = Pick<TimelineIdentity, 'tenantId' | 'timelineId'>;

const CACHED_SEGMENTS = 3;
/** A suffix that sorts after the names of all objects of a timeline. */
const AFTER_NAMES = '~';
/**
 * How many times `find` tries to read WAL from the object store. Retries are needed because an object can be superseded
 * and deleted between being listed and being read.
 */
const FIND_ATTEMPTS = 3;

interface CachedSegment {
  readonly object: OffloadedName;
  readonly segment: Promise<OffloadedSegment>;
}

export class OffloadedWal {
  readonly store: ObjectStore;
  readonly epoch: number;
  /** The segments by object name. */
  readonly #cache = new LRUCache<string, CachedSegment>({ max: CACHED_SEGMENTS });
  #inheritance: Inheritance | undefined;

  constructor(store: ObjectStore, epoch = store.ownerEpoch ?? 0) {
    this.epoch = epoch;
    this.store = store;
  }

  /**
   * Returns at least one byte of WAL from `lsn`, up to `endLsn` or the end of the object. Throws `history-gone` if no
   * object contains `lsn`.
   */
  async read(timeline: Ids, lsn: Lsn, endLsn: Lsn): Promise<Buffer> {
    const segment = await this.find(timeline, lsn);
    if (segment === undefined) {
      throw new StrataError(
        'history-gone',
        `the WAL of timeline ${timeline.timelineId} at ${formatLsn(lsn)} has been removed: ` +
          'it is older than the retention period',
      );
    }
    return segment.bytes.subarray(lsn - segment.fromLsn, Math.min(segment.endLsn, endLsn) - segment.fromLsn);
  }

  /** Returns an object that contains the byte at `lsn`: a cached object, or else the longest in the store. */
  async find({ tenantId, timelineId }: Ids, lsn: Lsn): Promise<OffloadedSegment | undefined> {
    const cached = [...this.#cache.values()].findLast(
      ({ object }) => object.name.startsWith(offloadedPrefix(tenantId, timelineId)) && holds(lsn)(object),
    );
    if (cached !== undefined) return this.#get(cached.object);
    const find = async () => {
      const best = longest((await this.#list(segmentPrefix(tenantId, timelineId, lsn))).filter(holds(lsn)));
      return best && this.#get(best);
    };
    return pRetry(find, {
      retries: FIND_ATTEMPTS - 1,
      minTimeout: 0,
      shouldRetry: ({ error }) => isObjectError(error, 'not-found'),
    });
  }

  /** Returns true if the object store has any WAL of the timeline. */
  async hasAny({ tenantId, timelineId }: Ids): Promise<boolean> {
    if (this.epoch > 0) return (await this.list({ tenantId, timelineId })).length > 0;
    return (await this.store.list(offloadedPrefix(tenantId, timelineId), { limit: 1 })).objects.length > 0;
  }

  /**
   * Returns the IDs of all timelines that have WAL objects of any owner. To avoid listing every object, each list
   * request starts after the last timeline found. A large timeline thus costs at most one page of results.
   */
  async timelineIds(): Promise<Set<string>> {
    const found = new Set<string>();
    for (let after = ''; ;) {
      const { objects, next } = await this.store.list(OFFLOADED_PREFIX, after === '' ? {} : { after });
      for (const { name } of objects) {
        const [, tenantId = '', timelineId = ''] = name.split('/');
        found.add(timelineId);
        after = `${offloadedPrefix(tenantId, timelineId)}${AFTER_NAMES}`;
      }
      if (next === undefined) return found;
    }
  }

  /** Lists all WAL objects of a timeline, in LSN order. */
  list({ tenantId, timelineId }: Ids): Promise<OffloadedName[]> {
    return this.#list(offloadedPrefix(tenantId, timelineId));
  }

  /** Returns true if a single object contains all of `[fromLsn, endLsn)`. The range must lie within one segment. */
  async covers({ tenantId, timelineId }: Ids, fromLsn: Lsn, endLsn: Lsn): Promise<boolean> {
    const names = await this.#list(segmentPrefix(tenantId, timelineId, fromLsn));
    return names.some((each) => each.fromLsn <= fromLsn && each.endLsn >= endLsn);
  }

  /** Durably uploads a segment, and then deletes the objects that it supersedes. */
  async put(segment: OffloadedSegment): Promise<void> {
    await this.add(segment);
    await this.removeSuperseded(segment);
  }

  /** Durably uploads a segment. */
  async add(segment: OffloadedSegment): Promise<void> {
    await this.store.put(offloadedName(segment, this.epoch), await encodeOffloaded(segment));
  }

  async removeSuperseded(segment: Ids & Pick<OffloadedSegment, 'fromLsn' | 'endLsn'>): Promise<void> {
    const { tenantId, timelineId, fromLsn, endLsn } = segment;
    const names = await this.#list(segmentPrefix(tenantId, timelineId, fromLsn));
    await this.#delete(names.filter((each) => each.fromLsn === fromLsn && each.endLsn < endLsn));
  }

  /** Deletes the objects that end at or below `lsn`, and returns their number. */
  async removeBefore({ tenantId, timelineId }: Ids, lsn: Lsn): Promise<number> {
    const objects = await this.#listUncut(offloadedPrefix(tenantId, timelineId));
    const old = objects.filter(({ endLsn }) => endLsn <= lsn);
    await this.#delete(old);
    return old.length;
  }

  /** Removes the WAL from `endLsn` on, so that other WAL can take its place. It can be interrupted and repeated. */
  async truncate(timeline: Ids, endLsn: Lsn): Promise<void> {
    const longer = (await this.list(timeline)).filter((object) => object.endLsn > endLsn);
    for (const object of longer.filter(({ fromLsn }) => fromLsn < endLsn))
      await this.add(await this.#download({ ...object, endLsn }));
    await this.#delete(longer);
  }

  async #delete(objects: readonly OffloadedName[]): Promise<void> {
    for (const { name } of objects) this.#cache.delete(name);
    if (objects.length > 0) await this.store.deleteMany(objects.map(({ name }) => name));
  }

  async #list(prefix: string): Promise<OffloadedName[]> {
    const inheritance = (this.#inheritance ??= await readInheritance(this.store, this.epoch));
    return (await this.#listUncut(prefix)).flatMap((object) => {
      const { name, epoch = 0, fromLsn, endLsn } = object;
      if (epoch === this.epoch) return [object];
      const inheritedLsn = inheritance[name.split('/')[2]!]?.endLsns[epoch] ?? 0;
      return fromLsn < inheritedLsn ? [{ ...object, endLsn: Math.min(endLsn, inheritedLsn) }] : [];
    });
  }

  async #listUncut(prefix: string): Promise<OffloadedName[]> {
    const found: OffloadedName[] = [];
    for await (const { name } of listAll(this.store, prefix)) {
      const parsed = parseOffloadedName(name);
      if (parsed !== undefined && (parsed.epoch ?? 0) <= this.epoch) found.push(parsed);
    }
    return found;
  }

  async #download({ name, fromLsn, endLsn }: OffloadedName): Promise<OffloadedSegment> {
    const segment = await decodeOffloaded(name, await this.store.get(name));
    const history = historyUpTo(segment.history, endLsn - 1);
    return { ...segment, endLsn, history, bytes: segment.bytes.subarray(0, endLsn - fromLsn) };
  }

  #get(object: OffloadedName): Promise<OffloadedSegment> {
    const { name } = object;
    const segment = this.#cache.get(name)?.segment ?? this.#download(object);
    this.#cache.set(name, { object, segment });
    segment.catch(() => this.#cache.delete(name));
    return segment;
  }
}

function holds(lsn: Lsn): (object: OffloadedName) => boolean {
  return ({ fromLsn, endLsn }) => fromLsn <= lsn && lsn < endLsn;
}

function longest(objects: readonly OffloadedName[]): OffloadedName | undefined {
  return objects.reduce<OffloadedName | undefined>(
    (best, each) => (best === undefined || each.endLsn > best.endLsn ? each : best),
    undefined,
  );
}
