/**
 * Simulates a teammate's computer, which has only Node, npm and git, and spaces in its paths. Commands run in its own
 * shell, so the tests write them with double quotes, which sh and cmd.exe both understand.
 *
 * By default it has this machine's Node and npm. `test/client-systems` sets STRATA_TEST_CLIENT_NODE to other builds of
 * Node, where a `node.exe` runs under Wine, and gives the computer its own network namespace.
 */
import assert from 'node:assert/strict';
import { execFile, spawnSync } from 'node:child_process';
import {
  cpSync,
  existsSync,
  linkSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  readdirSync,
  realpathSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { buildClient } from '../../../tools/build-client.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { NetworkNamespace } from '../../harness/network-namespace.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { onPath } from '../platform/new-machine.ts';

export interface Outcome {
  readonly status: number;
  readonly stdout: string;
  readonly stderr: string;
}

export interface RunOptions {
  readonly input?: string;
  readonly env?: Readonly<Record<string, string>>;
  /** A directory below the project's. */
  readonly below?: string;
}

const NODE = process.env['STRATA_TEST_CLIENT_NODE'] ?? realpathSync(onPath('node'));
/** The directory of the package `npm`. */
const NPM = process.env['STRATA_TEST_CLIENT_NPM'] ?? dirname(dirname(realpathSync(onPath('npm'))));
export const isWindows = NODE.endsWith('.exe');

/** Runs a command from the computer's own Node, because Wine cannot give a Windows program the pipes of Linux. */
const LAUNCHER = `
  const fs = require('node:fs');
  const { command, env, ...options } = JSON.parse(fs.readFileSync(process.argv[2], 'utf8'));
  Object.assign(process.env, env);
  const { status, stdout, stderr } = require('node:child_process')
    .spawnSync(command, { ...options, shell: true, encoding: 'utf8', timeout: 200_000 });
  fs.writeFileSync(process.argv[2], JSON.stringify({ status, stdout, stderr }));`;
/** Wine 8 fails a connection that enables TCP keep-alive. */
const WITHOUT_KEEP_ALIVE = `require('node:net').Socket.prototype.setKeepAlive = function () { return this; };`;
/**
 * Debian and npm have no git for Windows, and Wine cannot wait for a Linux program. So git.exe is a Node that leaves
 * its arguments in a file, and waits until `Laptop` has run this machine's git with them.
 */
const AS_GIT = `
  const fs = require('node:fs'), path = require('node:path');
  if (path.basename(process.execPath) === 'git.exe') {
    const file = path.join(__dirname, 'git', String(process.pid));
    const args = [path.basename(process.argv[1]), ...process.argv.slice(2)];
    fs.writeFileSync(file, JSON.stringify({ args, cwd: process.cwd() }));
    fs.renameSync(file, file + '.request');
    while (!fs.existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
    const { status, stdout, stderr } = JSON.parse(fs.readFileSync(file, 'utf8'));
    fs.writeSync(1, stdout);
    fs.writeSync(2, stderr);
    process.exit(status);
  }`;

/** Wine 8 prints the first comment of npm's batch files, and stops at a `goto` that Windows skips. */
function adaptToWine(file: string): void {
  if (!existsSync(file)) return;
  writeFileSync(file, readFileSync(file, 'utf8').replaceAll(/^::.*\r?\n|endLocal & goto .*%COMSPEC% & /g, ''));
}

/** Builds the package that a platform serves, unless the test runner has. */
export async function provideClient(): Promise<void> {
  if (process.env['STRATA_MAIN'] === undefined) await buildClient();
}

export class Laptop {
  readonly home = mkdtempSync(join(tmpdir(), 'Ada Lovelace '));
  readonly project = join(this.home, 'my project');
  /** The directory of the globally installed client. */
  readonly package: string;
  readonly #network = hasNamespaces ? new NetworkNamespace(1, () => 0) : undefined;
  readonly #programs = join(this.home, 'Program Files');
  readonly #env: Record<string, string>;
  #platform: TestPlatform | undefined;
  #gitTimer: NodeJS.Timeout | undefined;

  constructor() {
    const prefix = join(this.home, 'npm global');
    for (const directory of [this.project, this.#programs, join(prefix, 'lib')])
      mkdirSync(directory, { recursive: true });
    writeFileSync(join(this.home, 'launcher.cjs'), LAUNCHER);
    this.package = join(prefix, isWindows ? '' : 'lib', 'node_modules/Strata-client');
    this.#env = {
      XDG_STATE_HOME: this.path(join(this.home, 'state')),
      npm_config_prefix: this.path(prefix),
      npm_config_cache: this.path(join(this.home, 'npm cache')),
      npm_config_update_notifier: 'false',
      npm_config_audit: 'false',
      npm_config_fetch_retries: '0',
      ...(isWindows ? this.#installOnWindows(prefix) : this.#installOnLinux(prefix)),
    };
  }

  /** The address at which this computer reaches the platform's machine. */
  get server(): string {
    return this.#network?.gateway ?? '127.0.0.1';
  }

  /** Starts a platform that this computer reaches with TLS. */
  async startPlatform(): Promise<TestPlatform> {
    await provideClient();
    await this.#network?.start();
    // The first start only chooses the ports, and uses the cached data directory.
    const platform = (this.#platform = await TestPlatform.start());
    await platform.stop();
    await platform.start(['--host', this.server, '--public-url', `https://${this.server}:${platform.httpPort}`]);
    return platform;
  }

  /** Converts a path of this machine to the computer's form. */
  path(path: string): string {
    return isWindows ? `Z:${path.replaceAll('/', '\\')}` : path;
  }

  write(name: string, content: string | Buffer): void {
    mkdirSync(dirname(join(this.project, name)), { recursive: true });
    writeFileSync(join(this.project, name), content, { mode: 0o755 });
  }

  async try(command: string, { input = '', env, below = '' }: RunOptions = {}): Promise<Outcome> {
    adaptToWine(join(this.package, '../../strata.cmd'));
    const file = join(this.home, 'command.json');
    const cwd = this.path(join(this.project, below));
    writeFileSync(file, JSON.stringify({ command, input, cwd, env: { ...this.#env, ...env } }));
    const node = isWindows ? ['wine', join(this.#programs, 'node.exe')] : [NODE];
    const line = [...(this.#network?.prefix ?? []), ...node, 'launcher.cjs', 'command.json'];
    const { PATH, WINEPREFIX, WINEDEBUG, WINEDLLOVERRIDES } = process.env;
    await promisify(execFile)('sh', ['-c', '"$@" </dev/null >launcher.log 2>&1', '-', ...line], {
      cwd: this.home,
      env: { PATH, HOME: this.home, LANG: 'C.UTF-8', WINEPREFIX, WINEDEBUG, WINEDLLOVERRIDES },
    }).catch(() => assert.fail(readFileSync(join(this.home, 'launcher.log'), 'utf8')));
    return JSON.parse(readFileSync(file, 'utf8')) as Outcome;
  }

  /** Returns the output of a command that must succeed. */
  async run(command: string, options?: RunOptions): Promise<string> {
    const { status, stdout, stderr } = await this.try(command, options);
    assert.equal(status, 0, `${command}\n${stdout}\n${stderr}`);
    return stdout.trim();
  }

  /** Returns the error output of a command that must fail with this status. */
  async fails(expected: number, command: string, options?: RunOptions): Promise<string> {
    const { status, stdout, stderr } = await this.try(command, options);
    assert.equal(status, expected, `${command}\n${stdout}\n${stderr}`);
    return stderr;
  }

  async destroy(): Promise<void> {
    clearInterval(this.#gitTimer);
    await this.#platform?.destroy();
    this.#network?.close();
    rmSync(this.home, { recursive: true });
  }

  #installOnLinux(prefix: string): Record<string, string> {
    symlinkSync(NODE, join(this.#programs, 'node'));
    for (const name of ['npm', 'npx']) symlinkSync(join(NPM, `bin/${name}-cli.js`), join(this.#programs, name));
    for (const name of ['git', 'sh']) symlinkSync(onPath(name), join(this.#programs, name));
    return { PATH: `${this.#programs}:${prefix}/bin` };
  }

  #installOnWindows(prefix: string): Record<string, string> {
    cpSync(NODE, join(this.#programs, 'node.exe'));
    cpSync(NPM, join(this.#programs, 'node_modules/npm'), { recursive: true });
    for (const name of ['npm.cmd', 'npx.cmd']) {
      cpSync(join(NPM, 'bin', name), join(this.#programs, name));
      adaptToWine(join(this.#programs, name));
    }
    const preload = join(this.home, 'wine.cjs');
    writeFileSync(preload, WITHOUT_KEEP_ALIVE + AS_GIT);
    linkSync(join(this.#programs, 'node.exe'), join(this.#programs, 'git.exe'));
    mkdirSync(join(this.home, 'git'));
    this.#gitTimer = setInterval(() => this.#answerGit(), 20).unref();
    return {
      PATH: ['C:\\windows\\system32', this.path(this.#programs), this.path(prefix)].join(';'),
      NODE_OPTIONS: `--require ${JSON.stringify(this.path(preload))}`,
    };
  }

  #answerGit(): void {
    for (const name of readdirSync(join(this.home, 'git')).filter((each) => each.endsWith('.request'))) {
      const file = join(this.home, 'git', name);
      const { args, cwd } = JSON.parse(readFileSync(file, 'utf8')) as { args: string[]; cwd: string };
      const { status, stdout, stderr } = spawnSync('git', args, {
        cwd: cwd.slice('Z:'.length).replaceAll('\\', '/'),
        env: { PATH: process.env['PATH'], HOME: this.home },
        encoding: 'utf8',
      });
      // Git for Windows prints a path with its drive and with forward slashes.
      writeFileSync(file, JSON.stringify({ status, stdout: stdout.replaceAll(/^\//gm, 'Z:/'), stderr }));
      renameSync(file, file.slice(0, -'.request'.length));
    }
  }
}

/** Invites a user, and returns the two commands that the CLI prints for them. */
export async function invite(platform: TestPlatform, name: string, role: string): Promise<[string, string]> {
  const { stderr } = await platform.cli(['users', 'invite', name, '--role', role]);
  const commands = stderr.split('\n').filter((line) => /^(node|npm|strata) /.test(line));
  assert.equal(commands.length, 2, stderr);
  return commands as [string, string];
}
