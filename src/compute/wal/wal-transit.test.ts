import assert from 'node:assert/strict';
import { EventEmitter } from 'node:events';
import { mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { readLsn, WAL_SEGMENT_SIZE } from '../../postgres/lsn.ts';
import type { Proposer } from '../../proposer/proposer.ts';
import { limitWal } from './wal-limit.ts';
import { WalTransit } from './wal-transit.ts';

test("a commit's age includes its way to the safekeeper, and an idle compute has no delay", () => {
  let nowMs = 0;
  const transit = new WalTransit(() => nowMs);
  transit.flushed(100);
  nowMs = 3_000;
  transit.flushed(200);
  nowMs = 4_000;
  assert.equal(transit.ageMs({ storedLsn: 0, delayMs: 0 }), 4_000);
  transit.taken(200);
  nowMs = 6_000;
  assert.equal(transit.ageMs({ storedLsn: 0, delayMs: 2_000 }), 6_000);
  assert.equal(transit.ageMs({ storedLsn: 100, delayMs: 2_000 }), 3_000);
  assert.equal(transit.ageMs({ storedLsn: 190, delayMs: 0 }), 0);
});

test('Postgres may write only two segments ahead while its WAL is late', () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'strata-wal-room-'));
  const proposer = Object.assign(new EventEmitter(), { commitLsn: 0 });
  let isLate = false;
  limitWal(directory.path, proposer as unknown as Proposer, () => isLate);
  const rooms = [false, true, false].map((each) => {
    isLate = each;
    proposer.emit('taken', 100);
    return readLsn(readFileSync(join(directory.path, 'wal-room')), 0) / WAL_SEGMENT_SIZE;
  });
  assert.deepEqual(rooms, [16, 2, 16]);
});
