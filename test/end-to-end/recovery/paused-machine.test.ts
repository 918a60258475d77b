/** Runs the seeded test of recovery on an encrypted store, with a machine that resumes after it was replaced. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { unseal } from '../../../src/object-store/encryption/cipher.ts';
import { listAll } from '../../../src/object-store/object-store.ts';
import { openObjectStore } from '../../../src/object-store/open-object-store.ts';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { startMinio } from '../../object-store/s3-servers.ts';
import { LostMachines } from './lost-machines.ts';
import { loseAtRandom } from './random-loss.ts';

test(
  'a machine that resumes after a recovery does no harm, and no object decodes without the key',
  slow(),
  async (t) => {
    await using machines = new LostMachines(noMinio ? undefined : await startMinio());
    await machines.remove(await loseAtRandom(t, machines, 'paused'));
    const store = await openObjectStore(machines.store);
    for await (const { name } of listAll(store, '')) {
      if (/^(?:platform$|owners\/)/.test(name)) continue;
      const bytes = await store.get(name);
      assert.throws(() => unseal('0'.repeat(64), name, bytes), /another key/, name);
    }
  },
);
