/**
 * Two projects with the same schema and rows, for the features that work on whole branches. The main branch of the
 * project `first` gets sharded. The project `twin` never does, and gives the expected results.
 */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { BranchCreated } from '../../../src/api/v2/branches.ts';
import type { ProjectList } from '../../../src/api/v2/projects.ts';
import { TestPlatform } from '../../harness/platform.ts';

/** Tenant 1 is in the highest quarter of the buckets, and tenant 6 in the lowest. */
const SCHEMA = `
  CREATE TYPE mood AS ENUM ('calm');
  CREATE TABLE plans (id int PRIMARY KEY, price int NOT NULL);
  CREATE TABLE jobs (id int PRIMARY KEY, what text);
  CREATE TABLE orders (tenant_id bigint, id int, total int, note text, PRIMARY KEY (tenant_id, id));
  CREATE TABLE events (tenant_id bigint NOT NULL, what text) PARTITION BY LIST (what);
  CREATE TABLE other_events PARTITION OF events DEFAULT;
  INSERT INTO plans VALUES (1, 10), (2, 20);
  INSERT INTO jobs VALUES (1, 'mail');
  INSERT INTO orders SELECT t, i, t * i FROM generate_series(1, 20) t, generate_series(1, 5) i;
  INSERT INTO events SELECT t % 10, 'seen' FROM generate_series(1, 20) t`;
const SETTINGS = `ALTER DATABASE stratadb SET strata.scatter = on; ALTER DATABASE stratadb SET strata.multi_shard = on`;
const DECLARATION = ['--key', 'tenant_id', '--reference', 'plans', '--unsharded', 'jobs'];

export type Project = 'first' | 'twin';

export class TwinProjects {
  readonly platform: TestPlatform;
  readonly #paths = new Map<string, string>();
  /** The IDs of the branches, by project and name. */
  readonly #ids = new Map<string, string>();

  private constructor(platform: TestPlatform) {
    this.platform = platform;
  }

  static async start(): Promise<TwinProjects> {
    const twins = new TwinProjects(await TestPlatform.start());
    await twins.api('POST', '/projects', { project: { name: 'twin' } });
    for (const { id, name } of (await twins.api<ProjectList>('GET', '/projects')).projects) {
      twins.#paths.set(name, `/projects/${id}`);
      const { branches } = await twins.api<{ branches: [{ id: string }] }>('GET', `/projects/${id}/branches`);
      twins.#ids.set(`${name} main`, branches[0].id);
    }
    return twins;
  }

  async createTables(): Promise<void> {
    await this.run('main', SCHEMA);
  }

  async api<T>(method: string, path: string, body?: unknown): Promise<T> {
    const response = await this.platform.api(method, path, body);
    assert(response.status < 300, JSON.stringify(response.body));
    return response.body as T;
  }

  async cli(project: Project, ...args: string[]): Promise<string> {
    return (await this.platform.cli([...args, '--project', project])).stdout.trim();
  }

  id(project: Project, branch: string): string {
    return this.#ids.get(`${project} ${branch}`)!;
  }

  /** Returns the API path of the project, or of one of its branches. */
  path(project: Project, branch?: string): string {
    return `${this.#paths.get(project)}${branch === undefined ? '' : `/branches/${this.id(project, branch)}`}`;
  }

  async init(): Promise<void> {
    await this.cli('first', 'shards', 'init', ...DECLARATION);
    await this.sql('first', 'main', SETTINGS);
  }

  /** Changes the shards of a branch. `action` is a route such as `s1/split` or `cleanup`. */
  async change(action: string, branch = 'main'): Promise<void> {
    const body = action === 'cleanup' ? undefined : { timeout_ms: 120_000 };
    await this.api('POST', `${this.path('first', branch)}/shards/${action}`, body);
  }

  /** Creates a child of main in both projects. */
  async branch(name: string, options: object = {}): Promise<void> {
    await this.inBoth(async (project) => {
      const body = { branch: { name, ...options }, endpoints: [{ type: 'read_write' }] };
      const { branch } = await this.api<BranchCreated>('POST', `${this.path(project)}/branches`, body);
      this.#ids.set(`${project} ${name}`, branch.id);
    });
  }

  async uri(project: Project, branch = 'main'): Promise<string> {
    const query = `branch_id=${this.id(project, branch)}&database_name=stratadb&role_name=stratadb_owner`;
    return (await this.api<{ uri: string }>('GET', `${this.path(project)}/connection_uri?${query}`)).uri;
  }

  async sql(project: Project, branch: string, text: string): Promise<string> {
    return this.platform.psql(text, await this.uri(project, branch));
  }

  /** Runs SQL on a branch of both projects, asserts that the results are equal, and returns them. */
  run(branch: string, text: string): Promise<string> {
    return this.same((project) => this.sql(project, branch, text));
  }

  /** Asserts that `read` gives the same result for both projects, and returns it. */
  async same<T>(read: (project: Project) => Promise<T>): Promise<T> {
    const [actual, expected] = await this.inBoth(read);
    assert.deepEqual(actual, expected);
    return expected;
  }

  inBoth<T>(work: (project: Project) => Promise<T>): Promise<[T, T]> {
    return Promise.all([work('first'), work('twin')]);
  }
}

/** Returns a time that is after all earlier commits and before all later ones. */
export async function mark(): Promise<string> {
  await sleep(20);
  const time = new Date().toISOString();
  await sleep(20);
  return time;
}
