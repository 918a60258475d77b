import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { badRequests } from '../../../test/clients/bad-requests.ts';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { isSlowRun, scaled } from '../../../test/extent.ts';

/** The sampling interval: the test sends every `SAMPLE`-th of its generated requests. */
const SAMPLE = isSlowRun ? 1 : 13;

async function createProject(api: Api): Promise<{ project: string; branch: string; endpoint: string }> {
  const created = await api.ok(201, 'POST', '/projects', { project: {} });
  const idOf = (value: unknown): string => String((value as Json)['id']);
  const [endpoint] = created['endpoints'] as unknown[];
  return { project: idOf(created['project']), branch: idOf(created['branch']), endpoint: idOf(endpoint) };
}

test('no extreme value in a path, query or body causes an internal error', scaled(), async () => {
  await using api = new Api({ counts: true });
  mkdirSync(join(api.world.dataDirectory, 'logs'), { recursive: true });
  const ids = await createProject(api);
  const { branch } = await api.ok(201, 'POST', `/projects/${ids.project}/branches`, {});
  const { snapshot } = await api.ok(200, 'POST', `/projects/${ids.project}/branches/${ids.branch}/snapshot`);
  const known = {
    ...ids,
    ...{ branch_id: ids.branch, source_branch_id: (branch as Json)['id'], snapshot: (snapshot as Json)['id'] },
    ...{ project_ids: ids.project, from: '2020-01-01T00:00:00Z', to: '2030-01-01T00:00:00Z' },
    ...{ role: 'stratadb_owner', role_name: 'stratadb_owner', owner_name: 'stratadb_owner' },
    ...{ database: 'stratadb', database_name: 'stratadb', db_name: 'stratadb' },
  };
  const headers = { authorization: `Bearer ${api.key}`, 'content-type': 'application/json' };
  const failures: string[] = [];
  for (const { method, url, body } of [...badRequests(known)].filter((_, index) => index % SAMPLE === 0)) {
    const response = await api.server.inject({
      method: method as 'GET',
      url: `/api/v2${url}`,
      headers,
      payload: body ?? '',
    });
    if (response.statusCode === 500) failures.push(`${method} ${url} ${body?.slice(0, 150)}: ${response.body}`);
  }
  assert.deepEqual(failures, []);
  await api.ok(200, 'GET', `/projects/${ids.project}/branches`);
});

test('an API request with a value beyond a limit is rejected with the reason', async () => {
  await using api = new Api();
  const path = `/projects/${(await createProject(api)).project}`;
  const fields = Object.fromEntries(Array.from({ length: 1001 }, (_, index) => [`field${index}`, 1]));
  await api.refused(400, ['more than 1000 unknown fields'], 'PATCH', path, { project: fields });
  const long = 'x'.repeat(200_000);
  await api.ok(200, 'PATCH', path, { project: { [long]: 1, settings: { one: long } } });
  await api.refused(400, ['settings', '262144'], 'PATCH', path, { project: { settings: { other: long } } });
  const nested = JSON.parse(`${'['.repeat(100)}${']'.repeat(100)}`) as unknown;
  await api.refused(400, ['64 levels'], 'POST', `${path}/branches`, { annotation_value: { nested } });
  await api.refused(400, ['search contains a zero byte'], 'GET', `${path}/branches?search=%00`);
  await api.refused(400, ['surrogate'], 'POST', '/projects', { project: { branch: { role_name: '\ud800' } } });
  await api.refused(400, ['cursor'], 'GET', `${path}/operations?cursor=${Buffer.from('[0.5]').toString('base64url')}`);
  const late = { expires_at: '9999-12-31T23:59:59-10:00' };
  await api.refused(400, ['year 9999'], 'POST', `${path}/branches`, { branch: late });
  const annotation = { message: 'cut \ud83d' };
  await api.ok(201, 'POST', `${path}/branches`, { annotation_value: annotation });
});
