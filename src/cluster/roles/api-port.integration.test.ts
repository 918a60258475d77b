import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { type IncomingMessage, request, type RequestOptions } from 'node:http';
import { text } from 'node:stream/consumers';
import { test, type TestContext } from 'node:test';
import fastify from 'fastify';
import { freePort } from '../../base/net/free-port.ts';
import { CertificateAuthority, makeRoot } from '../../base/trust/certificate-authority.ts';
import { Identity } from '../../base/trust/identity.ts';
import { Issuer } from '../../base/trust/issuer.ts';
import { ApiForwarding } from './api-forwarding.ts';
import { ApiPort } from './api-port.ts';

const secret = randomBytes(32);
const issuer = new Issuer({ secret, authority: await CertificateAuthority.of(await makeRoot('test')) });
const identity = new Identity(await issuer.credentials('control'));

async function openPort(context: TestContext, waitMs?: number) {
  const address = { host: '127.0.0.1', port: await freePort() };
  const port = new ApiPort(new ApiForwarding(identity, secret), waitMs);
  await port.listen(address, async () => identity.certificate!);
  context.after(() => port.close([]));
  const handled: string[] = [];
  const api = fastify().post('/*', async ({ url, ip, body, socket }) => {
    handled.push(url);
    if (url === '/crash') socket.destroy();
    return `${ip} ${String(body).length}`;
  });
  await port.attach(api);
  const post = async (path: string, options: RequestOptions = {}, body = 'x'): Promise<string> => {
    const sent = request({ ...address, path, method: 'POST', agent: false, ...options });
    sent.setHeader('content-type', 'text/plain').end(body);
    const [response] = (await once(sent, 'response')) as [IncomingMessage];
    return `${response.statusCode} ${await text(response)}`;
  };
  return { address, port, handled, post };
}

test('a request that has waited too long gets status 503, and never runs', async (context) => {
  const { port, handled, post } = await openPort(context, 50);
  assert.match(await post('/late'), /^503 .*the platform is starting/);
  port.serve();
  await post('/next');
  assert.deepEqual(handled, ['/next']);
});

test('without a standby, a waiting request is refused when the leader has stopped', async (context) => {
  const { port, handled, post } = await openPort(context);
  await port.finishRequests(() => false);
  const arrived = Promise.withResolvers<void>();
  port.obstacle = () => (arrived.resolve(), undefined);
  const waiting = post('/waiting');
  await arrived.promise;
  await port.close([]);
  assert.match(await waiting, /^503 .*the platform is stopping/);
  assert.deepEqual(handled, []);
});

test("a forwarded request keeps its body and its client's address, and is never repeated", async (context) => {
  const [old, next] = [await openPort(context), await openPort(context)];
  next.port.serve();
  const closed = old.port.close([{ host: '127.0.0.1', port: await freePort() }, next.address]);
  const client = { localAddress: '127.0.0.7', headers: { 'strata-forwarded': `127.0.0.8 ${'0'.repeat(64)}` } };
  const [large, direct] = await Promise.all([
    old.post('/large', client, 'x'.repeat(500_000)),
    next.post('/direct', client),
    assert.rejects(old.post('/crash'), { code: 'ECONNRESET' }),
  ]);
  assert.deepEqual([large, direct], ['200 127.0.0.7 500000', '200 127.0.0.7 1']);
  await closed;
  assert.deepEqual([old.handled, next.handled.sort()], [[], ['/crash', '/direct', '/large']]);
});
