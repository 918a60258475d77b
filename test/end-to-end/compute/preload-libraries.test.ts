/** Tests that a project's preloaded libraries are available to its owner in every database after the next start. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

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

interface Operations {
  readonly operations: readonly { readonly id: string; readonly status: string }[];
}

test('pg_stat_statements collects statistics once the project preloads it', async () => {
  const { projects } = await call<{ projects: { id: string }[] }>('GET', '/projects');
  const project = `/projects/${projects[0]!.id}`;
  const { endpoints } = await call<{ endpoints: { id: string }[] }>('GET', `${project}/endpoints`);
  const { libraries } = await call<{ libraries: { library_name: string }[] }>(
    'GET',
    `${project}/available_preload_libraries`,
  );
  const names = libraries.map((library) => library.library_name);
  assert.deepEqual(names, ['pg_stat_statements']);
  await call('PATCH', project, { project: { settings: { preload_libraries: { enabled_libraries: names } } } });
  const restart = await call<Operations>('POST', `${project}/endpoints/${endpoints[0]!.id}/restart`);
  const ids = new Set(restart.operations.map(({ id }) => id));
  assert(ids.size > 0);
  await waitUntil(async () => {
    const { operations } = await call<Operations>('GET', `${project}/operations`);
    return operations.filter(({ id }) => ids.has(id)).every(({ status }) => status === 'finished');
  }, 'the endpoint is started anew');

  await platform.psql('CREATE DATABASE other');
  for (const database of ['stratadb', 'other']) {
    const uri = new URL(platform.connectionString);
    uri.pathname = `/${database}`;
    const client = await platform.connect(uri.href);
    for (let call = 0; call < 3; call++) await client.query('SELECT 4711 AS counted');
    const { rows } = await client.query<{ calls: string }>(
      'SELECT calls FROM pg_stat_statements JOIN pg_database ON oid = dbid WHERE datname = current_database() ' +
        `AND query ~ 'AS counted'`,
    );
    await client.end();
    assert.deepEqual(rows, [{ calls: '3' }], database);
  }
});
