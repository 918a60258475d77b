/**
 * Tests `strata start`: the errors that it reports before starting anything, the health check, and the CLI against a
 * running platform.
 */
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { freePort } from '../../../src/base/net/free-port.ts';
import { packageVersion } from '../../../src/base/process/package-version.ts';
import { stagedByGit } from '../../clients/git.ts';
import { noGit, noPsql } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { type CommandResult, runCommand } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const executable = resolve(import.meta.dirname, '../../../bin/strata');
const run = promisify(execFile);
/** Environment variables that would each break a connection or a Postgres process that inherited it. */
const PG_VARIABLES = {
  ...{ PGHOST: '/nowhere', PGPORT: '1', PGDATA: '/nowhere', PGDATABASE: 'none', PGUSER: 'none', PGPASSWORD: 'wrong' },
  ...{ PGSSLMODE: 'verify-full', PGSSLNEGOTIATION: 'direct', PGOPTIONS: '-c no_such_setting=1', PGREPLICATION: 'true' },
  ...{ PGSERVICE: 'none', PGTZ: 'nowhere', PGCLIENTENCODING: 'none', PGCLIENT_ENCODING: 'none', PGBINARY: '1' },
};

/** Asserts that `strata start` fails without a stack trace, and returns its stderr. */
async function refusal(args: readonly string[], env: NodeJS.ProcessEnv = process.env): Promise<string> {
  // Use free ports, because a developer's own platform may be listening on the default ones.
  const ports: string[] = [];
  for (const name of ['--pg-port', '--http-port']) {
    if (!args.includes(name)) ports.push(name, String(await freePort()));
  }
  try {
    await run(executable, ['start', ...args, ...ports], { timeout: 30_000, env });
  } catch (error) {
    const { code, stderr, stdout } = error as { code: number; stderr: string; stdout: string };
    assert([1, 2].includes(code), `exit code ${code}: ${stderr}${stdout}`);
    assert(!/^\s+at /m.test(stderr), `a stack trace is no message: ${stderr}`);
    return stderr;
  }
  throw new Error('it started');
}

describe('a started platform serves its API and CLI, and reports its status', () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-test-'));
  let platform: TestPlatform;

  before(async () => {
    writeFileSync(join(directory, 'systemd-notify'), `#!/bin/sh\necho "$@" >> ${directory}/told\n`, { mode: 0o755 });
    const env = { PATH: `${directory}:${process.env['PATH']}`, NOTIFY_SOCKET: join(directory, 'socket') };
    platform = await TestPlatform.start({ env: { ...env, ...PG_VARIABLES } });
  });
  after(async () => {
    await platform.destroy();
    rmSync(directory, { recursive: true });
  });

  test('strata start prints the connection string, the API URL and "ready", one per line', () => {
    assert.match(
      platform.output,
      new RegExp(`^open the console in a browser: http://127\\.0\\.0\\.1:${platform.httpPort}/ .*strata console`, 'm'),
    );
    assert.doesNotMatch(platform.output, /#sign-in=/, 'only a terminal gets the link');
    const lines = platform.output.trim().split('\n').slice(-3);
    assert.match(lines[0] ?? '', /postgresql:\/\/.+@.+:\d+\/.+/);
    assert.match(lines[1] ?? '', new RegExp(`http://127\\.0\\.0\\.1:${platform.httpPort}`));
    assert.equal(lines[2], 'ready');
  });

  test('git ignores everything in the data directory', { skip: noGit }, () => {
    assert.deepEqual(stagedByGit(platform.dataDir), []);
  });

  test("neither the platform nor a command uses the user's PG* variables", async () => {
    const environment = { ...process.env, ...PG_VARIABLES, STRATA_DATA_DIR: platform.dataDir };
    await runCommand(['databases', 'create', 'shop'], environment);
    const { stdout } = await runCommand(['dump', '--database', 'shop', '--', '--create'], environment);
    assert.match(stdout, /CREATE DATABASE shop/);
  });

  test('the platform notifies systemd when it is ready', async () => {
    const told = (): string =>
      existsSync(join(directory, 'told')) ? readFileSync(join(directory, 'told'), 'utf8') : '';
    await waitUntil(() => told() === '--ready\n', 'systemd is told');
  });

  test('/health is public, and the API requires a key', async () => {
    const base = `http://127.0.0.1:${platform.httpPort}`;
    assert.equal((await fetch(`${base}/health`)).status, 200);
    assert.equal((await fetch(`${base}/api/v2/projects`)).status, 401);
    assert.equal((await platform.api('GET', '/projects')).status, 200);
  });

  test('a second platform on the same data directory or port fails, naming the conflict', async () => {
    const ports = ['--pg-port', String(await freePort()), '--http-port', String(await freePort())];
    assert.match(await refusal(['--data-dir', platform.dataDir, ...ports]), /in use/);
    const elsewhere = mkdtempSync(join(tmpdir(), 'strata-test-'));
    const taken = await refusal(['--data-dir', elsewhere, '--pg-port', String(platform.pgPort), ...ports.slice(2)]);
    assert.match(taken, new RegExp(`${platform.pgPort}`));
    const byNpm = { ...process.env, npm_lifecycle_event: 'start' };
    assert.match(await refusal(['--data-dir', platform.dataDir, ...ports], byNpm), /in use/);
    rmSync(elsewhere, { recursive: true });
  });

  test('the CLI creates, connects to and deletes a project', async () => {
    const created = await platform.cliJson<{ project: { id: string } }>(['projects', 'create', '--name', 'second']);
    const uri = (await platform.cli(['connection-string', '--project', created.project.id])).stdout.trim();
    assert.equal(await platform.psql('SELECT 1', uri), '1');
    const names = (await platform.cliJson<{ name: string }[]>(['projects', 'list'])).map((project) => project.name);
    assert(names.includes('second'));
    await platform.cli(['projects', 'delete', '--yes', created.project.id]);
    await assert.rejects(platform.psql('SELECT 1', uri));
  });

  test('strata status shows the processes and WAL, as text and as JSON', async () => {
    // The query above gives the branch some WAL. Before a branch's first use, `strata status` has no WAL to report for
    // it.
    await platform.psql('SELECT 1');
    assert.match((await platform.cli(['status'])).stdout, /pageserver/);
    assert.match(
      (await platform.cli(['status'])).stdout,
      /WAL +\d+ branch(es)?: .* on each safekeeper, .* not yet ingested/,
    );
    const { wal } = await platform.cliJson<{ wal: { branch: string | null; state: string; kept_size: number }[] }>([
      'status',
    ]);
    const main = wal.find(({ branch }) => branch === 'first/main');
    assert.equal(main?.state, 'ok');
    assert(main.kept_size > 0);
  });

  test('--version and status show the package version, also through STRATA_API_URL', async () => {
    const version = packageVersion();
    assert.equal((await platform.cli(['--version'])).stdout.trim(), version);
    const local = { STRATA_DATA_DIR: platform.dataDir };
    const remote = { STRATA_API_URL: `http://127.0.0.1:${platform.httpPort}`, STRATA_API_KEY: platform.apiKey };
    for (const env of [local, remote]) {
      const status = async (...args: string[]) =>
        (await runCommand(['status', ...args], { ...process.env, ...env })).stdout;
      assert.equal(/^version +(.*)$/m.exec(await status())?.[1], version);
      assert.equal(JSON.parse(await status('--output', 'json')).version, version);
    }
  });

  test('status and doctor show the Postgres minor version in use', async () => {
    const [version = ''] = (await platform.psql('SHOW server_version')).split(' ');
    for (const command of ['status', 'doctor']) {
      // Ignore the exit code, because `strata doctor` exits with 1 on a machine with little free disk space.
      const print = (...args: string[]) =>
        platform.cli([command, ...args]).catch((error: unknown) => error as CommandResult);
      assert((await print()).stdout.includes(`Postgres ${version}`), command);
      const shown = JSON.parse((await print('--output', 'json')).stdout) as {
        postgres_versions: { version: string }[];
      };
      assert.deepEqual(
        shown.postgres_versions.map((each) => each.version),
        [version],
      );
    }
  });

  test('status, doctor and the log show the confinement level', async () => {
    const { confinement } = await platform.cliJson<{ confinement: { level: string; reason?: string } }>(['status']);
    const { level, reason } = confinement;
    assert.match(level, /^(none|landlock|namespaces|full)$/);
    assert.equal(reason === undefined, level === 'full');
    const text = reason === undefined ? level : `${level} (${reason})`;
    assert.equal(/^confinement +(.*)$/m.exec((await platform.cli(['status'])).stdout)?.[1], text);
    const { stdout } = await platform.cli(['doctor']).catch((error: unknown) => error as CommandResult);
    assert(stdout.includes(`confinement level ${text}\n`), stdout);
    assert(readFileSync(join(platform.dataDir, 'logs', 'platform.log'), 'utf8').includes(`confinement level ${level}`));
  });

  test('strata psql runs a query', { skip: noPsql }, async () => {
    const { stdout } = await platform.cli(['psql', '--', '-X', '-A', '-t', '-c', 'SELECT 6 * 7']);
    assert.equal(stdout.trim(), '42');
  });

  test('logs --follow streams new Postgres log lines as JSON until it is interrupted', async (context) => {
    const fail = (word: string) => assert.rejects(platform.psql(`SELECT ${word}`));
    await fail('before');
    const args = ['logs', '-f', 'main', '--output', 'json', '--data-dir', platform.dataDir];
    const logs = spawn(executable, args, { stdio: ['ignore', 'pipe', 'inherit'] });
    context.after(() => logs.kill());
    const entries: { severity?: string; database?: string; msg: string }[] = [];
    createInterface({ input: logs.stdout }).on('line', (line) => entries.push(JSON.parse(line) as (typeof entries)[0]));
    const errorOf = (word: string) => entries.find(({ msg }) => msg.startsWith(`column "${word}" does not exist`));
    await waitUntil(() => errorOf('before') !== undefined, 'the last lines are printed');
    await fail('since');
    await waitUntil(() => errorOf('since') !== undefined, 'a new line is printed');
    assert.deepEqual([errorOf('since')!.severity, errorOf('since')!.database], ['ERROR', 'stratadb']);
    logs.kill('SIGINT');
    await once(logs, 'exit');
  });

  test('strata start --output json prints one JSON line', async () => {
    const { connectionString } = platform;
    await platform.stop();
    await platform.start(['--output', 'json'], { npm_lifecycle_event: 'start' });
    assert.deepEqual(JSON.parse(/^\{.*$/m.exec(platform.output)![0]), {
      connection_uri: connectionString,
      api_url: `http://127.0.0.1:${platform.httpPort}/api/v2`,
      state: 'ready',
    });
    assert.doesNotMatch(platform.output, /^(ready|postgresql:.*)$/m);
  });

  test('a platform started by npm stops on a signal to its own process', { timeout: 120_000 }, async () => {
    assert.equal(await platform.stop(), 0);
  });
});

test('the container entrypoint keeps the output of strata start out of the log', async () => {
  const cwd = resolve(import.meta.dirname, '../../..');
  assert.equal((await run('deploy/entrypoint', ['start', '--help'], { cwd })).stdout, '');
  assert.match((await run('deploy/entrypoint', ['--help'], { cwd })).stdout, /Usage: strata/);
});

describe('strata start explains why it cannot start', () => {
  test('strata start fails with a hint if there is no C compiler', async () => {
    const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
    const bin = mkdtempSync(join(tmpdir(), 'strata-bin-'));
    for (const tool of ['sh', 'dirname', 'readlink'])
      writeFileSync(join(bin, tool), `#!/bin/sh\nexec /usr/bin/${tool} "$@"\n`, { mode: 0o755 });
    writeFileSync(join(bin, 'sh'), '#!/bin/sh\nexec /bin/sh "$@"\n', { mode: 0o755 });
    const environment = { ...process.env, PATH: bin, NODE_COMPILE_CACHE: join(bin, 'nothing-compiled-yet') };
    const said = await refusal(['--data-dir', dataDir], environment);
    assert.match(said, /C compiler/);
    rmSync(dataDir, { recursive: true });
    rmSync(bin, { recursive: true });
  });

  test('strata start names a port that is in use, and the option that changes it', async () => {
    const server = createServer();
    await new Promise<void>((done) => server.listen(0, '127.0.0.1', done));
    const address = server.address();
    assert(typeof address === 'object' && address !== null);
    const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
    const said = await refusal([
      '--data-dir',
      dataDir,
      '--http-port',
      String(address.port),
      '--pg-port',
      String(await freePort()),
    ]);
    assert.match(said, new RegExp(`${address.port}.*--http-port`));
    server.close();
    rmSync(dataDir, { recursive: true });
  });

  test('strata start on 0.0.0.0 fails if the port is in use on a single address', async () => {
    const port = await freePort();
    const server = createServer();
    await new Promise<void>((done) => server.listen(port, '127.0.0.2', done));
    const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
    const ports = ['--pg-port', String(await freePort()), '--http-port', String(port)];
    const said = await refusal(['--data-dir', dataDir, '--host', '0.0.0.0', ...ports]);
    assert.match(said, new RegExp(`port ${port} is in use: choose another with --http-port`));
    server.close();
    rmSync(dataDir, { recursive: true });
  });

  test('strata start rejects a bad data directory, missing binaries and invalid values', async () => {
    const file = join(mkdtempSync(join(tmpdir(), 'strata-test-')), 'file');
    writeFileSync(file, '');
    assert.match(await refusal(['--data-dir', join(file, 'below')]), /below.*--data-dir/s);
    assert.match(await refusal(['--data-dir', '/proc/below']), /below.*--data-dir/s);
    const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
    const elsewhere = ['--pg-version', '16', '--pg-bin-dir', dirname(process.execPath)];
    assert.match(await refusal(['--data-dir', dataDir, ...elsewhere]), /postgres.*--pg-bin-dir/);
    assert.match(await refusal(['--data-dir', dataDir, '--pg-version', '9']), /9/);
    assert.match(await refusal(['--data-dir', dataDir, '--pg-port', 'many']), /many/);
    assert.match(await refusal(['--data-dir', dataDir, '--safekeepers', '0']), /0/);
    rmSync(dataDir, { recursive: true });
  });

  test(
    'the platform starts below a directory that only root may enter',
    slow(process.geteuid?.() !== 0 && 'only root can make one'),
    async () => {
      const closed = mkdtempSync(join(tmpdir(), 'strata-closed-'));
      chmodSync(closed, 0o700);
      mkdirSync(join(closed, 'data'));
      const platform = await TestPlatform.start({ dataDir: join(closed, 'data') });
      assert.equal(await platform.psql('SELECT 1'), '1');
      await platform.destroy();
      rmSync(closed, { recursive: true });
    },
  );
});
