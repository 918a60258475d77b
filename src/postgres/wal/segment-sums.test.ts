import assert from 'node:assert/strict';
import { test } from 'node:test';
import { WAL_SEGMENT_SIZE } from '../lsn.ts';
import { SegmentSums } from './segment-sums.ts';

test('only an unchanged segment that was added without gaps matches its checksum', () => {
  const wal = Buffer.alloc(3 * WAL_SEGMENT_SIZE, 'strata.');
  const segment = (index: number): Buffer => wal.subarray(index * WAL_SEGMENT_SIZE, (index + 1) * WAL_SEGMENT_SIZE);
  const sums = new SegmentSums();
  const cuts = [8, 1000, WAL_SEGMENT_SIZE + 24, WAL_SEGMENT_SIZE + 4096, 2 * WAL_SEGMENT_SIZE + 8];
  for (const [index, lsn] of cuts.slice(0, -1).entries()) sums.add(lsn, wal.subarray(lsn, cuts[index + 1]));
  sums.add(2 * WAL_SEGMENT_SIZE + 16, segment(2).subarray(16));

  assert(!sums.matches(0, segment(0)));
  assert(sums.matches(WAL_SEGMENT_SIZE, segment(1)));
  assert(!sums.matches(WAL_SEGMENT_SIZE, segment(1).fill(0, 5000, 5001)));
  assert(!sums.matches(2 * WAL_SEGMENT_SIZE, segment(2)));
});
