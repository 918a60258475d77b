/** For each kind of job: the branch that it needs, and the request that starts it on that branch. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import type { JobKind } from '../../../src/api/jobs/job-kinds.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { waitUntil } from '../../harness/platform.ts';
import { dumpOf, Stage } from './job-scenarios.ts';

export const TABLES = 'CREATE TABLE items (tenant_id int PRIMARY KEY); CREATE TABLE writes (tenant_id int PRIMARY KEY)';
const RULES = { tables: { 'public.items': { tenant_id: 'keep' }, 'public.writes': { tenant_id: 'keep' } } };
export const TIMEOUT_MS = 180_000;

export type Response = { readonly status: number; readonly body: unknown };
type Need = 'schema-only' | 'followed' | 'sharded' | 'split';
type Start = () => Promise<Response>;

interface Starter {
  readonly needs?: Need;
  /** True if the job takes several seconds of CPU time. */
  readonly isCostly?: true;
  /** `name` is free for what the job or its preparation creates. */
  prepare(on: SharedBranch, name: string): Start | Promise<Start>;
}

/** The branch on which two jobs meet. A followed one is in a project of its own. */
export class SharedBranch extends Stage {
  project = 'first';
  projectPath = '';
  id = '';
  /** The parent of the sources of merges. A child would prevent the deletion of the branch. */
  originId = '';
  source: FollowedSource | undefined;

  get path(): string {
    return `${this.projectPath}/branches/${this.id}`;
  }

  get database(): string {
    return this.source === undefined ? 'stratadb' : 'shop';
  }

  async create(needs: readonly (Need | undefined)[]): Promise<void> {
    if (needs.includes('followed')) return this.#follow();
    this.projectPath = (await this.find('projects', 'first'))!;
    const isSchemaOnly = needs.includes('schema-only');
    this.id = await this.createBranch({ name: this.name, init_source: isSchemaOnly ? 'schema-only' : undefined });
    this.originId = isSchemaOnly ? this.id : (await this.branches()).find(({ name }) => name === 'main')!.id;
  }

  /** Comes after the preparations, most of which need an unsharded branch. */
  async shard(needs: readonly (Need | undefined)[]): Promise<void> {
    if (this.source !== undefined || !(needs.includes('sharded') || needs.includes('split'))) return;
    await this.api('POST', `${this.path}/shards`, { key: 'tenant_id' });
    if (needs.includes('split')) await this.api('POST', `${this.path}/shards/s1/split`, {});
  }

  async branches(): Promise<{ id: string; name: string }[]> {
    type Listed = { branches: { id: string; name: string }[] };
    return (await this.api<Listed>('GET', `${this.projectPath}/branches?limit=10000`)).branches;
  }

  async createBranch(branch: object): Promise<string> {
    const body = { branch, endpoints: [{ type: 'read_write' }] };
    return (await this.api<{ branch: { id: string } }>('POST', `${this.projectPath}/branches`, body)).branch.id;
  }

  /** Returns the pooled string, which also works after a split. */
  async pooledUrl(branch: string): Promise<string> {
    const asked = ['connection-string', branch, '--project', this.project, '--database', this.database, '--pooled'];
    return (await this.platform.cli(asked)).stdout.trim();
  }

  async changedBranch(name: string, sql: string): Promise<string> {
    const id = await this.createBranch({ name, parent_id: this.originId });
    await this.sql(sql, name, this.project);
    return id;
  }

  async snapshot(name: string): Promise<string> {
    const { snapshot } = await this.api<{ snapshot: { id: string } }>('POST', `${this.path}/snapshot?name=${name}`, {});
    return `${this.projectPath}/snapshots/${snapshot.id}`;
  }

  async endpointPath(): Promise<string> {
    const { endpoints } = await this.api<{ endpoints: { id: string }[] }>('GET', `${this.path}/endpoints`);
    return `${this.projectPath}/endpoints/${endpoints[0]!.id}`;
  }

  post(path: string, body: unknown = {}): Start {
    return () => this.platform.api('POST', path, body);
  }

  async #follow(): Promise<void> {
    this.source = this.use(await FollowedSource.create());
    await this.source.sql(TABLES);
    this.project = this.name;
    const follow = { name: this.name, connection_string: this.source.url(), method: 'logical', restricted: false };
    await this.api('POST', '/follows', { follow });
    this.projectPath = (await this.find('projects', this.name))!;
    this.defer(() => this.api('DELETE', `${this.projectPath}?hard_delete=true`));
    const read = () => this.api<{ follow: { state: string } }>('GET', `${this.projectPath}/follow`);
    await waitUntil(async () => (await read()).follow.state === 'following', 'the copy is complete', TIMEOUT_MS);
    this.id = this.originId = (await this.branches())[0]!.id;
  }
}

const creates = (columns: object): Starter['prepare'] => {
  return (on, name) => on.post(`${on.projectPath}/branches`, { branch: { name, parent_id: on.id, ...columns } });
};

const merges = (options: object): Starter['prepare'] => {
  return async (on, name) => {
    const id = await on.changedBranch(name, `INSERT INTO items VALUES (abs(hashtext('${name}')))`);
    return on.post(`${on.path}/merge`, { merge: { source_branch_id: id, ...options } });
  };
};

function maskRequest(on: SharedBranch, name: string) {
  const rules = { databases: { [on.database]: RULES } };
  return [`${on.projectPath}/masked_branches`, { branch: { name, parent_id: on.id }, rules }] as const;
}

async function importDump(on: SharedBranch, name: string): Promise<Response> {
  const { platform } = on;
  const target = { project_id: on.projectPath.split('/').at(-1), branch_id: on.id, into_nonempty: true };
  const begun = await platform.api('POST', '/database_imports', { import: { name, ...target } });
  if (begun.status >= 300) return begun;
  type Status = { id: string; state: string; error?: string };
  const { id } = (begun.body as { import: Status }).import;
  const body = dumpOf(`CREATE TABLE public."${name}" (tenant_id int PRIMARY KEY)`);
  const headers = { authorization: `Bearer ${platform.apiKey}`, 'content-type': 'application/octet-stream' };
  const url = `http://127.0.0.1:${platform.httpPort}/api/v2/database_imports/${id}/dump?offset=0&size=${body.length}`;
  await fetch(url, { method: 'PUT', headers, body });
  const read = async () =>
    (await on.api<{ imports: Status[] }>('GET', '/database_imports')).imports.find((each) => each.id === id)!;
  await waitUntil(async () => ['finished', 'failed'].includes((await read()).state), 'the import ends', TIMEOUT_MS);
  const { error } = await read();
  return { status: error === undefined ? 200 : 409, body: { message: error } };
}

/** The two kinds without an entry create a project, so no other job can have their branch. */
export const STARTERS: Readonly<
  Record<Exclude<JobKind, 'create_timeline' | 'directory_import' | 'store_move'>, Starter>
> = {
  create_branch: { prepare: creates({}) },
  delete_timeline: { prepare: (on) => () => on.platform.api('DELETE', `${on.path}?hard_delete=true`) },
  start_compute: { prepare: async (on) => on.post(`${await on.endpointPath()}/restart`) },
  suspend_compute: { prepare: async (on) => on.post(`${await on.endpointPath()}/suspend`) },
  apply_config: { prepare: (on, name) => on.post(`${on.path}/roles`, { role: { name } }) },
  restore: {
    async prepare(on, name) {
      const id = await on.createBranch({ name, parent_id: on.originId });
      return on.post(`${on.path}/restore`, { source_branch_id: id });
    },
  },
  snapshot: { prepare: (on, name) => on.post(`${on.path}/snapshot?name=${name}`) },
  snapshot_restore: { prepare: async (on, name) => on.post(`${await on.snapshot(name)}/restore`, { name }) },
  finalize_restore: {
    async prepare(on, name) {
      const { branch } = await on.api<{ branch: { id: string } }>('POST', `${await on.snapshot(name)}/restore`, {
        name,
      });
      return on.post(`${on.projectPath}/branches/${branch.id}/finalize_restore`);
    },
  },
  schema_copy: { isCostly: true, prepare: creates({ init_source: 'schema-only' }) },
  schema_reset: { needs: 'schema-only', isCostly: true, prepare: (on) => on.post(`${on.path}/reset_schema`) },
  upgrade: {
    isCostly: true,
    prepare: (on) => on.post(`${on.path}/upgrade`, { pg_version: 18, upgrade_method: 'dump' }),
  },
  upgraded_copy: { isCostly: true, prepare: creates({ pg_version: 18 }) },
  mask_copy: { isCostly: true, prepare: (on, name) => on.post(...maskRequest(on, name)) },
  mask_refresh: {
    isCostly: true,
    async prepare(on, name) {
      const { branch } = await on.api<{ branch: { id: string } }>('POST', ...maskRequest(on, name));
      return on.post(`${on.projectPath}/branches/${branch.id}/refresh`);
    },
  },
  merge: { prepare: merges({}) },
  fast_forward: { prepare: merges({ fast_forward: true }) },
  merge_script: {
    isCostly: true,
    async prepare(on, name) {
      const sql = `CREATE TABLE "${name}" (tenant_id int PRIMARY KEY);`;
      const ids = { source_branch_id: await on.changedBranch(name, sql), branch_id: on.id };
      const requests = `${on.projectPath}/merge_requests`;
      const body = { merge_request: { title: name, ...ids, script: { sql } } };
      const { number } = (await on.api<{ merge_request: { number: number } }>('POST', requests, body)).merge_request;
      const { review_id } = await on.api<{ review_id?: string }>('POST', `${requests}/${number}/review`, {});
      assert(review_id);
      return on.post(`${requests}/${number}/approve`, { review_id });
    },
  },
  shard_init: { prepare: (on) => on.post(`${on.path}/shards`, { key: 'tenant_id' }) },
  shard_remove: { needs: 'sharded', prepare: (on) => () => on.platform.api('DELETE', `${on.path}/shards`) },
  shard_split: { needs: 'sharded', prepare: (on) => on.post(`${on.path}/shards/s1/split`) },
  shard_undo: { needs: 'split', isCostly: true, prepare: (on) => on.post(`${on.path}/shards/s2/undo`) },
  shard_cleanup: { needs: 'split', isCostly: true, prepare: (on) => on.post(`${on.path}/shards/cleanup`) },
  follow_copy: { needs: 'followed', isCostly: true, prepare: (on) => on.post(`${on.projectPath}/follow/copy`) },
  cutover: {
    needs: 'followed',
    isCostly: true,
    prepare: (on) => on.post(`${on.projectPath}/follow/cutover`, { accept_connected_writers: true, watch_seconds: 0 }),
  },
  dump_import: { prepare: (on, name) => () => importDump(on, name) },
  backup: {
    isCostly: true,
    prepare: (on, name) => on.post('/backups', { backup: { directory: join(on.file, name), encrypt: false } }),
  },
};
