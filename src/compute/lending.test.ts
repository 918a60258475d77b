import assert from 'node:assert/strict';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { type BorrowersBase, RunningLender, type RunningLenderOptions } from './lending.ts';
import { PAGE_MAP_FILE } from './pgdata/cache-manifest.ts';
import { createPageMap } from './pgdata/page-map.ts';
import { beginStamps } from './pgdata/stamps.ts';

test('a lender writes no buffers for a branch point before its start, whose later commits it cannot know', async () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'strata-lending-'));
  const [pageMap, timelineId] = [join(directory.path, PAGE_MAP_FILE), 'a'.repeat(32)];
  createPageMap(pageMap, { startLsn: 100, timelineId, relations: [] });
  beginStamps(pageMap, 100, undefined);
  const session = { query: async () => ({ rows: [{ answer: false }] }) };
  const sessions = {
    shared: async () => session,
    visit: async () => {},
  } as unknown as RunningLenderOptions['sessions'];
  const { signal } = new AbortController();
  const lender = new RunningLender({
    instanceDir: directory.path,
    startLsn: 300,
    commitLsn: () => 400,
    sessions,
    signal,
  });
  const baseAt = (lsn: number) => ({ id: 'b'.repeat(32), point: { timelineId, lsn } }) as BorrowersBase;

  for (const lsn of [400, 200]) assert.equal(await lender.lendTo(baseAt(lsn)), pageMap);
  assert.deepEqual(
    [200, 300, 400].map((lsn) => lender.canWriteFor(baseAt(lsn))),
    [false, true, true],
  );
});
