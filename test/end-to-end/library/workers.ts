/** Starts and controls worker.ts processes. */
import assert from 'node:assert/strict';
import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

/**
 * Time allowed for all workers to request the test template before its setup fails. A request after the failure would
 * start another build.
 */
const ARRIVAL_MS = 2_000;

export async function startWorker(t: TestContext, options: object): Promise<ChildProcess> {
  const worker = fork(join(import.meta.dirname, 'worker.ts'), [JSON.stringify(options)], { execArgv: [] });
  t.after(() => void worker.kill('SIGKILL'));
  assert.equal((await Promise.race([once(worker, 'message'), once(worker, 'exit')]))[0], 'ready');
  return worker;
}

export async function tell(worker: ChildProcess, message: string): Promise<string> {
  worker.send(message);
  return String((await once(worker, 'message'))[0]);
}

/**
 * Asserts that four concurrent processes build a shared test template only once. All of them request the template in
 * two rounds. Its setup function fails in the first round, and succeeds in the second.
 */
export async function assertBuiltOnce(
  t: TestContext,
  options: object,
  branchNames: () => Promise<string[]>,
): Promise<void> {
  const workers = await Promise.all(Array.from({ length: 4 }, () => startWorker(t, options)));
  const round = async (verdict: 'fail' | 'finish') => {
    const builders: ChildProcess[] = [];
    const ask = async (worker: ChildProcess): Promise<string> => {
      const answer = await tell(worker, 'contested');
      if (answer !== 'building') return answer;
      builders.push(worker);
      if (verdict === 'fail') await sleep(ARRIVAL_MS);
      return tell(worker, verdict);
    };
    const outcomes = await Promise.all(workers.map(ask));
    assert.equal(builders.length, 1);
    return { outcomes, pid: builders[0]!.pid };
  };
  for (const outcome of (await round('fail')).outcomes) assert.match(outcome, /migration 7 is broken$/);
  assert.doesNotMatch((await branchNames()).join(), /test-(build|template)/);
  const { outcomes, pid } = await round('finish');
  assert.deepEqual(new Set(outcomes), new Set([`built by ${pid}`]));
}
