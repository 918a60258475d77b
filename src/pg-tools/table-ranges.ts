/**
 * Divides a table into ranges of row locations (`ctid`). Unlike ranges of keys, they are read sequentially, and need
 * neither statistics nor a collation. A location is a number: the page times `PAGE_SLOTS`, plus the item.
 */

/** `[start, end)` */
export interface Range {
  readonly start: number;
  readonly end: number;
}

/** A table's size in the source. */
export interface Extent {
  readonly pageCount: number;
  /** Includes the TOAST table. */
  readonly sizeBytes: number;
  /** False if the table has another access method, whose locations need not be pages. */
  readonly isHeap: boolean;
  readonly major: number;
}

/** More than the items of a page of any size. */
const PAGE_SLOTS = 2048;
const RANGE_BYTES = 8 * 1024 * 1024;
const GROWTH_BYTES_MAX = 16 * 1024 * 1024;
const LENGTH_MAX = 8192 * PAGE_SLOTS;
const [FAST_MS, SLOW_MS] = [600, 1_500];
const SHRINK_FACTOR = 8;

/** The amount of work for one snapshot, which adapts to the speed of the source and the network. */
export class Portion {
  size: number;
  readonly #sizeMax: number;

  constructor(size: number, sizeMax: number) {
    this.size = size;
    this.#sizeMax = sizeMax;
  }

  /** Learns from a read of `size`. `elapsedMs` is infinite if the read was abandoned. */
  adapt(size: number, elapsedMs: number, sizeBytes = 0): void {
    if (elapsedMs > SLOW_MS) this.size = Math.ceil(size / (elapsedMs === Infinity ? SHRINK_FACTOR : 2));
    else if (elapsedMs < FAST_MS && sizeBytes < GROWTH_BYTES_MAX)
      this.size = Math.min(this.#sizeMax, Math.max(this.size, 2 * size));
  }
}

/** The parts of a table that remain to be read. */
export class Ranges {
  readonly portion: Portion;
  readonly end: number;
  readonly #gaps: Range[] = [];

  constructor({ pageCount, sizeBytes }: Extent, done: readonly Range[] = []) {
    this.end = pageCount * PAGE_SLOTS;
    this.portion = new Portion(Math.ceil((this.end * RANGE_BYTES) / Math.max(1, sizeBytes)), LENGTH_MAX);
    let start = 0;
    for (const range of done.toSorted((a, b) => a.start - b.start)) {
      this.putBack({ start, end: range.start });
      start = range.end;
    }
    this.putBack({ start, end: this.end });
  }

  take(): Range | undefined {
    const gap = this.#gaps.pop();
    if (gap === undefined) return undefined;
    const end = Math.min(gap.end, gap.start + this.portion.size);
    this.putBack({ start: end, end: gap.end });
    return { start: gap.start, end };
  }

  putBack(range: Range): void {
    if (range.start < range.end) this.#gaps.push(range);
  }
}

export function isSmall({ sizeBytes }: Pick<Extent, 'sizeBytes'>): boolean {
  return sizeBytes <= RANGE_BYTES;
}

/** Returns conditions that divide the whole table, so that no single statement takes long. */
export function allRanges(extent: Extent): string[] {
  if (isSmall(extent) || !extent.isHeap || extent.pageCount === 0) return ['true'];
  const [ranges, conditions] = [new Ranges(extent), [] as string[]];
  for (let range = ranges.take(); range !== undefined; range = ranges.take()) conditions.push(inRange(range, extent));
  return conditions;
}

/** Like `allRanges`, with bounds that do not move when the table grows. */
export function pageRanges(extent: Extent, pageCount: number): string[] {
  const length = pageCount * PAGE_SLOTS;
  return Array.from({ length: Math.ceil(extent.pageCount / pageCount) }, (_, i) =>
    inRange({ start: i * length, end: (i + 1) * length }, extent),
  );
}

/** Returns a condition on the column `ctid`, by default that of the table `t`. */
export function inRange({ start, end }: Range, { major }: Extent, ctid = 't.ctid'): string {
  const page = (location: number): number => Math.floor(location / PAGE_SLOTS);
  const tid = (location: number): string => `'(${page(location)},${location % PAGE_SLOTS})'`;
  const bounds = `${ctid} >= ${tid(start)} AND ${ctid} < ${tid(end)}`;
  if (major >= 14) return bounds;
  // Postgres 13 has no TID range scan, so list the locations. A row takes at least 28 bytes of its page.
  return `${bounds} AND ${ctid} = ANY (ARRAY(SELECT format('(%s,%s)', page, item)::tid
    FROM generate_series(${page(start)}, ${page(end)}) AS page,
      generate_series(1, current_setting('block_size')::int / 28) AS item))`;
}
