/**
 * Lets a test pause a job at a chosen step. The environment variable STRATA_TEST_PAUSE names a file with a
 * space-separated list of step names. The job must pass these steps in order, and each is removed from the file when
 * reached. At the last listed step, the job pauses until the test deletes the file.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

const file = process.env['STRATA_TEST_PAUSE'];

export const isPausable = file !== undefined;

export async function pauseForTest(step: string): Promise<void> {
  if (file === undefined || !existsSync(file)) return;
  const [next, ...later] = readFileSync(file, 'utf8').split(' ');
  if (next !== step) return;
  writeFileSync(file, later.join(' '));
  if (later.length === 0) while (existsSync(file)) await sleep(5);
}
