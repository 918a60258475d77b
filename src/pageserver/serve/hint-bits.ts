/**
 * Sets hint bits on the heap pages of a response. WAL does not carry hint bits. Without them, a compute that only reads
 * would look up each tuple's transactions in clog, and would dirty and write every page.
 *
 * Only the response changes. Layers, the page cache and every other reader keep the exact result of redo.
 *
 * A hint repeats what clog says at the request's LSN: committed or aborted. That outcome is final for every timeline
 * that continues from the LSN, so branches can share hinted pages. These XIDs get no hint:
 *
 * - An XID without an outcome. It is running or prepared, or it has crashed. It can commit on the parent and abort on a
 *   branch. A subtransaction has an outcome only when it was rolled back or its top-level transaction has ended.
 * - With `old`, an XID at or after the oldest one in the last list of running transactions. On a primary, a transaction
 *   still counts as running for a while after its commit record. Postgres must not see a hint during that time.
 * - A multixact, an xmax that only locks, and the xmax of a tuple whose xmin has not committed.
 * - An XID outside the range that clog covers, and the invalid xmin of a cancelled speculative insertion.
 *
 * The module also clears `pd_prune_xid`, the hint that makes a query prune the page, in two cases. Redo never clears
 * it, so it is stale on a page without dead tuples. And a branch does not prune a page that it has inherited, because
 * pruning writes WAL and copies the page. The branch's first update or delete on the page sets the hint again.
 *
 * (Postgres: SetHintBits in heapam_visibility.c, heap_page_prune_opt in pruneheap.c.)
 */
import { LRUCache } from 'lru-cache';
import type { PageRange } from '../../api/pages.ts';
import { BLOCK_SIZE, ITEM_ID_SIZE, LP_NORMAL, PAGE_HEADER_SIZE } from '../../postgres/page.ts';
import { FORK_MAIN } from '../../postgres/relation.ts';
import { decodeCheckpointState } from '../ingest/checkpoint-state.ts';
import { PAGES_PER_SLRU_SEGMENT } from '../ingest/slru.ts';
import { CHECKPOINT_STATE_KEY, SLRU, slruPageKey } from '../key.ts';
import { LayerCorruptError } from '../layers/block.ts';
import { GenerationCache } from '../layers/generation-cache.ts';
import { TRANSACTION_ABORTED, TRANSACTION_COMMITTED, TRANSACTIONS_PER_CLOG_PAGE } from '../redo/derived.ts';
import { HOFF, INFOMASK, INFOMASK2, TUPLE_HEADER_SIZE, XMAX, XMIN } from '../redo/heap-tuple.ts';
import type { Timeline } from '../timeline/timeline.ts';

export type HintSource = Pick<Timeline, 'number' | 'getImage'> & {
  readonly ancestor: object | undefined;
  readonly index: Pick<Timeline['index'], 'startLsn'>;
};

const PD_LOWER = 12;
const PD_UPPER = 14;
const PD_SPECIAL = 16;
const PD_PRUNE_XID = 20;
/**
 * The value by which heap pages are recognised: their `pd_special` and `pd_pagesize_version` fields, read as one 32-bit
 * word. Index and sequence pages have another value, because they have special space.
 */
const HEAP_LAYOUT = BLOCK_SIZE | ((BLOCK_SIZE | 4) << 16);

const HAS_NULL = 0x0001;
const XMAX_EXCL_LOCK = 0x0040;
const XMAX_LOCK_ONLY = 0x0080;
const XMIN_COMMITTED = 0x0100;
const XMIN_INVALID = 0x0200;
const XMIN_HINTS = XMIN_COMMITTED | XMIN_INVALID;
const XMAX_COMMITTED = 0x0400;
const XMAX_INVALID = 0x0800;
const XMAX_IS_MULTI = 0x1000;
const MOVED = 0xc000;
const XMAX_NEEDS_NO_HINT = XMAX_COMMITTED | XMAX_INVALID | XMAX_IS_MULTI | XMAX_LOCK_ONLY | XMAX_EXCL_LOCK;
const ATTRIBUTE_COUNT_MASK = 0x07ff;

const FIRST_NORMAL_XID = 3;
const UNKNOWN = 0;
const CLOG_PAGES = 2 ** 32 / TRANSACTIONS_PER_CLOG_PAGE;
const NO_STATUSES = Buffer.alloc(BLOCK_SIZE);
/** The size of the clog page cache, which holds the statuses of 30 to 60 million transactions. */
const CLOG_CACHE_BYTES = 16 * 1024 * 1024;
const OUTCOMES_MAX = 1024;

const clogPages = new GenerationCache<Buffer>(CLOG_CACHE_BYTES);
const outcomesByKey = new LRUCache<string, Outcomes>({ max: OUTCOMES_MAX });
let outcomesCount = 0;

/** Sets hint bits on the `range.count` pages at `offset` of the response, if the request asks for hints. */
export function setHintBits(timeline: HintSource, range: PageRange, response: Buffer, offset: number): void {
  if (range.hints === undefined || range.fork !== FORK_MAIN || range.spc === 0) return;
  const view = new DataView(response.buffer, response.byteOffset + offset, range.count * BLOCK_SIZE);
  const inheritedLsn = timeline.ancestor === undefined ? -1 : timeline.index.startLsn;
  let outcomes: Outcomes | undefined;
  try {
    for (let page = 0; page < view.byteLength; page += BLOCK_SIZE) {
      if (view.getInt32(page + PD_SPECIAL, true) !== HEAP_LAYOUT || !needsHints(view, page)) continue;
      if (!hasOnlyHeapTuples(view, page)) continue;
      outcomes ??= outcomesAt(timeline, range);
      outcomes.beginPage();
      const mayHaveDeadTuples = hintTuples(view, page, timeline, outcomes);
      const pageLsn = view.getUint32(page, true) * 2 ** 32 + view.getUint32(page + 4, true);
      if (!mayHaveDeadTuples || pageLsn <= inheritedLsn) view.setInt32(page + PD_PRUNE_XID, 0, true);
    }
  } catch (error) {
    // Hint bits are optional, so the response does not wait for a layer with clog pages to be downloaded or repaired.
    if (!(error instanceof LayerCorruptError)) throw error;
  }
}

/** Returns the end offset of the line pointers, or their start offset if the page header is invalid. */
function itemsEnd(view: DataView, page: number): number {
  const lower = view.getUint16(page + PD_LOWER, true);
  const upper = view.getUint16(page + PD_UPPER, true);
  return page + (lower <= upper && upper <= BLOCK_SIZE && lower % ITEM_ID_SIZE === 0 ? lower : PAGE_HEADER_SIZE);
}

function needsHints(view: DataView, page: number): boolean {
  if (view.getInt32(page + PD_PRUNE_XID, true) !== 0) return true;
  const end = itemsEnd(view, page);
  for (let item = page + PAGE_HEADER_SIZE; item < end; item += ITEM_ID_SIZE) {
    const id = view.getInt32(item, true);
    if (((id >>> 15) & 3) !== LP_NORMAL) continue;
    if ((id & 0x7fff) + TUPLE_HEADER_SIZE > BLOCK_SIZE) return false;
    const infomask = view.getUint16(page + (id & 0x7fff) + INFOMASK, true);
    if ((infomask & XMIN_HINTS) === 0 || (infomask & XMAX_NEEDS_NO_HINT) === 0) return true;
  }
  return false;
}

/**
 * Returns true if the page's items look like heap tuples. An extension's access method can also have pages without
 * special space, and those must not be modified.
 */
function hasOnlyHeapTuples(view: DataView, page: number): boolean {
  const upper = view.getUint16(page + PD_UPPER, true);
  const end = itemsEnd(view, page);
  let hasTuples = false;
  for (let item = page + PAGE_HEADER_SIZE; item < end; item += ITEM_ID_SIZE) {
    const id = view.getInt32(item, true);
    if (((id >>> 15) & 3) !== LP_NORMAL) continue;
    const start = id & 0x7fff;
    const length = id >>> 17;
    if (start < upper || (start & 7) !== 0 || length < TUPLE_HEADER_SIZE || start + length > BLOCK_SIZE) return false;
    const masks = view.getInt32(page + start + INFOMASK2, true);
    const infomask = masks >>> 16;
    const bitmapBytes = (infomask & HAS_NULL) === 0 ? 0 : ((masks & ATTRIBUTE_COUNT_MASK) + 7) >> 3;
    const headerBytes = (TUPLE_HEADER_SIZE + bitmapBytes + 7) & ~7;
    if (view.getUint8(page + start + HOFF) !== headerBytes || (infomask & MOVED) !== 0) return false;
    hasTuples = true;
  }
  return hasTuples;
}

/** Sets the hint bits of a page's tuples. Returns true if the page may have dead tuples. */
function hintTuples(view: DataView, page: number, timeline: HintSource, outcomes: Outcomes): boolean {
  const end = itemsEnd(view, page);
  let mayHaveDeadTuples = false;
  let lastXmin = 0;
  let lastHint = 0;
  for (let item = page + PAGE_HEADER_SIZE; item < end; item += ITEM_ID_SIZE) {
    const id = view.getInt32(item, true);
    if (((id >>> 15) & 3) !== LP_NORMAL) continue;
    const tuple = page + (id & 0x7fff);
    let infomask = view.getUint16(tuple + INFOMASK, true);
    if ((infomask & XMIN_HINTS) === 0) {
      const xmin = view.getInt32(tuple + XMIN, true);
      if (xmin !== lastXmin) lastHint = hintOf(outcomes.of(timeline, xmin), XMIN_COMMITTED, XMIN_INVALID);
      lastXmin = xmin;
      infomask |= lastHint;
    }
    const isInserted = (infomask & XMIN_COMMITTED) !== 0;
    if (isInserted && (infomask & XMAX_NEEDS_NO_HINT) === 0) {
      infomask |= hintOf(outcomes.of(timeline, view.getInt32(tuple + XMAX, true)), XMAX_COMMITTED, XMAX_INVALID);
    }
    view.setUint16(tuple + INFOMASK, infomask, true);
    if (!isInserted || (infomask & (XMAX_INVALID | XMAX_LOCK_ONLY)) === 0) mayHaveDeadTuples = true;
  }
  return mayHaveDeadTuples;
}

function hintOf(status: number, committed: number, aborted: number): number {
  return status === TRANSACTION_COMMITTED ? committed : status === TRANSACTION_ABORTED ? aborted : 0;
}

function outcomesAt(timeline: HintSource, { lsn, hints }: PageRange): Outcomes {
  const key = `${timeline.number} ${lsn} ${hints}`;
  let outcomes = outcomesByKey.get(key);
  if (outcomes === undefined) outcomesByKey.set(key, (outcomes = new Outcomes(timeline, lsn, hints === 'old')));
  return outcomes;
}

/** The statuses of transactions at one LSN of one timeline. XIDs are signed 32-bit integers here. */
class Outcomes {
  readonly #cacheKey = ++outcomesCount * CLOG_PAGES;
  readonly #lsn: number;
  /**
   * The range of XIDs for which hint bits can be set. It starts at `#firstXid`, has `#xidCount` XIDs, and wraps around
   * at 2^32.
   */
  readonly #firstXid: number = 0;
  readonly #xidCount: number = 0;
  #pageNumber = -1;
  #page: Buffer = NO_STATUSES;
  #mayRead = false;

  constructor(timeline: HintSource, lsn: number, isOnlyOld: boolean) {
    this.#lsn = lsn;
    const state = timeline.getImage(CHECKPOINT_STATE_KEY, lsn);
    if (state === undefined) return;
    const { oldestXid, oldestActiveXid, nextXid } = decodeCheckpointState(state).checkPoint;
    if (isOnlyOld && oldestActiveXid === 0) return;
    this.#firstXid = oldestXid | 0;
    this.#xidCount = Math.max(0, ((isOnlyOld ? oldestActiveXid : nextXid) - oldestXid) | 0);
  }

  /**
   * Call before setting the hint bits of each heap page. It allows one read of an uncached clog page for that heap
   * page. XIDs that would need further reads get no hint. Without this limit, a table whose XIDs do not fit in the clog
   * cache would be very slow to read.
   */
  beginPage(): void {
    this.#mayRead = true;
  }

  of(timeline: HintSource, xid: number): number {
    const distance = (xid - this.#firstXid) | 0;
    if (distance < 0 || distance >= this.#xidCount || (xid >= 0 && xid < FIRST_NORMAL_XID)) return UNKNOWN;
    const pageNumber = xid >>> 15;
    if (pageNumber !== this.#pageNumber) {
      const page = clogPages.get(this.#cacheKey + pageNumber) ?? this.#read(timeline, pageNumber);
      if (page === undefined) return UNKNOWN;
      this.#page = page;
      this.#pageNumber = pageNumber;
    }
    return (this.#page[(xid & 0x7fff) >> 2]! >> ((xid & 3) << 1)) & 3;
  }

  #read(timeline: HintSource, pageNumber: number): Buffer | undefined {
    if (!this.#mayRead) return undefined;
    this.#mayRead = false;
    const segment = Math.floor(pageNumber / PAGES_PER_SLRU_SEGMENT);
    const page = Buffer.alloc(BLOCK_SIZE);
    timeline.getImage(slruPageKey(SLRU.clog, segment, pageNumber % PAGES_PER_SLRU_SEGMENT), this.#lsn)?.copy(page);
    clogPages.set(this.#cacheKey + pageNumber, page, BLOCK_SIZE);
    return page;
  }
}
