import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, unlinkSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { FastifyInstance } from 'fastify';
import { World } from '../../test/harness/fake-world.ts';
import { lockDirectory } from '../base/disk/directory-lock.ts';
import { StrataError } from '../base/errors.ts';
import { freePort } from '../base/net/free-port.ts';
import { createApiServer } from '../control/http/server.ts';
import { parsePoint } from './client/point.ts';
import { psqlEnvironment } from './projects/connect.ts';
import { formatAgo, formatBytes, formatDuration, formatTable } from '../base/format.ts';
import { runCli } from './program.ts';
import type { PlatformFile } from '../api/control.ts';
import type { WalLag } from '../api/wal-status.ts';
import { lowestConfinement } from '../api/settings/confinement.ts';
import type { StartOptions } from '../api/start-options.ts';

interface Program {
  readonly name: string;
  readonly programArguments: readonly string[];
  readonly environment: NodeJS.ProcessEnv;
}

/** Runs CLI commands in-process and captures their output. No platform is running. */
class Terminal {
  readonly environment: NodeJS.ProcessEnv = {};
  directory = '/';
  readonly programs: Program[] = [];
  started: StartOptions | undefined;
  startError: Error | undefined;
  programExitCode = 0;
  lags: readonly WalLag[] = [];
  silent: readonly number[] = [];

  async run(...commandLine: string[]): Promise<{ code: number; out: string; error: string }> {
    const out: string[] = [];
    const errors: string[] = [];
    const code = await runCli(commandLine, {
      version: '1.2.3',
      start: async (options) => {
        if (this.startError !== undefined) throw this.startError;
        this.started = options;
      },
      walLags: async () => ({ lags: this.lags, silent: this.silent }),
      context: {
        print: (text) => out.push(text),
        printError: (text) => errors.push(text),
        environment: this.environment,
        directory: this.directory,
        now: Date.now,
        runProgram: async (name, programArguments, environment) => {
          this.programs.push({ name, programArguments, environment });
          return this.programExitCode;
        },
      },
    });
    return { code, out: out.join('\n'), error: errors.join('\n') };
  }

  /** Runs a command, asserts that it succeeds, and returns its output. */
  async ok(...commandLine: string[]): Promise<string> {
    const { code, out, error } = await this.run(...commandLine);
    assert.equal(code, 0, error);
    assert.equal(error, '');
    return out;
  }

  async json<T>(...commandLine: string[]): Promise<T> {
    return JSON.parse(await this.ok(...commandLine, '--output', 'json')) as T;
  }

  /** Asserts that a command exits with `code` and that its error output contains all of `words`. */
  async fails(code: number, words: string[], ...commandLine: string[]): Promise<void> {
    const result = await this.run(...commandLine);
    assert.equal(result.code, code, `${result.out}${result.error}`);
    assert.equal(result.out, '');
    for (const word of words) assert(result.error.includes(word), `"${result.error}" says ${word}`);
  }
}

/**
 * A test terminal for the CLI, with a control plane behind a real HTTP server. The CLI finds the server through the
 * data directory.
 */
class RunningTerminal extends Terminal implements AsyncDisposable {
  readonly world = new World();
  readonly server: FastifyInstance = createApiServer({
    control: this.world.control,
    isReady: () => true,
  });

  static async open(): Promise<RunningTerminal> {
    const terminal = new RunningTerminal();
    terminal.world.nowMs = Date.now();
    await terminal.server.listen({ host: '127.0.0.1', port: 0 });
    terminal.environment['STRATA_DATA_DIR'] = terminal.world.dataDirectory;
    terminal.writePlatformFile({ pid: process.pid, httpPort: terminal.httpPort });
    return terminal;
  }

  get httpPort(): number {
    const address = this.server.server.address();
    assert(typeof address === 'object' && address !== null);
    return address.port;
  }

  writePlatformFile(
    values: Pick<PlatformFile, 'pid' | 'httpPort'> &
      Partial<Pick<PlatformFile, 'walLimitBytes' | 'safekeepers' | 'objectStore'>>,
  ): void {
    const file = {
      host: '127.0.0.1',
      pgPort: 55432,
      // The pageserver address points at the API server, so it appears up. The safekeeper appears down.
      pageserver: { host: '127.0.0.1', port: values.httpPort },
      safekeepers: [{ host: '127.0.0.1', port: 1 }],
      startedAtMs: Date.now() - 65_000,
      version: '1.2.3',
      ...values,
    };
    writeFileSync(join(this.world.dataDirectory, 'platform.json'), JSON.stringify(file));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.server.close();
    await this.world[Symbol.asyncDispose]();
  }
}

test('a missing or stopped platform is reported with a hint', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-cli-'));
  const terminal = new Terminal();
  await terminal.fails(
    1,
    ['no data directory', join(directory, 'none'), 'strata start'],
    'status',
    '--data-dir',
    join(directory, 'none'),
  );
  terminal.environment['STRATA_DATA_DIR'] = directory;
  await terminal.fails(1, ['not the data directory of a platform', '--data-dir'], 'status');
  writeFileSync(join(directory, 'api-key'), 'key\n');
  await terminal.fails(1, ['not running', 'strata start'], 'projects', 'list');
  rmSync(directory, { recursive: true });

  await using running = await RunningTerminal.open();
  // This pid exceeds Linux's maximum, so the process appears dead.
  running.writePlatformFile({ pid: 2 ** 22 + 1, httpPort: 1 });
  await running.fails(1, ['not running'], 'status');
  running.writePlatformFile({ pid: process.pid, httpPort: 1 });
  await running.fails(1, ['not running'], 'status');
});

test('a rejected API key is reported without printing the key', async () => {
  await using terminal = await RunningTerminal.open();
  writeFileSync(join(terminal.world.dataDirectory, 'api-key'), 'strata_wrong\n');
  const { code, error } = await terminal.run('projects', 'list');
  assert.equal(code, 1);
  assert.match(error, /rejected the API key/);
  assert(!error.includes('strata_wrong'));
  unlinkSync(join(terminal.world.dataDirectory, 'api-key'));
  await terminal.fails(1, ['no api-key'], 'projects', 'list');
});

test('api-keys creates, lists and revokes keys, including the key that the CLI itself uses', async () => {
  await using terminal = await RunningTerminal.open();
  const { code, out: key, error } = await terminal.run('api-keys', 'create', '--name', 'deploy');
  assert.deepEqual([code, /^strata_\w+$/.test(key), error.includes(key)], [0, true, false], error);
  const listed = await terminal.json<{ id: number; name: string }[]>('api-keys');
  assert.deepEqual(
    listed.map(({ name }) => name),
    ['deploy', 'api-key file'],
  );
  assert(!(await terminal.ok('api-keys', 'list')).includes(key));
  assert.equal((await terminal.json<unknown[]>('keys')).length, 2);
  await terminal.ok('projects', 'create', '--name', 'shop');
  await terminal.fails(2, ['api-keys create NAME'], 'api-keys', 'create');
  await terminal.fails(2, ['--metrics'], 'api-keys', 'create', '--name', 'its', '--metrics', '--read-only');
  await terminal.run('api-keys', 'create', '--name', 'its', '--metrics', '--project', 'shop');
  await terminal.run('api-keys', 'create', '--name', 'ci', '--project', 'shop');
  await terminal.run('api-keys', 'create', 'eye', '--read-only');
  const keys = await terminal.ok('api-keys');
  assert.match(keys, /^5 +eye +read-only .*\n4 +ci +full on [a-z]+-[a-z]+-\d+ .*\n3 +its +metrics on [a-z]+-/m);
  for (const id of ['3', '4', '5']) await terminal.ok('api-keys', 'revoke', '--yes', id);
  for (const { id } of listed) await terminal.ok('api-keys', 'revoke', '--yes', '--accept-known-passwords', String(id));
  assert.equal((await terminal.json<unknown[]>('api-keys')).length, 1);
  await terminal.fails(1, ['API key 1 does not exist'], 'api-keys', 'revoke', '--yes', '1');
  await terminal.fails(2, ['"deploy"', 'strata api-keys'], 'api-keys', 'revoke', '--yes', 'deploy');
});

test('another program on the API port is not mistaken for the platform', async (context) => {
  await using terminal = await RunningTerminal.open();
  const answers = ['<html>Welcome</html>', '', 'null', '"ready"', '[', '{}'];
  const server = createServer((_request, response) => void response.end(answers[0]));
  context.after(() => server.close());
  await new Promise<void>((done) => void server.listen(0, '127.0.0.1', done));
  terminal.writePlatformFile({ pid: process.pid, httpPort: (server.address() as AddressInfo).port });
  for (; answers.length > 0; answers.shift()) await terminal.fails(1, ['another program'], 'status');
});

test('status shows the WAL backlog and its limit', async () => {
  await using terminal = await RunningTerminal.open();
  const GB = 1024 ** 3;
  const lag = {
    timelineId: 'a'.repeat(32),
    commitLsn: 10 * GB,
    notInPagesBytes: 0,
    notUploadedBytes: 1.2 * GB,
    notOffloadedBytes: 0,
    keptBytes: 1.5 * GB,
    isOffloadFailing: false,
    failures: [],
    damaged: [],
  };
  const text = async (): Promise<string> => terminal.ok('status');
  terminal.lags = [lag];
  assert.match(
    await text(),
    /1 branch: up to 1.50 GB on each safekeeper, .* object store\n +page uploads to the object store are 1.20 GB of WAL behind \(limit 16 GB per branch\)/,
  );
  assert.doesNotMatch(await text(), /throttled/);
  terminal.writePlatformFile({ pid: process.pid, httpPort: terminal.httpPort, walLimitBytes: 4 * GB });
  assert.match(
    await text(),
    /is throttled: ingest backlog 0 B \(limit 4 GB\), page upload backlog 1.20 GB \(limit 4 GB\), 1.50 GB/,
  );
  terminal.lags = [lag, { ...lag, timelineId: 'b'.repeat(32), notUploadedBytes: 4 * GB }];
  assert.match(await text(), /page uploads to the object store are up to 4 GB of WAL behind \(limit 4 GB per branch\)/);
  assert.match(await text(), /b{32} is blocked/);
  const status = await terminal.json<{ wal_limit_size: number; wal: { state: string }[] }>('status');
  assert.deepEqual([status.wal_limit_size, status.wal.map(({ state }) => state)], [4 * GB, ['slowed', 'stopped']]);
});

test('status reports corrupt WAL with the cause and the next step', async () => {
  await using terminal = await RunningTerminal.open();
  const timelineId = 'a'.repeat(32);
  const sizes = { commitLsn: 10, notOffloadedBytes: 0, keptBytes: 10, isOffloadFailing: false };
  terminal.lags = [{ timelineId, ...sizes, failures: [], damaged: [{ safekeeper: 4, reason: 'a wrong CRC' }] }];
  const safekeepers = [1, 4, 5].map((id) => ({ id, host: '127.0.0.1', port: 1 }));
  terminal.writePlatformFile({ pid: process.pid, httpPort: terminal.httpPort, safekeepers });
  assert.match(
    await terminal.ok('status'),
    /a{32} is corrupt: .*; safekeeper 4: a wrong CRC; the other safekeepers repair it .* "strata safekeepers replace 4"/,
  );
  const status = await terminal.json<{ wal: { state: string; damaged: object[]; next_step: string }[] }>('status');
  assert.equal(status.wal[0]!.state, 'damaged');
  assert.deepEqual(status.wal[0]!.damaged, [{ safekeeper: 4, reason: 'a wrong CRC' }]);
  assert.match(status.wal[0]!.next_step, /safekeepers replace 4/);
  terminal.writePlatformFile({ pid: process.pid, httpPort: terminal.httpPort, safekeepers: safekeepers.slice(1, 2) });
  assert.match(await terminal.ok('status'), /too few other safekeepers have this WAL/);
});

test('status shows the capabilities of the S3 server', async () => {
  await using terminal = await RunningTerminal.open();
  const objectStore = 's3://b/p?endpoint=http://127.0.0.1:1&checksums=crc32&conditional-puts=false';
  terminal.writePlatformFile({ pid: process.pid, httpPort: terminal.httpPort, objectStore });
  assert.match(await terminal.ok('status'), /object store .*\(checksums: crc32; conditional puts: no\), /);
  const { object_store: store } = await terminal.json<{ object_store: Record<string, unknown> }>('status');
  assert.deepEqual([store['checksums'], store['conditional_puts']], ['crc32', false]);
});

test('status shows the uptime, endpoints, object store and services', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  await terminal.world.control.operations.idle();
  const text = await terminal.ok('status');
  assert.match(text, /ready, up 1 minute/);
  assert.match(text, /1, 1 active/);
  assert.match(text, /\/fake\/object-store, 3 MB in 2 branches to be uploaded/);
  assert.match(text, /pageserver, safekeeper 1; not responding: safekeeper 1: commits and wakes wait for a majority/);
  const status = await terminal.json<{ ready: boolean; data_directory: string; project_count: number }>('status');
  assert.deepEqual(
    [status.ready, status.data_directory, status.project_count],
    [true, terminal.world.dataDirectory, 1],
  );
});

test('status reports a safekeeper that accepts connections but does not respond', async () => {
  await using terminal = await RunningTerminal.open();
  const address = { host: '127.0.0.1', port: terminal.httpPort };
  const safekeepers = [3, 4, 5].map((id) => ({ id, ...address }));
  terminal.writePlatformFile({ pid: process.pid, httpPort: terminal.httpPort, safekeepers });
  const services = async (): Promise<string> => /^services +(.*)$/m.exec(await terminal.ok('status'))![1]!;
  assert.equal(await services(), 'pageserver, safekeeper 3, safekeeper 4, safekeeper 5');
  terminal.silent = [5];
  assert.match(await services(), /; not responding: safekeeper 5$/);
  terminal.silent = [3, 5];
  assert.match(await services(), /; not responding: safekeeper 3, safekeeper 5: commits and wakes wait/);
  const status = await terminal.json<{ services: { name: string; up: boolean }[] }>('status');
  assert.deepEqual(
    status.services.filter(({ up }) => !up).map(({ name }) => name),
    ['safekeeper 3', 'safekeeper 5'],
  );
});

test('projects can be created, listed and deleted by ID or name', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.fails(1, ['no project', 'projects create'], 'branches', 'list');
  const text = await terminal.ok('projects', 'create', '--name', 'shop', '--role', 'alice', '--database', 'books');
  assert.match(text, /postgresql:\/\/alice:\w+@127\.16\.0\.1:55432\/books$/m);
  const created = await terminal.json<{ project: { id: string } }>(
    'projects',
    'create',
    '--name',
    'other',
    '--pg-version',
    '17',
  );
  assert.match(await terminal.ok('projects', 'list'), /^ID +NAME +POSTGRES +CREATED\n/);
  assert.equal((await terminal.json<unknown[]>('projects', 'list')).length, 2);
  await terminal.fails(2, ['--project', 'shop', 'other'], 'branches', 'list');
  await terminal.fails(1, ['"none"', 'shop'], 'branches', 'list', '--project', 'none');
  await terminal.ok('branches', 'list', '--project', 'shop');
  await terminal.ok('branches', 'list', '--project', created.project.id);
  const updated = await terminal.ok('projects', 'update', 'shop', '--name', 'store', '--retention', '36h');
  assert.match(updated, /^project +store\nid +[a-z0-9-]+\nretention +36 hours$/);
  await terminal.ok('projects', 'update', 'store', '--name', 'shop');
  await terminal.fails(2, ['--name, --retention'], 'projects', 'update', 'shop');
  for (const history of ['5h', '31d', '-1d', 'x', '7']) {
    await terminal.fails(2, [history, '6h to 30d'], 'projects', 'update', 'shop', `--retention=${history}`);
  }
  const retained = await terminal.json<{ project: { id: string; history_retention_seconds: number } }>(
    ...['projects', 'create', '--retention', '1d'],
  );
  assert.equal(retained.project.history_retention_seconds, 86_400);
  await terminal.ok('projects', 'delete', '--yes', retained.project.id);
  await terminal.fails(1, ['16', 'available: 17'], 'projects', 'create', '--pg-version', '16');
  await terminal.fails(2, ['"x"'], 'projects', 'create', '--pg-version', 'x');
  assert.match(await terminal.ok('projects', 'delete', '--yes', 'shop'), /deleted project shop/);
  await terminal.ok('branches', 'list');
  await terminal.ok('projects', 'create', '--name', 'other');
  await terminal.fails(2, ['"other"', created.project.id], 'projects', 'delete', '--yes', 'other');
});

test('STRATA_PROJECT selects a project, and a misspelled name gets a suggestion', async () => {
  await using terminal = await RunningTerminal.open();
  for (const name of ['shop', 'blog']) await terminal.ok('projects', 'create', '--name', name);
  await terminal.fails(2, ['--project or STRATA_PROJECT', 'shop', 'blog'], 'branches', 'list');
  terminal.environment['STRATA_PROJECT'] = 'blog';
  await terminal.ok('branches', 'create', '--name', 'dev');
  await terminal.fails(1, ['"dve", did you mean "dev"?', 'main'], 'connection-string', 'dve');
  await terminal.fails(1, ['"dev" (branches: main)'], 'connection-string', 'dev', '--project', 'shop');
  terminal.environment['STRATA_PROJECT'] = 'blgo';
  await terminal.fails(1, ['"blgo"', 'did you mean "blog"?'], 'branches', 'list');
});

test('the data directory is found from a subdirectory', async (context) => {
  await using terminal = await RunningTerminal.open();
  const directory = mkdtempSync(join(tmpdir(), 'strata-cli-'));
  context.after(() => rmSync(directory, { recursive: true }));
  symlinkSync(terminal.environment['STRATA_DATA_DIR']!, join(directory, '.strata'));
  delete terminal.environment['STRATA_DATA_DIR'];
  terminal.directory = join(directory, 'a', 'b');
  mkdirSync(terminal.directory, { recursive: true });
  assert.match(await terminal.ok('status'), new RegExp(`^data +${directory}/.strata$`, 'm'));
});

test('a branch can be restored to a past LSN, to its backup branch or to its parent', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  const text = await terminal.ok('branches', 'restore', 'main', '--at', '0/1500000');
  const backup = /^previous state +kept as branch (main_old_\S+)$/m.exec(text)![1]!;
  assert(text.endsWith(`strata branches restore main ${backup}`), text);
  await terminal.ok('branches', 'restore', 'main', backup);
  await terminal.ok('branches', 'create', '--name', 'd@v', '--no-endpoint');
  await terminal.ok('branches', 'reset', 'd@v', '--parent', '--preserve-under-name', 'before');
  await terminal.ok('branches', 'restore', 'd@v', '^parent@0/1500000');
  await terminal.ok('branches', 'restore', 'main', 'd@v');
  await terminal.ok('branches', 'restore', 'main', 'd@v@0/1500000');
  await terminal.fails(2, ['--at POINT'], 'branches', 'restore', 'main');
  await terminal.fails(2, ['both'], 'branches', 'restore', 'main', '^self@0/1500000', '--at', '10m ago');
  await terminal.fails(2, ['"soon"'], 'branches', 'restore', 'main', '^self@soon');
  await terminal.fails(1, ['no parent'], 'branches', 'reset', 'main');
  await terminal.fails(1, ['F/0', 'future'], 'branches', 'restore', 'main', '--at', 'F/0');
});

test('create commands accept the new name as an argument or with --name', async () => {
  await using terminal = await RunningTerminal.open();
  assert.match(await terminal.ok('projects', 'create', 'shop'), /^project +shop$/m);
  assert.match(await terminal.ok('branches', 'create', 'dev', '--no-endpoint'), /^branch +dev$/m);
  assert.match(await terminal.ok('branches', 'create', '--no-endpoint', '--name', 'dev2'), /^branch +dev2$/m);
  assert.match(await terminal.ok('snapshots', 'create', 'v1'), /^snapshot +v1$/m);
  assert.match(await terminal.ok('snapshots', 'restore', 'v1', 'again'), /^branch +again \(br-/m);
  assert.match(await terminal.ok('databases', 'create', '--name', 'notes'), /database notes/);
  await terminal.fails(2, ['roles create NAME'], 'roles', 'create');
  await terminal.fails(2, ['dev3', 'dev4'], 'branches', 'create', 'dev3', '--name', 'dev4');
});

test('branches can be created at the head, an LSN or a time, then listed and deleted', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  const text = await terminal.ok('branches', 'create', '--name', 'dev');
  assert.match(text, /^branch +dev$/m);
  assert.match(text, /^parent +main at 0\/1500000$/m);
  assert.match(text, /^connection +postgresql:/m);
  await terminal.ok('branches', 'create', '--name', 'leaf', '--parent', 'dev', '--at', '0/1500000', '--no-endpoint');
  assert.match(await terminal.ok('branches', 'at'), /^lsn +0\/1500000\nlast commit +none yet\nbranch +main$/);
  await terminal.fails(2, ['the point "soon"'], 'branches', 'at', 'soon');
  await terminal.fails(1, ['F/0', 'newest'], 'branches', 'at', 'F/0', '--branch', 'dev');
  const at = new Date(Date.now() + 1).toISOString().replace('T', ' ').replace('Z', '+00');
  terminal.world.nowMs = Date.now() + 10;
  assert.match(
    await terminal.ok('branches', 'create', '--name', 'past', '--at', at),
    /^time +20\d\d-\d\d-\d\d [\d:.]+\+00:00$/m,
  );
  assert.match(await terminal.ok('branches', 'at', at.replace('+00', ' UTC')), /^requested +20.*\+00:00 \(UTC\)$/m);
  const list = await terminal.ok('branches', 'list');
  assert.match(list, /^main \(default\) +br-/m);
  assert.match(list, /^leaf +br-[a-z0-9-]+ +dev +0\/1500000 +none /m);
  const branches = await terminal.json<{ name: string }[]>('branches', 'list');
  assert.deepEqual(branches.map((branch) => branch.name).toSorted(), ['dev', 'leaf', 'main', 'past']);

  await terminal.fails(1, ['"nope"', 'main, '], 'branches', 'delete', '--yes', 'nope');
  await terminal.fails(1, ['"nope"', 'main, '], 'branches', 'create', '--parent', 'nope');
  await terminal.fails(1, ['"dev"', 'in use'], 'branches', 'create', '--name', 'dev');
  await terminal.fails(1, ['F/0', 'newest'], 'branches', 'create', '--at', 'F/0');
  await terminal.fails(2, ['--at "soon"', '10m ago', 'LSN'], 'branches', 'create', '--at', 'soon');
  await terminal.fails(2, ['--at "yesterday"', ', or '], 'branches', 'create', '--at', 'yesterday');
  assert.match(await terminal.ok('branches', 'rename', 'past', 'gone'), /^renamed branch past \(br-.* to gone$/);
  await terminal.fails(1, ['"dev"', 'in use'], 'branches', 'rename', 'gone', 'dev');
  await terminal.fails(1, ['branch.name', 'control characters'], 'branches', 'rename', 'gone', 'two\nlines');
  await terminal.ok('branches', 'set-default', 'gone');
  assert.match(await terminal.ok('branches', 'list'), /^gone \(default\) +br-/m);
  await terminal.ok('branches', 'set-default', 'main');
  await terminal.fails(1, ['leaf'], 'branches', 'delete', '--yes', 'dev');
  await terminal.fails(1, ['default'], 'branches', 'delete', '--yes', 'main');
  assert.match(await terminal.ok('branches', 'delete', '--yes', 'leaf'), /deleted branch leaf \(br-/);
});

test('endpoints start and suspend accept an ID or a branch, and wait for completion', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  await terminal.ok('branches', 'create', '--name', 'dev');
  await terminal.ok('branches', 'create', '--name', 'bare', '--no-endpoint');
  assert.match(await terminal.ok('endpoints', 'start', 'dev'), /^endpoint ep-[a-z0-9-]+ is active$/);
  assert.match(await terminal.ok('endpoints', 'start', 'dev'), /already active$/);
  const endpoints = await terminal.json<{ id: string; current_state: string }[]>('endpoints', 'list');
  assert.deepEqual(
    endpoints.map((endpoint) => endpoint.current_state),
    ['active', 'active'],
  );
  assert.match(await terminal.ok('endpoints', 'suspend', endpoints[0]!.id), / is idle$/);
  const list = await terminal.ok('endpoints', 'list');
  for (const state of ['active', 'idle']) {
    assert.match(list, new RegExp(` (dev|main) +read-write +${state} +(just now|\\d+ seconds? ago)$`, 'm'));
  }
  await terminal.fails(1, ['bare', 'no endpoint', 'strata endpoints create bare'], 'endpoints', 'start', 'bare');
  await terminal.fails(1, ['"ep-x"', endpoints[0]!.id], 'endpoints', 'start', 'ep-x');
  await terminal.ok('endpoints', 'suspend');
  terminal.world.computes.startFailures.push(new Error('no room for Postgres'));
  await terminal.fails(1, ['no room for Postgres'], 'endpoints', 'start');
});

test('read-only endpoints can be created, listed with their lag, addressed by ID and deleted', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  const made = await terminal.json<{ id: string; connection_uri: string }>('endpoints', 'create', '--read-only');
  assert.equal(await terminal.ok('connection-string', made.id), made.connection_uri);
  assert.notEqual(await terminal.ok('connection-string', 'main'), made.connection_uri);
  await terminal.fails(1, ['already has a read-write endpoint'], 'endpoints', 'create', 'main');
  await terminal.ok('endpoints', 'start', made.id);
  assert.match(await terminal.ok('endpoints', 'list'), new RegExp(`^${made.id} +main +read-only +active .* 0 B$`, 'm'));
  await terminal.fails(1, ['by its ID', 'ep-'], 'endpoints', 'delete', '--yes', 'main');
  assert.equal(await terminal.ok('endpoints', 'delete', '--yes', made.id), `deleted endpoint ${made.id}`);
  await terminal.fails(1, [made.id], 'endpoints', 'delete', '--yes', made.id);
});

test('"branches changes" reports changes for one branch or between two, even when suspended', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  const timelineOf = async (name: string): Promise<string> =>
    (await terminal.json<{ name: string; timeline_id: string }[]>('branches', 'list')).find(
      (branch) => branch.name === name,
    )!.timeline_id;
  const { storage } = terminal.world;
  storage.commit(await timelineOf('main'), Date.now() * 1000);
  await terminal.ok('branches', 'create', '--name', 'dev');
  const before = ['--parent', 'dev', '--at', '0/1500000', '--no-endpoint'];
  assert.match(await terminal.ok('branches', 'create', '--name', 'old', ...before), /^parent +main at 0\/1500000$/m);
  await terminal.ok('endpoints', 'suspend', 'main');
  await terminal.ok('endpoints', 'suspend', 'dev');
  const nothing = await terminal.ok('branches', 'changes', 'dev', '--no-wake');
  assert.match(nothing, /^dev, from (\S+) to \1: 0 pages, 0 B\nnothing changed$/);
  storage.commit(await timelineOf('dev'), Date.now() * 1000);
  const dev = await terminal.ok('branches', 'changes', 'dev', '--no-wake');
  assert.match(dev, /^16383 +file 16384 +1 +8 kB +1 +- +- +- +grown from 0 to 1 pages$/m);
  const sides = await terminal.json<{ branch: string; from_lsn: string; pages: number }[]>(
    ...['branches', 'changes', 'dev', 'main', '--no-wake'],
  );
  assert.deepEqual(
    sides.map(({ branch, pages }) => [branch, pages]),
    [
      ['dev', 1],
      ['main', 0],
    ],
  );
  assert.equal(sides[0]!.from_lsn, sides[1]!.from_lsn);
  await terminal.fails(2, ['--from "x"', 'LSN'], 'branches', 'changes', 'dev', '--from', 'x');
  terminal.world.nowMs = Date.now() + 1000;
  const since = await terminal.ok('branches', 'changes', 'dev', '--no-wake', '--from', new Date().toISOString());
  assert.match(since, /^dev, from .*\n\nfrom +20\d\d-\d\d-\d\d [\d:.]+\+00:00 \(UTC\)$/s);
  await terminal.fails(1, ['2001-', 'before'], 'branches', 'changes', 'dev', '--to', '2001-01-31 12:00:00Z');
  await terminal.fails(
    2,
    ['--to', 'two branches'],
    'branches',
    'changes',
    'dev',
    'main',
    '--to',
    '2026-01-31T12:00:00Z',
  );
  await terminal.fails(1, ['FFFF/0', 'in the future'], 'branches', 'changes', 'dev', '--from', 'FFFF/0');
});

test('--help does not print "default: false" for flags', async () => {
  const terminal = new Terminal();
  for (const command of [['import'], ['branches', 'changes'], ['start']]) {
    assert.doesNotMatch(await terminal.ok(...command, '--help'), /default:\s+false/);
  }
  await terminal.fails(2, ["unknown option '-c'", "strata psql main -- -c 'SELECT 1'"], 'psql', '-c', 'SELECT 1');
});

test('connection-string prints the URI of the default branch or a named branch', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  await terminal.ok('branches', 'create', '--name', 'dev');
  const main = await terminal.ok('connection-string');
  const dev = await terminal.json<{ connection_uri: string }>('connection-string', 'dev');
  assert.notEqual(main, dev.connection_uri);
  assert.match(main, /^postgresql:\/\/stratadb_owner:\w+@127\.16\.0\.1:55432\/stratadb$/);
  const elsewhere = await terminal.ok('connection-string', 'dev', '--host', 'db.example.com');
  assert.match(elsewhere, /@db\.example\.com:55432\/stratadb\?options=endpoint%3Dep-[a-z0-9-]+&sslmode=require$/);
  await terminal.fails(1, ['host', 'db/x'], 'connection-string', '--host', 'db/x');
  await terminal.fails(1, ['"bob"', 'stratadb_owner'], 'connection-string', '--role', 'bob');
  await terminal.fails(1, ['"nope"', 'created with SQL'], 'connection-string', '--database', 'nope');
});

test('the operations command lists operations with their status', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  await terminal.ok('branches', 'create', '--name', 'dev');
  const table = await terminal.ok('operations');
  assert.match(table, /^STARTED +ACTION +BRANCH +STATUS +DURATION +ID +ERROR\n.* create branch +dev +finished /m);
  const [only, ...others] = await terminal.json<{ action: string }[]>('operations', '--limit', '1');
  assert.ok(only!.action.length > 0 && others.length === 0);
  await terminal.fails(2, ['--limit', '"0"'], 'operations', '--limit', '0');
});

test('audit lists the changes in all projects or in one project', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create', '--name', 'shop');
  await terminal.ok('projects', 'create', '--name', 'blog');
  await terminal.fails(1, ['"main"'], 'branches', 'create', '--name', 'main', '--project', 'blog');
  const table = await terminal.ok('audit');
  assert.match(table, /^TIME +KEY +ADDRESS +REQUEST +OBJECT +RESULT\n/);
  assert.match(table, / api-key file +127\.0\.0\.1 +POST \/projects +shop, main +done$/m);
  assert.match(table, / POST \/projects\/[a-z0-9-]+\/branches +- +.*"main"/);
  assert.equal((await terminal.json<unknown[]>('audit', '--project', 'shop')).length, 1);
  assert.equal((await terminal.json<unknown[]>('audit', '--limit', '2')).length, 2);
  await terminal.fails(2, ['--limit', 'from 1 to 1000'], 'audit', '--limit', '0');
  assert.deepEqual(await terminal.json('audit', '--kind', 'sign_in'), []);
  assert.match(await terminal.ok('audit', '--set-retention', '90'), /for 90 days/);
});

test('logs prints readable lines for a process, an endpoint or a branch', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  const [endpoint] = await terminal.json<{ id: string }[]>('endpoints', 'list');
  const directory = join(terminal.world.dataDirectory, 'logs');
  mkdirSync(directory, { recursive: true });
  const entry = { level: 40, time: 0, pid: 1, hostname: 'h', name: 'proxy', port: 5, why: 'a b', msg: 'is late' };
  writeFileSync(
    join(directory, 'proxy.log'),
    `${JSON.stringify({ ...entry, msg: 'first' })}\n${JSON.stringify(entry)}\n`,
  );
  await terminal.fails(1, ['has never been started'], 'logs', 'main');
  writeFileSync(join(directory, `${endpoint!.id}.log`), '2026-01-01 LOG:  {starting}\n');
  assert.equal(await terminal.ok('logs', 'proxy', '-n', '1'), '1970-01-01T00:00:00.000Z WARN is late port=5 why="a b"');
  assert.deepEqual(await terminal.json('logs', 'proxy', '-n', '1'), entry);
  assert.equal(await terminal.ok('logs', 'main'), '2026-01-01 LOG:  {starting}');
  const lines = [
    '2026-01-01 00:00:01.500 UTC [7] LOG:  a@b ERROR:  c',
    '2026-01-01 00:00:01.500 UTC [8] Ann B@shop STATEMENT:  SELECT',
    '\t"x"',
  ];
  writeFileSync(join(directory, `${endpoint!.id}.log`), `${lines.join('\n')}\n`);
  const time = Date.UTC(2026, 0, 1, 0, 0, 1, 500);
  assert.deepEqual(
    (await terminal.ok('logs', 'main', '-o', 'json')).split('\n').map((line) => JSON.parse(line) as unknown),
    [
      { time, pid: 7, severity: 'LOG', msg: 'a@b ERROR:  c' },
      { time, pid: 8, user: 'Ann B', database: 'shop', severity: 'STATEMENT', msg: 'SELECT' },
      { msg: '\t"x"' },
    ],
  );
  await terminal.fails(1, ['"nope"', 'proxy', 'main'], 'logs', 'nope');
  await terminal.fails(2, ['--lines', '"x"'], 'logs', '--lines', 'x');
});

test('status and doctor show the lowest confinement level, which is not a problem', async () => {
  await using terminal = await RunningTerminal.open();
  terminal.writePlatformFile({ pid: process.pid, httpPort: terminal.httpPort, safekeepers: [] });
  assert.doesNotMatch(await terminal.ok('status'), /confinement/);
  const agents: Parameters<typeof lowestConfinement>[0][number][] = [{ name: 'a', status: { level: 'full' } }];
  terminal.world.computes.confinement = () => lowestConfinement(agents);
  assert.match(await terminal.ok('status'), /^confinement +full on a$/m);

  for (const name of ['b', 'c']) agents.push({ name, status: { level: 'landlock', reason: 'no namespaces' } });
  assert.equal(await terminal.ok('doctor'), 'confinement level landlock on b, c (no namespaces)\nno problems found');

  agents.push({ name: 'd', status: { level: 'none', reason: 'no Landlock' } });
  for (const command of ['status', 'doctor']) {
    assert.deepEqual((await terminal.json<{ confinement: unknown }>(command)).confinement, {
      level: 'none',
      reason: 'no Landlock',
      agents: ['d'],
    });
  }
});

test('strata doctor fixes what it can, and reports other problems with a next step', async () => {
  await using terminal = await RunningTerminal.open();
  const { storage, control } = terminal.world;
  terminal.writePlatformFile({ pid: process.pid, httpPort: terminal.httpPort, safekeepers: [] });
  await terminal.ok('projects', 'create', '--name', 'shop');
  for (const name of ['dev', 'old']) await terminal.ok('branches', 'create', '--name', name);
  assert.equal(await terminal.ok('doctor'), 'no problems found');

  const branches = await terminal.json<{ id: string; name: string; timeline_id: string }[]>('branches', 'list');
  const [dev, old] = ['dev', 'old'].map((wanted) => branches.find(({ name }) => name === wanted)!);
  storage.failures.push(...Array.from({ length: 6 }, () => new StrataError('internal', 'no disk')));
  await terminal.ok('branches', 'delete', '--yes', 'old', '--now');
  await control.operations.idle();
  storage.failures.length = 0;
  assert.ok(storage.timelines.has(old!.timeline_id));
  storage.timelines.set('f'.repeat(32), { ...storage.timelines.get(dev!.timeline_id)! });
  storage.timelines.delete(dev!.timeline_id);

  const looked = await terminal.run('doctor');
  assert.equal(looked.code, 1);
  assert.match(
    looked.out,
    /^branch dev of project shop: its timeline is missing from storage\n  restore the missing /m,
  );
  assert.match(looked.out, /^branch old of project shop: deleted, but still uses disk space$/m);
  assert.match(
    looked.out,
    /^timeline f{32}: stored on pageserver and safekeeper 1, but belongs to no branch\n  if you restored an older /m,
  );
  const repaired = await terminal.run('doctor', '--fix');
  assert.match(repaired.out, /^branch old .*; fixed$/m);
  await control.operations.idle();
  assert.ok(!storage.timelines.has(old!.timeline_id));
  assert.doesNotMatch((await terminal.run('doctor')).out, /branch old/);

  const gone = { id: 2, host: '127.0.0.1', port: await freePort() };
  terminal.writePlatformFile({ pid: process.pid, httpPort: terminal.httpPort, safekeepers: [gone] });
  storage.listTimelines = () => Promise.reject(new Error('no memory'));
  assert.match((await terminal.run('doctor')).out, /^safekeeper 2: not responding .*\n.*\nplatform: .*no memory/);
});

test('shell completion offers commands, options, and project and branch names', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create', '--name', 'shop');
  await terminal.ok('branches', 'create', '--name', 'dev');
  const complete = async (...words: string[]): Promise<string[]> =>
    (await terminal.ok('complete', '--', ...words)).split('\n');
  assert.deepEqual(await complete('bra'), ['branches']);
  assert.deepEqual(await complete('branches', 'del'), ['delete']);
  assert.deepEqual((await complete('psql', '')).toSorted(), ['dev', 'main']);
  assert.deepEqual(await complete('branch', 'rm', 'd'), ['dev']);
  assert.deepEqual(await complete('psql', '--project', ''), ['shop']);
  assert.deepEqual(await complete('psql', '--project', 'shop', '--output', 'j'), ['json']);
  assert.deepEqual(await complete('connection-string', '--po'), ['--pooled']);
  assert.deepEqual(await complete('psql', 'dev', ''), ['']);
  assert.doesNotMatch(await terminal.ok('--help'), /\bcomplete /);
  await terminal.fails(2, ['bash', 'zsh', 'fish'], 'completion', 'tcsh');
});

test('errors are printed as JSON with --output json', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  const errorOf = async (...commandLine: string[]): Promise<unknown> => {
    const { code, out, error } = await terminal.run(...commandLine);
    assert.equal(out, '');
    return { exitCode: code, ...(JSON.parse(error) as object) };
  };
  const taken = await errorOf('branches', 'create', '--name', 'main', '--output=json');
  assert.partialDeepStrictEqual(taken, { exitCode: 1, code: 'CONFLICT' });
  assert.deepEqual(await errorOf('-o', 'json', 'branches', 'list', '--nope'), {
    exitCode: 2,
    code: 'INVALID_USAGE',
    message: "unknown option '--nope'",
  });
  const cases: [exitCode: number, code: string, ...commandLine: string[]][] = [
    [2, 'INVALID_USAGE', 'nope'],
    [2, 'INVALID_USAGE'],
    [2, 'INVALID_USAGE', 'status', '--data-dir', ''],
    [1, 'NOT_FOUND', 'connection-string', 'nope'],
    [1, 'NOT_RUNNING', 'status', '--data-dir', join(terminal.world.dataDirectory, 'none')],
  ];
  for (const [exitCode, code, ...commandLine] of cases) {
    assert.partialDeepStrictEqual(await errorOf(...commandLine, '-o', 'json'), { exitCode, code });
  }
  const failures = {
    HISTORY_GONE: new StrataError('history-gone', 'x'),
    FAILED: Object.assign(new Error('x'), { code: 'EACCES' }),
    INTERNAL: new TypeError('x'),
  };
  for (const [code, failure] of Object.entries(failures)) {
    terminal.startError = failure;
    assert.deepEqual(await errorOf('start', '-o', 'json'), { exitCode: 1, code, message: 'x' });
  }
});

test("stop never signals an unrelated process that reuses a killed platform's pid", async () => {
  // The fixture's platform.json names the test process, which plays the unrelated process that reused the pid.
  await using terminal = await RunningTerminal.open();
  const { dataDirectory } = terminal.world;
  const stopped = { state: 'stopped', was_running: false, data_directory: dataDirectory };
  assert.deepEqual(await terminal.json('stop'), stopped);
  (await lockDirectory(dataDirectory, 0)).release();
  assert.deepEqual(await terminal.json('stop'), stopped);
  assert.match(await terminal.ok('stop', '--data-dir', join(dataDirectory, 'none')), /^no platform is running in /);

  // Simulate a starting platform, which holds the lock but has not replaced platform.json yet.
  const bystander = spawn('sleep', ['600']);
  const exited = once(bystander, 'exit');
  const lock = await lockDirectory(dataDirectory, 0);
  try {
    terminal.writePlatformFile({ pid: bystander.pid!, httpPort: 1 });
    await terminal.fails(1, ['still running after 1 s'], 'stop', '--timeout', '1');
  } finally {
    lock.release();
    bystander.kill('SIGKILL');
  }
  assert.deepEqual(await exited, [null, 'SIGKILL']);
});

test('psql receives its arguments, and gets the password only through the environment', async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  await terminal.ok('branches', 'create', '--name', 'dev');
  const uri = new URL(await terminal.ok('connection-string', 'dev'));
  await terminal.ok('psql', 'dev', '--', '-c', 'SELECT 1', '--', 'x');
  const [call] = terminal.programs;
  assert.equal(call!.name, 'psql');
  assert.deepEqual(call!.programArguments, ['-c', 'SELECT 1', '--', 'x']);
  assert.equal(call!.environment['PGPASSWORD'], uri.password);
  assert.equal(call!.environment['PGHOST'], uri.hostname);
  assert.equal(call!.environment['PGPORT'], '55432');

  await terminal.ok('psql', '--', '-l');
  assert.deepEqual(terminal.programs[1]!.programArguments, ['-l']);
  terminal.programExitCode = 3;
  assert.equal((await terminal.run('psql')).code, 3);
  await terminal.fails(2, ['only psql'], 'status', '--', 'x');
});

test('a real psql is found on PATH', { skip: process.platform === 'win32' }, async () => {
  await using terminal = await RunningTerminal.open();
  await terminal.ok('projects', 'create');
  const directory = join(terminal.world.dataDirectory, 'bin');
  mkdirSync(directory);
  writeFileSync(join(directory, 'psql'), '#!/bin/sh\n[ "$1" = -c ] && [ -n "$PGPASSWORD" ] && exit 7\n', {
    mode: 0o755,
  });
  const before = { path: process.env['PATH'], data: process.env['STRATA_DATA_DIR'] };
  process.env['PATH'] = `${directory}:${before.path ?? ''}`;
  process.env['STRATA_DATA_DIR'] = terminal.world.dataDirectory;
  try {
    assert.equal(await runCli(['psql', '--', '-c', 'x'], { version: '1', start: async () => {} }), 7);
  } finally {
    process.env['PATH'] = before.path;
    if (before.data === undefined) delete process.env['STRATA_DATA_DIR'];
    else process.env['STRATA_DATA_DIR'] = before.data;
  }
});

test('start uses the documented defaults and validates its options', async () => {
  const terminal = new Terminal();
  await terminal.ok('start');
  assert.deepEqual(terminal.started, {
    dataDir: '.strata',
    pgPort: 55432,
    httpPort: 55480,
    pgVersion: undefined,
    pgBinDir: undefined,
    suspendTimeoutSeconds: 300,
    refillObjectStore: false,
  });
  await terminal.ok(
    'start',
    '--data-dir',
    '/d',
    '--pg-port',
    '1',
    '--http-port',
    '2',
    '--safekeepers',
    '1',
    '--pg-version',
    '16',
    '--pg-bin-dir',
    '/b',
    '--suspend-timeout',
    '-1',
    '--refill-object-store',
  );
  assert.deepEqual(Object.values(terminal.started), ['/d', 1, 2, 1, 16, '/b', -1, true]);
  await terminal.fails(2, ['--pg-port', 'x'], 'start', '--pg-port', 'x');
  await terminal.fails(2, ['both 55480', 'different ports'], 'start', '--pg-port', '55480');
  await terminal.fails(2, ['--pg-port and --pooled-port are both 55432'], 'start', '--pooled-port', '55432');
  await terminal.fails(2, ['--data-dir must not be an empty string'], 'start', '--data-dir', '');
  await terminal.fails(2, ['--object-store', 'empty'], 'start', '--object-store', '');
  await terminal.fails(2, ['1, 3, 5, 7'], 'start', '--safekeepers', '2');
  await terminal.fails(2, ['65535'], 'start', '--http-port', '65536');
  await terminal.fails(2, ['15, 16, 17, 18, 19'], 'start', '--pg-version', '14');
  await terminal.fails(2, ['--suspend-timeout', '-1 for never'], 'start', '--suspend-timeout', '0');
  await terminal.fails(2, ['--suspend-timeout', 'from -1'], 'start', '--suspend-timeout', '-2');
  await terminal.fails(2, ['--pg-port', 'whole number'], 'start', '--pg-port', '1e3');
  await terminal.fails(2, ['--frobnicate'], 'start', '--frobnicate');
  await terminal.ok('start', '--wal-limit', '4GB', '--cache-size', '500 mb', '--compute-cache-size', '1GB');
  const started: StartOptions | undefined = terminal.started;
  assert.deepEqual([started?.walLimitBytes, started?.cacheBytes], [4 * 1024 ** 3, 500 * 1024 ** 2]);
  assert.equal(started?.computeCacheBytes, 1024 ** 3);
  await terminal.ok('start', '--compute-memory', '1.2 GB', '--compute-disk', '0.5TB');
  const totals: StartOptions | undefined = terminal.started;
  assert.deepEqual([totals?.computeMemoryBytes, totals?.computeDiskBytes], [1_288_490_188, 512 * 1024 ** 3]);
  await terminal.ok('start', '--confinement', 'full', '--confinement-paths', '/usr,/etc/passwd');
  const confined: StartOptions | undefined = terminal.started;
  assert.deepEqual(confined?.confinement, { level: 'full', paths: ['/usr', '/etc/passwd'] });
  await terminal.ok('start', '--confinement-paths', '/');
  await terminal.fails(2, ['"strict"', 'auto, none, landlock'], 'start', '--confinement', 'strict');
  await terminal.fails(2, ['"lib"', 'absolute'], 'start', '--confinement-paths', '/usr,lib');
  await terminal.fails(2, ['"/no/such" does not exist'], 'start', '--confinement-paths', '/usr,/no/such');
  await terminal.fails(2, ["'2 GiB'", 'kB, MB, GB or TB'], 'start', '--compute-memory', '2 GiB');
  await terminal.fails(2, ['0.1GB', 'at least 256MB'], 'start', '--compute-disk', '0.1GB');
  await terminal.fails(2, ["'4'", 'with a unit'], 'start', '--wal-limit', '4');
  await terminal.fails(2, ['63MB', 'at least 64MB'], 'start', '--compute-cache-size', '63MB');
  await terminal.fails(2, ['512MB', 'at least 1GB'], 'start', '--wal-limit', '512MB');
  await terminal.fails(2, ['9999999999TB', 'too large'], 'start', '--wal-limit', '9999999999TB');
});

test('invalid or duplicate safekeeper IDs are rejected before any API request', async () => {
  const terminal = new Terminal();
  for (const verb of ['replace', 'remove', 'rebuild']) {
    await terminal.fails(2, ['"1x" is not a safekeeper ID'], 'safekeepers', verb, '1x');
    await terminal.fails(2, ['safekeeper 2 is specified more than once'], 'safekeepers', verb, '2', '3', '2');
  }
  await terminal.fails(2, ['--count', '1 to 99'], 'safekeepers', 'add', '--count', '-2');
});

test('a startup error prints its message, with a stack trace only for bugs', async () => {
  const errors: string[] = [];
  const context = {
    print: () => {},
    printError: (text: string) => errors.push(text),
    environment: {},
    now: Date.now,
    runProgram: async () => 0,
  };
  const failWith = (error: Error) => runCli(['start'], { version: '1', context, start: () => Promise.reject(error) });
  assert.equal(await failWith(Object.assign(new Error('port 1 is in use'), { code: 'conflict' })), 1);
  assert.deepEqual(errors, ['strata: port 1 is in use']);
  assert.equal(await failWith(new TypeError('undefined is not a function')), 1);
  assert.match(errors.at(-1)!, /at /);
});

test('every command has help with an example, and usage errors point to the help', async () => {
  const terminal = new Terminal();
  const commands = [
    [],
    ['start'],
    ['status'],
    ['projects'],
    ['projects', 'create'],
    ['projects', 'list'],
    ['projects', 'delete'],
    ['branches'],
    ['branches', 'create'],
    ['branches', 'list'],
    ['branches', 'delete'],
    ['endpoints'],
    ['endpoints', 'create'],
    ['endpoints', 'delete'],
    ['endpoints', 'list'],
    ['endpoints', 'start'],
    ['endpoints', 'suspend'],
    ['connection-string'],
    ['psql'],
  ];
  for (const command of commands)
    assert.match(await terminal.ok(...command, '--help'), /Example:\n {2}\$ strata /, command.join(' '));
  assert.equal(await terminal.ok('--version'), '1.2.3');
  await terminal.fails(2, ['brunches', 'branches'], 'brunches');
  await terminal.fails(2, ['strata branches delete --help'], 'branches', 'delete');
  await terminal.fails(2, ['table, json'], 'status', '--output', 'xml');
  assert.equal((await terminal.run()).code, 2);
});

test('a point in history parses as an LSN or as a time with an explicit UTC offset', () => {
  const point = (text: string) => parsePoint(text, { now: () => Date.UTC(2026, 11, 18) });
  assert.deepEqual(point('0/16b3748'), { kind: 'lsn', value: '0/16b3748' });
  assert.deepEqual(point(" '0/16B3748'\u00a0"), { kind: 'lsn', value: '0/16B3748' });
  assert.deepEqual(point('2026-01-31 12:00:00.123456 UTC'), {
    kind: 'timestamp',
    value: '2026-01-31 12:00:00.123456+00:00',
    shownTime: '2026-01-31 12:00:00.123456+00:00 (UTC)',
  });
  for (const wrong of ['', '0/', '123', '2026-01']) assert.throws(() => point(wrong), /--at .* LSN/, wrong);
});

test('a connection string becomes libpq variables, replacing those for another server', () => {
  const retained = { HOME: '/home/me', PGTZ: 'UTC', PGAPPNAME: 'shown' };
  const uri = 'postgresql://a%20b:p%40@[::1]:5/d%2Fb?sslmode=require&options=endpoint%3Dep-x';
  const others = { PGHOSTADDR: '192.0.2.1', PGSERVICE: 'production', PGSSLROOTCERT: '/ca.crt', PGREQUIREPEER: 'me' };
  assert.deepEqual(psqlEnvironment(uri, { ...retained, ...others, PGHOST: 'db.example.com' }), {
    ...retained,
    PGHOST: '::1',
    PGPORT: '5',
    PGUSER: 'a b',
    PGPASSWORD: 'p@',
    PGDATABASE: 'd/b',
    PGSSLMODE: 'require',
    PGOPTIONS: 'endpoint=ep-x',
  });
});

test('CLI output tables are aligned, and sizes and times are human-readable', () => {
  assert.equal(formatTable(['A', 'BB'], [['xxx', 'y']]), 'A    BB\nxxx  y');
  assert.deepEqual([512, 1234, 45_600_000, 999_999].map(formatBytes), ['512 B', '1.21 kB', '43.5 MB', '977 kB']);
  assert.equal(formatDuration(999), 'less than a second');
  assert.equal(formatDuration(61_000), '1 minute');
  assert.equal(formatDuration(2 * 24 * 3600_000 + 5), '2 days');
  assert.equal(formatAgo('1970-01-01T00:00:00Z', 7_200_000), '2 hours ago');
  assert.equal(formatAgo('1970-01-01T00:00:01Z', 0), 'just now');
  assert.equal(formatAgo(undefined, 0), '-');
});
