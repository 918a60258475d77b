import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RM_HEAP, RM_SEQ } from '../../postgres/rmgr.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { changesData, heapChanges } from './heap-changes.ts';

const insertInto = (rel: number) => ({ rmid: RM_HEAP, info: 0, blocks: [{ db: 5, rel }] }) as unknown as WalRecord;

test('a migration and a new sequence value are changes of data, and a lockout is not', () => {
  const [attributes, roles] = [1249, 1260];
  assert(changesData(insertInto(attributes)));
  assert(changesData({ ...insertInto(16_384), rmid: RM_SEQ }));
  assert(!changesData({ ...insertInto(roles), blocks: [{ db: 0, rel: roles }] } as unknown as WalRecord));
});

test('a write to a large object is a change of data but not of a row, and ANALYZE is neither', () => {
  const [table, pages, metadata, statistics] = [16_384, 2613, 2995, 2619];
  assert.deepEqual([table, pages, metadata, statistics].map(insertInto).map(changesData), [true, true, true, false]);
  assert.deepEqual([pages, metadata, statistics].map(insertInto).flatMap(heapChanges), []);
});
