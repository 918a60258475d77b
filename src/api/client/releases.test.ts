import assert from 'node:assert/strict';
import { test } from 'node:test';
import { compareReleases, explainError, platformRelease } from './releases.ts';

const compare = (client: string, headers: Record<string, string>) =>
  compareReleases(client, platformRelease(headers), 'https://db:1');

test('releases are compared as numbers, without their patch numbers', () => {
  const older = (client: string, platform: string) => compare(client, { 'strata-version': platform })?.older;
  assert.equal(older('0.17.0', '0.17.3'), undefined);
  assert.equal(older('0.100.0', '0.99.0'), 'platform');
  assert.equal(older('0.99.0', '1.0.0-rc.1'), 'client');
});

test('a response without a valid version comes from no platform', () => {
  assert.equal(compare('0.17.0', {}), undefined);
  assert.equal(compare('0.17.0', { 'strata-version': '\u001b[2J' }), undefined);
});

test('only an error that the releases can cause gets the advice', () => {
  const mismatch = compare('0.17.0', { 'strata-version': '0.18.0' });
  const missing = 'GET /api/v2/x is not available: Strata does not provide this service';
  assert.match(explainError(404, missing, mismatch), /update the client from https:\/\/db:1\/client\.tgz/);
  assert.equal(explainError(404, missing, undefined), missing);
  assert.equal(explainError(404, 'no branch dev', mismatch), 'no branch dev');
});
