/**
 * Lets a test pause a shard layout change at a chosen step. The environment variable STRATA_TEST_SHARD_PAUSE names a
 * file with a space-separated list of step names. The change must pass these steps in order, and each is removed from
 * the file when reached. At the last listed step, the change pauses until the test deletes the file.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

export async function pauseForTest(step: string): Promise<void> {
  const file = process.env['STRATA_TEST_SHARD_PAUSE'];
  if (file === undefined || !existsSync(file)) return;
  const [next, ...later] = readFileSync(file, 'utf8').split(' ');
  if (next !== step) return;
  writeFileSync(file, later.join(' '));
  if (later.length === 0) while (existsSync(file)) await sleep(5);
}
