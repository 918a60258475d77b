import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { AppliedCommits } from '../../api/follow/state-table.ts';
import { CommitLog } from '../../follow/logical/commit-log.ts';
import { commitsBehind } from './source-commits.ts';

test('a reverted row is traced to the commits that changed it, and in doubt to all that changed its table', () => {
  const log = new CommitLog();
  const changes = [['t', '1'], ['t', '2'], ['t', '2'], ['u', '1'], ['u'], ['copied', '1']];
  changes.push(['timed', '2026-01-01 00:00:00.5+00'], ['timed', '2026-01-01 00:00:00+00']);
  for (const [xid, [table, key]] of changes.entries()) {
    log.addRow(`public.${table}`, ['id'], [key && JSON.stringify([key])]);
    log.endCommit(xid, 0);
  }
  log.addCopy('public.copied');
  const xidsOf = (name: string, id: string, updated = 1, key = ['id']) => {
    const listed = { key, rows: [{ change: 'update', before: { id }, after: { id } } as const] };
    const table = { schema: 'public', name, inserted: 0, updated, deleted: 0, listed };
    return commitsBehind(JSON.parse(log.text!) as AppliedCommits, [table])?.map(({ xid }) => xid);
  };
  assert.deepEqual([xidsOf('t', '1'), xidsOf('t', '2'), xidsOf('u', '1')], [[0], [1, 2], [3, 4]]);
  for (const xids of [xidsOf('t', '01'), xidsOf('t', '1', 2), xidsOf('t', '1', 1, ['code'])]) {
    assert.deepEqual(xids, [0, 1, 2]);
  }
  assert.deepEqual(xidsOf('timed', '2026-01-01 09:00:00.5+09'), [6]);
  assert.deepEqual(xidsOf('timed', '2025-12-31 20:30:00-03:30'), [7]);
  assert.deepEqual([xidsOf('copied', '1'), xidsOf('renamed', '1')], [undefined, undefined]);
});
