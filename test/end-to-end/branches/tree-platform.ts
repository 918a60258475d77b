/** A running platform for the random branch test, with methods that operate on its branches and inject faults. */
import assert from 'node:assert/strict';
import { chmodSync, globSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import type { Client } from 'pg';
import { CACHE_FILE } from '../../../src/compute/pgdata/cache.ts';
import { closeBase } from '../../../src/compute/pgdata/base-files.ts';
import { type CacheUse, readCacheUse, readLending } from '../../../src/compute/pgdata/page-map.ts';
import { BLOCK_SIZE } from '../../../src/postgres/page-size.ts';
import { baseDirectoriesIn } from '../compute/base-directories.ts';
import { isAlive, kill, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { FaultyDisk } from '../../pageserver/faulty-disk.ts';
import { valueOf } from './tree-checks.ts';
import type { Table } from './tree-model.ts';

export interface Endpoint {
  readonly id: string;
  readonly uri: string;
  /** The endpoint's cache directory, which is known after the first suspend. */
  cacheDir?: string;
}

const RETENTION_SECONDS = 6 * 3600;
const LEASE_SECONDS = 5;
const WAIT_MS = 180_000;

export class TreePlatform {
  readonly platform: TestPlatform;
  readonly #scratch: string;
  readonly #clock: FaultyDisk;
  #project = '';

  private constructor(platform: TestPlatform, scratch: string, clock: FaultyDisk) {
    this.platform = platform;
    this.#scratch = scratch;
    this.#clock = clock;
  }

  static async start(): Promise<TreePlatform> {
    const scratch = mkdtempSync(join(tmpdir(), 'strata-trees-'));
    chmodSync(scratch, 0o755);
    const clock = FaultyDisk.make(join(scratch, 'unused'), scratch, 'pageserver');
    assert(clock !== undefined, 'a C compiler is installed');
    const env = {
      ...clock.environment,
      STRATA_TEST_LEASE_SECONDS: String(LEASE_SECONDS),
      STRATA_TEST_LENDING_DEMAND_BYTES: '0',
      STRATA_TEST_NO_BASES: join(scratch, 'no-bases'),
    };
    const tree = new TreePlatform(await TestPlatform.start({ env }), scratch, clock);
    const { projects } = await tree.#api<{ projects: [{ id: string }] }>('GET', '/projects');
    tree.#project = `/projects/${projects[0].id}`;
    await tree.#api('PATCH', '', { project: { history_retention_seconds: RETENTION_SECONDS } });
    return tree;
  }

  async destroy(): Promise<void> {
    await this.platform.destroy();
    rmSync(this.#scratch, { recursive: true, force: true });
  }

  async #api<T>(method: string, path: string, request?: unknown): Promise<T> {
    const { status, body } = await this.platform.api(method, this.#project + path, request);
    assert(status < 300, `${method} ${path}: ${status} ${JSON.stringify(body)}`);
    return body as T;
  }

  async #endpoint(id: string): Promise<Endpoint> {
    const query = `database_name=stratadb&role_name=stratadb_owner&endpoint_id=${id}`;
    return { id, uri: (await this.#api<{ uri: string }>('GET', `/connection_uri?${query}`)).uri };
  }

  async root(): Promise<{ id: string; primary: Endpoint }> {
    const { endpoints } = await this.#api<{ endpoints: [{ id: string; branch_id: string }] }>('GET', '/endpoints');
    return { id: endpoints[0].branch_id, primary: await this.#endpoint(endpoints[0].id) };
  }

  /** Creates a branch at its parent's head, without an endpoint. Returns the branch's ID. */
  async createIdleBranch(name: string, parentId: string, isRestricted = false): Promise<string> {
    const branch = { name, parent_id: parentId, ...(isRestricted ? { restricted: true } : { open: true }) };
    return (await this.#api<{ branch: { id: string } }>('POST', '/branches', { branch })).branch.id;
  }

  async createPrimary(branchId: string): Promise<Endpoint> {
    const endpoint = { branch_id: branchId, type: 'read_write' };
    return this.#endpoint(
      (await this.#api<{ endpoint: { id: string } }>('POST', '/endpoints', { endpoint })).endpoint.id,
    );
  }

  async createBranch(name: string, parentId: string, lsn?: string): Promise<{ id: string; primary: Endpoint }> {
    type Created = { branch: { id: string }; endpoints: [{ id: string }] };
    const branch = { name, parent_id: parentId, parent_lsn: lsn };
    const created = await this.#api<Created>('POST', '/branches', { branch, endpoints: [{ type: 'read_write' }] });
    return { id: created.branch.id, primary: await this.#endpoint(created.endpoints[0].id) };
  }

  async restrict(id: string): Promise<void> {
    await this.#api('PATCH', `/branches/${id}`, { branch: { restricted: true } });
  }

  async deleteBranch(id: string): Promise<void> {
    await this.#api('DELETE', `/branches/${id}?hard_delete=true`);
  }

  async createReplica(branchId: string): Promise<Endpoint> {
    const endpoint = { branch_id: branchId, type: 'read_only' };
    return this.#endpoint(
      (await this.#api<{ endpoint: { id: string } }>('POST', '/endpoints', { endpoint })).endpoint.id,
    );
  }

  /** Runs work in a session on an endpoint. `lsn` selects a point-in-time endpoint of the branch. */
  async session<T>(
    endpoint: Endpoint,
    work: (client: Client) => Promise<T>,
    { database, lsn }: { readonly database?: string; readonly lsn?: string } = {},
  ): Promise<T> {
    const uri = new URL(endpoint.uri);
    if (database !== undefined) uri.pathname = database;
    const options = [uri.searchParams.get('options') ?? [], lsn === undefined ? [] : `neon_lsn:${lsn}`].flat();
    if (options.length > 0) uri.searchParams.set('options', options.join(' '));
    const client = await this.platform.connect(uri.href.replaceAll('+', '%20'));
    try {
      return await work(client);
    } finally {
      await client.end();
    }
  }

  #postmaster({ id }: Endpoint): { pid: number; dataDir: string } | undefined {
    return this.platform.postmasters().find(({ dataDir }) => dataDir.includes(id));
  }

  async #untilIdle({ id }: Endpoint): Promise<void> {
    const state = async (): Promise<string> =>
      (await this.#api<{ endpoint: { current_state: string } }>('GET', `/endpoints/${id}`)).endpoint.current_state;
    await waitUntil(async () => (await state()) === 'idle', `${id} is idle`, WAIT_MS);
  }

  async suspend(endpoint: Endpoint, cache: 'keep cache' | 'drop cache'): Promise<void> {
    const running = this.#postmaster(endpoint);
    if (running !== undefined) endpoint.cacheDir = dirname(dirname(running.dataDir));
    await this.#api('POST', `/endpoints/${endpoint.id}/suspend`);
    await this.#untilIdle(endpoint);
    if (cache === 'drop cache' && endpoint.cacheDir !== undefined) {
      rmSync(join(endpoint.cacheDir, CACHE_FILE), { force: true });
    }
  }

  /**
   * Crashes the compute with SIGKILL. The signal goes to the backend `backendPid` if that is given, and otherwise to
   * the postmaster.
   */
  async killCompute(endpoint: Endpoint, backendPid?: number): Promise<void> {
    const running = this.#postmaster(endpoint);
    assert(running !== undefined, `${endpoint.id} is running`);
    kill(backendPid ?? running.pid);
    await waitUntil(() => !isAlive(running.pid), 'the postmaster has exited', WAIT_MS);
    await this.#untilIdle(endpoint);
  }

  async killPageserver(): Promise<void> {
    const pid = this.platform.killService('pageserver');
    await waitUntil(() => !isAlive(pid), 'the pageserver has exited', WAIT_MS);
    const isBack = async (): Promise<boolean> =>
      (await this.platform.api('GET', `${this.#project}/storage`)).status === 200;
    await waitUntil(isBack, 'the pageserver is back', WAIT_MS);
  }

  /**
   * Makes the pageserver delete all history except at branch points and leased LSNs. To expire the history, this moves
   * the pageserver's clock ahead, and restarts the pageserver so that it accepts the jump.
   */
  async collectGarbage(): Promise<void> {
    this.#clock.setClockAhead(RETENTION_SECONDS + 600);
    await this.killPageserver();
    const isCollected = async (): Promise<boolean> =>
      (await this.platform.api('POST', `${this.#project}/storage/collect`)).status < 300;
    await waitUntil(isCollected, 'garbage is collected', WAIT_MS);
    this.#clock.setClockAhead(0);
  }

  baseDirectories(): string[] {
    return baseDirectoriesIn(join(this.platform.dataDir, 'computes'));
  }

  deleteBases(): void {
    for (const directory of this.baseDirectories()) rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  }

  /**
   * Makes the next compute get a new base (shared page cache) at the end of the WAL that `client` writes next. Running
   * computes keep their bases.
   */
  async requireNewBase(client: Client): Promise<void> {
    // A new base is placed at the earliest branch point in the last 8 MB of WAL, so move past all of those.
    await client.query(`SELECT pg_logical_emit_message(true, 'padding', repeat('x', 8500000))`);
    for (const directory of this.baseDirectories()) closeBase(directory);
  }

  /** Returns the path of a running compute's page map. */
  pageMapOf(endpoint: Endpoint): string {
    return join(dirname(this.#postmaster(endpoint)!.dataDir), 'pages.map');
  }

  cacheUse(endpoint: Endpoint): CacheUse {
    return readCacheUse(this.pageMapOf(endpoint))!;
  }

  /** Returns true if a running compute has begun to borrow pages from another compute. */
  isBorrowing(endpoint: Endpoint): boolean {
    return readLending(this.pageMapOf(endpoint)).isBorrowing === 1;
  }

  async untilBorrowing(endpoint: Endpoint): Promise<void> {
    await waitUntil(() => this.isBorrowing(endpoint), `${endpoint.id} has a lender`, WAIT_MS);
  }

  async untilLenderHasWritten({ id }: Endpoint): Promise<void> {
    const isLogged = (line: string): boolean => line.includes(id) && line.includes('no more dirty buffers to write');
    const hasWritten = (): boolean =>
      globSync(join(this.platform.dataDir, 'logs', '*.log')).some((path) =>
        readFileSync(path, 'utf8').split('\n').some(isLogged),
      );
    await waitUntil(hasWritten, `the lender of ${id} has written its dirty buffers`, WAIT_MS);
  }

  /** Computes that start during `work` use no base (the cache of pages that computes share). */
  async withoutBases<T>(work: () => Promise<T>): Promise<T> {
    const file = join(this.#scratch, 'no-bases');
    writeFileSync(file, '');
    return work().finally(() => rmSync(file));
  }

  /**
   * Returns how many pages of `tables` are not in the compute's own files. After a full scan, those are the pages that
   * were read from a base (shared page cache).
   */
  async sharedPages(endpoint: Endpoint, client: Client, tables: readonly Pick<Table, 'name'>[]): Promise<number> {
    const paths = tables.map(({ name }) => `pg_relation_filepath('${name}')`);
    const { dataDir } = this.#postmaster(endpoint)!;
    return (await valueOf<string[]>(client, `SELECT ARRAY[${paths.join()}]`))
      .map((path) => statSync(join(dataDir, path)))
      .reduce((sum, { size, blocks }) => sum + Math.max(0, Math.floor((size - blocks * 512) / BLOCK_SIZE)), 0);
  }
}
