import assert from 'node:assert/strict';
import { test } from 'node:test';
import { findTarget } from './startup.ts';

function target(options: string, serverName?: string): ReturnType<typeof findTarget> {
  return findTarget(
    new Map([
      ['user', 'alice'],
      ['options', options],
    ]),
    serverName,
  );
}

test('an endpoint in `options` is removed, and the other options go to Postgres', () => {
  const found = target('-c geqo=off endpoint=ep-calm-sea-12345678 -c work_mem=1MB');
  assert.equal(found.endpointId, 'ep-calm-sea-12345678');
  assert.equal(found.parameters.get('options'), '-c geqo=off -c work_mem=1MB');
  assert.equal(target('-c endpoint=ep-a-b-1').parameters.has('options'), false);
});

test('the TLS server name identifies the endpoint if the options do not', () => {
  assert.equal(target('', 'ep-calm-sea-12345678.db.example.com').endpointId, 'ep-calm-sea-12345678');
  assert.equal(target('', 'ep-calm-sea-12345678-pooler.db.example.com').endpointId, 'ep-calm-sea-12345678');
  assert.equal(target('', 'localhost').endpointId, undefined);
});

test('a -pooler suffix in the options or the server name requests a pooled session', () => {
  const found = target('endpoint=ep-calm-sea-12345678-pooler', 'ep-calm-sea-12345678.db.example.com');
  assert.deepEqual([found.endpointId, found.isPooled], ['ep-calm-sea-12345678', true]);
  assert.equal(target('', 'ep-calm-sea-12345678-pooler.db.example.com').isPooled, true);
  assert.equal(target('endpoint=ep-calm-sea-12345678').isPooled, false);
});

test('a requested LSN or timestamp is extracted from the startup options', () => {
  const found = target('endpoint=ep-a neon_timestamp:2026-03-08T12:00:00Z');
  assert.deepEqual([found.endpointId, found.at], ['ep-a', { timestamp: '2026-03-08T12:00:00Z' }]);
  assert.equal(found.parameters.get('options'), '-c default_transaction_isolation=repeatable\\ read');
  assert.deepEqual(target('neon_lsn:0/16B3748 -c geqo=off').at, { lsn: '0/16B3748' });
  assert.equal(target('endpoint=ep-a').at, undefined);
  const ofBranch = 'br-calm-sea-12345678.db.localhost';
  assert.equal(target('neon_lsn:0/1', ofBranch).endpointId, 'br-calm-sea-12345678');
  assert.equal(target('endpoint=ep-a neon_lsn:0/1', ofBranch).endpointId, 'ep-a');
  assert.throws(() => target('neon_lsn:0/1 neon_timestamp:2026-03-08'), /more than one point in time/);
});

test('conflicting or malformed endpoint names are rejected and quoted in the error', () => {
  assert.throws(() => target('endpoint=ep-a-b-1', 'ep-a-b-2.example.com'), /"ep-a-b-1".*"ep-a-b-2"/);
  assert.throws(() => target('endpoint=ep-a endpoint=ep-b'), /"ep-a" and "ep-b"/);
  assert.throws(() => target('endpoint=../x'), /"\.\.\/x" is not a valid endpoint ID/);
  assert.throws(() => findTarget(new Map(), undefined), /no user name specified/);
});

test('the suffixes of the user name select the login and the endpoint, and Postgres gets only the role', () => {
  const of = (user: string, options = '') => findTarget(new Map(Object.entries({ user, options })), undefined);
  const found = of('a.b.strata-key-7.ep-calm-sea-12345678');
  assert.deepEqual([found.user, found.holder, found.endpointId], ['a.b', 'key-7', 'ep-calm-sea-12345678']);
  assert.deepEqual([found.parameters.get('user'), found.database], ['a.b', 'a.b']);
  assert.equal(of('a.ep-calm-sea-12345678', 'endpoint=ep-calm-sea-12345678-pooler').isPooled, true);
  assert.throws(() => of('a.ep-calm-sea-12345678', 'endpoint=ep-b'), /"ep-calm-sea-12345678".*"ep-b"/);
  assert.equal(of('a.strata-past', 'neon_lsn:0/1').user, 'a');
  assert.throws(() => of('a.strata-past', 'endpoint=ep-b'), /specifies no point in time/);
  for (const role of ['a.ep-1', 'a.key-1', '.strata-past', 'a\nb']) assert.equal(of(role).user, role);
});

test('the database defaults to the user name', () => {
  assert.equal(target('').database, 'alice');
});
