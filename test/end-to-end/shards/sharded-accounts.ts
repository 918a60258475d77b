/** A platform whose main branch has a sharded database of accounts, with helpers that inject faults. */
import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import type { Client } from 'pg';
import type { ShardList, ShardSummary } from '../../../src/api/v2/shards.ts';
import { isAlive, kill, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { Ledger, LEDGER_DECLARATION, LEDGER_SCHEMA } from './accounts.ts';

type Response = Awaited<ReturnType<TestPlatform['api']>>;

export class ShardedAccounts {
  platform!: TestPlatform;
  projectId = '';
  projectPath = '';
  branchId = '';
  url = '';
  readonly ledger = new Ledger(() => this.connect());
  #pauseFile = '';

  async start(): Promise<void> {
    this.#pauseFile = join(mkdtempSync(join(tmpdir(), 'strata-pause-')), 'steps');
    this.platform = await TestPlatform.start({ env: { STRATA_TEST_PAUSE: this.#pauseFile } });
    const { projects } = await this.api<{ projects: { id: string }[] }>('GET', '/projects');
    await this.#shard(projects[0]!.id);
  }

  /** Starts in a new project on the platform of `other`. Only `other` can pause layout changes, or be destroyed. */
  async startBeside(other: ShardedAccounts): Promise<void> {
    this.platform = other.platform;
    await this.#shard((await this.api<{ project: { id: string } }>('POST', '/projects', { project: {} })).project.id);
  }

  async #shard(projectId: string): Promise<void> {
    const readUrl = async () => (await this.platform.cli(['connection-string', '--project', projectId])).stdout.trim();
    await this.platform.psql(LEDGER_SCHEMA, await readUrl());
    this.projectId = projectId;
    this.projectPath = `/projects/${projectId}`;
    this.branchId = (
      await this.api<{ branches: { id: string }[] }>('GET', `${this.projectPath}/branches`)
    ).branches[0]!.id;
    await this.api('POST', this.#path, LEDGER_DECLARATION);
    this.url = await readUrl();
  }

  async destroy(): Promise<void> {
    rmSync(dirname(this.#pauseFile), { recursive: true });
    await this.ledger.stop();
    await this.platform.destroy();
  }

  connect(): Promise<Client> {
    return this.platform.connect(this.url);
  }

  sql(text: string): Promise<string> {
    return this.platform.psql(text, this.url);
  }

  async api<T>(method: string, path: string, body?: unknown): Promise<T> {
    const response = await this.platform.api(method, path, body);
    assert(response.status < 300, `${method} ${path}: ${JSON.stringify(response)}`);
    return response.body as T;
  }

  async shards(): Promise<readonly ShardSummary[]> {
    return (await this.api<ShardList>('GET', this.#path)).shards;
  }

  async names(): Promise<string[]> {
    return (await this.shards()).map(({ name }) => name);
  }

  /** Requests a layout change. `action` is a route such as `s1/split` or `cleanup`. */
  async change(action: string): Promise<void> {
    await this.api('POST', `${this.#path}/${action}`, action === 'cleanup' ? undefined : { timeout_ms: 120_000 });
  }

  /**
   * Requests the shard layout change `action`, and runs `disturb` while the change is paused at the last of `steps`
   * (see base/process/test-pause.ts). Returns the API's response, with status 0 if none arrived.
   */
  changeWithPause(action: string, steps: string, disturb: () => Promise<unknown>): Promise<Response> {
    return this.postWithPause(`${this.#path}/${action}`, { timeout_ms: 120_000 }, steps, disturb);
  }

  async postWithPause(path: string, body: unknown, steps: string, disturb: () => Promise<unknown>): Promise<Response> {
    writeFileSync(`${this.#pauseFile}.new`, steps);
    renameSync(`${this.#pauseFile}.new`, this.#pauseFile);
    let early: Response | undefined;
    const response = this.platform
      .api('POST', path, body)
      .catch(() => ({ status: 0, body: undefined }))
      .then((result) => (early = result));
    try {
      const isPaused = (): boolean => readFileSync(this.#pauseFile, 'utf8') === '';
      await waitUntil(() => isPaused() || early !== undefined, `${path} reaches ${steps}`, 120_000);
      assert.equal(early, undefined);
      await disturb();
    } finally {
      rmSync(this.#pauseFile);
    }
    return response;
  }

  /** Kills the postmaster and its backends. */
  async killCompute(isWanted: (dataDir: string) => boolean): Promise<void> {
    const postmasters = this.platform.postmasters().filter(({ dataDir }) => isWanted(dataDir));
    const pids = postmasters.flatMap(({ pid }) => [pid, ...childrenOf(pid)]);
    assert.notEqual(pids.length, 0, 'no such compute');
    for (const pid of pids) kill(pid);
    await waitUntil(() => !pids.some(isAlive), 'the compute is gone');
  }

  /** Retries `work` until it succeeds, which it does once the platform has recovered. */
  async eventually<T>(work: () => Promise<T>): Promise<T> {
    let [result, failure]: [T | undefined, unknown] = [undefined, undefined];
    const attempt = async (): Promise<boolean> => {
      try {
        result = await work();
        return true;
      } catch (error) {
        failure = error;
        return false;
      }
    };
    await waitUntil(attempt, 'it works', 60_000).catch(() => Promise.reject(failure));
    return result as T;
  }

  get #path(): string {
    return `${this.projectPath}/branches/${this.branchId}/shards`;
  }
}

function childrenOf(pid: number): number[] {
  return readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').split(' ').filter(Boolean).map(Number);
}
