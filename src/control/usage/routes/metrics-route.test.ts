import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Metric } from '../../../base/metrics.ts';
import { World } from '../../../../test/harness/fake-world.ts';
import { createApiServer } from '../../http/server.ts';

test("a metrics key can read only /metrics, and a project's key only that project's samples", async () => {
  await using world = new World();
  const { control } = world;
  const [shop, blog] = [
    await control.projects.create({ name: 'shop' }),
    await control.projects.create({ name: 'blog' }),
  ];
  const metrics: readonly Metric[] = [
    { name: 'a', help: 'A', type: 'gauge', samples: [{ labels: { process: 'platform' }, value: 1 }] },
    {
      name: 'b',
      help: 'B',
      type: 'gauge',
      samples: [shop.endpoint.id, blog.endpoint.id, 'ep-gone'].map((endpoint) => ({ labels: { endpoint }, value: 1 })),
    },
  ];
  await using server = createApiServer({ control, metrics: () => Promise.resolve(metrics), isReady: () => true });
  const get = async (url: string, key: string) => {
    const response = await server.inject({ url, headers: { authorization: `Bearer ${key}` } });
    return { status: response.statusCode, text: response.body };
  };

  const ofAll = control.apiKeys.create('prometheus', 'metrics').key;
  const { status, text } = await get('/metrics', ofAll);
  assert.equal(status, 200);
  for (const part of ['a{process="platform"} 1', 'project_name="shop"', 'project_name="blog"', 'strata_projects 2']) {
    assert(text.includes(part), `${text} has ${part}`);
  }
  assert(!text.includes('ep-gone'));

  const ofShop = control.apiKeys.create('shop’s', 'metrics', shop.project.id).key;
  const seen = (await get('/metrics', ofShop)).text.split('\n').filter((line) => line !== '' && !line.startsWith('#'));
  const { id: endpoint, branch_id: branch, project_id: project } = shop.endpoint;
  const labels = `project="${project}",branch="${branch}",endpoint="${endpoint}"`;
  assert.deepEqual(
    seen.map((line) => line.replace(/^(\w+)\{.*\}/, '$1')),
    ['b 1', 'strata_endpoint_info 1'],
  );
  assert.equal(seen[0], `b{${labels}} 1`);

  for (const key of [ofAll, ofShop]) {
    for (const path of ['/projects', '/auth', '/api_keys'])
      assert.equal((await get(`/api/v2${path}`, key)).status, 403);
  }
});
