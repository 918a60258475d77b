/** Asks storage which pages and rows were written since two branches diverged. */
import type { BranchPoint, Storage } from '../../api/control.ts';
import type { BlockPosition, ChangedRows, ChangedRowsRequest } from '../../api/pageserver.ts';
import { type ChangedPages, fileKey, type RowComparison } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { joinRanges, type Range, splitRanges } from '../../base/ranges.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { FIRST_NORMAL_OID, FORK_MAIN, FORK_VM, type RelationForkKey } from '../../postgres/relation.ts';
import { branchPointOf } from '../metadata/branch-versions.ts';
import type { BranchRow } from '../metadata/metadata.ts';

/** The changed blocks of one relation file, in one of the two compared branches. */
interface ChangedFile {
  readonly point: BranchPoint;
  readonly fork: RelationForkKey;
  /** The changed block ranges, unsorted. */
  ranges: Range[];
  readonly withOpen: boolean;
  /** True if the file's visibility map was written, which shows that the file is a table and not an index. */
  isTable: boolean;
}

/** Maximum number of blocks in one `changedRows` request. */
const BLOCKS_MAX = 4096;
/** A request for at least `SAMPLED_MIN` blocks is first tried on one block in `SAMPLED_EACH`. */
const SAMPLED_MIN = 1024;
const SAMPLED_EACH = 32;

/**
 * Maximum number of changed block ranges per relation file in a diff. Beyond it, ranges are coalesced, so unchanged
 * blocks are examined too.
 */
const FILE_RANGES_MAX = 1_000_000;
/**
 * Maximum number of changed rows that a diff lists individually, across all relation files. Beyond it, whole pages are
 * read.
 */
const PLACES_MAX = 500_000;
/**
 * Maximum number of page ranges per relation file that a diff reads in full. Beyond it, ranges are coalesced, so
 * unchanged pages are read too.
 */
const WHOLE_RANGES_MAX = 10_000;
/** An upper bound on the number of rows in a page. */
const ITEMS_MAX = 2048;

type WrittenSince = Pick<RowComparison, 'changed' | 'isBase'>;

/**
 * Caches the changed pages of each pair of compared branches, because a merge often follows its preview. An entry lasts
 * until either `BranchRow` object is garbage-collected.
 */
const known = new WeakMap<BranchRow, WeakMap<BranchRow, Promise<WrittenSince>>>();

/**
 * Returns the pages that differ between two branches. Each branch is compared as of its branch point, so the caller
 * must pass branches that are never written to.
 */
export function changedPages(storage: Storage, before: BranchRow, after: BranchRow): Promise<WrittenSince> {
  const ofBefore = known.get(before) ?? new WeakMap<BranchRow, Promise<WrittenSince>>();
  known.set(before, ofBefore);
  const found = ofBefore.get(after) ?? findChangedPages(storage, [before, after].map(branchPointOf));
  ofBefore.set(after, found);
  found.catch(() => ofBefore.delete(after));
  return found;
}

/** Returns the pages that differ between two points in history. */
export async function findChangedPages(storage: Storage, points: readonly BranchPoint[]): Promise<WrittenSince> {
  const commonLsn = await storage.commonLsn(points[0]!, points[1]!);
  const changedPoints = points.filter(({ lsn }) => lsn !== commonLsn);
  const isBase = changedPoints.length < 2;
  try {
    const sides = await Promise.all(changedPoints.map((point) => changedFiles(storage, point, commonLsn)));
    const changed = new Changed(storage, commonLsn, sides.flat());
    changed.lookAhead();
    return { changed, isBase };
  } catch (error) {
    if (!(error instanceof StrataError) || error.code !== 'history-gone') throw error;
    return { changed: 'part of the history since the merge base is no longer retained', isBase };
  }
}

/** Returns the blocks of each file that a timeline has written since `sinceLsn`, in at most `rangesMax` ranges. */
export async function writtenBlocks(storage: Storage, point: BranchPoint, sinceLsn: Lsn, rangesMax: number) {
  const files = point.lsn === sinceLsn ? [] : await changedFiles(storage, point, sinceLsn);
  return Object.fromEntries(
    files.map(({ fork, ranges }) => [fileKey(fork.db, fork.rel), joinRanges(ranges, rangesMax)]),
  );
}

async function changedFiles(storage: Storage, point: BranchPoint, commonLsn: Lsn): Promise<ChangedFile[]> {
  const { timelineId, lsn } = point;
  // Search for changed pages from the start of the oldest transaction that was open when the branches diverged. Such a
  // transaction may have written its rows before the branches diverged, and committed them afterwards.
  const openLsn = await storage.openSince({ timelineId, lsn: commonLsn });
  const withOpen = openLsn < commonLsn;
  const files = new Map<string, ChangedFile>();
  const add = async (fromLsn: Lsn, toLsn: Lsn): Promise<void> => {
    const window = { timelineId, fromLsn, toLsn, withRanges: true };
    for (let after: BlockPosition | undefined, isFirst = true; isFirst || after !== undefined; isFirst = false) {
      const page = await storage.changes({ ...window, ...(after === undefined ? {} : { after }) });
      for (const { fork, ranges = [], size } of page.forks) {
        const key = fileKey(fork.db, fork.rel);
        if (fork.fork === FORK_VM && files.has(key)) files.get(key)!.isTable = true;
        if (fork.fork !== FORK_MAIN) continue;
        const known = files.get(key) ?? { point, fork, ranges: [], withOpen, isTable: false };
        files.set(key, known);
        known.ranges.push(...ranges);
        // If the relation has shrunk, as after VACUUM, count the removed blocks as changed, because they might have
        // held rows.
        const [is, was] = [size?.after ?? 0, size?.before ?? 0];
        if (is < was) known.ranges.push([is, was]);
        known.ranges = limited(known.ranges, FILE_RANGES_MAX);
      }
      after = page.next;
    }
  };
  // Ask storage separately for the changes before the LSN at which the branches diverged, and for those after it. A
  // single request over both ranges would miss blocks that were added before that LSN and truncated after it.
  if (withOpen) await add(openLsn, commonLsn);
  await add(commonLsn, lsn);
  return [...files.values()];
}

class Changed implements ChangedPages {
  readonly files: ReadonlySet<string>;
  readonly #storage: Storage;
  readonly #commonLsn: Lsn;
  readonly #sides: ReadonlyMap<string, readonly ChangedFile[]>;
  readonly #rows = new Map<string, Promise<ChangedRows>>();
  #placesLeft = PLACES_MAX;

  constructor(storage: Storage, commonLsn: Lsn, files: readonly ChangedFile[]) {
    this.#storage = storage;
    this.#commonLsn = commonLsn;
    this.#sides = Map.groupBy(files, ({ fork }) => fileKey(fork.db, fork.rel));
    this.files = new Set(this.#sides.keys());
  }

  /**
   * Prefetches from storage which rows of user tables have changed, so that the requests overlap with the start of the
   * computes. Covers at most `BLOCKS_MAX` blocks.
   */
  lookAhead(): void {
    let left = BLOCKS_MAX;
    for (const [file, sides] of this.#sides) {
      if (!sides.some(({ isTable, fork }) => isTable && fork.rel >= FIRST_NORMAL_OID)) continue;
      left -= blockCount(this.blocks(file));
      if (left >= 0) void this.rows(file);
    }
  }

  blocks(file: string): readonly Range[] {
    return joinRanges((this.#sides.get(file) ?? []).flatMap(({ ranges }) => ranges));
  }

  rows(file: string): Promise<ChangedRows> {
    const rows = this.#rows.get(file) ?? this.#find(this.#sides.get(file) ?? []);
    this.#rows.set(file, rows);
    rows.catch(() => this.#rows.delete(file));
    return rows;
  }

  /**
   * Returns the positions (block and item) of the rows that changed in either branch. The diff reads each of these
   * positions in both branches.
   */
  async #find(sides: readonly ChangedFile[]): Promise<ChangedRows> {
    let whole: Range[] = [];
    const places = new Set<number>();
    for (const { point, fork, ranges, withOpen } of sides) {
      const request = { timelineId: point.timelineId, fork, fromLsn: this.#commonLsn, toLsn: point.lsn, withOpen };
      for (const some of splitRanges(joinRanges(ranges), BLOCKS_MAX)) {
        const found = await this.#changedRows({ ...request, ranges: some });
        whole.push(...found.whole);
        for (const [block, item] of found.places) {
          const place = block * ITEMS_MAX + item;
          if (places.has(place)) continue;
          if (this.#placesLeft === 0) {
            whole.push([block, block + 1]);
            continue;
          }
          places.add(place);
          this.#placesLeft--;
        }
        whole = limited(whole, WHOLE_RANGES_MAX);
      }
    }
    return {
      whole: joinRanges(whole, WHOLE_RANGES_MAX),
      places: Array.from(places, (place) => [Math.floor(place / ITEMS_MAX), place % ITEMS_MAX] as const),
    };
  }

  /** If a sample shows that the pages must be read in full anyway, storage need not rebuild and compare all of them. */
  async #changedRows(request: ChangedRowsRequest): Promise<ChangedRows> {
    if (blockCount(request.ranges) >= SAMPLED_MIN) {
      const sample = Array.from(splitRanges(request.ranges, SAMPLED_EACH), ([first]): Range => [
        first![0],
        first![0] + 1,
      ]);
      const { whole } = await this.#storage.changedRows({ ...request, ranges: sample });
      if (blockCount(whole) === sample.length) return { whole: request.ranges, places: [] };
    }
    return this.#storage.changedRows(request);
  }
}

function blockCount(ranges: readonly Range[]): number {
  return ranges.reduce((sum, [start, end]) => sum + end - start, 0);
}

/**
 * Limits the number of block ranges by joining them until at most `most` remain. To amortize the cost, it does nothing
 * until there are more than twice that many.
 */
function limited(ranges: Range[], most: number): Range[] {
  return ranges.length > 2 * most ? joinRanges(ranges, most) : ranges;
}

/** Returns true if a writing transaction committed or aborted in the timeline after `point`, up to `toLsn`. */
export async function hasTransactionEnded(storage: Storage, point: BranchPoint, toLsn: Lsn): Promise<boolean> {
  const { timelineId, lsn: fromLsn } = point;
  if (fromLsn === toLsn) return false;
  // First try a shortcut: if the time of the last commit differs between the two LSNs, a transaction ended between
  // them. Equal times prove nothing, because commit times can be out of order. The loop below then checks whether any
  // SLRU page changed, such as a page of pg_xact.
  const [first, last] = await Promise.all([fromLsn, toLsn].map((lsn) => storage.timestampOfLsn(timelineId, lsn)));
  if (first !== last) return true;
  for (let after: BlockPosition | undefined; ;) {
    const page = await storage.changes({ timelineId, fromLsn, toLsn, withRanges: false, ...(after && { after }) });
    if (page.next === undefined) return page.slruPageCount !== 0;
    after = page.next;
  }
}
