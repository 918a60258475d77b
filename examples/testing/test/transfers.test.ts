import { type Lease, vitestFixture } from 'strata';
import { test as base, expect } from 'vitest';
import { Ledger } from '../src/ledger.js';
import { seeded } from './database.js';

const test = base.extend<{ db: Lease; ledger: Ledger }>({
  db: vitestFixture(seeded),
  ledger: async ({ db }, use) => {
    const ledger = new Ledger(db.url);
    await use(ledger);
    await ledger.close();
  },
});

test('a transfer moves money', async ({ ledger }) => {
  await ledger.transfer({ from: 'ada', to: 'bob', amount: 30 });
  expect(await ledger.balances()).toEqual({ ada: 70, bob: 30 });
});

test('concurrent transfers cannot overdraw an account', async ({ ledger }) => {
  await Promise.allSettled([1, 2, 3].map(() => ledger.transfer({ from: 'ada', to: 'bob', amount: 60 })));
  expect(await ledger.balances()).toEqual({ ada: 40, bob: 60 });
});

test('a transfer to an unknown account changes no row', { timeout: 30_000 }, async ({ db, ledger }) => {
  await expect(ledger.transfer({ from: 'ada', to: 'eve', amount: 1 })).rejects.toThrow('foreign key');
  expect((await db.diff()).tables).toEqual([]);
});
