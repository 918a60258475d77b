/**
 * Checks a project's reported consumption against the real use of its computes, WAL and layers, also after all
 * processes were killed.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { parseLsn } from '../../../src/postgres/lsn.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

describe('consumption', slow(), () => {
  let platform: TestPlatform;
  before(async () => {
    platform = await TestPlatform.start();
  });
  after(async () => {
    await platform.destroy();
  });

  async function call<T>(method: string, path: string, body?: unknown): Promise<T> {
    const { status, body: answer } = await platform.api(method, path, body);
    assert(status < 300, JSON.stringify(answer));
    return answer as T;
  }

  interface Figures {
    readonly active_time_seconds: number;
    readonly written_data_bytes: number;
  }
  interface Endpoint {
    readonly id: string;
    readonly current_state: string;
    readonly started_at: string;
    readonly suspended_at: string;
  }

  test('reported active time, WAL and storage are accurate, and survive a kill of all processes', async () => {
    const { projects } = await call<{ projects: { id: string }[] }>('GET', '/projects');
    const project = `/projects/${projects[0]!.id}`;
    const made = await call<{
      branch: { id: string; parent_lsn: string };
      endpoints: Endpoint[];
      connection_uris: { connection_uri: string }[];
    }>('POST', `${project}/branches`, { branch: { name: 'dev' }, endpoints: [{ type: 'read_write' }] });
    const branch = `${project}/branches/${made.branch.id}`;
    const endpoint = `${project}/endpoints/${made.endpoints[0]!.id}`;
    await platform.psql(
      'CREATE TABLE filled AS SELECT n, md5(n::text) AS text FROM generate_series(1, 50000) n',
      made.connection_uris[0]!.connection_uri,
    );
    await call('POST', `${endpoint}/suspend`);
    let slept!: Endpoint;
    await waitUntil(async () => {
      ({ endpoint: slept } = await call<{ endpoint: Endpoint }>('GET', endpoint));
      return slept.current_state === 'idle';
    }, 'the endpoint is suspended');

    const { lsn } = await call<{ lsn: string }>('GET', `${branch}/point`);
    const day = 86_400_000;
    const window = new URLSearchParams({
      from: new Date(Date.now() - day).toISOString(),
      to: new Date(Date.now() + day).toISOString(),
      granularity: 'monthly',
      project_ids: projects[0]!.id,
    });
    const history = async () => {
      const answer = await call<{
        projects: { periods: { consumption: { synthetic_storage_size_bytes: number }[] }[] }[];
      }>('GET', `/consumption_history/projects?${window.toString()}`);
      return answer.projects[0]!.periods[0]!.consumption.at(-1)!;
    };
    const { branches } = await call<{ branches: { history_size: number; unwritten_size: number }[] }>(
      'GET',
      `${project}/storage`,
    );
    const stored = branches.reduce((sum, each) => sum + each.history_size + each.unwritten_size, 0);
    assert((await history()).synthetic_storage_size_bytes >= stored, `${stored} bytes are stored`);

    const figures = async () => (await call<{ branch: Figures }>('GET', branch)).branch;
    const used = await figures();
    assert.equal(used.written_data_bytes, parseLsn(lsn) - parseLsn(made.branch.parent_lsn));
    const awakeMs = Date.parse(slept.suspended_at) - Date.parse(slept.started_at);
    assert.equal(used.active_time_seconds, Math.round(awakeMs / 1000));

    await platform.killEverything();
    await platform.start();
    await history();
    const { active_time_seconds: active, written_data_bytes: written } = await figures();
    assert.deepEqual([active, written], [used.active_time_seconds, used.written_data_bytes]);
  });
});
