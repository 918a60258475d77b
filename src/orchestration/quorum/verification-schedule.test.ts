import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PASS_INTERVAL_MS, VerificationSchedule } from './verification-schedule.ts';

test('suspended timelines are all verified in turn, and a written one every hour', () => {
  const schedule = new VerificationSchedule();
  const timelineAt = (timelineId: string, lsn: number) => ({
    tenantId: 't',
    timelineId,
    commitLsn: lsn,
    flushLsn: lsn,
  });
  const suspended = Array.from({ length: 2000 }, (_, n) => timelineAt(`s${n}`, 1));
  const passes = new Map<string, number[]>();
  for (let pass = 0; pass < 510; pass++) {
    const nowMs = pass * PASS_INTERVAL_MS;
    const due = schedule.due([...suspended, timelineAt('written', pass)], nowMs);
    assert(due.length <= 9);
    for (const timeline of due) {
      schedule.noteVerified(timeline, nowMs);
      passes.set(timeline.timelineId, [...(passes.get(timeline.timelineId) ?? []), pass]);
    }
  }
  assert.deepEqual(passes.get('written'), [1, 121, 241, 361, 481]);
  assert(suspended.every(({ timelineId }) => passes.get(timelineId)!.length >= 2));
  assert.deepEqual(schedule.due([], Infinity), [], 'deleted timelines are forgotten');
});
