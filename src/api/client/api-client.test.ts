import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { ROUTES } from '../v2/routes.ts';
import { ApiClient, type EncodedRequest, encodeRequest } from './api-client.ts';

/** A fake API client that returns each request instead of sending it. */
class EchoClient extends ApiClient {
  protected async fetchJson(request: EncodedRequest): Promise<unknown> {
    return request;
  }
}

const ROLE = 'DELETE /projects/:project/branches/:branch/roles/:role';

test("an API request uses its route's method, encodes path parameters and carries the body", async () => {
  const api = new EchoClient();
  assert.deepEqual(await api.request(ROLE, { project: 'p', branch: 'b', role: 'a/b?c#:d é%$&' }), {
    method: 'DELETE',
    path: '/api/v2/projects/p/branches/b/roles/a%2Fb%3Fc%23%3Ad%20%C3%A9%25%24%26',
    body: undefined,
  });
  const body = { project: { name: 'shop' } };
  assert.deepEqual(await api.request('POST /projects', { body }), { method: 'POST', path: '/api/v2/projects', body });
});

test('a query string has numbers and flags as text, and omits undefined values', () => {
  const query = { search: 'a&b +', limit: 0, recoverable: false, cursor: undefined };
  const { path } = encodeRequest('GET /projects', { query });
  assert.equal(path, '/api/v2/projects?search=a%26b+%2B&limit=0&recoverable=false');
  assert.equal(encodeRequest('GET /projects', { query: { cursor: undefined } }).path, '/api/v2/projects');
});

test('the API client rejects a path parameter that is empty, a dot or two dots', async () => {
  for (const role of ['', '.', '..']) {
    await assert.rejects(new EchoClient().request(ROLE, { project: 'p', branch: 'b', role }), {
      code: 'bad-request',
      message: `invalid role "${role}": a name in a URL cannot be empty, "." or ".."`,
    });
  }
});

test('no API route has a path parameter named query, body, signal or timeoutMs', () => {
  const clashing = Object.keys(ROUTES).filter((name) => /:(query|body|signal|timeoutMs)\b/.test(name));
  assert.deepEqual(clashing, []);
});

test("importing the API client does not load the API's JSON schemas", () => {
  const source = readFileSync(join(import.meta.dirname, 'api-client.ts'), 'utf8');
  assert.doesNotMatch(source, /^import (?!type )[^;]*'\.\.\/v2\//m);
});

// This function is never called. It exists so that the TypeScript compiler checks the API client's types.
void async function (api: ApiClient, project: string): Promise<void> {
  const { branches } = await api.request('GET /projects/:project/branches', { project });
  branches[0]!.current_state satisfies 'init' | 'ready';
  // @ts-expect-error The response has no such field.
  void branches[0]!.nickname;
  // @ts-expect-error There is no such path.
  await api.request('GET /project');
  // @ts-expect-error The path has no such method.
  await api.request('PUT /projects');
  // @ts-expect-error The response is not JSON.
  await api.request('GET /events');
  // @ts-expect-error The input is missing.
  await api.request('GET /projects/:project');
  // @ts-expect-error A path parameter is missing.
  await api.request('GET /projects/:project/branches/:branch', { project });
  // @ts-expect-error The path has no such parameter.
  await api.request('GET /projects/:project', { project, branch: 'b' });
  // @ts-expect-error A required query parameter is missing.
  await api.request('GET /projects/:project/connection_uri', { project, query: { role_name: 'ann' } });
  // @ts-expect-error The query has no such parameter.
  await api.request('GET /projects', { query: { limit: 1, serch: 'shop' } });
  // @ts-expect-error The query parameter has no such value.
  await api.request('GET /projects/:project/branches', { project, query: { sort_order: 'up' } });
  // @ts-expect-error The route has no query.
  await api.request('GET /version', { query: { limit: 1 } });
  // @ts-expect-error The body is missing.
  await api.request('PATCH /projects/:project', { project });
  // @ts-expect-error A field of the body has the wrong type.
  await api.request('PATCH /projects/:project', { project, body: { project: { name: 7 } } });
  // @ts-expect-error The body has no such field.
  await api.request('PATCH /projects/:project', { project, body: { project: { name: 'shop', nmae: 'shop' } } });
  // @ts-expect-error The route has no body.
  await api.request('POST /projects/:project/recover', { project, body: {} });
  // @ts-expect-error The body must be binary.
  await api.request('PUT /database_imports/:import/dump', { import: 'i', query: { offset: 0, size: 1 }, body: {} });
  // @ts-expect-error This transport has no such option.
  await api.request('GET /version', { timeoutMs: 1 });
};
