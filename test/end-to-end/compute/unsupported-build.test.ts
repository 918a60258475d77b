/**
 * Tests the errors that users get for a Postgres build that the shim does not support (compute/shim/internals/probe.c).
 */
import assert from 'node:assert/strict';
import { chmodSync, cpSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { findPackage } from '../../../src/compute/process/installation-packages.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

const build = mkdtempSync(join(tmpdir(), 'strata-unsupported-'));
chmodSync(build, 0o755);
after(() => rmSync(build, { recursive: true, force: true }));
cpSync(join(findPackage(17)!, 'native'), build, { recursive: true, verbatimSymlinks: true });
const program = join(build, 'bin/postgres');
const original = readFileSync(program);
const args = ['--pg-version', '17', '--pg-bin-dir', join(build, 'bin')];

function install(bytes: Buffer): void {
  writeFileSync(`${program}.new`, bytes, { mode: 0o755 });
  renameSync(`${program}.new`, program);
}

/**
 * Returns a copy of the Postgres binary in which the symbol `name` is renamed to upper case. Postgres itself still
 * works, but the shim cannot find that symbol.
 */
function withRenamed(name: string): Buffer {
  return Buffer.from(original.toString('latin1').replaceAll(`${name}\0`, `${name.toUpperCase()}\0`), 'latin1');
}

test('Strata refuses to start, and says why, if the Postgres build lacks a required symbol', async (t) => {
  install(withRenamed('fmgr_nbuiltins'));
  const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
  t.after(() => rmSync(dataDir, { recursive: true, force: true }));
  const start = TestPlatform.start({ dataDir, args }).then((platform) => platform.destroy());
  await assert.rejects(start, /this Postgres is not supported: it does not export fmgr_nbuiltins: use an unmodified/);
});

test('an unsupported Postgres build fails a connection with the reason, and loses no data', slow(), async (t) => {
  install(original);
  const platform = await TestPlatform.start({ args });
  t.after(() => platform.destroy());
  await platform.psql('CREATE TABLE kept AS SELECT 42');
  await platform.cli(['endpoints', 'suspend', 'main']);

  install(withRenamed('dynahash'));
  await assert.rejects(
    platform.psql('TABLE kept'),
    /this Postgres is not supported: its HTAB or MemoryContextData has an unknown layout: use an unmodified build/,
  );

  install(original);
  assert.equal(await platform.psql('TABLE kept'), '42');
});
