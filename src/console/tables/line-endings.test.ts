import assert from 'node:assert/strict';
import { test } from 'node:test';
import { withEdit } from './line-endings.ts';

test('an edit keeps the line endings that the user has not changed', () => {
  assert.equal(withEdit('a\nb', 'a\nc\n'), 'a\nc\n');
  assert.equal(withEdit('a\r\nb\nc\rd😀', 'a\nB\nc\nd😀'), 'a\r\nB\nc\rd😀');
  assert.equal(withEdit('a\r\nb', 'a\n\nb'), 'a\r\n\r\nb');
  assert.equal(withEdit('a\r\n\r\nb', 'a\nb'), 'a\r\nb');
  assert.equal(withEdit('a\r\n', ''), '');
});
