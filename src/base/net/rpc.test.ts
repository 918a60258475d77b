import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { encodeFrame } from './frames.ts';
import { allow, RpcClient, serveRpc } from './rpc.ts';
import { identityOf, signToken } from '../trust/identity.test-data.ts';

const SECRET = Buffer.alloc(32, 7);
const HELLO = 1;
const REQUEST = 2;
const VERSIONS = Buffer.of(1, 0);

async function serve(context: TestContext): Promise<number> {
  const server = await serveRpc({
    host: '127.0.0.1',
    port: 0,
    identity: await identityOf(SECRET, 'control'),
    methods: {
      never: allow(['control'], () => new Promise<never>(() => {})),
      slow: allow(['control'], () => sleep(200, { result: 'done' })),
      echo: allow(['control'], (params: unknown, { attachment }) => ({
        result: params,
        attachment: Buffer.from(attachment),
      })),
    },
  });
  context.after(() => server.close());
  return server.port;
}

async function client(context: TestContext, port: number, token?: string): Promise<RpcClient> {
  const own = token ?? (await signToken(SECRET, { scope: 'control' }));
  const made = new RpcClient({ host: '127.0.0.1', port, token: own, role: 'control' });
  context.after(() => made.close());
  return made;
}

async function raw(port: number, ...writes: readonly Buffer[]): Promise<Socket> {
  const socket = connect(port, '127.0.0.1');
  socket.on('error', () => {}).resume();
  await once(socket, 'connect');
  for (const bytes of writes) socket.write(bytes);
  return socket;
}

test('RPC calls return their results and attachments, even large and concurrent ones', async (context) => {
  const rpc = await client(context, await serve(context));
  const attachment = Buffer.alloc(3 << 20, 5);
  const replies = await Promise.all([1, 2, 3].map((n) => rpc.call('echo', { n }, { attachment })));
  for (const [index, reply] of replies.entries()) {
    assert.deepEqual(reply.result, { n: index + 1 });
    assert(reply.attachment?.equals(attachment));
  }
  await assert.rejects(rpc.call('none', {}), { code: 'bad-request' });
});

test("the RPC server rejects a token that is missing, invalid or lacks the method's scope", async (context) => {
  const port = await serve(context);
  const request = encodeFrame(REQUEST, Buffer.from([2, 0, 0, 0]), Buffer.from('{}'));
  await once(await raw(port, request), 'close');
  await once(await raw(port, encodeFrame(HELLO, VERSIONS, Buffer.from('a.b.c')), request), 'close');
  const ofCompute = await signToken(SECRET, { scope: 'timeline-read', timelineId: '1'.repeat(32) });
  await assert.rejects((await client(context, port, ofCompute)).call('echo', {}), { code: 'forbidden' });
  const large = (await client(context, port, ofCompute)).call('echo', {}, { attachment: Buffer.alloc(1 << 20) });
  await assert.rejects(large, { code: 'unavailable' });
});

test('an oversized RPC frame before authentication is rejected as soon as its header arrives', async (context) => {
  const header = Buffer.alloc(5);
  header.writeUInt32LE(1 << 20, 0);
  header[4] = HELLO;
  await once(await raw(await serve(context), header), 'close');
});

test('a malformed RPC request closes its connection, and the server keeps serving others', async (context) => {
  const port = await serve(context);
  const token = await signToken(SECRET, { scope: 'control' });
  const hello = encodeFrame(HELLO, VERSIONS, Buffer.from(token));
  for (const payload of ['', '\x05\0\0\0{', '\x02\0\0\0{]']) {
    await once(await raw(port, hello, encodeFrame(REQUEST, Buffer.from(payload, 'latin1'))), 'close');
  }
  assert.deepEqual((await (await client(context, port)).call('echo', [1])).result, [1]);
});

test('an RPC call times out after timeoutMs, unless it sets hasOwnLimit', async (context) => {
  const caller = await client(context, await serve(context));
  await caller.call('echo', {});
  assert.equal((await caller.call('slow', {}, { timeoutMs: 10, hasOwnLimit: true })).result, 'done');
  await assert.rejects(caller.call('never', {}, { timeoutMs: 10 }), {
    code: 'timeout',
    message: /^the request control.never timed out after [\d.]+ s: it may still complete/,
  });
});
