/** Tests the retries of following, with an engine that always fails and a real replication slot. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FollowedSource } from '../../../test/harness/follow/followed-source.ts';
import type { Follower } from '../../api/follow/follower.ts';
import { readSourceConnection } from '../../follow/source/source-connection.ts';
import type { FollowRow } from '../metadata/metadata.ts';
import type { FollowRecords } from './follow-records.ts';
import { type FollowParts, FollowRun } from './follow-run.ts';
import type { LeftoverSlots } from './leftover-slots.ts';
import { Retries } from './retries.ts';
import { SlotWatch } from './slot-watch.ts';

const HOUR_MS = 3_600_000;

test('the retry delay of a failing first copy grows to minutes, even if each attempt takes long', () => {
  const [copy, stream] = [new Retries(), new Retries()];
  for (let i = 0; i < 12; i++) {
    copy.failed(i * HOUR_MS, (i + 1) * HOUR_MS, true);
    stream.failed(i, i + 1, false);
  }
  assert.deepEqual([copy.delayMs, stream.delayMs], [300_000, 15_000]);
});

test('the slot is dropped only if following keeps failing and the slot retains much WAL without a limit', () => {
  const [retries, large] = [new Retries(), { retainedBytes: 11 * 1024 ** 3 }];
  retries.failed(0, 0, false);
  assert(!retries.mustRelease(large, HOUR_MS));
  for (let i = 0; i < 4; i++) retries.failed(0, 0, false);
  assert(retries.mustRelease(large, HOUR_MS));
  assert(!retries.mustRelease(large, 60_000));
  assert(!retries.mustRelease({ retainedBytes: 1024 ** 3 }, HOUR_MS));
  assert(!retries.mustRelease({ ...large, safeBytes: 1 }, HOUR_MS));
  retries.recovered();
  assert(!retries.mustRelease(large, HOUR_MS));
});

test('following stops if its first copy keeps failing after partial progress', { timeout: 60_000 }, async () => {
  await using source = await FollowedSource.create({ settings: { max_slot_wal_keep_size: '-1' } });
  await source.sql(`SELECT pg_create_physical_replication_slot('strata_test', true)`);
  await source.sql('CREATE TABLE filler AS SELECT generate_series(1, 50000) AS n');
  const run: Follower['run'] = async (_spec, observer) => {
    for (const doneBytes of [0, 1]) await observer.progress({ phase: 'copying', copy: { doneBytes, totalBytes: 2 } });
    throw new Error('the copy failed');
  };
  const row = {
    id: 'strata_test',
    method: 'physical',
    copied_at: null,
    slot_server: null,
    exclusions: '{}',
  } as FollowRow;
  const stops: string[] = [];
  const records = {
    find: () => row,
    update() {},
    recorded: () => ({}),
    sourceOf: () => readSourceConnection(source.url()),
    stop: (...words: string[]) => stops.push(words.join(' ')),
  } as unknown as FollowRecords;
  const context = {
    now: Date.now,
    log: { warn() {}, error() {} },
    metadata: { byId: () => ({}) },
    storage: { setRetention: async () => {}, physicalFollower: { run } },
  };
  const retries = new Retries({ failureCount: 3, failingMs: 0, retainedBytes: 1e6 });
  const parts = { context } as unknown as FollowParts;
  const watch = new SlotWatch(parts.context, row.id, records, {} as LeftoverSlots);
  await new FollowRun(parts, records, row, watch, retries).done;
  watch.close();
  assert.match(stops.join('\n'), /^strata_test failing Strata stopped following .* MB of WAL .*: the copy failed$/);
});
