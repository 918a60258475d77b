// Every test file imports this module. All workers share one platform, and only one of them runs the setup.
import { startStrata } from 'strata';
import { Ledger } from '../src/ledger.js';
import { migrate } from '../src/migrate.js';

const strata = await startStrata();

export const seeded = await strata.template({
  files: ['migrations/**'],
  async setup(url) {
    await migrate(url);
    const ledger = new Ledger(url);
    await ledger.open({ name: 'ada', balance: 100 });
    await ledger.open({ name: 'bob', balance: 0 });
    await ledger.close();
  },
});
