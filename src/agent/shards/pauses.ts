/**
 * Lets a test pause a change of shards at one step. The file that STRATA_TEST_SHARD_PAUSE names lists steps, separated
 * by spaces. Each step is removed when it is reached. At the last one, the code leaves the file empty and waits until
 * the test deletes it.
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
