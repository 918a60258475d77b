import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import type { FileOptions } from '../../object-store/object-store.ts';
import { BRIEF_RETRY, REAL_ENVIRONMENT, retry } from '../../object-store/retry.ts';
import { downloadLayer } from './layer-download.ts';

const LIMIT_MS = 20;
const STOP = new AbortController().signal;

test('a layer download does not time out as long as bytes keep arriving', async () => {
  const policy = { ...BRIEF_RETRY, attemptTimeoutMs: LIMIT_MS, totalTimeoutMs: LIMIT_MS };
  const getToFile = (name: string, _path: string, options: FileOptions = {}) =>
    retry(name, policy, REAL_ENVIRONMENT, options, async ({ signal, timeoutMs }) => {
      assert.equal(timeoutMs, Infinity);
      for (let chunk = 0; chunk < 100; chunk++) {
        await REAL_ENVIRONMENT.sleep(1, signal);
        options.onProgress!();
      }
      return { sizeBytes: 100, crc32: 0 };
    });
  assert.equal((await downloadLayer({ getToFile }, 'layer', 'path', STOP, LIMIT_MS)).sizeBytes, 100);
});

test('a stalled layer download fails with an error that names the step and the timeout', async () => {
  const getToFile = async (_name: string, _path: string, { signal }: FileOptions = {}) => {
    await once(signal!, 'abort');
    throw signal!.reason;
  };
  await assert.rejects(downloadLayer({ getToFile }, 'a/b', 'path', STOP, LIMIT_MS), {
    kind: 'transient',
    message: /^downloading layer a\/b made no progress for 0.02 s: it was cancelled/,
  });
});
