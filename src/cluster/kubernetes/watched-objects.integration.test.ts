/** Tests the API client and its watches against a scripted server. `npm run test:kubernetes` uses the real one. */
import assert from 'node:assert/strict';
import { EventEmitter, on, once } from 'node:events';
import { cpSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { createServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { openClientAuthority } from '../../orchestration/host/client-authority.ts';
import { KubernetesApi } from './kubernetes-api.ts';
import type { Pod } from './objects.ts';
import { WatchedObjects } from './watched-objects.ts';

const pod = (name: string, resourceVersion: string) => ({ metadata: { name, resourceVersion } });
const list = (resourceVersion: string, ...items: object[]) => JSON.stringify({ metadata: { resourceVersion }, items });
const event = (type: string, object: object) => `${JSON.stringify({ type, object })}\n`;

async function startServer(context: TestContext) {
  const accountDir = mkdtempSync(join(tmpdir(), 'strata-account-'));
  const authority = await openClientAuthority(join(accountDir, 'tls'));
  cpSync(join(accountDir, 'tls/cert.pem'), join(accountDir, 'ca.crt'));
  for (const name of ['namespace', 'token']) writeFileSync(join(accountDir, name), 'db');
  const server = createServer(await authority.issue(['127.0.0.1'])).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const requests = on(server, 'request');
  const api = new KubernetesApi({ host: '127.0.0.1', port: (server.address() as AddressInfo).port, accountDir });
  context.after(() => {
    api.close();
    server.close().closeAllConnections();
    rmSync(accountDir, { recursive: true });
  });
  /**
   * Waits for the next request to the fake API server, and returns its response object. Asserts that the request is a
   * watch from the resource version `version`. If `version` is undefined, asserts that it is not a watch.
   */
  const next = async (version?: string): Promise<ServerResponse> => {
    const [request, response] = (await requests.next()).value as [IncomingMessage, ServerResponse];
    const query = new URL(request.url!, 'https://server').searchParams;
    assert.deepEqual([query.has('watch'), query.get('resourceVersion')], [version !== undefined, version ?? null]);
    return response;
  };
  const watch = (seconds?: number) => {
    const changes = new EventEmitter();
    const watched = new WatchedObjects<Pod>(api, 'pods?labelSelector=a', () => changes.emit('change'), seconds);
    context.after(() => watched.close());
    const has = async (...names: string[]): Promise<void> => {
      while ([...(watched.byName?.keys() ?? ['none'])].join() !== names.join()) await once(changes, 'change');
    };
    return { watched, has };
  };
  return { api, next, watch };
}

test('a Kubernetes watch applies events, and resumes after a disconnect without relisting', async (context) => {
  const { next, watch } = await startServer(context);
  const { has } = watch();
  (await next()).end(list('1', pod('a', '1')));
  const first = await next('1');
  const added = event('ADDED', pod('b', '2'));
  first.write(added.slice(0, 20));
  first.write(added.slice(20) + event('DELETED', pod('a', '3')));
  await has('b');
  first.end(event('BOOKMARK', pod('', '7')));
  const second = await next('7');
  second.write(`${event('ADDED', pod('c', '8'))}{"type": "DELETED", "obj`);
  await has('b', 'c');
  second.destroy();
  await next('8');
});

test('a Kubernetes watch relists its objects after a 410 Gone event or HTTP status', async (context) => {
  const { next, watch } = await startServer(context);
  const { watched, has } = watch();
  (await next()).end(list('1', pod('a', '1')));
  (await next('1')).end(event('ERROR', { code: 410, message: 'too old resource version' }));
  (await next()).end(list('5', pod('b', '4')));
  await has('b');
  (await next('5')).writeHead(410).end();
  (await next()).end(list('9'));
  await next('9');
  assert.deepEqual([watched.byName!.size, watched.failure], [0, undefined]);
});

test('a watch reports an outage, keeps its objects, and recovers', async (context) => {
  const { next, watch } = await startServer(context);
  const { watched, has } = watch();
  (await next()).end(list('1', pod('a', '1')));
  (await next('1')).destroy();
  const again = await next('1');
  assert.match(watched.failure!.message, /could not reach the Kubernetes API/);
  again.write(event('ADDED', pod('b', '2')));
  await has('a', 'b');
  assert.equal(watched.failure, undefined);
});

test('a Kubernetes watch is restarted if the server stays silent past its timeout', async (context) => {
  const { next, watch } = await startServer(context);
  watch(1);
  (await next()).end(list('1'));
  (await next('1')).flushHeaders();
  await next('1');
});

test('a throttled request is repeated after Retry-After', async (context) => {
  const { api, next } = await startServer(context);
  const answer = api.get('pods/a');
  const throttled = await next();
  const throttledAtMs = performance.now();
  throttled.writeHead(429, { 'retry-after': '1' }).end();
  (await next()).end('"found"');
  assert(performance.now() - throttledAtMs >= 1000);
  assert.equal(await answer, 'found');
});

test('during a long Retry-After, requests fail without reaching the server', async (context) => {
  const { api, next } = await startServer(context);
  const answer = api.get('pods/a');
  (await next()).writeHead(503, { 'retry-after': new Date(Date.now() + 3_600_000).toUTCString() }).end();
  await assert.rejects(answer, /is throttling requests/);
  await assert.rejects(api.patch('pods/b', {}), /is throttling requests/);
});
