/**
 * Runs the examples of the README, the quickstart and the merge guide verbatim, without an installed psql and next to
 * a second project.
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { test } from 'node:test';
import { TestPlatform } from '../../harness/platform.ts';
import { shellBlocks } from '../../harness/shell-blocks.ts';

const root = resolve(import.meta.dirname, '../../..');
/** The system programs that bin/strata and the examples need. */
const PROGRAMS = ['dirname', 'readlink', 'uname'];

test('the examples of the README, the quickstart and the merge guide run verbatim', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-tour-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'path');
  mkdirSync(path);
  for (const name of PROGRAMS) {
    symlinkSync(spawnSync('sh', ['-c', `command -v ${name}`], { encoding: 'utf8' }).stdout.trim(), join(path, name));
  }
  symlinkSync(join(root, 'bin'), join(directory, 'bin'));
  const state = { XDG_STATE_HOME: join(directory, 'state') };
  const platform = await TestPlatform.start({ env: state });
  context.after(() => platform.destroy());

  /**
   * Runs a script in a directory without a data directory, so the CLI must find the platform through its registration
   * in XDG_STATE_HOME.
   */
  const run = (script: string): { status: number | null; stdout: string; stderr: string } =>
    spawnSync('/bin/sh', ['-e', '-c', script], { cwd: directory, env: { ...state, PATH: path }, encoding: 'utf8' });
  const ok = (script: string): string => {
    const { status, stdout, stderr } = run(script);
    assert.equal(status, 0, `${script}\n${stdout}${stderr}`);
    return stdout;
  };
  ok('bin/strata projects create --name second');
  const { status, stderr } = run('bin/strata psql');
  assert.deepEqual([status, /several projects.*strata use PROJECT/.test(stderr)], [2, true], stderr);
  ok('bin/strata use first');
  const readme = ok(shellBlocks('README.md', 'Branch, change, diff and merge').join('\n'));
  assert.match(readme, /^merged dev into main$/m);
  assert.equal(ok('bin/strata psql main -- -At -c "SELECT * FROM plans ORDER BY name"'), 'free|0\npro|25\n');

  const out = ok(shellBlocks('docs/quickstart.md').join('\n'));
  assert.match(out, /^SELECT 1000\nDELETE 1000\n[^]* count \n-+\n {2}1000\n\(1 row\)\n\n count \n-+\n {5}0\n/);
  assert.equal(ok('bin/strata --project second psql -- -At -c "SELECT to_regclass(\'orders\') IS NULL"'), 't\n');

  const guide = 'docs/guides/merging.md';
  const [shop, resolution] = shellBlocks(guide, 'Example: a merge conflict');
  ok(shop!);
  const merged = run('bin/strata branches merge bob');
  const told = /^(\w+) (update_update public\.products\.price id=2  base: 4, ours: 5, theirs: 6)$/m.exec(merged.stderr);
  assert(told !== null && merged.status !== 0, merged.stdout + merged.stderr);
  assert(readFileSync(join(root, guide), 'utf8').includes(`\n5d0c1f29ab ${told[2]}\n`));
  ok(resolution!.replace('5d0c1f29ab', told[1]!));
  const products = ok('bin/strata psql main -- -At -c "SELECT * FROM products ORDER BY id"');
  assert.equal(products, '1|tea|3|10|f\n2|coffee|6|8|t\n3|cocoa|5|10|f\n');
});
