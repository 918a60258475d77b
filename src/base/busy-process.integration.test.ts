import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { childrenOf, isBusy, isStarved } from './busy-process.ts';

test('isBusy is true while a child process runs, and false once it is stopped or has exited', async (t) => {
  const { pid, stdout } = spawn('sh', ['-c', 'sh -c "echo; while :; do :; done"; :'], { detached: true });
  t.after(() => process.kill(-pid!, 'SIGKILL'));
  await once(stdout, 'data');
  assert.equal(isBusy(pid), true);
  process.kill(childrenOf(pid!)[0]!, 'SIGSTOP');
  while (isBusy(pid)) await sleep(10);

  const ended = spawn('true');
  await once(ended, 'exit');
  assert.equal(isBusy(ended.pid), false);
});

test('isStarved is true for a runnable process until it has used up its CPU time allowance', async (t) => {
  const { pid, stdout } = spawn('sh', ['-c', 'echo; while :; do :; done']);
  t.after(() => process.kill(pid!, 'SIGKILL'));
  await once(stdout, 'data');
  const [briefly, forLong] = [isStarved(pid, 50), isStarved(pid, 3_600_000)];
  while (briefly()) await sleep(10);
  assert.equal(forLong(), true);
  process.kill(pid!, 'SIGSTOP');
  while (forLong()) await sleep(10);
});
