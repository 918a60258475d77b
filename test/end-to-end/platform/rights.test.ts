/** Checks the documented access rules on a real platform, over HTTP. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Invitation } from '../../../src/api/v2/team/users.ts';
import type { Api, Json } from '../../clients/control-api.ts';
import { assertNamedBranchRights, assertRouteRights, assertStreamsEnd, type Send } from '../../clients/rights.ts';
import { slow } from '../../extent.ts';
import { callerOf, type Team, type TeamApi, teamOn, type TeamSteps } from '../../harness/team.ts';
import { type Deployment, startDeployment } from './deployment.ts';

const KEY_LIFETIME_MS = 4_000;

let platform: Deployment;
let people: Team;

const send: Send = async (method, url, headers, body) => {
  const response = await fetch(`${platform.origin}${url}`, { method, headers, body: body ?? null });
  return { status: response.status, text: await response.text() };
};

async function expect(status: number, ...[method, url, body, headers]: Parameters<Api['call']>): Promise<Json> {
  const all = { authorization: `Bearer ${platform.apiKey}`, 'content-type': 'application/json', ...headers };
  const response = await send(method as 'GET', url, all, JSON.stringify(body));
  assert.equal(response.status, status, `${method} ${url}: ${response.text}`);
  return JSON.parse(response.text) as Json;
}

const api: TeamApi = {
  ok: (status, method, path, ...rest) => expect(status, method, `/api/v2${path}`, ...rest),
  async refused(status, words, ...call) {
    const body = await api.ok(status, ...call);
    for (const word of words) assert(String(body['message']).includes(word), JSON.stringify(body));
    return body;
  },
};

const steps: TeamSteps = {
  restrict: (project, id) =>
    api.ok(200, 'PATCH', `/projects/${project}/branches/${id}`, { branch: { restricted: true }, keep_open: true }),
  async addUser(name, project, role) {
    const path = role === undefined ? '/users' : `/projects/${project}/members`;
    const { invitation } = await api.ok(201, 'POST', path, { name, role });
    const [, code] = /invitation=([\w-]+)/.exec((invitation as Invitation).path)!;
    return callerOf(await expect(200, 'POST', '/console/invitation/accept', { code }));
  },
};

void describe('a real platform enforces the documented access rules', { concurrency: true }, () => {
  before(async () => {
    platform = await startDeployment();
    people = await teamOn(api, steps);
  });
  after(() => platform?.destroy());

  // In the default suite, control/routes/rights.test.ts makes the requests of these two tests.
  test('every route admits each role and each kind of API key as the documented table says', slow(), () =>
    assertRouteRights(api, people, send),
  );

  test('a branch named in a query or a request body is authorized like one in the path', slow(), () =>
    assertNamedBranchRights(api, people),
  );

  test('streams of events and logs end when their key expires or is revoked, or its owner is removed', async () => {
    const { project, main, maintainer } = people;
    const query = 'database_name=stratadb&role_name=stratadb_owner';
    const { uri } = await api.ok(200, 'GET', `/projects/${project}/connection_uri?${query}`);
    await platform.psql('SELECT 1', String(uri));
    const urls = ['events', `logs/${main.endpoint}?follow=true`].map((path) => `${platform.origin}/api/v2/${path}`);
    const removed = await steps.addUser('rita', project, 'maintainer');
    await assertStreamsEnd(api, urls, { atMs: Date.now() + KEY_LIFETIME_MS }, maintainer, removed);
  });
});
