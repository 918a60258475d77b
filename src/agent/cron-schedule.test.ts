import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isInterval, nextRunMs } from './cron-schedule.ts';

test('a schedule is due when pg_cron would run it', () => {
  // This is a Friday.
  const afterMs = Date.parse('2027-01-15T10:30:00Z');
  const expected = {
    '* * * * *': '2027-01-15T10:31',
    ' 30\t10 * * * ': '2027-01-16T10:30',
    '*/20 9-17/4 * * *': '2027-01-15T13:00',
    '5,1 0 * MAR-may Sun': '2027-03-07T00:01',
    '0 0 * * 7': '2027-01-17T00:00',
    '0 12 $ 2 *': '2027-02-28T12:00',
    '0 0 29 2 *': '2028-02-29T00:00',
    // Either the day of the month or the day of the week suffices, unless one of them begins with a star.
    '0 0 20 * 1': '2027-01-18T00:00',
    '0 0 */10 * 1': '2027-02-01T00:00',
    '@weekly': '2027-01-17T00:00',
    '@yearly': '2028-01-01T00:00',
    '@reboot': 'never',
    '0 0 30 2 *': 'never',
    '0 5-1 * * *': 'never',
    'not understood': '2027-01-15T10:31',
    '*/0 0 0 0 0': '2027-01-15T10:31',
  };
  const found = Object.keys(expected).map((schedule) => {
    const atMs = nextRunMs(schedule, afterMs);
    return [schedule, atMs === Infinity ? 'never' : new Date(atMs).toISOString().slice(0, 16)];
  });
  assert.deepEqual(Object.fromEntries(found), expected);
  assert.deepEqual(['1 second', ' 30 Seconds', '5 * * * *'].map(isInterval), [true, true, false]);
});
