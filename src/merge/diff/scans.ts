/**
 * Builds the scans for the rows of a table that can differ: by `ctid`, or by block range where most rows have changed.
 */
import type { ChangedRows } from '../../api/pageserver.ts';
import { joinRanges, type Range } from '../../base/ranges.ts';
import { ownRows } from '../../postgres/sql-text.ts';
import { hasCtidIn } from '../core/by-ctid.ts';
import type { FileBlocks } from './prefetch.ts';
import type { ReadPart, Side } from './table-pairs.ts';

export interface Scans {
  /** True if some part of the table needs a full scan, because its changed rows are unknown. */
  readonly isWhole: boolean;
  /** SELECT statements that read the possibly changed rows from one of the two compared databases. */
  readonly texts: readonly string[];
  /** The table blocks that contain the rows which these scans read by `ctid`. */
  readonly blocks: readonly FileBlocks[];
}

/** Block ranges closer than this are merged, because a separate scan costs more than reading a few extra pages. */
const GAP_BLOCKS = 8;
/** Maximum number of block ranges in one query. */
const RANGES_MAX = 500;

export async function scansOf({ columns, read, parts }: Side): Promise<Scans> {
  const cells = columns.map((name) => (read?.has(name) === true ? `${read.get(name)} AS ${name}` : name)).join(', ');
  const scans = await Promise.all(parts.map((each) => scan(cells, each)));
  return {
    isWhole: scans.some(({ isWhole }) => isWhole),
    texts: scans.flatMap(({ texts }) => texts),
    blocks: scans.flatMap(({ blocks }) => blocks),
  };
}

async function scan(cells: string, { part, changed, filter }: ReadPart): Promise<Scans> {
  const table = ownRows({ ...part, isPartitioned: false });
  const rows = filter === undefined ? table : `(SELECT ctid, * FROM ${table} ${filter}\n) AS filtered`;
  const select = `SELECT ${cells} FROM ${rows}`;
  if (changed === undefined) return { isWhole: true, texts: [select], blocks: [] };
  const found = await changed();
  const { conditions, listedBlocks: ranges } = placesToScan(found);
  return {
    isWhole: false,
    texts: conditions.map((condition) => `${select} WHERE ${condition}`),
    blocks: [{ file: found.file, ranges }],
  };
}

/** The places to scan for a table's changed rows: ranges of whole blocks, and single rows outside those ranges. */
interface Places {
  readonly whole: readonly Range[];
  /**
   * A SQL condition for the changed rows outside the `whole` ranges, if there are any, and the blocks of those rows.
   */
  readonly listed: string | undefined;
  readonly listedBlocks: readonly Range[];
  /** SQL conditions for all the rows. */
  readonly conditions: readonly string[];
}

export function placesToScan(found: ChangedRows): Places {
  const whole = joinRanges(found.whole, RANGES_MAX, GAP_BLOCKS);
  const places = outside(whole, found.places);
  const listed = places.length === 0 ? undefined : hasCtidIn(places.map(([block, item]) => `(${block},${item})`));
  const listedBlocks = joinRanges(places.map(([block]) => [block, block + 1]));
  return { whole, listed, listedBlocks, conditions: whole.map(isInBlocks).concat(listed ?? []) };
}

export function isInBlocks([start, end]: Range): string {
  return `ctid >= '(${start},0)' AND ctid < '(${end},0)'`;
}

/** Returns the row positions that lie outside `ranges`, so that no row is read twice. */
function outside(ranges: readonly Range[], places: ChangedRows['places']): ChangedRows['places'] {
  let at = 0;
  return places
    .toSorted(([a], [b]) => a - b)
    .filter(([block]) => {
      while (at < ranges.length && ranges[at]![1] <= block) at++;
      return at === ranges.length || block < ranges[at]![0];
    });
}
