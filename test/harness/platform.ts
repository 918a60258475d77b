/**
 * A real platform for a test: `strata start` as a child process, with free ports and its own data directory, plus
 * client helpers.
 *
 * STRATA_TEST_PG_VERSION selects a Postgres major version other than the default. STRATA_TEST_PG_BIN_DIR selects the
 * Postgres installed in that directory.
 */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { type ChildProcess, execFile, spawn } from 'node:child_process';
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  realpathSync,
  renameSync,
  rmSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Client } from 'pg';
import { freePort } from '../../src/base/net/free-port.ts';
import { endpointAdminPassword } from '../../src/compute/admin-password.ts';
import { cacheDirectory } from '../../src/compute/packages/directories.ts';
import type { UnixUser } from '../../src/compute/process/installation.ts';
import { copyIn } from '../clients/copy-in.ts';
import { fillTables, type LoadOptions, type LoadReport, runLoad } from '../clients/pgbench.ts';
import { DEBIAN_BIN_DIR } from '../clients/programs.ts';
import { PINNED_HOST } from '../pinned-host.ts';
import { type CommandResult, executable, runCommand } from './cli.ts';
import { cachePath } from './run-cache.ts';

const START_TIMEOUT_MS = 60_000;
/** The temporary directory of a platform that another user runs, who may not write to the test's own. */
const SHARED_TMP = '/tmp';
const run = promisify(execFile);

/**
 * The `strata start` arguments for three safekeepers. Tests of the quorum need them, and so do tests that delete a
 * compute's directory. Commits do not wait for a single safekeeper, so that directory could hold their only copy (see
 * compute/wal/own-wal.ts).
 */
export const QUORUM: readonly string[] = ['--safekeepers', '3'];

/**
 * Environment variables that make a new branch fetch its pages instead of borrowing them from its parent. For tests
 * that count fetched pages, or that check storage by reading a new branch.
 */
export const NO_BORROWING = { STRATA_BORROWING: 'off' };

/** The argument lists that are used often enough for the data directory of their first start to be cached. */
const OFTEN_STARTED = new Set([
  versionArgs([]).join(' '),
  [...versionArgs([]), ...QUORUM].join(' '),
  '--pg-version 17',
  `--pg-version 15 --pg-bin-dir ${DEBIAN_BIN_DIR}`,
]);
/**
 * Matches the `strata start` arguments that do not affect the contents of a new data directory, and so need no separate
 * cached directory. `--safekeepers 1` matches because it is the default.
 */
const OF_EACH_START = / ?(--(suspend-timeout|compute-\S+|allow-extensions|host) \S+|--safekeepers 1(?!\S))/g;

export interface PlatformOptions {
  readonly dataDir?: string;
  readonly args?: readonly string[];
  /** Extra environment variables for the platform's processes. */
  readonly env?: Readonly<Record<string, string>>;
  /** The user who runs the platform, if the test runs as root. That user must be able to create `dataDir`. */
  readonly user?: UnixUser | undefined;
}

export class TestPlatform {
  readonly dataDir: string;
  readonly pgPort: number;
  readonly pooledPort: number;
  readonly httpPort: number;
  readonly #args: readonly string[];
  readonly #env: Readonly<Record<string, string>>;
  #user: UnixUser | undefined;
  #child: ChildProcess | undefined;
  #output = '';

  private constructor(
    dataDir: string,
    [pgPort, pooledPort, httpPort]: readonly [number, number, number],
    args: readonly string[],
    env: Readonly<Record<string, string>>,
  ) {
    this.dataDir = dataDir;
    this.pgPort = pgPort;
    this.pooledPort = pooledPort;
    this.httpPort = httpPort;
    this.#args = args;
    this.#env = env;
  }

  static async start(options: PlatformOptions = {}): Promise<TestPlatform> {
    const dataDir = options.dataDir ?? mkdtempSync(join(tmpdir(), 'strata-test-'));
    const args = [...versionArgs(options.args ?? []), ...(options.args ?? [])];
    if (options.dataDir === undefined) {
      chmodSync(dataDir, 0o711); // Use the mode that `strata start` gives a new data directory.
      await TestPlatform.#fill(dataDir, args.join(' ').replaceAll(OF_EACH_START, '').trim());
    }
    const ports = [await unusedPort(), await unusedPort(), await unusedPort()] as const;
    const platform = new TestPlatform(dataDir, ports, args, options.env ?? {});
    platform.#user = options.user;
    await platform.start();
    return platform;
  }

  /**
   * Fills `dataDir` with a cached copy of an initialized data directory, because a platform's first start takes more
   * CPU time than most tests. The test runner (test/run) provides the cache. The first test that needs an entry starts
   * a platform, stops it cleanly and caches its directory. Later platforms with the same arguments start from a copy.
   */
  static async #fill(dataDir: string, args: string): Promise<void> {
    const retained = cachePath(['first start', args]);
    if (retained === undefined || !OFTEN_STARTED.has(args)) return;
    const making = `${retained}.making`;
    const isRetained = async (): Promise<boolean> => {
      if (!existsSync(retained) && mkdirSync(making, { mode: 0o711, recursive: true }) !== undefined) {
        await TestPlatform.#keepFirstStart(`${making}/data`, args, retained).catch((error: unknown) => {
          // Remove the partly cached data directory, so that the next test file tries again.
          rmSync(making, { recursive: true, force: true, maxRetries: 20 });
          throw error;
        });
      }
      return existsSync(retained);
    };
    await waitUntil(isRetained, 'another test file has finished the first start', 2 * START_TIMEOUT_MS);
    await run('cp', ['-a', `${retained}/.`, dataDir]);
  }

  static async #keepFirstStart(dataDir: string, args: string, retained: string): Promise<void> {
    const first = await TestPlatform.start({ dataDir, args: args.split(' ').filter((arg) => arg !== '') });
    await first.stop();
    rmSync(join(first.dataDir, 'logs'), { recursive: true });
    // Delete the stored ports. Otherwise two platforms that start at once from copies of this data directory would take
    // the same ports.
    rmSync(join(first.dataDir, 'ports.json'));
    rmSync(first.runDir, { recursive: true, force: true });
    renameSync(first.dataDir, retained);
  }

  /**
   * Starts or restarts the platform on the same ports and data directory. Resolves when it has printed `ready`.
   * `others` replaces the original arguments, and `env` is added to the environment.
   */
  async start(others: readonly string[] = this.#args, env: Readonly<Record<string, string>> = {}): Promise<void> {
    const ports = { '--pg-port': this.pgPort, '--pooled-port': this.pooledPort, '--http-port': this.httpPort };
    const args = ['start', '--data-dir', this.dataDir, ...Object.entries(ports).flat().map(String)];
    const asUser = this.#user && {
      HOME: dirname(this.dataDir),
      TMPDIR: SHARED_TMP,
      XDG_CACHE_HOME: dirname(cacheDirectory()),
    };
    const child = spawn(executable, [...args, ...others], {
      stdio: ['ignore', 'pipe', 'pipe'],
      // Use a private XDG_STATE_HOME, where the platform registers itself, so that the developer's own commands do not
      // find it.
      env: {
        ...PINNED_HOST,
        ...process.env,
        XDG_STATE_HOME: join(this.dataDir, 'state'),
        ...asUser,
        ...this.#env,
        ...env,
      },
      ...(this.#user && { uid: this.#user.uid, gid: this.#user.gid }),
    });
    this.#child = child;
    this.#output = '';
    const started = Promise.withResolvers<boolean>();
    const collect = (chunk: Buffer): void => {
      this.#output += chunk.toString();
      if (/^ready$|"state":"ready"\}$/m.test(this.#output)) started.resolve(true);
    };
    child.stdout.on('data', collect);
    child.stderr.on('data', collect);
    child.once('close', () => started.resolve(false));
    const timer = setTimeout(started.resolve, START_TIMEOUT_MS, false);
    const isStarted = await started.promise;
    clearTimeout(timer);
    // `ready` can arrive before the last lines of the other stream.
    await sleep(5);
    if (isStarted) return;
    child.kill('SIGKILL');
    throw new Error(`the platform did not start:\n${this.#output}\n${this.logs()}`);
  }

  /** What the platform printed since its last start. */
  get output(): string {
    return this.#output;
  }

  get pid(): number {
    return this.#child?.pid ?? 0;
  }

  get connectionString(): string {
    const match = /postgresql:\/\/\S+/.exec(this.#output);
    assert(match !== null, `no connection string in: ${this.#output}`);
    return match[0];
  }

  get apiKey(): string {
    return readFileSync(join(this.dataDir, 'api-key'), 'utf8').trim();
  }

  /** Stops the platform cleanly with SIGTERM, and returns its exit code. */
  async stop(): Promise<number | null> {
    const child = this.#child;
    if (child === undefined || child.exitCode !== null || child.signalCode !== null) return child?.exitCode ?? null;
    const exited = new Promise<number | null>((done) => child.once('exit', (code) => done(code)));
    child.kill('SIGTERM');
    const code = await exited;
    if (/a step did not finish|exiting with open resources/.test(this.#output))
      assert.fail(`the platform hung while stopping:\n${this.#output}\n${this.logs()}`);
    return code;
  }

  /** Sends SIGKILL to all processes at once: the supervisor, its services and every Postgres. */
  async killEverything(): Promise<void> {
    const pids = [this.pid, ...this.descendants().map((process) => process.pid)];
    for (const pid of pids) kill(pid);
    await waitUntil(() => pids.every((pid) => !isAlive(pid)), 'all killed processes are gone');
  }

  /** Stops the platform and removes all its files. */
  async destroy(): Promise<void> {
    await this.stop();
    // If the platform did not stop cleanly, its shared memory directory remains and must be removed too.
    // `platform.json`, which remains only in that case, has the path.
    const killed = join(this.dataDir, 'platform.json');
    const left = existsSync(killed)
      ? [(JSON.parse(readFileSync(killed, 'utf8')) as { sharedMemoryDir: string }).sharedMemoryDir]
      : [];
    for (const directory of [this.runDir, this.dataDir, ...left])
      rmSync(directory, { recursive: true, force: true, maxRetries: 20 });
  }

  /**
   * Sends SIGKILL to the service process whose command line ends with `name`, such as `pageserver` or `safekeeper 2`.
   */
  killService(name: string): number {
    const found = this.descendants().find((process) => process.command.endsWith(name));
    assert(found !== undefined, `no process "${name}" among ${JSON.stringify(this.descendants())}`);
    kill(found.pid);
    return found.pid;
  }

  /** Returns the postmasters among this platform's descendant processes. */
  postmasters(): readonly { pid: number; dataDir: string }[] {
    return this.descendants()
      .filter((process) => /\/postgres -D /.test(process.command))
      .map((process) => ({ pid: process.pid, dataDir: process.command.replace(/^.* -D (\S+).*$/, '$1') }));
  }

  /** Returns the directory of an endpoint's Unix socket. */
  socketDirOf(endpointId: string): string {
    return join(this.runDir, endpointId);
  }

  /** The platform's run directory within the temporary directory (see platform-directory.ts). */
  get runDir(): string {
    const name = createHash('sha256').update(realpathSync(this.dataDir)).digest('hex').slice(0, 12);
    if (this.#user !== undefined) return join(SHARED_TMP, `strata-${this.#user.uid}-${name}`);
    return join(tmpdir(), `strata-${process.geteuid?.() ?? 0}-${name}`);
  }

  /** Returns every descendant process of the supervisor, with its command line. */
  descendants(): readonly { pid: number; command: string }[] {
    const parents = new Map<number, number[]>();
    const commands = new Map<number, string>();
    for (const name of readdirSync('/proc')) {
      const pid = Number(name);
      if (!Number.isInteger(pid)) continue;
      try {
        const status = readFileSync(`/proc/${pid}/stat`, 'utf8');
        const parent = Number(status.slice(status.lastIndexOf(')') + 2).split(' ')[1]);
        parents.set(parent, [...(parents.get(parent) ?? []), pid]);
        commands.set(pid, readFileSync(`/proc/${pid}/cmdline`, 'utf8').replaceAll('\0', ' ').trim());
      } catch {
        // The process has exited since /proc was listed.
      }
    }
    const found: { pid: number; command: string }[] = [];
    const visit = (pid: number): void => {
      for (const child of parents.get(pid) ?? []) {
        found.push({ pid: child, command: commands.get(child) ?? '' });
        visit(child);
      }
    };
    visit(this.pid);
    return found;
  }

  /** Connects as the platform's superuser, over the compute's Unix socket. */
  async connectAdmin(endpointId: string, database = 'stratadb'): Promise<Client> {
    const { adminPassword } = JSON.parse(readFileSync(join(this.dataDir, 'secrets.json'), 'utf8')) as {
      adminPassword: string;
    };
    const host = this.socketDirOf(endpointId);
    const password = endpointAdminPassword(adminPassword, endpointId);
    const client = new Client({ host, user: 'strata_admin', password, database });
    client.on('error', () => {});
    await client.connect();
    return client;
  }

  /** The secret that signs the tokens of the platform's services. */
  get platformSecret(): Buffer {
    const text = readFileSync(join(this.dataDir, 'secrets.json'), 'utf8');
    return Buffer.from((JSON.parse(text) as { platformSecret: string }).platformSecret, 'hex');
  }

  /** Returns the TCP ports on which a service process listens. `name` is as for `killService`. */
  listeningPorts(name: string): number[] {
    const found = this.descendants().find((process) => process.command.endsWith(name));
    assert(found !== undefined, `no process "${name}" among ${JSON.stringify(this.descendants())}`);
    const directory = `/proc/${found.pid}/fd`;
    const links = readdirSync(directory).map((fd) => {
      try {
        return readlinkSync(join(directory, fd));
      } catch {
        return ''; // The process closed this file descriptor after the directory was listed.
      }
    });
    const LISTEN = '0A';
    // Columns of /proc/net/tcp: slot, local address:port in hex, remote, state, …, inode.
    const lines = readFileSync('/proc/net/tcp', 'utf8').trim().split('\n').slice(1);
    return lines.flatMap((line) => {
      const columns = line.trim().split(/\s+/);
      const isOurs = columns[3] === LISTEN && links.includes(`socket:[${columns[9]}]`);
      return isOurs ? [Number.parseInt(columns[1]?.split(':')[1] ?? '', 16)] : [];
    });
  }

  /**
   * Sends the statements as one Query message. Returns the rows as `psql -At` prints them: one per line, with `|`
   * between columns.
   */
  async psql(sql: string, connectionString = this.connectionString): Promise<string> {
    const client = await this.connect(connectionString);
    try {
      const types = { getTypeParser: () => String };
      // There is one result per statement, but the driver returns an array only if there are several.
      const results = [await client.query<(string | null)[]>({ text: sql, rowMode: 'array', types })].flat();
      const lines = results.flatMap(({ rows }) => rows.map((row) => row.map((value) => value ?? '').join('|')));
      return lines.join('\n').trimEnd();
    } finally {
      await client.end();
    }
  }

  /** Loads `rowCount` lines into a table with COPY FROM STDIN. */
  async copyIn(table: string, rowCount: number, line: (n: number) => string): Promise<void> {
    const lines = function* (): Generator<string> {
      for (let n = 1; n <= rowCount; n++) yield line(n);
    };
    const client = await this.connect();
    await copyIn(client, table, lines());
    await client.end();
  }

  /** Creates and fills the tables that `pgbench()` uses. */
  async fillPgbench(scale: number, connectionString = this.connectionString): Promise<void> {
    await fillTables(() => this.connect(connectionString), scale);
  }

  async pgbench(options: LoadOptions, connectionString = this.connectionString): Promise<LoadReport> {
    return runLoad(() => this.connect(connectionString), options);
  }

  async cli(args: readonly string[]): Promise<CommandResult> {
    return runCommand(args, { ...process.env, STRATA_DATA_DIR: this.dataDir });
  }

  async cliJson<T>(args: readonly string[]): Promise<T> {
    const { stdout } = await this.cli([...args, '--output', 'json']);
    return JSON.parse(stdout) as T;
  }

  async api(
    method: string,
    path: string,
    body?: unknown,
    key = this.apiKey,
  ): Promise<{ status: number; body: unknown }> {
    const response = await fetch(`http://127.0.0.1:${this.httpPort}/api/v2${path}`, {
      method,
      headers: { authorization: `Bearer ${key}`, 'content-type': 'application/json' },
      ...(body === undefined ? {} : { body: JSON.stringify(body) }),
    });
    const text = await response.text();
    return { status: response.status, body: text === '' ? undefined : JSON.parse(text) };
  }

  async connect(connectionString = this.connectionString): Promise<Client> {
    const client = new Client({ connectionString: withoutVerification(connectionString) });
    client.on('error', () => {});
    await client.connect();
    return client;
  }

  /** Returns the end of every log file, for a failing test's message. */
  logs(): string {
    const directory = join(this.dataDir, 'logs');
    try {
      return readdirSync(directory)
        .map((name) => `--- ${name}\n${readFileSync(join(directory, name), 'utf8').slice(-4000)}`)
        .join('\n');
    } catch {
      return '';
    }
  }
}

const usedPorts = new Set<number>();

/** Returns a free port that no other platform of this test file uses, even a stopped one. */
export async function unusedPort(): Promise<number> {
  const port = await freePort();
  if (usedPorts.has(port)) return unusedPort();
  usedPorts.add(port);
  return port;
}

/**
 * Returns the arguments that select the Postgres named by the environment, unless the test's own arguments select one.
 */
function versionArgs(args: readonly string[]): readonly string[] {
  if (args.some((arg) => arg === '--pg-version' || arg === '--pg-bin-dir')) return [];
  const version = process.env['STRATA_TEST_PG_VERSION'];
  const binDir = process.env['STRATA_TEST_PG_BIN_DIR'];
  return [
    ...(version === undefined || version === '' ? [] : ['--pg-version', version]),
    ...(binDir === undefined || binDir === '' ? [] : ['--pg-bin-dir', binDir]),
  ];
}

/** Turns off certificate verification. Unlike libpq, the `pg` package verifies the certificate with sslmode=require. */
export function withoutVerification(connectionString: string): string {
  return connectionString.replace('sslmode=require', 'sslmode=no-verify');
}

export function kill(pid: number): void {
  try {
    process.kill(pid, 'SIGKILL');
  } catch {
    // Ignore the error, because the process has already exited.
  }
}

export function isAlive(pid: number): boolean {
  try {
    readlinkSync(`/proc/${pid}/exe`);
    return true;
  } catch {
    return false;
  }
}

export async function waitUntil(
  condition: () => boolean | Promise<boolean>,
  what: string,
  timeoutMs = 30_000,
): Promise<void> {
  const startMs = Date.now();
  for (;;) {
    const askedAtMs = Date.now();
    if (await condition()) return;
    const waitedMs = Date.now() - startMs;
    if (waitedMs > timeoutMs) throw new Error(`waited ${timeoutMs} ms in vain until ${what}`);
    // Polling must not starve the processes under test: it uses at most a third of a CPU, and less in a long wait.
    await sleep(Math.max(20, 2 * (Date.now() - askedAtMs), Math.min(waitedMs / 10, 250)));
  }
}
