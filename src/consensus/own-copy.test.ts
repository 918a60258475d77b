import assert from 'node:assert/strict';
import { test } from 'node:test';
import { nextStep } from './own-copy.ts';

const history = [
  { term: 0, startLsn: 100 },
  { term: 3, startLsn: 200 },
  { term: 5, startLsn: 300 },
];

test("a new leader writes its term to the marker file before sending a compute's unsent WAL", () => {
  assert.equal(nextStep(5, { term: 5, startLsn: 300, history }), 'bring');
  assert.equal(nextStep(3, { term: 5, startLsn: 300, history }), 'claim');
});

test("a compute's own WAL is discarded if the safekeepers have WAL of a later term", () => {
  assert.equal(nextStep(3, { term: 6, startLsn: 400, history: [...history, { term: 6, startLsn: 400 }] }), 'forget');
});

test("a leader leaves a compute's unsent WAL alone if a leader of a later term has claimed it", () => {
  assert.equal(nextStep(6, { term: 5, startLsn: 300, history }), 'leave');
});
