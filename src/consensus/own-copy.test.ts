import assert from 'node:assert/strict';
import { test } from 'node:test';
import { nextStep } from './own-copy.ts';

const history = [
  { term: 0, startLsn: 100 },
  { term: 3, startLsn: 200 },
  { term: 5, startLsn: 300 },
];

test("own WAL is recovered only after its mark has been updated to the leader's term", () => {
  assert.equal(nextStep(5, { term: 5, startLsn: 300, history }), 'bring');
  assert.equal(nextStep(3, { term: 5, startLsn: 300, history }), 'claim');
});

test("own WAL is discarded if the log has WAL of a later term than the own WAL's mark", () => {
  assert.equal(nextStep(3, { term: 6, startLsn: 400, history: [...history, { term: 6, startLsn: 400 }] }), 'forget');
});

test('a leader leaves own WAL untouched if that WAL is marked with a later term', () => {
  assert.equal(nextStep(6, { term: 5, startLsn: 300, history }), 'leave');
});
