import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { limitOf } from './cgroup-limits.ts';

test('limitOf finds limits on a cgroup and its ancestors, but ignores the root', async (context) => {
  const top = mkdtempSync(join(tmpdir(), 'strata-groups-'));
  context.after(() => rmSync(top, { recursive: true }));
  const own = '/user.slice/user-0.slice/session-1.scope';
  mkdirSync(join(top, own), { recursive: true });
  const write = (group: string, name: string, value: string) => writeFileSync(join(top, group, name), `${value}\n`);
  for (const group of ['/user.slice', '/user.slice/user-0.slice', own]) {
    write(group, 'cpu.max', 'max 100000');
    write(group, 'memory.max', 'max');
    write(group, 'cpuset.cpus', '');
  }
  write('/', 'memory.max', '1000000000');
  assert.equal(await limitOf(top, own), undefined);
  assert.equal(await limitOf(top, '/'), undefined);
  write('/user.slice', 'memory.max', '2000000000');
  assert.equal(await limitOf(top, own), `${top}/user.slice/memory.max: 2000000000`);
  write(own, 'cpu.max', '50000 100000');
  assert.equal(await limitOf(top, own), `${top}${own}/cpu.max: 50000 100000`);
});
