import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import pg from 'pg';
import { leaseForTest } from 'strata';
import { Ledger } from '../src/ledger.js';
import { seeded } from './database.js';

test('a listener learns of a committed transfer', async (t) => {
  const db = await leaseForTest(t, seeded);
  const ledger = new Ledger(db.url);
  const listener = new pg.Client(db.url);
  t.after(() => Promise.all([ledger.close(), listener.end()]));
  await listener.connect();
  await listener.query('LISTEN transfers');

  const notified = once(listener, 'notification');
  await ledger.transfer({ from: 'ada', to: 'bob', amount: 5 });
  const [{ payload }] = await notified;
  assert.equal(payload, '1');
});
