import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { noteRunningPlatform } from '../../api/files/running-platforms.ts';
import { findDataDirectory } from './platform.ts';

test('a running platform is found from any directory, but a nearby .strata takes precedence', (context) => {
  const folder = mkdtempSync(join(tmpdir(), 'strata-cli-'));
  context.after(() => rmSync(folder, { recursive: true }));
  const directory = join(folder, 'work', 'below');
  mkdirSync(directory, { recursive: true });
  const environment = { XDG_STATE_HOME: join(folder, 'state') };
  const find = (): string => findDataDirectory(undefined, { directory, environment });
  const start = (name: string, pid: number): { path: string; stop: () => void } => {
    const path = join(folder, name);
    mkdirSync(path, { recursive: true });
    writeFileSync(join(path, 'platform.json'), JSON.stringify({ pid }));
    return { path, stop: noteRunningPlatform(path, environment) };
  };
  assert.equal(find(), join(directory, '.strata'));
  const killed = start('killed', 2 ** 22 + 1); // This pid exceeds Linux's maximum, so the process appears dead.
  const first = start('first', process.pid);
  assert.equal(find(), first.path);

  rmSync(killed.path, { recursive: true });
  const second = start('second', process.pid);
  const notes = join(environment.XDG_STATE_HOME, 'strata', 'running');
  assert.equal(readdirSync(notes).length, 2);
  for (const name of readdirSync(notes)) assert.equal(statSync(join(notes, name)).mode & 0o777, 0o600);
  assert.throws(find, {
    exitCode: 2,
    message: /several platforms are running.*--data-dir.*(first, .*second|second, .*first)/,
  });

  first.stop();
  assert.equal(find(), second.path);
  mkdirSync(join(folder, 'work', '.strata'));
  assert.equal(find(), join(folder, 'work', '.strata'));
  assert.equal(findDataDirectory('.strata', { directory, environment }), '.strata');
  second.stop();
  assert.deepEqual(readdirSync(notes), []);
});
