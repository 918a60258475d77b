import assert from 'node:assert/strict';
import { fstatSync } from 'node:fs';
import { test } from 'node:test';
import { findReader, type Reader, readyOutput } from './ready-output.ts';

const ADDRESSES = {
  connectionString: 'postgresql://owner:p%40ss@127.0.0.2:55432/db',
  apiUrl: 'http://127.0.0.1:55480/api/v2',
  consoleUrl: 'http://127.0.0.1:55480/#sign-in=code',
};

test('startup output that goes to a log omits the password and the sign-in link', () => {
  const printed = (reader: Reader) => readyOutput(ADDRESSES, reader, false);
  assert.equal(printed('terminal').stderr, `open the console in a browser: ${ADDRESSES.consoleUrl}`);
  assert.equal(printed('program').stdout, `${ADDRESSES.connectionString}\n${ADDRESSES.apiUrl}\nready`);
  assert.equal(printed('log').stdout, `postgresql://owner@127.0.0.2:55432/db\n${ADDRESSES.apiUrl}\nready`);
  for (const reader of ['program', 'log'] as const) assert.doesNotMatch(printed(reader).stderr, /code/);
  assert.doesNotMatch(readyOutput(ADDRESSES, 'log', true).stdout, /p%40ss/);
});

test("stdout is treated as a log if it is systemd's journal or STRATA_HIDE_SECRETS is set", () => {
  const { dev, ino } = fstatSync(1, { bigint: true });
  assert.equal(findReader({ JOURNAL_STREAM: `${dev}:${ino}` }), 'log');
  assert.notEqual(findReader({ JOURNAL_STREAM: `${dev}:${ino + 1n}` }), 'log');
  assert.equal(findReader({ STRATA_HIDE_SECRETS: '1' }), 'log');
});
