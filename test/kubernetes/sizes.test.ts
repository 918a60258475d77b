/** Tests what an endpoint's size means in a pod: shared memory, the size in force, and the memory limit. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { eventually } from './commands.ts';
import { connect, type Database, sql, useProductionRelease } from './release.ts';

const release = useProductionRelease();

describe("an endpoint's size sets the memory limits of its pod", () => {
  let database: Database;
  const endpoints = (...args: string[]) => release.cli('endpoints', ...args, '--project', database.projectId);
  const resize = async (size: string, memory: string): Promise<void> => {
    await endpoints('set', '--cu', size);
    await eventually(`the pod is limited to ${memory}`, async () => {
      return (await release.podOf(database)).status.containerStatuses![0]!.resources!.limits!.memory === memory;
    });
  };
  before(async () => {
    database = await release.createProject('sizes');
    await sql(database.uri, 'SELECT 1');
  });
  after(() => release.api('DELETE', `/projects/${database.projectId}`));

  test("a parallel HNSW build can use more shared memory than the pod's first limit", async () => {
    const client = await connect(database.uri);
    await client.query(`CREATE EXTENSION vector; CREATE TABLE v WITH (parallel_workers = 1) AS
      SELECT ARRAY[random(), random(), random()]::vector(3) AS e FROM generate_series(1, 3000)`);
    await resize('0.25', '1152Mi');
    await resize('0.25-4', '16512Mi');
    const notices: string[] = [];
    client.on('notice', ({ message }) => notices.push(message!));
    await client.query("SET maintenance_work_mem = '5GB'; SET client_min_messages = debug1");
    await client.query('CREATE INDEX ON v USING hnsw (e vector_l2_ops)');
    assert.match(notices.join('\n'), /using 1 parallel workers/);
    assert.deepEqual((await client.query('SHOW huge_pages')).rows, [{ huge_pages: 'off' }]);
    await client.end();
  });

  test('endpoints show prints the size in force while no node has room for the requested one', async () => {
    const shows = (pattern: RegExp) =>
      eventually(`the output has ${pattern}`, async () => (assert.match(await endpoints('get'), pattern), true));
    await resize('0.25', '1152Mi');
    await endpoints('set', '--cu', '64');
    await shows(/^size +64 CU\nsize in force +0.25 CU\nnot enforced +its pod keeps the limits 250m CPU and 1152Mi/m);
    await endpoints('set', '--cu', '0.25');
    await shows(/^(?![^]*(in force|not enforced))[^]*^size +0.25 CU/m);
  });

  test('doctor names the memory limit after the kernel has killed a query, and the endpoint wakes again', async () => {
    await resize('0.25', '1152Mi');
    const query = sql(database.uri, "SELECT length(repeat('x', 900000000) || 'y')", { query_timeout: 240_000 });
    await assert.rejects(query, /terminated|ECONNRESET/);
    await release.finding(`endpoint ${database.endpointId}`, /ran out of memory with a memory limit of 1152Mi/);
    assert.equal(await eventually('the endpoint answers', () => sql(database.uri, 'SELECT count(*) FROM v')), '3000');
  });
});
