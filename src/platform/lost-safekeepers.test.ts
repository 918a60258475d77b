/** Tests when `strata safekeepers rebuild` allows an operator to give up unreachable safekeepers and their WAL. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { SafekeeperList } from '../api/v2/safekeepers.ts';
import type { ListedTimeline } from '../api/pageserver.ts';
import { createLog } from '../base/log.ts';
import { type LostSafekeepersWorld, rebuildWithout } from './lost-safekeepers.ts';

const log = createLog({ name: 'test', level: 'silent' });
const PLAN = {
  keptLsn: 1_000,
  lastCommitMs: 5,
  source: 'object store',
  safekeepers: [1, 2],
} as const;

/**
 * Fakes three safekeepers and two timelines. `silent` lists the unreachable safekeepers. `lostIds` lists the timelines
 * whose WAL is lost if those safekeepers are abandoned.
 */
function world(silent: readonly number[], lostIds: readonly string[], more: Partial<SafekeeperList> = {}) {
  const told: string[] = [];
  const listing: SafekeeperList = {
    version: 1,
    safekeepers: [1, 2, 3].map((id) => ({
      id,
      address: '',
      state: silent.includes(id) ? 'down' : 'up',
      role: 'member',
      timeline_count: 0,
      behind_count: 0,
      behind_bytes: 0,
    })),
    ...more,
  };
  const lostSafekeepers: LostSafekeepersWorld = {
    safekeepers: {
      list: async () => listing,
      abandon: async (ids) => void told.push(`gives up ${ids.join()}`),
    },
    rebuild: {
      exclusively: async (work) => work(),
      written: async (timelines) => timelines.map(({ timelineId }) => timelineId),
      preview: async (timelineId) =>
        lostIds.includes(timelineId) ? { ...PLAN, timelineId, heardLsn: 1_200 } : undefined,
      rebuild: async (timelineId) => (lostIds.includes(timelineId) ? { ...PLAN, timelineId, atMs: 9 } : undefined),
    },
    pageserver: {
      listTimelines: async () =>
        ['a', 'b'].map((timelineId) => ({ kind: 'loaded', timelineId }) as unknown as ListedTimeline),
    },
    onRebuilt: ({ timelineId }) => void told.push(`${timelineId} is rebuilt`),
    log,
  };
  return { told, lostSafekeepers };
}

test('abandoning safekeepers is refused if no WAL is lost or the wrong ones are named', async () => {
  const refused = async (
    silent: readonly number[],
    ids: readonly number[],
    lostIds: readonly string[],
    code: string,
    message: RegExp,
    more: Partial<SafekeeperList> = {},
  ): Promise<void> => {
    const { told, lostSafekeepers } = world(silent, lostIds, more);
    await assert.rejects(rebuildWithout(lostSafekeepers, ids, true), { code, message });
    assert.deepEqual(told, []);
  };
  await refused([], [2], ['a'], 'conflict', /safekeeper 2: it is still reachable/);
  await refused([1, 2], [1], ['a'], 'unavailable', /safekeeper 2 does not respond either/);
  await refused([1, 2], [1, 7], ['a'], 'bad-request', /there is no safekeeper 7 \(safekeepers: 1, 2, 3\)/);
  await refused(
    [2],
    [2],
    [],
    'conflict',
    /safekeepers 1, 3 are a majority and have the WAL of every branch.* replace 2/,
  );
  const change = { members: [1, 2, 4], moved_timelines: 0, timeline_count: 0 };
  await refused([1, 2], [1, 2], ['a'], 'conflict', /safekeeper membership change is in progress/, { change });
});

test('a WAL rebuild only reports the data loss until the operator accepts it', async () => {
  const { told, lostSafekeepers } = world([1, 2], ['b']);
  const planned = await rebuildWithout(lostSafekeepers, [1, 2], false);
  assert.deepEqual([planned.done, planned.failed, told], [false, [], []]);
  const log = {
    timeline_id: 'b',
    kept_lsn: '0/3E8',
    last_commit_at: '1970-01-01T00:00:00.005Z',
    lost_lsn: '0/4B0',
    source: 'object store',
    safekeepers: [1, 2],
    damage: [],
  };
  assert.deepEqual(planned.logs, [log]);
  const done = await rebuildWithout(lostSafekeepers, [1, 2], true);
  assert(done.done);
  assert.deepEqual(done.logs, [log]);
  assert.deepEqual(told, ['gives up 1,2', 'b is rebuilt']);
});

test('abandoning one safekeeper rebuilds the WAL if the others have also lost their copies', async () => {
  const { told, lostSafekeepers } = world([3], ['a', 'b']);
  await rebuildWithout(lostSafekeepers, [3], true);
  assert.deepEqual(told, ['gives up 3', 'a is rebuilt', 'b is rebuilt']);
});
