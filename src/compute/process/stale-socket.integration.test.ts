import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { clearStaleSocket } from './stale-socket.ts';

const NAME = '.s.PGSQL.5432';

test('a socket lock file that names an unrelated process is removed, and the process survives', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-socket-'));
  context.after(() => rmSync(directory, { recursive: true }));
  await clearStaleSocket(directory, NAME); // Removing stale sockets from an empty directory must succeed.
  writeFileSync(join(directory, NAME), '');
  writeFileSync(join(directory, `${NAME}.lock`), `${process.pid}\n/some/data\n1700000000\n5432\n`);
  await clearStaleSocket(directory, NAME);
  assert.deepEqual(readdirSync(directory), []);
  writeFileSync(join(directory, `${NAME}.lock`), 'what is this');
  await clearStaleSocket(directory, NAME);
  assert.deepEqual(readdirSync(directory), []);
});

test("clearStaleSocket kills a leftover Postgres that the socket's lock file names", async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-socket-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const script = 'process.stdout.write("up"); setInterval(() => {}, 1000)';
  const child = spawn(process.execPath, ['-e', script, '--', '-D', '/some/data'], {
    stdio: ['ignore', 'pipe', 'ignore'],
  });
  await once(child.stdout, 'data');
  const gone = once(child, 'exit');
  writeFileSync(join(directory, `${NAME}.lock`), `${child.pid}\n/some/data\n1700000000\n5432\n`);
  await clearStaleSocket(directory, NAME);
  assert.deepEqual(await gone, [null, 'SIGKILL']);
  assert.deepEqual(readdirSync(directory), []);
});
