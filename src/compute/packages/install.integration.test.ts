/**
 * Tests the installation commands against a local mirror that serves conda-forge's real archives, and can misbehave.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import {
  chmodSync,
  existsSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { createServer, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { after, afterEach, before, beforeEach, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { executable } from '../../../test/harness/cli.ts';
import { unprivilegedUser } from '../process/installation.ts';
import { findBuild } from './catalog.ts';
import { installBuild } from './install.ts';
import { hasPostgresTools, providePostgresTools } from './postgres-tools.ts';
import { openSource } from './source.ts';

const run = promisify(execFile);
const build = findBuild('vector', 17)!;
const VECTOR = ['vector', '--pg-version', '17'];
const quiet = (): void => {};

describe('installs are atomic', { skip: build === undefined && 'no builds are pinned for this architecture' }, () => {
  let archive: Buffer;
  let home: string;
  let directory: string;
  let respond: (response: ServerResponse) => void;
  const mirror = createServer((request, response) => {
    const isValid =
      request.url === `/forge/${build.archives[0]!.path}` &&
      request.headers.authorization === `Basic ${btoa('me:secret')}`;
    if (isValid) respond(response);
    else response.writeHead(404).end();
  });

  before(async () => {
    archive = await openSource().read(build.archives[0]!, quiet);
    await once(mirror.listen(0, '127.0.0.1'), 'listening');
  });
  after(() => mirror.close().closeAllConnections());
  beforeEach(() => {
    home = mkdtempSync(join(tmpdir(), 'strata-packages-'));
    chmodSync(home, 0o755);
    directory = join(home, 'extensions');
    respond = (response) => response.end(archive);
  });
  afterEach(() => rmSync(home, { recursive: true }));

  function extensions(args: readonly string[], environment: NodeJS.ProcessEnv = {}) {
    const env = {
      ...process.env,
      STRATA_DATA_DIR: join(home, 'data'),
      STRATA_EXTENSIONS_DIR: directory,
      XDG_CACHE_HOME: join(home, 'cache'),
      STRATA_CONDA_CHANNEL: `http://me:secret@127.0.0.1:${(mirror.address() as AddressInfo).port}/forge/`,
      ...environment,
    };
    return run(executable, ['extensions', ...args], { env, cwd: home });
  }
  const contents = () => readdirSync(directory, { recursive: true, encoding: 'utf8' }).sort();
  const library = () => join(directory, '17/vector/lib/vector.so');
  const EMPTY = ['17', 'builds', 'lock'];

  test('an altered, truncated or failed download installs nothing, and prints no password', async () => {
    const cases: [typeof respond, RegExp][] = [
      [(response) => response.end(Buffer.from(archive).fill(7, 500, 510)), /has SHA-256 \w+ instead of/],
      [(response) => response.write(archive.subarray(0, 999), () => response.destroy()), /could not download/],
      [(response) => response.writeHead(503).end(), /HTTP status 503.*STRATA_CONDA_CHANNEL/],
    ];
    for (const [behaviour, message] of cases) {
      respond = behaviour;
      await assert.rejects(extensions(['install', ...VECTOR]), { stderr: message, message: /^(?!.*secret)/s });
      assert.deepEqual(contents(), EMPTY);
    }
  });

  test('a package download shows progress, and can be repeated after an interrupt or kill', async () => {
    respond = (response) => response.write(archive.subarray(0, Math.ceil(archive.length / 2)));
    const interrupted = extensions(['install', ...VECTOR]);
    interrupted.child.stderr!.on('data', (text: string) => text.includes('50 %') && interrupted.child.kill('SIGINT'));
    await assert.rejects(interrupted, { code: 1, stderr: /interrupted/ });
    assert.deepEqual(contents(), EMPTY);

    const killed = extensions(['install', ...VECTOR]);
    respond = () => killed.child.kill('SIGKILL');
    await assert.rejects(killed, { signal: 'SIGKILL' });
    assert.deepEqual(contents(), [...EMPTY, 'partial']);

    respond = (response) => response.end(archive);
    await extensions(['install', ...VECTOR]);
    assert(existsSync(library()) && !contents().includes('partial'));
  });

  test('a downloaded package file installs offline, and only if it is intact', async () => {
    await extensions(['download', ...VECTOR, '--to', 'vector.tar']);
    respond = (response) => response.destroy();
    rmSync(join(home, 'cache'), { recursive: true });
    writeFileSync(join(home, 'altered.tar'), readFileSync(join(home, 'vector.tar')).fill(7, 5000, 5010));
    await assert.rejects(extensions(['install', 'vector', '--from', 'altered.tar']), /has SHA-256/);
    await assert.rejects(extensions(['install', 'postgis', '--from', 'vector.tar']), /does not contain/);
    const { stdout } = await extensions(['install', 'PgVector', '--from', 'vector.tar']);
    assert.equal(stdout, `installed vector ${build.version} for Postgres 17\nlocation: ${directory}\n`);
  });

  test('concurrent installs of a package leave one complete build that all users can read', async (context) => {
    const file = join(home, basename(build.archives[0]!.path));
    writeFileSync(file, archive);
    const umask = process.umask(0o077);
    context.after(() => process.umask(umask));
    const install = (from: string, wanted = build) =>
      installBuild(wanted, { source: openSource(from), progress: quiet }, directory);
    await Promise.all([install(file), install(home)]);
    assert.equal(await install(file), false);
    await run('test', ['-r', library()], { ...unprivilegedUser() });
    assert.equal(statSync(library()).mode & 0o777, 0o755);

    const installed = contents();
    const update = { ...build, archives: [...build.archives, ...findBuild('vector', 18)!.archives] };
    await assert.rejects(install(home, update), /does not contain/);
    assert.deepEqual(contents(), installed);
  });

  test('a package install with invalid arguments names them and installs nothing', async () => {
    await assert.rejects(extensions(['install', 'vector', 'x']), /no package "x" \(available: postgis/);
    await assert.rejects(extensions(['install', 'vector', '../x']), /packages and directories with separate commands/);
    await assert.rejects(
      extensions(['install', 'vector', '--pg-version', '17,14']),
      /no build of vector for Postgres 14/,
    );
    await assert.rejects(extensions(['install', 'vector', '--pg-version', '17.2']), /major version, such as 18/);
    const remote = {
      STRATA_API_URL: `http://127.0.0.1:${(mirror.address() as AddressInfo).port}`,
      STRATA_API_KEY: 'k',
    };
    await assert.rejects(extensions(['install', 'vector'], remote), /on each host that runs Postgres/);
    assert.throws(() => openSource(join(home, 'absent')), /absent" is neither a file nor an HTTP URL/);
    assert.throws(() => openSource(import.meta.filename), /could not read/);
    assert(!existsSync(directory));
  });

  test('if pg_upgrade cannot be downloaded, the error shows the command that installs it', async (context) => {
    const { env } = process;
    context.after(() => (process.env = env));
    process.env = { ...env, STRATA_EXTENSIONS_DIR: directory, STRATA_CONDA_CHANNEL: home };
    await assert.rejects(providePostgresTools(17, quiet), /strata extensions install pg_upgrade --pg-version 17/);
  });

  test('an unprivileged user can run a downloaded Postgres build, which finds its own files', async () => {
    assert(hasPostgresTools(17) && !hasPostgresTools(14));
    const binDir = await providePostgresTools(17, quiet);
    const output = async (program: string, option: string) =>
      (await run(join(binDir, program), [option], { env: {}, ...unprivilegedUser() })).stdout;
    for (const program of ['pg_upgrade', 'pg_dumpall', 'pg_restore', 'pg_resetwal', 'psql']) {
      assert.match(await output(program, '--version'), /\(PostgreSQL\) 17\./);
    }
    assert((await output('pg_config', '--configure')).includes(`'--prefix=${join(binDir, '..')}'`));
  });
});
