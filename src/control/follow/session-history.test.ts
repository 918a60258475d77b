import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { SessionState } from '../../follow/source/writer-sessions.ts';
import { isBlocked, SessionHistory } from './session-history.ts';

const OF_DATABASE = { role: null, database: 'shop', isOn: true };
const EXEMPTION = { role: 'web', database: null, isOn: false };

function state(pids: number[], readOnly: SessionState['readOnly'] = [], isServerReadOnly = false): SessionState {
  const sessions = pids.map((pid) => ({ pid, role: 'web', database: 'shop', application: '' }));
  return { sessions, readOnly, isServerReadOnly, logins: ['web'], databases: ['shop'], prepared: [], isStandby: false };
}

/** Returns the sessions of the last poll that can write. */
function writers(...polls: SessionState[]): number[] {
  const history = new SessionHistory();
  for (const poll of polls) history.observe(poll);
  return polls.at(-1)!.sessions.flatMap((each) => (history.isReadOnly(each) ? [] : each.pid));
}

test('a stored read-only default covers only the sessions that are known to be newer', () => {
  assert.deepEqual(writers(state([1], [OF_DATABASE])), [1]);
  assert.deepEqual(writers(state([1]), state([1, 2], [OF_DATABASE]), state([1, 2, 3], [OF_DATABASE])), [1, 2]);
  assert.deepEqual(writers(state([]), state([1], [OF_DATABASE])), [1]);
  assert.deepEqual(writers(state([1]), state([2], [OF_DATABASE]), state([2], [OF_DATABASE])), []);
});

test("the server's read-only default covers open sessions, unless their role overrides it", () => {
  assert.deepEqual(writers(state([1]), state([1], [], true)), []);
  assert.deepEqual(writers(state([1], [EXEMPTION], true)), [1]);
});

test('writes are blocked only if no login role is exempt', () => {
  const polls = [state([]), state([], [OF_DATABASE]), state([], [], true), state([], [OF_DATABASE, EXEMPTION])];
  assert.deepEqual(polls.map(isBlocked), [false, true, true, false]);
});
