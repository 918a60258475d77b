import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Drills, type DrillsOptions } from './drills.ts';

test('only a drill of the store itself is recorded', () => {
  const errors: unknown[] = [];
  const settings = { get: () => 'ours', noteRecovery: (_kind: string, error: unknown) => errors.push(error) };
  const options = { settings, place: () => ({ url: 's3://live/data' }), dataDirectory: '/data' };
  const drills = new Drills(options as unknown as DrillsOptions);
  drills.record('ours', 's3://live/data/?profile=reader', 'a layer is missing');
  assert.throws(() => drills.record('theirs', 's3://live/data', undefined), /another platform/);
  for (const copy of ['s3://copy/data', '/mnt/copy'])
    assert.throws(() => drills.record('ours', copy, undefined), /the platform uses s3:\/\/live\/data/);
  assert.deepEqual(errors, ['a layer is missing']);
});
