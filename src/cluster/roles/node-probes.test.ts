import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { test } from 'node:test';
import { LOOPBACK } from '../../base/net/addresses.ts';
import { peerProbe, walProbe } from './node-probes.ts';

test('the health probe of a peer fails if either of its two ports is closed', async ({ signal }) => {
  await using first = createServer().listen(0, LOOPBACK);
  const second = createServer().listen(0, LOOPBACK);
  await Promise.all([first, second].map((server) => once(server, 'listening')));
  const [port, secondPort] = [first, second].map((server) => (server.address() as AddressInfo).port);
  const { run } = peerProbe({ name: 'pageserver-1', host: LOOPBACK, port: port!, secondPort: secondPort! });
  await run(signal).finally(() => second.close());
  await assert.rejects(run(signal), { code: 'ECONNREFUSED', port: secondPort });
});

test("the WAL health probe fails only while one timeline's position does not advance", async ({ signal }) => {
  let positions: Record<string, number> = {};
  const { run } = walProbe(() => Object.entries(positions), String);
  const stalledAt = (next: typeof positions) => {
    positions = next;
    return run(signal).then(
      () => '',
      (error: unknown) => (error as Error).message,
    );
  };
  assert.equal(await stalledAt({ a: 1, b: 1 }), '');
  assert.equal(await stalledAt({ a: 2, b: 1 }), 'b');
  assert.equal(await stalledAt({ a: 2, b: 1 }), 'b');
  assert.equal(await stalledAt({ a: 2, b: 2 }), '');
  assert.equal(await stalledAt({ a: 2 }), 'a');
  assert.equal(await stalledAt({}), '');
});
