/**
 * Sorts changes approximately by key, because adjacent keys share index pages and usually table pages. To avoid
 * blocking the event loop, changes are split into ranges by a sample, and each range is sorted separately.
 */
import { setImmediate as letOthersRun } from 'node:timers/promises';
import type { RowChange } from '../../api/row-comparison.ts';
import { inBatches } from '../core/spool.ts';

const PIECE_ROWS = 5000;
const SAMPLED_ROWS = 2000;

type Place = number | string;

/**
 * Sorts row changes approximately by key, and returns them in batches. `at` is the position of the key's first column
 * in a row, or negative if the table has no key.
 */
export async function inKeyOrder<T extends RowChange>(
  batches: readonly (readonly T[])[],
  at: number,
): Promise<(readonly T[])[]> {
  if (at < 0) return batches.filter((batch) => batch.length > 0);
  const textOf = (change: RowChange): string => (change.kind === 'insert' ? change.after : change.before)[at]!;
  const all = batches.flat();
  let last = -Infinity;
  if (all.every((change) => last <= (last = Number(textOf(change))))) return [...inBatches(all, PIECE_ROWS)];
  const rowCount = all.length;
  const step = Math.ceil(rowCount / SAMPLED_ROWS);
  const sample = batches.flatMap((batch) => batch.filter((_, index) => index % step === 0).map(textOf));
  const toPlace = sample.every((text) => Number.isFinite(Number(text))) ? Number : String;
  const sampled = sample.map((text): Place => toPlace(text)).sort(compare);
  const count = Math.ceil(rowCount / (PIECE_ROWS / 2));
  const starts = Array.from({ length: count }, (_, range) => sampled[Math.floor((range * sampled.length) / count)]!);
  const ranges = starts.map((): (readonly [Place, T])[] => []);
  for (const batch of batches) {
    for (const change of batch) {
      const place = toPlace(textOf(change));
      const range = starts.findLastIndex((start) => start <= place);
      ranges[Math.max(range, 0)]!.push([place, change]);
    }
    await letOthersRun();
  }
  const pieces: T[][] = [];
  for (const range of ranges) {
    const sorted = range.sort(([a], [b]) => compare(a, b)).map(([, change]) => change);
    for (let start = 0; start < sorted.length; start += PIECE_ROWS)
      pieces.push(sorted.slice(start, start + PIECE_ROWS));
    await letOthersRun();
  }
  return pieces;
}

function compare(a: Place, b: Place): number {
  return a < b ? -1 : Number(a > b);
}
