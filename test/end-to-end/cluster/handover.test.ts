/** Tests a planned change of leader. Paused processes keep the cluster in each step of it while requests arrive. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { IncomingMessage } from 'node:http';
import { request } from 'node:https';
import { test } from 'node:test';
import type { BranchCreated, BranchList } from '../../../src/api/v2/branches.ts';
import type { ProjectList } from '../../../src/api/v2/projects.ts';
import { noMinio } from '../../clients/programs.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { waitUntil } from '../../harness/platform.ts';

const HEALTH_PORT = '55490';
const LEADERS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND granted";

test('a planned change of leader delays requests and wakes, and fails none', { skip: noMinio }, async (context) => {
  const cluster = await TestCluster.start({
    env: { STRATA_HEALTH_PORT: HEALTH_PORT, STRATA_TEST_MISSED_HEARTBEATS: '240' },
  });
  context.after(async () => {
    if ('passed' in context && context.passed === false) console.error(cluster.logs());
    for (const name of cluster.processes.keys()) cluster.signal(name, 'SIGCONT');
    await cluster.destroy();
  });
  const readiness = async (name: string): Promise<number> =>
    (await fetch(`http://${cluster.hosts.get(name).address}:${HEALTH_PORT}/readyz`)).status;
  cluster.addStandby();
  await (await cluster.launch('control-2')).printed(/standing by/);
  const project = `/projects/${(await cluster.api<ProjectList>('GET', '/projects')).projects[0]!.id}`;
  const create = (name: string, endpoints: object[] = []) =>
    cluster.api<BranchCreated>('POST', `${project}/branches`, { branch: { name }, endpoints });
  const asleep = await create('asleep', [{ type: 'read_write' }]);
  await cluster.cli(['endpoints', 'suspend', asleep.endpoints[0]!.id]);
  for (const name of ['control', 'control-2', 'agent-1', 'pageserver-1', 'proxy-1'])
    assert.equal(await readiness(name), 200, name);

  // The leader is asked to stop while it reads the body of a request.
  const headers = {
    authorization: `Bearer ${cluster.apiKey}`,
    'content-type': 'application/json',
    expect: '100-continue',
  };
  const options = { method: 'POST', headers, ca: cluster.clientCa, agent: false };
  const running = request(`https://${cluster.apiAddress}/api/v2${project}/branches`, options);
  const answered = once(running, 'response') as Promise<[IncomingMessage]>;
  await once(running, 'continue');
  const stopped = cluster.stop('control');
  await waitUntil(async () => (await readiness('control')) === 503, 'the leader is stopping');
  const requests = [create('stopping')];

  // There is no leader.
  cluster.signal('control-2', 'SIGSTOP');
  running.end(JSON.stringify({ branch: { name: 'running' } }));
  assert.equal((await answered)[0].resume().statusCode, 201);
  await waitUntil(async () => (await cluster.sql(cluster.metadataUrl, LEADERS)) === '0', 'the leader has resigned');
  requests.push(create('vacant'));
  const woken = cluster.sql(asleep.connection_uris![0]!.connection_uri, 'SELECT 1');

  // The new leader waits for the agent's report.
  cluster.signal('agent-1', 'SIGSTOP');
  cluster.signal('control-2', 'SIGCONT');
  await cluster.processes.get('control-2')!.printed(/waiting for agent-1/);
  requests.push(create('forwarded'));
  cluster.leader = 'control-2';
  requests.push(create('starting'));
  await assert.rejects(cluster.http('GET', '/health'), /503.*starting/);
  assert.deepEqual([await readiness('control-2'), await readiness('proxy-1')], [503, 200]);

  cluster.signal('agent-1', 'SIGCONT');
  await Promise.all(requests);
  assert.equal(await woken, '1');
  assert.equal(await readiness('control-2'), 200);
  assert.equal(await stopped, 0);
  assert.doesNotMatch(cluster.processes.get('control')!.output, /error during shutdown/);
  const { branches } = await cluster.api<BranchList>('GET', `${project}/branches`);
  assert.equal(
    branches
      .map(({ name }) => name)
      .sort()
      .join(' '),
    'asleep forwarded main running starting stopping vacant',
  );
});
