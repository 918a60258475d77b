/** Wraps the test suite's platform with the accessors that benchmarks need. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { existsSync, readdirSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Client } from 'pg';
import { PageClient } from '../../src/api/pages.ts';
import type { Branch } from '../../src/api/v2/branches.ts';
import type { DoctorReport } from '../../src/api/v2/monitoring.ts';
import { signToken } from '../../src/base/trust/identity.test-data.ts';
import { type Lsn, parseLsn } from '../../src/postgres/lsn.ts';
import { baseDirectoriesIn } from '../../test/end-to-end/compute/base-directories.ts';
import { runCommand } from '../../test/harness/cli.ts';
import { TestPlatform, withoutVerification } from '../../test/harness/platform.ts';
import { type DiskAccount, diskAccountOf } from './disk-account.ts';
import { elapsedMs } from './measure.ts';

/** How long storage must stay idle before the benchmark assumes that its background work is done. */
const IDLE_CHECK_MS = 5_000;
/** Storage counts as idle if all its processes together use less than this fraction of a core. */
const IDLE_SHARE = 0.03;

export interface BenchedBranch {
  readonly id: string;
  readonly uri: string;
  readonly startLsn: Lsn;
}

interface CreatedBranch {
  readonly branch: Branch;
  readonly connection_uris: readonly { readonly connection_uri: string }[];
}

export class BenchedPlatform {
  readonly #platform: TestPlatform;
  readonly #projectId: string;
  readonly #endpointId: string;

  private constructor(platform: TestPlatform, projectId: string, endpointId: string) {
    this.#platform = platform;
    this.#projectId = projectId;
    this.#endpointId = endpointId;
  }

  static async start(
    args: readonly string[] = [],
    env: Readonly<Record<string, string>> = {},
  ): Promise<BenchedPlatform> {
    return BenchedPlatform.of(await TestPlatform.start({ args: ['--suspend-timeout', '-1', ...args], env }));
  }

  /** Wraps a platform that is already running. */
  static async of(platform: TestPlatform): Promise<BenchedPlatform> {
    const projects = (await platform.api('GET', '/projects')).body as { projects: { id: string }[] };
    const projectId = projects.projects[0]?.id ?? '';
    const endpoints = (await platform.api('GET', `/projects/${projectId}/endpoints`)).body as {
      endpoints: { id: string }[];
    };
    return new BenchedPlatform(platform, projectId, endpoints.endpoints[0]?.id ?? '');
  }

  get connectionString(): string {
    return this.#platform.connectionString;
  }

  /** The API's port. */
  get httpPort(): number {
    return this.#platform.httpPort;
  }

  /** Returns a connection string for the compute's own Unix socket, bypassing the proxy. */
  directConnectionString(): string {
    const url = new URL(this.connectionString);
    const socketDir = encodeURIComponent(this.#socketDir());
    return `postgresql://${url.username}:${url.password}@${socketDir}${url.pathname}`;
  }

  #socketDir(): string {
    const [postmaster] = this.#platform.postmasters();
    if (postmaster === undefined) throw new Error('no compute is running');
    return this.#platform.socketDirOf(basename(dirname(dirname(postmaster.dataDir))));
  }

  /** Sends SIGKILL to the running postmaster. */
  killPostgres(): void {
    const [postmaster] = this.#platform.postmasters();
    if (postmaster === undefined) throw new Error('no compute is running');
    process.kill(postmaster.pid, 'SIGKILL');
  }

  /** The supervisor's process ID. */
  get pid(): number {
    return this.#platform.pid;
  }

  /** Lists the platform's processes, with the supervisor first. */
  processes(): readonly { readonly pid: number; readonly command: string }[] {
    return [{ pid: this.#platform.pid, command: 'platform' }, ...this.#platform.descendants()];
  }

  async stop(): Promise<void> {
    await this.#platform.stop();
  }

  /** Restarts the platform on the same data after `stop`. */
  async start(): Promise<void> {
    await this.#platform.start();
  }

  /** Kills the platform and deletes its files. Returns a function that recovers it from its bucket, and starts it. */
  async loseMachine(): Promise<(url: string, env: Readonly<Record<string, string>>) => Promise<void>> {
    const { dataDir } = this.#platform;
    const keyFile = `${dataDir}.key`;
    await this.#platform.killEverything();
    renameSync(join(dataDir, 'recovery-key'), keyFile);
    await this.#platform.destroy();
    return async (url, env) => {
      const args = [
        'recover',
        '--object-store',
        url,
        '--key-file',
        keyFile,
        '--data-dir',
        dataDir,
        '--accept-takeover',
      ];
      await runCommand(args, { ...process.env, ...env }).finally(() => rmSync(keyFile));
      await this.start();
    };
  }

  async firstRow(connectionString: string): Promise<void> {
    await this.value(connectionString, 'SELECT 1');
  }

  async value(connectionString: string, sql: string): Promise<unknown> {
    const client = new Client({ connectionString: withoutVerification(connectionString) });
    await client.connect();
    try {
      const { rows } = await client.query<unknown[]>({ text: sql, rowMode: 'array' });
      return rows[0]?.[0];
    } finally {
      await client.end();
    }
  }

  /** Returns the statement's latency in milliseconds, excluding the time to connect. */
  async timedQuery(connectionString: string, sql: string): Promise<number> {
    return (await this.timedQueries(connectionString, [sql]))[0]!;
  }

  /** Runs the statements in order in one session, and returns the latency of each. */
  async timedQueries(connectionString: string, statements: readonly string[]): Promise<number[]> {
    const client = new Client({ connectionString: withoutVerification(connectionString) });
    await client.connect();
    try {
      const times: number[] = [];
      for (const sql of statements) times.push(await elapsedMs(() => client.query(sql)));
      return times;
    } finally {
      await client.end();
    }
  }

  /**
   * Waits until all WAL is ingested, all flushed layers are uploaded, and compaction is idle. Resolves to the
   * milliseconds until that point, excluding the time spent confirming it.
   */
  async caughtUp(idleMs = IDLE_CHECK_MS): Promise<number> {
    const beginMs = performance.now();
    for (;;) {
      const { wal, object_store: store } = await this.#platform.cliJson<{
        readonly wal: readonly { readonly not_in_pages_size: number }[];
        readonly object_store?: { readonly pending_size: number };
      }>(['status']);
      const isDone =
        wal.every((lag) => lag.not_in_pages_size === 0) &&
        (store?.pending_size ?? 0) === 0 &&
        /^strata_compaction_pending_bytes(\{.*\})? 0$/m.test(await this.#metrics());
      const busySeconds = this.#storageCpuSeconds();
      const waitedMs = performance.now() - beginMs;
      await sleep(idleMs);
      if (isDone && this.#storageCpuSeconds() - busySeconds < IDLE_SHARE * (idleMs / 1000)) return waitedMs;
    }
  }

  #storageCpuSeconds(): number {
    const storage = this.processes().filter(({ command }) => /(pageserver|safekeeper \d+)$/.test(command));
    return storage.reduce((sum, { pid }) => {
      const stat = readFileSync(`/proc/${pid}/stat`, 'utf8');
      const [user, system] = stat
        .slice(stat.lastIndexOf(')') + 2)
        .split(' ')
        .slice(11, 13); // /proc reports CPU time in hundredths of a second.
      return sum + (Number(user) + Number(system)) / 100;
    }, 0);
  }

  /** Returns the total milliseconds spent in each phase of all compute starts so far. */
  async startPartsMs(): Promise<ReadonlyMap<string, number>> {
    const text = await this.#metrics();
    const sums = text.matchAll(/^strata_compute_start_part_duration_seconds_sum\{.*part="(\w+)".*\} (\S+)$/gm);
    return new Map(Array.from(sums, ([, part, seconds]) => [part!, Number(seconds) * 1000]));
  }

  /** How many pages the pageserver has sent to computes so far. */
  async pagesServed(): Promise<number> {
    const match = /^strata_pages_read_total(?:\{.*\})? (\S+)$/m.exec(await this.#metrics());
    assert(match !== null, 'the metrics count the pages that were served');
    return Number(match[1]);
  }

  async #metrics(): Promise<string> {
    const headers = { authorization: `Bearer ${this.#platform.apiKey}` };
    return (await fetch(`http://127.0.0.1:${this.httpPort}/metrics`, { headers })).text();
  }

  /** Allocated bytes of all the platform's files, including compute caches outside the data directory. */
  async diskBytes(): Promise<number> {
    const { dataDir, runDir } = this.#platform;
    // du fails when a file is removed while it runs, but still prints its totals.
    const { stdout } = await promisify(execFile)('sh', ['-c', 'du -scB1 "$@" || true', 'du', dataDir, runDir]);
    return Number.parseInt(stdout.trimEnd().split('\n').at(-1)!, 10);
  }

  diskAccount(): DiskAccount {
    return diskAccountOf([this.#platform.dataDir, this.#platform.runDir]);
  }

  connect(connectionString: string): Promise<Client> {
    return this.#platform.connect(connectionString);
  }

  /** Opens a page protocol connection to the pageserver, for the timeline of the project's default branch. */
  async connectToPages(): Promise<PageClient> {
    const { branches } = (await this.#platform.api('GET', `/projects/${this.#projectId}/branches`)).body as {
      branches: Branch[];
    };
    const timelineId = branches.find((branch) => branch.default)!.timeline_id;
    const token = await signToken(this.#platform.platformSecret, { scope: 'control' });
    const log = readFileSync(join(this.#platform.dataDir, 'logs', 'pageserver.log'), 'utf8');
    const port = Number([...log.matchAll(/pagePort\D+(\d+)/g)].at(-1)?.[1]);
    return PageClient.connect({ host: '127.0.0.1', port, token, timelineId });
  }

  async cli(args: readonly string[]): Promise<void> {
    await this.#platform.cli(args);
  }

  /** Restarts the first endpoint if `strata doctor` advises that, because its data has outgrown its shared buffers. */
  async restartIfAdvised(): Promise<void> {
    const { notes = [] } = (await this.#platform.api('GET', '/doctor')).body as DoctorReport;
    if (!notes.some((note) => note.includes(`strata endpoints suspend ${this.#endpointId}`))) return;
    await this.suspend();
    await this.firstRow(this.connectionString);
  }

  async suspend(): Promise<void> {
    await this.#platform.cli(['endpoints', 'suspend', this.#endpointId]);
  }

  /**
   * Deletes the suspended compute's kept cache and the shared bases. They are in the data directory or, if Postgres
   * cannot access that, in the run directory.
   */
  forgetCache(): void {
    const parents = [this.#platform.dataDir, dirname(this.#platform.socketDirOf(this.#endpointId))];
    const directory = parents
      .map((parent) => join(parent, 'computes', this.#endpointId))
      .find((path) => existsSync(path));
    const left = directory === undefined ? [] : readdirSync(directory);
    assert(
      directory !== undefined && left.length > 0,
      'a suspended compute leaves a cache; without one "cold" is not measured',
    );
    for (const name of left) rmSync(join(directory, name), { recursive: true, force: true });
    rmSync(join(dirname(directory), 'bases'), { recursive: true, force: true, maxRetries: 3 });
  }

  /** Deletes all files of the stopped platform's pageserver. */
  emptyPageserverDisk(): void {
    rmSync(join(this.#platform.dataDir, 'pageserver'), { recursive: true });
  }

  async createBranch(name: string): Promise<void> {
    await this.#create(name, []);
  }

  /** Creates a branch with an endpoint, and returns its connection string. */
  async createEndpoint(name: string): Promise<string> {
    return (await this.createBranchWithEndpoint(name)).uri;
  }

  async createBranchWithEndpoint(name: string): Promise<BenchedBranch> {
    const { branch, connection_uris: uris } = await this.#create(name, [{ type: 'read_write' }]);
    return { id: branch.id, uri: uris[0]!.connection_uri, startLsn: parseLsn(branch.parent_lsn!) };
  }

  async listBranches(): Promise<void> {
    const { status, body } = await this.#platform.api('GET', `/projects/${this.#projectId}/branches`);
    if (status !== 200) throw new Error(`listing the branches: ${status} ${JSON.stringify(body)}`);
  }

  async deleteBranch({ id }: BenchedBranch): Promise<void> {
    const { status, body } = await this.#platform.api('DELETE', `/projects/${this.#projectId}/branches/${id}`);
    if (status !== 200) throw new Error(`deleting ${id}: ${status} ${JSON.stringify(body)}`);
  }

  /**
   * Deletes the branch and the host's shared page caches (bases), so that the next branch starts with no cached pages.
   */
  async removeBranch(branch: BenchedBranch): Promise<void> {
    await this.deleteBranch(branch);
    for (const parent of [this.#platform.dataDir, this.#platform.runDir]) {
      for (const base of baseDirectoriesIn(join(parent, 'computes'))) rmSync(base, { recursive: true, force: true });
    }
  }

  /** Creates a read replica of `main`, and returns its connection string. */
  async createReadOnlyEndpoint(): Promise<string> {
    const { id } = await this.#platform.cliJson<{ id: string }>(['endpoints', 'create', 'main', '--read-only']);
    return (await this.#platform.cli(['connection-string', id])).stdout.trim();
  }

  async #create(name: string, endpoints: readonly object[]): Promise<CreatedBranch> {
    const path = `/projects/${this.#projectId}/branches`;
    const { status, body } = await this.#platform.api('POST', path, { branch: { name }, endpoints });
    if (status !== 201) throw new Error(`creating ${name}: ${status} ${JSON.stringify(body)}`);
    return body as CreatedBranch;
  }

  /** Returns the process IDs of the running postmasters. */
  postmasters(): number[] {
    return this.#platform.postmasters().map(({ pid }) => pid);
  }

  destroy(): Promise<void> {
    return this.#platform.destroy();
  }
}
