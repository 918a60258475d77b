/** How the rows of a table that can differ are read: by their places, and in whole blocks where most have changed. */
import type { ChangedRows } from '../../api/pageserver.ts';
import { joinRanges, type Range } from '../../base/ranges.ts';
import { ownRows } from '../../postgres/sql-text.ts';
import { isAtOneOf } from '../core/by-places.ts';
import type { FileBlocks } from './prefetch.ts';
import type { ReadPart, Side } from './table-pairs.ts';

export interface Scans {
  /** Of a part of the table, nobody knows where rows differ. */
  readonly isWhole: boolean;
  /** SELECTs of the side's columns. */
  readonly texts: readonly string[];
  /** Of the rows that are read by their places. */
  readonly blocks: readonly FileBlocks[];
}

/** Nearer ranges are read as one: a scan of its own costs more than a few pages. */
const GAP_BLOCKS = 8;
/** In one query. */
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
  const ranges = joinRanges(found.whole, RANGES_MAX, GAP_BLOCKS);
  const places = outside(ranges, found.places);
  const isListed = isAtOneOf(places.map(([block, item]) => `(${block},${item})`));
  return {
    isWhole: false,
    texts: [
      ...ranges.map(([start, end]) => `${select} WHERE ctid >= '(${start},0)' AND ctid < '(${end},0)'`),
      ...(places.length === 0 ? [] : [`${select} WHERE ${isListed}`]),
    ],
    blocks: [{ file: found.file, ranges: joinRanges(places.map(([block]) => [block, block + 1])) }],
  };
}

/** Nothing is read twice. */
function outside(ranges: readonly Range[], places: ChangedRows['places']): ChangedRows['places'] {
  let at = 0;
  return places
    .toSorted(([a], [b]) => a - b)
    .filter(([block]) => {
      while (at < ranges.length && ranges[at]![1] <= block) at++;
      return at === ranges.length || block < ranges[at]![0];
    });
}
