import assert from 'node:assert/strict';
import { test } from 'node:test';
import { replicaLagBytes } from './replica-lag.ts';

test('replica lag is measured against the primary, or against the safekeepers without one', () => {
  const replica = { replayLsn: 1000, receivableLsn: 1200 };
  assert.equal(replicaLagBytes(replica, { flushLsn: 1500 }), 500);
  assert.equal(replicaLagBytes(replica, undefined), 200);
  assert.equal(replicaLagBytes({ ...replica, receivableLsn: null }, undefined), 0);
  assert.equal(replicaLagBytes(replica, { flushLsn: 900 }), 0, 'the primary was asked first');
  assert.equal(replicaLagBytes({ replayLsn: null, receivableLsn: null }, { flushLsn: 1500 }), undefined);
});
