import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { NodeRow } from '../../control/metadata/metadata.ts';
import { type Applicant, checkCompatible, countMisses, decideEnrollment } from './membership.ts';
import { LINK_VERSIONS } from '../../api/cluster/versions.ts';

function applicant(role: Applicant['role'], host: number, disk = `${role} ${host}`): Applicant {
  return { role, host: `10.0.0.${host}`, port: role.length, version: '1', secretHash: disk };
}

const rows: NodeRow[] = [];
const enroll = (each: Applicant, isConnected = false, unusedSafekeeperId = 4) =>
  decideEnrollment(rows, each, { isConnected: () => isConnected, unusedSafekeeperId, nowMs: 0 });
for (const host of [1, 2, 3]) rows.push(enroll(applicant('safekeeper', host)));
rows.push(enroll(applicant('agent', 1)), enroll({ ...applicant('pageserver', 4), port: 1 }));

test("an enrolling node is recognized by its disk, and a new one gets its type's next number", () => {
  const names = ['safekeeper-1', 'safekeeper-2', 'safekeeper-3', 'agent-1', 'pageserver-1'];
  assert.deepEqual(
    rows.map(({ id }) => id),
    names,
  );
  assert.deepEqual(enroll(applicant('safekeeper', 2), true), rows[1]);
  assert.equal(enroll(applicant('agent', 2)).id, 'agent-2');
  assert.equal(enroll(applicant('agent', 2, 'agent 1')).id, 'agent-1');
});

test('a safekeeper that enrolls with an empty disk gets a new ID', () => {
  assert.equal(enroll(applicant('safekeeper', 2, 'empty')).id, 'safekeeper-4');
  assert.throws(() => enroll(applicant('safekeeper', 2, 'empty'), true), /safekeeper-2 is still connected/);
  assert.equal(enroll(applicant('safekeeper', 9), false, 7).id, 'safekeeper-7');
  assert.throws(() => enroll({ ...applicant('safekeeper', 9), name: 'safekeeper-6' }), /no longer knows/);
  assert.throws(() => enroll(applicant('safekeeper', 9, 'safekeeper 2')), /cannot move to 10.0.0.9/);
  assert.throws(() => enroll(applicant('safekeeper', 3, 'safekeeper 2')), /cannot move to 10.0.0.3/);
});

test('a pageserver with an empty disk replaces a disconnected node at the same address', () => {
  const empty = { ...applicant('pageserver', 4, 'empty'), port: 1 };
  assert.deepEqual(enroll(empty), { ...rows[4], secret_hash: 'empty' });
  assert.throws(() => enroll(empty, true), /pageserver-1 is still connected/);
  assert.equal(enroll(applicant('pageserver', 5)).id, 'pageserver-2');
  assert.throws(() => enroll(applicant('proxy', 1)), /is the address of agent-1/);
});

test('a safekeeper for an additional group cannot enroll until the first group is complete', () => {
  const later = { ...applicant('safekeeper', 9), group: 2 };
  const facts = { isConnected: () => false, unusedSafekeeperId: 4, nowMs: 0 };
  assert.throws(() => decideEnrollment(rows.slice(0, 2), later, facts), { code: 'unavailable' });
  assert.equal(enroll(later).id, 'safekeeper-4');
});

test('a pod keeps its node name and project after its disk is emptied or its address changes', () => {
  const facts = { isConnected: () => false, unusedSafekeeperId: 4, nowMs: 0 };
  const first = { ...applicant('agent', 7), pod: { name: 'compute-a', uid: '1' } };
  const claimed = { ...decideEnrollment([], first, facts), project_id: 'shop' };
  const again = (change: Partial<Applicant>) => decideEnrollment([claimed], { ...first, ...change }, facts);
  assert.deepEqual(again({ secretHash: 'empty' }), { ...claimed, secret_hash: 'empty' });
  assert.deepEqual(again({ pod: undefined, host: '10.0.0.8' }), { ...claimed, host: '10.0.0.8' });
  const other = { name: 'compute-b', uid: '2' };
  const { id, project_id: projectId } = again({ pod: other, secretHash: 'other' });
  assert.deepEqual([id, projectId], ['compute-b', null]);
  assert.throws(() => again({ pod: other }), /belongs to compute-a/);
  assert.throws(() => again({ pod: { name: 'compute-a', uid: '2' }, secretHash: 'other' }), { code: 'unavailable' });
});

test('a joining node with a bad release, clock or address gets a specific error for each', () => {
  const control = { host: '10.0.0.1', clusterVersion: LINK_VERSIONS.newest, nowMs: 1e9 };
  const request = { ...applicant('agent', 2), linkVersions: LINK_VERSIONS, nowMs: 1e9 + 59_000 };
  checkCompatible(request, control);
  const rejects = (change: object, message: RegExp) =>
    assert.throws(() => checkCompatible({ ...request, ...change }, control), message);
  rejects(
    { linkVersions: { oldest: 0, newest: 0 } },
    /the agent \(Strata 1\) supports cluster versions up to 0, .*: upgrade it/,
  );
  rejects({ linkVersions: { oldest: 99, newest: 99 } }, /needs cluster version 99, .* one release at a time/);
  rejects({ nowMs: 1e9 - 90_000 }, /clock of the agent is 90 s behind/);
  rejects({ host: '127.0.0.1' }, /other hosts cannot reach/);
});

test("a node's missed heartbeat counts only if the control plane has heard from other nodes", () => {
  assert.deepEqual([countMisses(4, true, true), countMisses(4, false, true), countMisses(4, false, false)], [0, 5, 4]);
});
