/**
 * Simulates a machine that has only the README's prerequisites. The repository's files are copied to a new directory,
 * and the npm package is built from them. HOME is empty, and PATH has only Node, npm, git, basic shell utilities and,
 * until the package is built, a C compiler. npm's cache is shared with the real machine.
 */
import assert from 'node:assert/strict';
import { execFile, execFileSync, spawn } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, mkdtempSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { after } from 'node:test';
import { promisify } from 'node:util';
import { gunzipSync } from 'node:zlib';
import { Client } from 'pg';
import { freePort } from '../../../src/base/net/free-port.ts';

export const run = promisify(execFile);
const repository = resolve(import.meta.dirname, '../../..');
const PROGRAMS = [
  'node',
  'npm',
  'npx',
  'git',
  'as',
  'ld',
  'sh',
  'env',
  'uname',
  'dirname',
  'readlink',
  'basename',
  'sed',
];
/** npm has no option for the compression level, and its own level takes longer than all other steps of packing. */
const FAST_GZIP = `const zlib = require('node:zlib'), { Gzip } = zlib;
  zlib.Gzip = function (options) { return new Gzip({ ...options, level: 1 }); };`;

/**
 * Simulates a newly set up machine, with an empty home directory and only a few programs on the PATH. Its files last
 * until the tests of the calling file have ended.
 */
export async function newMachine() {
  const folder = mkdtempSync(join(tmpdir(), 'strata-install-'));
  after(() => rmSync(folder, { recursive: true, force: true }));
  const clone = join(folder, 'clone');
  const bin = join(folder, 'bin');
  mkdirSync(bin);
  for (const program of PROGRAMS) symlinkSync(onPath(program), join(bin, program));
  // Compile without optimization, which is much faster. All other tests run the optimized libraries.
  writeFileSync(join(bin, 'gcc'), `#!/bin/sh\nexec ${onPath('gcc')} "$@" -O0\n`, { mode: 0o755 });
  const home = join(folder, 'home');
  mkdirSync(home);
  const { stdout } = await run('npm', ['config', 'get', 'cache'], { cwd: folder });
  const env: NodeJS.ProcessEnv = {
    PATH: bin,
    HOME: home,
    npm_config_cache: stdout.trim(),
    npm_config_audit: 'false',
    npm_config_update_notifier: 'false',
  };
  const files = execFileSync('git', ['ls-files', '-z'], { cwd: repository, encoding: 'utf8' }).split('\0');
  for (const file of files) {
    if (file === '' || !existsSync(join(repository, file))) continue;
    mkdirSync(dirname(join(clone, file)), { recursive: true });
    cpSync(join(repository, file), join(clone, file));
  }
  return { folder, clone, env, use, pack };

  /** Runs `npm pack` in the clone, removes the compiler from the machine, and returns the path of the tarball. */
  async function pack(): Promise<string> {
    symlinkSync(join(repository, 'node_modules'), join(clone, 'node_modules'));
    const preload = join(folder, 'fast-gzip.cjs');
    writeFileSync(preload, FAST_GZIP);
    const { NODE_EXTRA_CA_CERTS, STRATA_CONDA_CHANNEL } = process.env;
    // Optimize, because glibc's headers then define some functions inline that the shim replaces.
    const { stderr } = await run(
      'node',
      ['--require', preload, join(bin, 'npm'), 'pack', '--pack-destination', folder],
      {
        cwd: clone,
        env: { ...env, NODE_EXTRA_CA_CERTS, STRATA_CONDA_CHANNEL, CC: onPath('gcc') },
      },
    );
    assert.doesNotMatch(stderr, /lacks the native libraries/);
    for (const program of ['gcc', 'as', 'ld']) rmSync(join(bin, program));
    return join(
      folder,
      readdirSync(folder).find((name) => name.endsWith('.tgz'))!,
    );
  }

  /** Starts the platform with `command`, runs a CLI command and a query, and stops the platform. */
  async function use(directory: string, command: readonly string[], strata: readonly string[]): Promise<void> {
    const ports = ['--pg-port', String(await freePort()), '--http-port', String(await freePort())];
    const [program = '', ...args] = [...command, ...ports];
    const child = spawn(program, args, { cwd: directory, env, stdio: ['ignore', 'pipe', 'inherit'] });
    // Wait for `close` rather than `exit`. It fires only when the platform's process, which shares the output pipe, has
    // also ended.
    const ended = new Promise((done) => child.once('close', done));
    try {
      const lines: string[] = [];
      for await (const line of createInterface(child.stdout)) {
        lines.push(line);
        if (line === 'ready') break;
      }
      assert.equal(lines.at(-1), 'ready', lines.join('\n'));
      const cli = async (...rest: string[]): Promise<string> => {
        const [name = '', ...before] = strata;
        return (await run(name, [...before, ...rest], { cwd: directory, env })).stdout.trim();
      };
      await cli('branches', 'create', '--name', 'dev');
      const client = new Client({ connectionString: await cli('connection-string', 'dev') });
      await client.connect();
      assert.deepEqual((await client.query('SELECT 1 AS one')).rows, [{ one: 1 }]);
      await client.end();
      const served = await fetch(`http://127.0.0.1:${ports[3]}/client.tgz`);
      assert.match(gunzipSync(await served.arrayBuffer()).toString('latin1'), /"name": "Strata-client"/);
    } finally {
      child.kill('SIGTERM');
      await ended;
    }
  }
}

/** Finds a program on PATH, ignoring the package directories that npm has prepended. */
export function onPath(program: string): string {
  const path = (process.env['PATH'] ?? '').split(':').filter((each) => !each.includes('node_modules'));
  const found = path.map((each) => join(each, program)).find((each) => existsSync(each));
  assert(found !== undefined, `${program} is in none of ${path.join(', ')}`);
  return found;
}
