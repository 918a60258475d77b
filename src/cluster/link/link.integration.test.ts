import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { startLinkServer } from '../../../test/harness/link-pair.ts';
import { StrataError } from '../../base/errors.ts';
import { connectRpc } from '../../base/net/rpc.ts';
import { decodeJoinToken, encodeJoinToken } from './join-token.ts';
import { readNodeFile, writeNodeFile } from './node-file.ts';

const service = {
  echo: async (value: unknown) => value,
  twice: async (ask: (n: number) => Promise<number>) => (await ask(1)) + (await ask(2)),
  wait: async (started: () => Promise<void>, signal: AbortSignal) => {
    const aborted = once(signal, 'abort');
    await started();
    await aborted;
    signal.throwIfAborted();
  },
};

test('RPC calls from control plane to node support non-JSON values, callbacks and aborts', async () => {
  await using cluster = await startLinkServer();
  const up = once(cluster.server, 'up');
  (await cluster.dial('agent')).offer({ services: { service } });
  await up;
  const node = cluster.server.nodes()[0]!;
  const remote = node.invocations.service<typeof service>('service');
  const cells: unknown = JSON.parse('{"$": ["map", []], "__proto__": 1}');
  const value = [undefined, null, -Infinity, new Map([['a', new Set([1])]]), { cells, absent: undefined }];
  assert.deepEqual(await remote.echo(value), value);
  assert.equal(await remote.twice(async (n) => 10 * n), 30);
  const own = new RangeError('of the caller');
  await assert.rejects(
    remote.twice(() => Promise.reject(own)),
    (error) => error === own,
  );
  const aborter = new AbortController();
  await assert.rejects(
    remote.wait(async () => aborter.abort(own), aborter.signal),
    (error) => error === own,
  );

  // A call in flight fails when its connection closes. The next call waits until the node has reconnected.
  const cut = async (): Promise<void> => node.session!.connection.close();
  await assert.rejects(remote.wait(cut, new AbortController().signal), { code: 'unavailable' });
  assert.equal(await remote.echo(1), 1);
});

test('a join token that is expired, or for another cluster or role, enrolls no node', async () => {
  await using cluster = await startLinkServer();
  await using other = await startLinkServer();
  const rejects = async (joinToken: Awaited<ReturnType<typeof cluster.joinToken>>, message: RegExp) =>
    assert.rejects((await cluster.dial('agent', { joinToken })).welcome, message);
  await rejects(await other.joinToken('agent'), /certificate is not from this installation/);
  await rejects(await cluster.joinToken('agent', -3600_000), /expired.*strata cluster token agent/);
  await rejects(await cluster.joinToken('proxy'), /not for the role agent/);
  assert.deepEqual(cluster.server.nodes(), []);
  const text = encodeJoinToken(await cluster.joinToken('proxy'));
  assert.throws(() => decodeJoinToken(text, 'agent'), /for the role proxy, not agent/);
  assert.throws(() => decodeJoinToken(text.slice(0, -9), 'proxy'), /incomplete or invalid/);
});

test('a node cannot join with only its token, without the secret from its data directory', async () => {
  await using cluster = await startLinkServer();
  const link = await cluster.dial('agent');
  await link.welcome;
  const connection = await connectRpc({ ...cluster.control, role: 'control', token: link.identity });
  await assert.rejects(connection.call('leave', {}), { code: 'forbidden' });
  await assert.rejects(connection.call('join', { role: 'agent', secret: 'guess' }), { code: 'conflict' });
  await assert.rejects(connection.call('enroll', { role: 'agent' }), { code: 'forbidden' });
  connection.close();
  await link.close();
  assert.equal(cluster.server.nodes()[0]!.state, 'down');

  const member = link.file.member!;
  const token = await cluster.issuer.token({ scope: 'agent', node: member.name }, -3600_000);
  const file = { ...link.file, member: { ...member, credentials: { ...member.credentials, token } } };
  assert.equal((await (await cluster.dial('agent', { file })).welcome).name, member.name);
});

test('a node rejects the data directory of another node type or of a one-machine platform', (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-node-'));
  context.after(() => rmSync(directory, { recursive: true }));
  assert.equal(readNodeFile(directory, 'agent'), undefined);
  writeFileSync(join(directory, 'state.db'), '');
  assert.throws(() => readNodeFile(directory, 'control'), /a platform on one machine/);
  assert.deepEqual(readdirSync(directory), ['state.db']);
  writeNodeFile(directory, { role: 'safekeeper', secret: 's' });
  assert.throws(() => readNodeFile(directory, 'agent'), /belongs to the role safekeeper, not agent/);
  writeFileSync(join(directory, 'node.json'), '{"secret": "hidden');
  assert.throws(
    () => readNodeFile(directory, 'agent'),
    (error) => error instanceof StrataError && /is corrupt/.test(error.message) && !error.message.includes('hidden'),
  );
});
