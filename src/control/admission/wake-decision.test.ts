import assert from 'node:assert/strict';
import { test } from 'node:test';
import { chooseSuspends, decideWakes, type WaitingWake } from './wake-decision.ts';

interface Situation {
  readonly running: readonly number[];
  readonly waiting?: readonly WaitingWake[];
  readonly startingIds?: readonly string[];
  readonly turns?: readonly string[];
  readonly availableBytes?: number;
}

/** Runs `decideWakes` for a host with a memory limit of 400 bytes, where each wake needs 100 bytes. */
function decide({ running, waiting = [], startingIds = [], turns = [], availableBytes = 10_000 }: Situation) {
  const computes = running.map((reservedBytes, index) => ({ endpointId: `ep-${index}`, usedBytes: 1, reservedBytes }));
  const memory = { limitBytes: 400, availableBytes, wakeBytes: 100, computes };
  const { admitted, missingBytes } = decideWakes({ memory, startingIds, waiting, turns });
  return { admitted: admitted.map((wake) => waiting.indexOf(wake)), missingBytes };
}

const wakes = (...projectIds: string[]): WaitingWake[] => projectIds.map((projectId) => ({ projectId }));

test('wakes are admitted up to the memory limit, which counts starting computes exactly once', () => {
  const waiting = wakes('a', 'a', 'a');
  assert.deepEqual(decide({ running: [150], waiting }), { admitted: [0, 1], missingBytes: 50 });
  assert.deepEqual(decide({ running: [150], waiting, startingIds: ['ep-0', 'ep-new'] }), {
    admitted: [0],
    missingBytes: 150,
  });
});

test("wakes wait while other programs use the host's memory, unless no compute is running", () => {
  const waiting = wakes('a', 'a');
  assert.deepEqual(decide({ running: [100], waiting, availableBytes: 130 }), { admitted: [0], missingBytes: 70 });
  assert.deepEqual(decide({ running: [], waiting, availableBytes: -5 }).admitted, [0]);
  assert.equal(decide({ running: [900] }).missingBytes, 0);
});

test('memory must be freed when computes outgrow the memory limit, even if no wake is waiting', () => {
  assert.equal(decide({ running: [350, 100] }).missingBytes, 50);
  assert.equal(decide({ running: [100, 100], availableBytes: -30 }).missingBytes, 30);
});

test('waiting wakes are admitted round-robin by project', () => {
  const waiting = wakes('a', 'a', 'a', 'b', 'b', 'c');
  assert.deepEqual(decide({ running: [], waiting }).admitted, [0, 3, 5, 1]);
  assert.deepEqual(decide({ running: [300], waiting, turns: ['c', 'b', 'a'] }).admitted, [5]);
});

test("production is admitted before other projects' wakes and restarts", () => {
  const waiting: WaitingWake[] = [
    { projectId: 'a', isNeededBy: 'restart' },
    { projectId: 'b' },
    { projectId: 'c', isProduction: true },
  ];
  assert.deepEqual(decide({ running: [300], waiting, turns: ['c'], availableBytes: 100 }).admitted, [2]);
});

test('wakes for merges, diffs and replicas can exceed the memory limit if the host has room', () => {
  const [operation, replica] = [{ isNeededBy: 'operation' }, { isNeededBy: 'replica' }] as const;
  const waiting = [{}, replica, replica, operation, operation].map((need) => ({ projectId: 'a', ...need }));
  assert.deepEqual(decide({ running: [400], waiting }).admitted, [1, 3, 4]);
  assert.deepEqual(decide({ running: [400], waiting, availableBytes: 99 }).admitted, []);
});

test('to free memory, the least recently used computes are suspended, and no more than needed', () => {
  const candidates = [30, 10, 20].map((usedAtMs) => ({ endpointId: `ep-${usedAtMs}`, reservedBytes: 100, usedAtMs }));
  const chosen = (missingBytes: number) => chooseSuspends(candidates, missingBytes).map(({ usedAtMs }) => usedAtMs);
  assert.deepEqual([chosen(0), chosen(100), chosen(101), chosen(999)], [[], [10], [10, 20], [10, 20, 30]]);
});
