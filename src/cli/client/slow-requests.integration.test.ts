import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { test, type TestContext } from 'node:test';
import { PlatformClient } from './platform.ts';

async function clientOf(context: TestContext, listener: RequestListener): Promise<PlatformClient> {
  const server = createServer(listener).listen(0, '127.0.0.1');
  context.after(() => server.close().closeAllConnections());
  await once(server, 'listening');
  return new PlatformClient(`http://127.0.0.1:${(server.address() as AddressInfo).port}`, 'key', undefined);
}

test('the API client polls and reports the progress of a slow request', async (context) => {
  const shown = Promise.withResolvers<string>();
  let progressPath: string | undefined;
  const api = await clientOf(context, ({ method, url, headers }, response) => {
    if (method === 'GET') return void response.end(JSON.stringify({ progress: url === progressPath ? '40 %' : url }));
    progressPath = `/api/v2/requests/${String(headers['x-request-id'])}/progress`;
    void shown.promise.then(() => response.end('{"done": true}'));
  });
  api.onProgress = shown.resolve;
  assert.deepEqual(await api.request('POST /projects', { body: { project: {} } }), { done: true });
  assert.equal(await shown.promise, '40 %');
});

test('a timeout error names the request and its limit, and says whether it may still complete', async (context) => {
  const api = await clientOf(context, () => {});
  await assert.rejects(api.request('POST /projects', { body: { project: {} }, timeoutMs: 50 }), {
    code: 'TIMEOUT',
    message: /^the request POST \/api\/v2\/projects to \S+ timed out after 0.05 s: .* may still complete/,
  });
  await assert.rejects(api.request('GET /projects', { query: { limit: 1 }, timeoutMs: 50 }), {
    message: /GET \/api\/v2\/projects to .* nothing was changed/,
  });
});
