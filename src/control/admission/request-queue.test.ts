import assert from 'node:assert/strict';
import { get as httpGet } from 'node:http';
import { test, type TestContext } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import fastify from 'fastify';
import { QueueLimit } from './queue-limit.ts';
import { queueRequests, SLOTS_PER_QUEUE } from './request-queue.ts';

/** A server whose slots for `/slow/:name` are occupied until `release` is called. Two more requests can wait. */
async function setUp(context: TestContext) {
  const server = fastify({ forceCloseConnections: true });
  const released = Promise.withResolvers<void>();
  const seen = { arrived: 0, closed: 0, handled: [] as string[] };
  server.addHook('onRequest', (_request, reply, done) => {
    seen.arrived++;
    reply.raw.once('close', () => seen.closed++);
    done();
  });
  queueRequests(server, new QueueLimit('requests', '2'));
  server.get('/quick', () => 'quick');
  server.get<{ Params: { name: string } }>('/slow/:name', ({ params: { name } }) => {
    if (name === 'first') return released.promise.then(() => name);
    seen.handled.push(name);
    return name;
  });
  await server.ready();
  context.after(() => server.close());
  context.mock.timers.enable({ apis: ['setInterval'] });
  const get = async (url: string, authorization = 'a') =>
    (await server.inject({ url, headers: { authorization } })).body;
  for (let index = 0; index < SLOTS_PER_QUEUE; index++) void get('/slow/first');
  return { server, seen, get, release: released.resolve };
}

test('a full queue rejects further requests, but not those of other routes or callers', async (context) => {
  const { seen, get, release } = await setUp(context);
  const queued = Promise.all([get('/slow/second'), get('/slow/third')]);
  assert.match(await get('/slow/fourth'), /the queue of requests has reached its limit of 2/);
  assert.deepEqual([await get('/quick'), await get('/slow/other', 'b')], ['quick', 'other']);
  release();
  await queued;
  assert.deepEqual(seen.handled, ['other', 'second', 'third']);
});

test('a queued request is dropped when its client disconnects', async (context) => {
  const { server, seen, get, release } = await setUp(context);
  const origin = await server.listen({ host: '127.0.0.1', port: 0 });
  const client = httpGet(`${origin}/slow/gone`, { headers: { authorization: 'a' } }).on('error', () => {});
  while (seen.arrived <= SLOTS_PER_QUEUE) await turn();
  client.destroy();
  while (seen.closed === 0) await turn();
  const queued = Promise.all([get('/slow/second'), get('/slow/third')]);
  await get('/quick');
  release();
  await queued;
  assert.deepEqual(seen.handled, ['second', 'third']);
});

test('STRATA_QUEUE_LIMIT accepts only positive whole numbers', () => {
  for (const setting of ['0', '-1', '1.5', 'many']) assert.throws(() => new QueueLimit('wakes', setting), /positive/);
});
