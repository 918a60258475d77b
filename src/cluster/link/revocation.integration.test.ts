import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { startLinkServer } from '../../../test/harness/link-pair.ts';
import { LOOPBACK } from '../../base/net/addresses.ts';
import { freePort } from '../../base/net/free-port.ts';
import { connectRpc, serveRpc } from '../../base/net/rpc.ts';
import type { TokenHolder } from '../../base/trust/credentials.ts';

test("a removed node's tokens stop working at once, also on open connections and after a restart", async () => {
  await using cluster = await startLinkServer();
  const { server, issuer } = cluster;
  const join = async (role: 'safekeeper' | 'agent') => {
    const link = await cluster.dial(role);
    await link.welcome;
    return link;
  };
  const [safekeeper, staying, leaving] = [await join('safekeeper'), await join('agent'), await join('agent')];
  const { identity } = safekeeper;
  const rpc = await serveRpc({ host: LOOPBACK, port: 0, identity, methods: {} });
  const open = (token: TokenHolder) => connectRpc({ host: LOOPBACK, port: rpc.port, role: 'safekeeper', token });
  try {
    const node = server.nodes('agent')[1]!;
    const tokens = [
      leaving.identity.token,
      (await issuer.timelineTokens('a', node.holder)).write,
      await issuer.token({ scope: 'agent', node: node.name }), // as in earlier releases, without the claim `holder`
    ];
    const connections = await Promise.all(tokens.map((token) => open({ token, roots: identity.roots })));
    const kept = await open(staying.identity);
    // Wait, because a token without a holder is dated only to the second, and must be older than the removal.
    await sleep(1000);
    server.remove([node]);
    await server.revoked();
    await Promise.all(connections.map(({ closed }) => closed));
    const control = [{ host: LOOPBACK, port: await freePort() }];
    const restarted = await cluster.dial('safekeeper', { file: safekeeper.file, control });
    for (const token of tokens) {
      await assert.rejects(open({ token, roots: identity.roots }), /revoked: agent-2 was removed/);
      await assert.rejects(restarted.identity.verify(token), /revoked/);
    }
    await assert.rejects(kept.call('anything', {}), /unknown method/);

    const successor = await join('agent');
    assert.equal(successor.file.member!.name, node.name);
    await restarted.identity.verify(successor.identity.token);
    await open(successor.identity);
    await assert.rejects(open(leaving.identity), /revoked/);
  } finally {
    await rpc.close();
  }
});

test('a node is revoked although the leader that enrolled it had a clock that was ahead', async () => {
  await using cluster = await startLinkServer();
  const [safekeeper, agent] = [await cluster.dial('safekeeper'), await cluster.dial('agent')];
  await Promise.all([safekeeper.welcome, agent.welcome]);
  const node = cluster.server.nodes('agent')[0]!;
  node.row = { ...node.row, created_at: Date.now() + 3_600_000 };
  const { write } = await cluster.issuer.timelineTokens('a', node.holder);
  cluster.server.remove([node]);
  await cluster.server.revoked();
  await assert.rejects(safekeeper.identity.verify(write), /revoked/);
  const successor = await cluster.dial('agent');
  await successor.welcome;
  await cluster.server.revoked();
  await safekeeper.identity.verify(successor.identity.token);
});

test("storage rejects a deleted compute pod's tokens at once", async () => {
  await using cluster = await startLinkServer();
  const [safekeeper, pod] = [await cluster.dial('safekeeper'), await cluster.dial('agent')];
  await Promise.all([safekeeper.welcome, pod.welcome]);
  const node = cluster.server.nodes('agent')[0]!;
  node.row = { ...node.row, pod_uid: 'uid' };
  const { write } = await cluster.issuer.timelineTokens('a', node.holder);
  await safekeeper.identity.verify(write);
  cluster.server.remove([node]);
  await cluster.server.revoked();
  await assert.rejects(safekeeper.identity.verify(write), /revoked/);
});
