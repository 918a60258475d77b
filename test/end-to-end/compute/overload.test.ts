/** Tests what clients see when more endpoints wake than the queue admits. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

interface CreatedBranch {
  readonly endpoints: readonly [{ readonly id: string }];
  readonly connection_uris: readonly [{ readonly connection_uri: string }];
}

let platform: TestPlatform;
before(async () => {
  platform = await TestPlatform.start({ args: ['--compute-memory', '300MB'], env: { STRATA_QUEUE_LIMIT: '1' } });
});
after(() => platform?.destroy());

function request(method: string, path: string): Promise<Response> {
  const headers = { authorization: `Bearer ${platform.apiKey}` };
  return fetch(`http://127.0.0.1:${platform.httpPort}${path}`, { method, headers });
}

function untilMetric(line: RegExp): Promise<unknown> {
  return waitUntil(async () => line.test(await (await request('GET', '/metrics')).text()), `a metric matches ${line}`);
}

test('a wake beyond the limit of the queue is rejected, and the CLI repeats its request', async () => {
  const [{ id: project }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
  const create = async () => {
    const created = await platform.api('POST', `/projects/${project}/branches`, {
      endpoints: [{ type: 'read_write' }],
    });
    const { endpoints, connection_uris: uris } = created.body as CreatedBranch;
    return { id: endpoints[0].id, uri: uris[0].connection_uri };
  };
  const [queued, rejected] = [await create(), await create()];
  const holder = await platform.connect();
  const clients = [platform.psql('SELECT 1', queued.uri)];
  await untilMetric(/^strata_wakes_waiting 1$/m);
  clients.push(platform.psql('SELECT 2', queued.uri));
  assert.equal(await platform.psql('SELECT 3'), '3');

  await assert.rejects(platform.connect(rejected.uri), { code: '57P03', message: /queue of wakes .* limit of 1 / });
  const response = await request('POST', `/api/v2/projects/${project}/endpoints/${rejected.id}/start`);
  const { code } = (await response.json()) as { code: string };
  assert.deepEqual([response.status, response.headers.get('retry-after'), code], [503, '2', 'OVERLOADED']);

  const headers = { 'neon-connection-string': rejected.uri };
  const body = JSON.stringify({ query: 'SELECT 1', params: [] });
  for (const port of [platform.pgPort, platform.httpPort]) {
    const query = await fetch(`http://127.0.0.1:${port}/sql`, { method: 'POST', headers, body });
    const error = (await query.json()) as { code: string };
    assert.deepEqual([query.status, query.headers.get('retry-after'), error.code], [503, '2', '57P03']);
  }
  const past = new URL(rejected.uri);
  past.searchParams.set('options', `neon_timestamp:${new Date().toISOString()}`);
  await assert.rejects(platform.connect(past.href), { code: '57P03', message: /queue of wakes/ });

  const command = platform.cli(['endpoints', 'start', rejected.id]);
  await untilMetric(/^strata_queue_rejections_total\{.*"wakes"\} ([6-9]|\d\d)$/m);
  await holder.end();
  assert.deepEqual(await Promise.all(clients), ['1', '2']);
  assert.match((await command).stdout, new RegExp(rejected.id));
});

test('each process exports the delay of its event loop', async () => {
  for (const name of ['platform', 'proxy', 'pageserver']) {
    await untilMetric(new RegExp(`^strata_event_loop_delay_seconds_count\\{process="${name}"\\} [1-9]`, 'm'));
  }
});
