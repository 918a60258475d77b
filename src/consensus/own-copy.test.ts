import assert from 'node:assert/strict';
import { test } from 'node:test';
import { nextStep } from './own-copy.ts';

const history = [
  { term: 0, startLsn: 100 },
  { term: 3, startLsn: 200 },
  { term: 5, startLsn: 300 },
];

test("the leader of the mark's term brings over the copy; a later leader claims it first", () => {
  assert.equal(nextStep(5, { term: 5, startLsn: 300, history }), 'bring');
  assert.equal(nextStep(3, { term: 5, startLsn: 300, history }), 'claim');
});

test("the leader's own WAL copy is discarded if the log has WAL of a later term", () => {
  assert.equal(nextStep(3, { term: 6, startLsn: 400, history: [...history, { term: 6, startLsn: 400 }] }), 'forget');
});

test("a leader with a term below the mark's leaves the own WAL copy untouched", () => {
  assert.equal(nextStep(6, { term: 5, startLsn: 300, history }), 'leave');
});
