/** Tests the rotation of a large log file while another process writes to it and `lastLines` follows it. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { after, test } from 'node:test';
import { lastLines } from './disk/last-lines.ts';
import { rotateIfLarge, openLogFile } from './log-file.ts';

const directory = mkdtempSync(join(tmpdir(), 'strata-logs-'));
after(() => rmSync(directory, { recursive: true }));

test('rotating a log keeps its last lines, and does not interrupt its writer or a reader', async () => {
  const path = join(directory, 'writer.log');
  const file = openLogFile(path);
  const child = spawn('sh', ['-c', 'while read line; do echo "$line"; done'], { stdio: ['pipe', file, file] });
  closeSync(file);
  const leave = new AbortController();
  const followed: string[] = [];
  const told = new EventTarget();
  const following = (async () => {
    for await (const line of lastLines(path, 1, leave.signal)) {
      followed.push(line);
      told.dispatchEvent(new Event(line));
    }
  })();
  const lines = Array.from({ length: 50 }, (_, n) => `line ${n}`);
  for (const [n, line] of lines.entries()) {
    const isSeen = once(told, line);
    child.stdin!.write(`${line}\n`);
    await isSeen;
    if (n % 20 === 19) await rotateIfLarge(path, 100);
  }
  child.stdin!.end();
  leave.abort();
  await following;
  assert.deepEqual(followed, lines);
  assert.equal(readFileSync(path, 'utf8'), `${lines.slice(40).join('\n')}\n`);
  assert.deepEqual(await Readable.from(lastLines(path, 15)).toArray(), lines.slice(-15));
});

test('a log within the size limit is not rotated', async () => {
  const path = join(directory, 'small.log');
  writeFileSync(path, 'few\n');
  await rotateIfLarge(path, 4);
  assert.equal(statSync(path).size, 4);
});
