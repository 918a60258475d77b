/** Tests that `--at` deletes its temporary branch. psql is not on the PATH, so the commands use the built-in shell. */
import assert from 'node:assert/strict';
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { executable } from '../../harness/cli.ts';
import { TestPlatform } from '../../harness/platform.ts';

let platform: TestPlatform;
let env: NodeJS.ProcessEnv;
let lsn: string;

before(async () => {
  platform = await TestPlatform.start();
  // Create more rows than fit in a pipe's buffer, so that a command that prints them blocks until its output is read.
  await platform.psql('CREATE TABLE lines AS SELECT n, md5(n::text) FROM generate_series(1, 50000) AS n');
  lsn = await platform.psql('SELECT pg_current_wal_lsn()');
  const bin = join(platform.dataDir, 'bin');
  mkdirSync(bin);
  for (const name of ['dirname', 'readlink', 'uname']) {
    const candidates = process.env['PATH']!.split(':').map((directory) => join(directory, name));
    symlinkSync(candidates.find(existsSync)!, join(bin, name));
  }
  env = { ...process.env, PATH: bin, STRATA_DATA_DIR: platform.dataDir };
});
after(() => platform.destroy());

type Ending = (child: ChildProcessWithoutNullStreams) => void;

const closedPipe: Ending = (child) => child.stdout.destroy();
const signal =
  (name: NodeJS.Signals, target: 'process' | 'group' = 'process'): Ending =>
  (child) => {
    process.kill(target === 'group' ? -child.pid! : child.pid!, name);
    child.stdout.resume();
  };
const SLEEP = ['--', '-c', 'SELECT 1', '-c', 'SELECT pg_sleep(600)'];

const CASES: readonly (readonly [string, readonly string[], Ending, number, RegExp])[] = [
  ['SIGTERM', ['psql', ...SLEEP], signal('SIGTERM'), 143, /^$/],
  ['a closed terminal', ['psql', ...SLEEP], signal('SIGHUP', 'group'), 129, /^$/],
  ['Ctrl-C while it waits for input', ['psql'], signal('SIGINT', 'group'), 130, /^$/],
  ['a closed pipe', ['psql', '--', '-c', 'TABLE lines'], closedPipe, 0, /^$/],
  ['a closed terminal', ['dump'], signal('SIGHUP', 'group'), 1, /interrupted/],
  ['a closed pipe', ['dump'], closedPipe, 0, /^$/],
];

for (const [cause, [command = '', ...rest], end, exitCode, errors] of CASES) {
  test(`strata ${command} --at deletes its temporary branch after ${cause}`, async () => {
    const branchCount = async (): Promise<number> => (await platform.cliJson<unknown[]>(['branches', 'list'])).length;
    const countBefore = await branchCount();
    const child = spawn(executable, [command, '--at', lsn, ...rest], { env, detached: true });
    const exited = once(child, 'exit');
    const stderr = child.stderr.toArray();
    child.stdin.write('\\echo connected\n');
    await once(child.stdout, 'readable');
    assert.equal(await branchCount(), countBefore + 1);
    end(child);
    assert.deepEqual(await exited, [exitCode, null]);
    assert.match((await stderr).join(''), errors);
    assert.equal(await branchCount(), countBefore);
  });
}
