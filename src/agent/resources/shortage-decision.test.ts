import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decideStop, GRACE_MS, type GuardedCompute, type GuardedProcess, sampleDelayMs } from './shortage-decision.ts';

const MB = 1024 ** 2;
/** The host's reserve is 800 MB, and a shortage is critical below 200 MB. */
const hostWith = (availableMb: number) => ({ totalBytes: 8000 * MB, availableBytes: availableMb * MB });

/** A compute with one session for each size. A session's PID is its size in megabytes. */
function compute(sizesMb: readonly number[], traits: Partial<GuardedProcess> = {}): GuardedCompute {
  const processes = sizesMb.map((pid) => ({ pid, privateBytes: pid * MB, isSession: true, ...traits }));
  return { excessBytes: processes.reduce((sum, { privateBytes }) => sum + privateBytes, 0), processes };
}

function decide(availableMb: number, computes: readonly GuardedCompute[], nowMs = 0): string | undefined {
  const stop = decideStop(hostWith(availableMb), computes, nowMs);
  return stop && `${stop.kind} ${stop.pids.join()}`;
}

test('the largest session of the largest compute is ended once the host is below its reserve', () => {
  const computes = [compute([900]), compute([5, 3000, 10])];
  assert.deepEqual([decide(801, computes), decide(799, computes)], [undefined, 'sessions 3000']);
});

test('of many small sessions, those that hold half of the excess are ended', () => {
  assert.equal(decide(300, [compute([97, 98, 99, 100, 101, 102])]), 'sessions 102,101,100');
});

test('a shortage that non-production computes do not cause stops nothing', () => {
  assert.equal(decide(500, [compute([400]), compute([300])]), undefined);
  assert.equal(decide(-1, [compute([])]), undefined);
  assert.equal(decide(0, []), undefined);
});

test('computes that fill the host together are stopped when the shortage is critical', () => {
  const computes = [compute([90]), compute([100]), compute([80])];
  assert.deepEqual([decide(210, computes), decide(190, computes)], [undefined, 'sessions 100']);
});

test('a compute is killed if its session does not end, but not while that session frees its memory', () => {
  const [stuck, freeing] = [false, true].map((isFreeing) => [compute([3000], { ending: { sinceMs: 0, isFreeing } })]);
  assert.deepEqual([decide(500, stuck!, GRACE_MS - 1), decide(500, stuck!, GRACE_MS)], [undefined, 'compute 3000']);
  assert.deepEqual([decide(100, stuck!, 20), decide(100, stuck!, 200)], [undefined, 'compute 3000']);
  assert.equal(decide(100, freeing!, GRACE_MS), undefined);
});

test("a compute whose memory is not in users' sessions is killed only in a critical shortage", () => {
  const computes = [compute([3000], { isSession: false })];
  assert.deepEqual([decide(500, computes), decide(100, computes)], [undefined, 'compute 3000']);
});

test('large shared buffers get their compute killed in a critical shortage, and hide no runaway session before', () => {
  const computes = [{ ...compute([5]), extraBuffersBytes: 3000 * MB }, compute([600])];
  assert.deepEqual([decide(500, computes), decide(100, computes)], ['sessions 600', 'compute 5']);
});

test('samples become more frequent as the available memory approaches the reserve', () => {
  assert.deepEqual([7000, 1200, 800, 0].map(hostWith).map(sampleDelayMs), [1000, 100, 20, 20]);
});
