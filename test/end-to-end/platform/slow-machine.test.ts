/**
 * Tests a platform that a cgroup limits to 0.1 CPU, and that has not compiled or downloaded anything yet. Operations
 * then take minutes, and must still succeed. Needs root and cgroup v1.
 */
import assert from 'node:assert/strict';
import { type ChildProcess, execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  chmodSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmdirSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { freePort } from '../../../src/base/net/free-port.ts';
import { groupsIn } from '../../../src/compute/cgroups/cgroups-v1.ts';
import { runDirectoryOf } from '../../../src/orchestration/host/platform-directory.ts';
import { slow } from '../../extent.ts';
import { executable } from '../../harness/cli.ts';
import { REPOSITORY, shellBlocks } from '../../harness/shell-blocks.ts';
import { waitUntil } from '../../harness/platform.ts';

const own = groupsIn(readFileSync('/proc/self/cgroup', 'utf8'), readFileSync('/proc/self/mountinfo', 'utf8'));
const options = slow((own === undefined || process.getuid!() !== 0) && 'it needs root and cgroup v1');
const START_TIMEOUT_MS = 20 * 60_000;

describe('a platform limited to 0.1 CPU starts, works and stops', { ...options, timeout: 3 * START_TIMEOUT_MS }, () => {
  let directory: string;
  let group: string;
  let platform: ChildProcess;
  let output = '';
  const dataDir = (): string => join(directory, 'data');
  const shell = (script: string) =>
    promisify(execFile)('sh', ['-e', '-c', script], {
      cwd: REPOSITORY,
      env: { ...process.env, STRATA_DATA_DIR: dataDir(), STRATA_PROJECT: 'first' },
    });

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'strata-slow-'));
    chmodSync(directory, 0o755);
    group = join(own!.cpu, `strata-slow-${process.pid}`);
    mkdirSync(group);
    writeFileSync(join(group, 'cpu.cfs_period_us'), '100000');
    writeFileSync(join(group, 'cpu.cfs_quota_us'), '10000');
    const args = ['start', '--data-dir', dataDir()];
    for (const option of ['--pg-port', '--pooled-port', '--http-port']) args.push(option, String(await freePort()));
    const caches = ['NODE_COMPILE_CACHE', 'XDG_CACHE_HOME', 'XDG_STATE_HOME', 'STRATA_EXTENSIONS_DIR'];
    platform = spawn('sh', ['-c', 'echo $$ >"$0/cgroup.procs" && exec "$@"', group, executable, ...args], {
      env: { ...process.env, ...Object.fromEntries(caches.map((name) => [name, join(directory, name)])) },
      stdio: ['ignore', 'pipe', 'pipe'],
    });
    for (const stream of [platform.stdout!, platform.stderr!]) stream.on('data', (chunk) => (output += chunk));
  });

  after(async () => {
    writeFileSync(join(group, 'cpu.cfs_quota_us'), '-1');
    if (platform.kill('SIGTERM')) await once(platform, 'exit');
    for (const entry of readdirSync(group, { withFileTypes: true })) {
      if (entry.isDirectory()) rmdirSync(join(group, entry.name));
    }
    rmdirSync(group);
    for (const path of [runDirectoryOf(dataDir()), directory]) rmSync(path, { recursive: true, force: true });
  });

  test('the first start compiles the native libraries and becomes ready', async () => {
    const isOver = (): boolean => /^ready$/m.test(output) || platform.exitCode !== null;
    await waitUntil(isOver, 'the platform has started', START_TIMEOUT_MS);
    assert.match(output, /^ready$/m);
  });

  test("the commands of the README's tour succeed", async () => {
    const { stdout } = await shell(shellBlocks('README.md', 'Branch, change, diff and merge').join('\n'));
    assert.match(stdout, /^merged dev into main$[^]*pro +\| +25/m);
  });

  test('creating a project shows the download of its Postgres, and waits for it', async () => {
    const { stderr } = await shell('bin/strata projects create --name second --pg-version 18');
    assert.match(stderr, /^downloading Postgres 18: .* unpacked/m);
    const { stdout } = await shell('bin/strata psql --project second -- -At -c "SHOW server_version_num"');
    assert.match(stdout, /^18/);
  });

  test('an upgrade shows the download of pg_upgrade, and keeps the rows', async () => {
    const { stderr } = await shell('bin/strata branches upgrade main --to 18 --yes');
    assert.match(stderr, /pg_upgrade.*: \d+ %/);
    const { stdout } = await shell('bin/strata psql main -- -At -c "SELECT count(*), version() FROM plans"');
    assert.match(stdout, /^2\|PostgreSQL 18/);
  });

  test('no service was restarted, and the platform stops cleanly', async () => {
    await shell('bin/strata stop');
    assert.doesNotMatch(readFileSync(join(dataDir(), 'logs/platform.log'), 'utf8'), /restarting it/);
    assert.doesNotMatch(output, /error during shutdown/);
  });
});
