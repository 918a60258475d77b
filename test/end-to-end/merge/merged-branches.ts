/**
 * Changes and merges the branches of a project, many times per test. Uses the API, because each CLI command would start
 * a process.
 */
import assert from 'node:assert/strict';
import type { MergeAnswer, MergeOptions } from '../../../src/api/v2/merges.ts';
import type { RowDifference } from '../../../src/api/v2/diffs.ts';
import { acceptingDoubts } from '../../../src/merge/testing/accepted-doubts.test-data.ts';
import { waitUntil } from '../../harness/platform.ts';
import { corruptIndexesOf } from '../../harness/schema-contents.ts';
import type { AnyPlatform } from '../platform/deployment.ts';

export type MergedInto = Partial<MergeOptions> & { readonly into?: string };

export class MergedBranches {
  readonly #platform: AnyPlatform;
  readonly #project: string;
  /** Branch IDs by branch name. */
  readonly #ids: Map<string, string>;
  readonly #uris = new Map<string, string>();

  private constructor(platform: AnyPlatform, project: string, ids: Map<string, string>) {
    this.#platform = platform;
    this.#project = project;
    this.#ids = ids;
  }

  static async of(platform: AnyPlatform): Promise<MergedBranches> {
    const { projects } = (await platform.api('GET', '/projects')).body as { projects: { id: string }[] };
    const path = `/projects/${projects[0]!.id}`;
    const { branches } = (await platform.api('GET', `${path}/branches`)).body as {
      branches: { id: string; name: string }[];
    };
    return new MergedBranches(platform, path, new Map(branches.map(({ id, name }) => [name, id])));
  }

  async create(name: string, parent = 'main', options: object = {}): Promise<void> {
    const body = {
      branch: { name, parent_id: this.#ids.get(parent), ...options },
      endpoints: [{ type: 'read_write' }],
    };
    const made = await this.#platform.api('POST', `${this.#project}/branches`, body);
    assert.equal(made.status, 201, JSON.stringify(made.body));
    this.#ids.set(name, (made.body as { branch: { id: string } }).branch.id);
  }

  async delete(name: string): Promise<void> {
    await this.#platform.api('DELETE', `${this.#project}/branches/${this.#ids.get(name)}`);
    this.#ids.delete(name);
  }

  /** Deletes a branch permanently, and waits for the deletion to finish. */
  async remove(name: string): Promise<void> {
    const path = `${this.#project}/branches/${this.#ids.get(name)}?hard_delete=true`;
    const { operations } = (await this.#platform.api('DELETE', path)).body as { operations: { id: string }[] };
    for (const { id } of operations) {
      const read = async () => (await this.#platform.api('GET', `${this.#project}/operations/${id}`)).body;
      await waitUntil(async () => /"status":"finished"/.test(JSON.stringify(await read())), `${name} is removed`);
    }
    this.#ids.delete(name);
  }

  /**
   * Runs the SQL in the argument `meanwhile` on a branch, and then discards its effects by restoring the branch to the
   * preceding LSN. The restore moves the branch to a new timeline.
   */
  async restoreAfter(name: string, meanwhile: string): Promise<void> {
    const lsn = await this.run(name, 'SELECT pg_current_wal_flush_lsn()');
    await this.run(name, meanwhile);
    await this.restore(name, lsn);
  }

  async restore(name: string, lsn: string): Promise<void> {
    const id = this.#ids.get(name);
    const body = { source_branch_id: id, source_lsn: lsn };
    const restored = await this.#platform.api('POST', `${this.#project}/branches/${id}/restore`, body);
    assert.equal(restored.status, 200, JSON.stringify(restored.body));
  }

  async diff(name: string): Promise<RowDifference> {
    const { status, body } = await this.#platform.api(
      'GET',
      `${this.#project}/branches/${this.#ids.get(name)}/compare_rows`,
    );
    assert.equal(status, 200, JSON.stringify(body));
    return body as RowDifference;
  }

  async suspend(name: string): Promise<void> {
    const { body } = await this.#platform.api('GET', `${this.#project}/branches/${this.#ids.get(name)}/endpoints`);
    await this.#platform.cli(['endpoints', 'suspend', (body as { endpoints: { id: string }[] }).endpoints[0]!.id]);
  }

  /** Returns the tables in the schema `public` that the branch's WAL has changed since `lsn`. */
  async changedTables(name: string, lsn: string): Promise<string[]> {
    const path = `${this.#project}/branches/${this.#ids.get(name)}/changes?from_lsn=${lsn}`;
    const { forks } = (await this.#platform.api('GET', path)).body as { forks: { relfilenode: number }[] };
    const files = forks.map(({ relfilenode }) => relfilenode).join();
    const tables =
      `SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace ` +
      `AND relfilenode = ANY ('{${files}}')`;
    return (await this.run(name, tables)).split('\n').filter((table) => table !== '');
  }

  async uri(name: string, database = 'stratadb'): Promise<string> {
    const key = `${name} ${database}`;
    const known = this.#uris.get(key);
    if (known !== undefined) return known;
    const query = `branch_id=${this.#ids.get(name)}&database_name=${database}&role_name=stratadb_owner`;
    const { body } = await this.#platform.api('GET', `${this.#project}/connection_uri?${query}`);
    const { uri } = body as { uri: string };
    this.#uris.set(key, uri);
    return uri;
  }

  async assertIndexesIntact(name: string): Promise<void> {
    const client = await this.#platform.connect(await this.uri(name));
    assert.deepEqual(await corruptIndexesOf(client).finally(() => client.end()), [], name);
  }

  /** Runs SQL on a branch, with the output format of `TestPlatform.psql()`. */
  async run(name: string, sql: string, database?: string): Promise<string> {
    return this.#platform.psql(sql, await this.uri(name, database));
  }

  /** Merges `source`. If conflicts prevented the merge, the result lists them. */
  async merge(source: string, options: MergedInto = {}): Promise<MergeAnswer> {
    const { status, body } = await this.ask(source, options);
    assert(status === 200 || (body as Partial<MergeAnswer>).conflicts !== undefined, JSON.stringify(body));
    return body as MergeAnswer;
  }

  /** Merges `source`, and accepts each conflict of the kind `unproven`. */
  mergeAccepting(source: string, options: MergedInto = {}) {
    return acceptingDoubts((settled) =>
      this.merge(source, { ...options, resolve: { ...options.resolve, ...Object.fromEntries(settled) } }),
    );
  }

  /** Sends a merge request, and returns the response whatever its status. */
  ask(
    source: string,
    { into = 'main', ...options }: MergedInto = {},
    beside: object = {},
  ): ReturnType<AnyPlatform['api']> {
    const path = `${this.#project}/branches/${this.#ids.get(into)}/merge`;
    return this.#platform.api('POST', path, {
      merge: { source_branch_id: this.#ids.get(source), ...options },
      ...beside,
    });
  }
}
