/**
 * A machine that has only what the README asks for: the repository's files in a new directory and then npm's package of it, with an empty HOME and a PATH of
 * Node, npm, git, a C compiler and the shell's own programs. npm's cache is this machine's.
 */
import assert from 'node:assert/strict';
import { execFile, execFileSync, spawn } from 'node:child_process';
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { Client } from 'pg';
import { freePort } from '../../../src/base/net/free-port.ts';
import { runDirectoryOf } from '../../../src/platform/host/platform-directory.ts';
import { unlessAll } from '../../extent.ts';

const run = promisify(execFile);
const repository = resolve(import.meta.dirname, '../../..');
const PROGRAMS = [
  'node',
  'npm',
  'npx',
  'git',
  'gcc',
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
/** The newest that runs on the Node of most machines; it takes no install scripts that nobody has allowed, as npm 11 does. */
const NPM_12 = 'npm@12';

describe('on a machine with Node, npm, git and a C compiler', () => {
  const folder = mkdtempSync(join(tmpdir(), 'strata-install-'));
  const clone = join(folder, 'clone');
  let env: NodeJS.ProcessEnv;

  before(async () => {
    // Without the programs of packages: npm has put this repository's in front.
    const path = (process.env['PATH'] ?? '').split(':').filter((each) => !each.includes('node_modules'));
    const bin = join(folder, 'bin');
    mkdirSync(bin);
    for (const program of PROGRAMS) {
      const found = path.map((each) => join(each, program)).find((each) => existsSync(each));
      assert(found !== undefined, `${program} is in none of ${path.join(', ')}`);
      symlinkSync(found, join(bin, program));
    }
    const home = join(folder, 'home');
    mkdirSync(home);
    const { stdout } = await run('npm', ['config', 'get', 'cache'], { cwd: folder });
    env = { PATH: bin, HOME: home, npm_config_cache: stdout.trim(), npm_config_update_notifier: 'false' };
    const files = execFileSync('git', ['ls-files', '-z'], { cwd: repository, encoding: 'utf8' }).split('\0');
    for (const file of files) {
      if (file === '' || !existsSync(join(repository, file))) continue;
      mkdirSync(dirname(join(clone, file)), { recursive: true });
      cpSync(join(repository, file), join(clone, file));
    }
  });
  after(() => rmSync(folder, { recursive: true, force: true }));

  /** Starts the platform with `command`, has SQL and the command line do something, and stops it. */
  async function use(directory: string, command: readonly string[], strata: readonly string[]): Promise<void> {
    const ports = ['--pg-port', String(await freePort()), '--http-port', String(await freePort())];
    const [program = '', ...args] = [...command, ...ports];
    const child = spawn(program, args, { cwd: directory, env, stdio: ['ignore', 'pipe', 'inherit'] });
    const ended = new Promise((done) => child.once('close', done)); // the platform, which has the same output, too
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
    } finally {
      child.kill('SIGTERM');
      await ended;
    }
  }

  test('a clone runs after npm ci, which has nothing to warn of', async () => {
    const { stderr } = await run('npm', ['ci'], { cwd: clone, env });
    assert.doesNotMatch(stderr, /warn/i);
    await use(clone, ['npm', 'start', '--'], ['bin/strata']);
  });

  test('npm 12 installs the package into an empty project, and npx runs it', async () => {
    await run('npm', ['pack'], { cwd: clone, env });
    const [tarball = ''] = readdirSync(clone).filter((name) => name.endsWith('.tgz'));
    const project = join(folder, 'project');
    mkdirSync(project);
    await run('npx', ['--yes', NPM_12, 'install', join(clone, tarball)], { cwd: project, env });
    assert.deepEqual(readdirSync(join(project, 'node_modules', 'strata')).sort(), [
      ...['LICENSE', 'README.md', 'bin', 'dist', 'package.json'],
    ]);
    // Of what is bundled into the command line, into the services and into the console.
    const licenses = readFileSync(join(project, 'node_modules/strata/dist/THIRD-PARTY-LICENSES'), 'utf8');
    for (const name of ['commander', 'fastify', 'preact']) {
      assert.match(licenses, new RegExp(`^${name} [\\d.]+ \\(MIT\\)\n\n.*MIT.*\n\nCopyright`, 'im'));
    }
    await use(project, ['npx', 'strata', 'start'], ['npx', 'strata']);
  });

  test('the testing example runs on the package, type-checks, and reports the rows of failed tests', async (t) => {
    const cwd = join(folder, 'project');
    const dataDir = join(cwd, 'node_modules/.cache/strata-tests');
    const npm = (...args: string[]) => run('npm', args, { cwd, env: { ...env, NO_COLOR: '1' } });
    const tarball = readdirSync(clone).find((name) => name.endsWith('.tgz'))!;
    cpSync(join(clone, 'examples/testing'), cwd, { recursive: true });
    await npm('install', '--no-audit', join(clone, tarball));
    t.after(async () => {
      await npm('exec', '--', 'strata', 'stop', '--data-dir', dataDir);
      rmSync(runDirectoryOf(dataDir), { recursive: true, force: true });
    });
    const commonJs = `const { startStrata, withLease } = require('strata');
      // @ts-expect-error The declarations are found, and reject this.
      startStrata({ pgVersion: '17' }).catch(() => {});
      withLease(startStrata().then((strata) => strata.template()), (db) => console.log(db.url));`;
    writeFileSync(join(cwd, 'script.cjs'), commonJs);
    await npm('run', 'types');
    assert.match((await run('node', ['script.cjs'], { cwd, env })).stdout, /^postgresql:/);
    assert.match((await npm('test')).stdout, /3 passed[^]*pass 1/);

    const edit = (file: string, from: string, to: string): void =>
      writeFileSync(join(cwd, file), readFileSync(join(cwd, file), 'utf8').replace(from, to));
    edit('test/transfers.test.ts', 'ada: 70', 'ada: 71');
    edit('test/notifications.test.js', "payload, '1'", "payload, '2'");
    await assert.rejects(npm('run', 'test:vitest'), { stderr: /name=ada {2}balance: 100 → 70[^]*postgresql:/ });
    await assert.rejects(npm('run', 'test:node'), { stdout: /name=ada {2}balance: 100 → 95[^]*postgresql:/ });
  });

  test('npm installs it from git', { skip: unlessAll }, async () => {
    const git = async (...args: string[]): Promise<unknown> => run('git', args, { cwd: clone, env });
    await git('init', '--quiet');
    await git('add', '--all');
    await git('-c', 'user.name=nobody', '-c', 'user.email=nobody@localhost', 'commit', '--quiet', '--message', 'All');
    const project = join(folder, 'project-from-git');
    mkdirSync(project);
    await run('npm', ['install', `git+file://${clone}`], { cwd: project, env });
    await use(project, ['npx', 'strata', 'start'], ['npx', 'strata']);
  });
});
