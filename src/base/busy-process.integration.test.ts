import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { childrenOf, isBusy } from './busy-process.ts';

test('a program is busy while its child computes, and not when the child is stopped or all have ended', async (t) => {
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
