/** A project with the accounts of many tenants, and the pgbench scripts that use them. */
import { execFile } from 'node:child_process';
import { mkdtempSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { ShardChange, ShardList } from '../../src/api/v2/shards.ts';
import type { ProjectStorage } from '../../src/api/v2/storage.ts';
import type { TestPlatform } from '../../test/harness/platform.ts';

export const TENANT_COUNT = 1000;
export const ACCOUNTS_PER_TENANT = 100;
export const RANDOM_TENANT = `\\set t random(1, ${TENANT_COUNT})\n`;
const RANDOM_ACCOUNT = `\\set a random(1, ${ACCOUNTS_PER_TENANT})\n`;
export const READ = `${RANDOM_ACCOUNT}SELECT balance FROM accounts WHERE tenant_id = :t AND id = :a;\n`;
export const WRITE = `${RANDOM_ACCOUNT}BEGIN;
UPDATE accounts SET balance = balance + 1 WHERE tenant_id = :t AND id = :a;
INSERT INTO receipts (tenant_id, account_id) VALUES (:t, :a);
COMMIT;\n`;

const DOCUMENT_BYTES = 1000;
const DOCUMENTS_PER_STATEMENT = 250_000;

const SCHEMA = `
  CREATE TABLE accounts (
    tenant_id bigint NOT NULL, id int, balance int NOT NULL DEFAULT 0, PRIMARY KEY (tenant_id, id));
  CREATE TABLE receipts (tenant_id bigint NOT NULL, id bigserial, account_id int, PRIMARY KEY (tenant_id, id));
  CREATE TABLE documents (tenant_id bigint NOT NULL, body text);
  INSERT INTO accounts
    SELECT t, a FROM generate_series(1, ${TENANT_COUNT}) t, generate_series(1, ${ACCOUNTS_PER_TENANT}) a`;

export class Tenants {
  readonly platform: TestPlatform;
  /** The project's pooled connection string. */
  url = '';
  #project = '';
  #branch = '';

  private constructor(platform: TestPlatform) {
    this.platform = platform;
  }

  static async create(platform: TestPlatform, project: object = {}): Promise<Tenants> {
    const tenants = new Tenants(platform);
    type Created = { project: { id: string }; branch: { id: string } };
    const created = await tenants.#call<Created>('POST', '/projects', { project });
    tenants.#project = `/projects/${created.project.id}`;
    tenants.#branch = `${tenants.#project}/branches/${created.branch.id}`;
    const query = 'database_name=stratadb&role_name=stratadb_owner&pooled=true';
    tenants.url = (await tenants.#call<{ uri: string }>('GET', `${tenants.#project}/connection_uri?${query}`)).uri;
    await tenants.run(SCHEMA);
    await tenants.run('VACUUM ANALYZE accounts');
    return tenants;
  }

  async run(sql: string): Promise<void> {
    await promisify(execFile)('psql', ['-Xq', '-c', sql, this.url]);
  }

  async shard(): Promise<void> {
    await this.#call('POST', `${this.#branch}/shards`, { key: 'tenant_id' });
  }

  async shardWithDocuments(gigabytes: number): Promise<void> {
    for (let left = Math.round((gigabytes * 1e9) / DOCUMENT_BYTES); left > 0; left -= DOCUMENTS_PER_STATEMENT) {
      await this.run(`INSERT INTO documents SELECT 1 + n % ${TENANT_COUNT}, repeat(md5(n::text), ${DOCUMENT_BYTES} / 32)
        FROM generate_series(1, ${Math.min(DOCUMENTS_PER_STATEMENT, left)}) n`);
    }
    await this.run('VACUUM');
    await this.shard();
    await this.run('SELECT FROM accounts WHERE tenant_id = 1');
  }

  /** Waits until the pageserver has ingested the WAL of all shards, by creating a branch without a compute. */
  async untilIngested(): Promise<void> {
    await this.#call('POST', `${this.#project}/branches`, {});
  }

  /** The sum of the shards' WAL positions. */
  async walBytes(): Promise<number> {
    let sum = 0;
    for (const { endpoint_id: id } of (await this.#call<ShardList>('GET', `${this.#branch}/shards`)).shards) {
      const client = await this.platform.connectAdmin(id!);
      const { rows } = await client.query("SELECT pg_current_wal_lsn() - '0/0' AS bytes").finally(() => client.end());
      sum += Number(rows[0].bytes);
    }
    return sum;
  }

  change(action: 'split' | 'undo', shard: string): Promise<ShardChange> {
    return this.#call('POST', `${this.#branch}/shards/${shard}/${action}`, {});
  }

  async cleanUp(): Promise<void> {
    await this.#call('POST', `${this.#branch}/shards/cleanup`);
  }

  /** Returns the disk space of all shards except the home shard: their stored history plus their computes' caches. */
  async shardBytes(): Promise<number> {
    const { branches } = await this.#call<ProjectStorage>('GET', `${this.#project}/storage`);
    const shards = branches.filter(({ kind }) => kind === 'shard');
    return shards.reduce((sum, each) => sum + each.history_size + each.unwritten_size + each.compute_cache_size, 0);
  }

  async delete(): Promise<void> {
    await this.#call('DELETE', this.#project);
  }

  async #call<T>(method: string, path: string, body?: unknown): Promise<T> {
    const response = await this.platform.api(method, path, body);
    if (response.status >= 300)
      throw new Error(`${method} ${path}: ${response.status} ${JSON.stringify(response.body)}`);
    return response.body as T;
  }
}

/** Writes a pgbench script and returns its path. The file is removed with the platform. */
export function scriptFile(platform: TestPlatform, text: string): string {
  const path = join(mkdtempSync(join(platform.dataDir, 'script-')), 'script.sql');
  writeFileSync(path, text);
  return path;
}
