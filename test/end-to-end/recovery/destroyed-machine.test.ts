/** Runs the seeded test of recovery with a machine that never returns. */
import { test } from 'node:test';
import { noMinio } from '../../clients/programs.ts';
import { scaled, slow } from '../../extent.ts';
import { QUORUM } from '../../harness/platform.ts';
import { startMinio } from '../../object-store/s3-servers.ts';
import { LostMachines } from './lost-machines.ts';
import { loseAtRandom } from './random-loss.ts';

test('each branch of a destroyed machine comes back as a prefix of its history', scaled(), async (t) => {
  await using machines = new LostMachines();
  await loseAtRandom(t, machines, 'destroyed');
});

test('the same holds with three safekeepers', slow(), async (t) => {
  await using machines = new LostMachines();
  await loseAtRandom(t, machines, 'destroyed', ...QUORUM, '--no-encrypt');
});

test('the same holds with a bucket', slow(noMinio), async (t) => {
  await using machines = new LostMachines(await startMinio());
  await loseAtRandom(t, machines, 'destroyed');
});
