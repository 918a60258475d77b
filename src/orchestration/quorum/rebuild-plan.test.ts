/** Tests the plan for rebuilding WAL that safekeepers have lost. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { SafekeeperTimelineStatus } from '../../api/safekeeper.ts';
import { NO_CONFIGURATION } from '../../consensus/configuration.ts';
import type { TermHistory } from '../../consensus/messages.ts';
import { type OffloadedEnd, planRebuild, type RebuildPlan, type SafekeeperView } from './rebuild-plan.ts';

const START = 1_000;
const TIMELINE = {
  tenantId: 'a'.repeat(32),
  timelineId: 'b'.repeat(32),
  startLsn: START,
  pgVersion: 17,
  systemId: '1',
};
const ABSENT: SafekeeperView = { kind: 'absent' };
const SILENT: SafekeeperView = { kind: 'silent', reason: 'no answer' };
const history = (...terms: [number, number][]): TermHistory => [
  { term: 0, startLsn: START },
  ...terms.map(([term, startLsn]) => ({ term, startLsn })),
];

function present(flushLsn: number, lastLogTerm: number, more: Partial<SafekeeperTimelineStatus> = {}): SafekeeperView {
  const status: SafekeeperTimelineStatus = {
    ...TIMELINE,
    term: lastLogTerm,
    generation: 0,
    configuration: NO_CONFIGURATION,
    lastLogTerm,
    history: history([lastLogTerm, START]),
    flushLsn,
    commitLsn: flushLsn,
    localStartLsn: START,
    offloadedLsn: START,
    isVoter: true,
    hasLeader: false,
    proposerCount: 0,
    ...more,
  };
  return { kind: 'present', status };
}

const OFFLOADED: OffloadedEnd = { endLsn: 5_000, history: history([3, START]), lastCommitMs: 1 };

function plan(views: readonly SafekeeperView[], ingestedLsn: number, offloaded?: OffloadedEnd, nowMs = 0): RebuildPlan {
  return planRebuild(views, TIMELINE, ingestedLsn, offloaded, nowMs);
}

test('a WAL rebuild does not start while unreachable safekeepers may still have the WAL', () => {
  const three = present(4_000, 2);
  for (const views of [
    [three, three, three],
    [three, three, ABSENT],
    [SILENT, SILENT, SILENT],
    [three, SILENT, SILENT],
  ]) {
    assert.deepEqual(plan(views, 4_000, OFFLOADED), { kind: 'none' });
  }
  assert.deepEqual(plan([three, SILENT, ABSENT], 4_000, OFFLOADED), { kind: 'wait', silent: [1] });
  assert.deepEqual(plan([ABSENT, SILENT, ABSENT], 4_000, OFFLOADED), { kind: 'wait', silent: [1] });
});

test('a second WAL rebuild from the same offloaded WAL gets a higher term than the first', () => {
  const [first, second] = [10_000_000, 10_000_001].map((nowMs) =>
    plan([ABSENT, ABSENT, ABSENT], 4_500, OFFLOADED, nowMs),
  );
  assert(first?.kind === 'rebuild' && second?.kind === 'rebuild');
  assert(second.state.term > first.state.term);
});

test('rebuilt WAL ends at the offloaded LSN, with a term far above all known terms', () => {
  const found = plan([ABSENT, ABSENT, present(3_000, 2, { term: 9, generation: 4 })], 4_500, OFFLOADED);
  assert(found.kind === 'rebuild');
  assert.deepEqual([found.targets, found.source, found.keptLsn], [[0, 1], 'object store', 5_000]);
  assert.deepEqual(found.state.history, OFFLOADED.history);
  assert.equal(found.state.commitLsn, 5_000);
  assert(found.state.term > 1_000_000 && found.state.generation === 5);
});

test('a WAL rebuild copies all WAL of a surviving safekeeper that is ahead of the object store', () => {
  const survivor = present(6_000, 3, { commitLsn: 5_500, localStartLsn: 2_000 });
  const found = plan([ABSENT, survivor, ABSENT], 5_600, OFFLOADED);
  assert(found.kind === 'rebuild');
  assert.deepEqual([found.targets, found.copied, found.keptLsn], [[0, 2], 1, 6_000]);
  assert.deepEqual([found.state.commitLsn, found.logStartLsn], [5_500, 2_000]);
  const longerButOld = plan([ABSENT, present(9_000, 2), ABSENT], 5_000, OFFLOADED);
  assert(longerButOld.kind === 'rebuild' && longerButOld.source === 'object store', 'by term first, then by length');
  const withoutStore = plan([ABSENT, present(1_500, 1), ABSENT], 1_200);
  assert(withoutStore.kind === 'rebuild' && withoutStore.copied === 1);
});

test('a WAL rebuild uses offloaded WAL that ends past all commit LSNs, even without its term', () => {
  const pruned: OffloadedEnd = { ...OFFLOADED, history: history() };
  const found = plan([ABSENT, present(9_000, 2, { commitLsn: 4_000 }), ABSENT], 4_500, pruned);
  assert(found.kind === 'rebuild');
  assert.deepEqual([found.source, found.keptLsn], ['object store', 5_000]);
  assert.deepEqual(found.state.history, [...pruned.history, { term: found.state.term, startLsn: 5_000 }]);
  const ahead = plan([ABSENT, present(9_000, 2, { commitLsn: 5_000 }), ABSENT], 4_500, pruned);
  assert(ahead.kind === 'rebuild' && ahead.source === 'another safekeeper' && ahead.keptLsn === 9_000);
});

test('if the pageserver is ahead of all WAL copies, a rebuild restarts the WAL at its LSN', () => {
  const found = plan([ABSENT, present(5_500, 3), ABSENT], 7_000, OFFLOADED);
  assert(found.kind === 'rebuild');
  const { state } = found;
  assert.deepEqual([found.targets, found.source, found.logStartLsn], [[1, 0, 2], 'pageserver', 7_000]);
  assert.deepEqual(state.history, [...OFFLOADED.history, { term: state.term, startLsn: 7_000 }]);
  const alone = plan([ABSENT, ABSENT, ABSENT], 7_000);
  assert(alone.kind === 'rebuild' && alone.state.commitLsn === 7_000);
  assert.deepEqual(alone.state.history[0], { term: 0, startLsn: START });
});

const DAMAGE = { origin: 'safekeeper 2', lsn: 5_800, reason: 'a CRC' } as const;

test('a WAL rebuild writes to a corrupt surviving safekeeper first, then to the others', () => {
  const views = [ABSENT, present(6_000, 3, { commitLsn: 5_500 }), ABSENT];
  const check = {
    startLsn: 5_200,
    soundLsn: 6_000,
    damage: [{ ...DAMAGE, remedy: 'copied' as const }],
    lastCommitMs: 1,
  };
  const repaired = planRebuild(views, TIMELINE, 5_600, OFFLOADED, 0, check);
  assert(repaired.kind === 'rebuild');
  assert.deepEqual(
    [repaired.targets, repaired.copied, repaired.keptLsn, repaired.lostLsn],
    [[1, 0, 2], 1, 6_000, undefined],
  );
  assert.deepEqual([repaired.state.commitLsn, repaired.logStartLsn], [5_600, 5_200], 'what is ingested is committed');
  assert.deepEqual(repaired.state.history, history([3, START]));
});

test('a WAL rebuild that is cut short by corruption starts a new term where the WAL ends', () => {
  const views = [ABSENT, present(6_000, 3), ABSENT, present(5_900, 3), ABSENT];
  const check = { startLsn: 2_000, soundLsn: 5_800, damage: [{ ...DAMAGE, remedy: 'none' as const }], lastCommitMs: 1 };
  const cut = planRebuild(views, TIMELINE, 5_600, OFFLOADED, 0, check);
  assert(cut.kind === 'rebuild');
  assert.deepEqual([cut.targets, cut.keptLsn, cut.lostLsn], [[1, 3, 0, 2, 4], 5_800, 6_000]);
  assert.deepEqual(cut.state.history, history([3, START], [cut.state.term, 5_800]));
  assert.equal(cut.state.commitLsn, 5_800);
  const behind = planRebuild(views, TIMELINE, 5_800, OFFLOADED, 0, check);
  assert(behind.kind === 'rebuild' && behind.source === 'pageserver' && behind.lostLsn === 6_000);
  assert.deepEqual(behind.targets, [1, 3, 0, 2, 4]);
});

test('a rebuild reports WAL as lost if a safekeeper acknowledged it but no copy remains', () => {
  const votesFrom = { lastLogTerm: 3, flushLsn: 6_500 };
  const found = plan([ABSENT, present(6_000, 3, { isVoter: false, votesFrom }), ABSENT], 4_000, OFFLOADED);
  assert(found.kind === 'rebuild' && found.lostLsn === 6_500);
  const retained = plan([ABSENT, present(6_000, 3, { isVoter: false, votesFrom }), ABSENT], 6_600, OFFLOADED);
  assert(retained.kind === 'rebuild' && retained.lostLsn === undefined);
});
