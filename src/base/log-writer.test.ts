import assert from 'node:assert/strict';
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { LogWriter } from './log-writer.ts';

test('log lines that do not fit on the disk are dropped and counted', async () => {
  const file = openSync('/dev/full', 'w');
  let lostCount = 0;
  const writer = new LogWriter(file, (count) => `${(lostCount = count)} lost\n`);
  for (; ; await sleep(1)) {
    writer.write('line\n');
    if (lostCount >= 3) break;
  }
  writer.flushSync(); // Do not close the log's file descriptor, because a background write may still be in progress.
});

test('log lines that overflow the write queue are dropped, and their number is logged', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-log-writer-'));
  const path = join(directory, 'log');
  const file = openSync(path, 'a');
  context.after(() => {
    closeSync(file);
    rmSync(directory, { recursive: true });
  });
  const writer = new LogWriter(file, (count) => `${count} lost\n`);
  for (const line of ['first', 'x'.repeat(9 * 1024 * 1024), 'dropped', 'dropped']) writer.write(`${line}\n`);
  while (!readFileSync(path, 'latin1').endsWith('x\n')) await sleep(10);
  assert.match(readFileSync(path, 'latin1').slice(0, 20), /^first\n2 lost\nxxx/);
});
