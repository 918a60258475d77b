import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { Metadata } from '../../control/metadata/metadata.ts';
import { loadOrCreateSecrets, openPlatformDirectory, explainDiskFull } from './platform-directory.ts';

test('a Postgres data directory is rejected as a platform directory and left unchanged', (context) => {
  const path = mkdtempSync(join(tmpdir(), 'strata-platform-directory-'));
  context.after(() => rmSync(path, { recursive: true }));
  writeFileSync(join(path, 'PG_VERSION'), '17\n');
  const message = /is a Postgres data directory: choose another directory with --data-dir/;
  assert.throws(() => openPlatformDirectory(path, undefined), { code: 'bad-request', message });
  assert.deepEqual(readdirSync(path), ['PG_VERSION']);
});

test('missing or corrupt secrets are not regenerated, and corrupt metadata is reported', (context) => {
  const path = mkdtempSync(join(tmpdir(), 'strata-platform-directory-'));
  const directory = openPlatformDirectory(path, undefined);
  context.after(() => {
    for (const each of [path, directory.runDir]) rmSync(each, { recursive: true });
  });
  Metadata.open(join(path, 'state.db')).close();
  assert.throws(() => loadOrCreateSecrets(directory), {
    code: 'conflict',
    message: /secrets\.json is missing: restore it/,
  });
  for (const damaged of ['{"version"', '{}']) {
    writeFileSync(join(path, 'secrets.json'), damaged);
    assert.throws(() => loadOrCreateSecrets(directory), {
      message: /secrets\.json is corrupt: restore it from a backup/,
    });
  }
  writeFileSync(join(path, 'state.db'), 'x'.repeat(5_000));
  assert.throws(() => Metadata.open(join(path, 'state.db')), {
    code: 'conflict',
    message: /could not open .*state\.db: .*backup/,
  });
});

test('a full disk error gets the path and a hint, and other errors are unchanged', () => {
  const full = new Error('ENOSPC: no space left on device, write');
  const named = explainDiskFull(full, '/the/data') as Error;
  assert.match(named.message, /no space left in \/the\/data or \/.*: free some space, or .*--data-dir .*ENOSPC/);
  const other = new Error('x');
  assert.equal(explainDiskFull(other, '/the/data'), other);
});
