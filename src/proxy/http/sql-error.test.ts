import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type ErrorCode, StrataError } from '../../base/errors.ts';
import { encodeSessionError } from '../pool/session-error.ts';
import { MESSAGE_HEADER_BYTES } from '../session/packets.ts';
import { loginError } from './sql-error.ts';

test('only a full queue makes a rejected session a 503 with Retry-After, whatever its message says', () => {
  const responseTo = (code: ErrorCode, message: string) => {
    const payload = encodeSessionError(new StrataError(code, message)).subarray(MESSAGE_HEADER_BYTES);
    const { status, headers, fields } = loginError(payload);
    return [status, headers['retry-after'], fields['code']];
  };
  assert.deepEqual(responseTo('overloaded', 'the queue is full'), [503, '2', '57P03']);
  assert.deepEqual(responseTo('unavailable', 'the start failed: try again in 9 s'), [400, undefined, '57P03']);
});
