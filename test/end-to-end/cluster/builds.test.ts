/** Places an endpoint in a cluster whose agents have different builds of Postgres. */
import assert from 'node:assert/strict';
import { chmodSync, cpSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { findPackage } from '../../../src/compute/process/installation-packages.ts';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { waitUntil } from '../../harness/platform.ts';

const options = slow(noMinio);

interface Created {
  readonly project: { readonly pg_build: string };
  readonly endpoints: readonly { readonly id: string }[];
  readonly connection_uris: readonly { readonly connection_uri: string }[];
}

test('an endpoint starts only on an agent that has its build', options, async (context) => {
  const root = mkdtempSync(join(tmpdir(), 'strata-builds-'));
  context.after(() => rmSync(root, { recursive: true, force: true }));
  chmodSync(root, 0o755);
  cpSync(join(findPackage(17)!, 'native'), join(root, '17'), { recursive: true, verbatimSymlinks: true });
  const cluster = await TestCluster.start({ pageservers: 1, agents: 1, proxies: 1 });
  context.after(() => cluster.destroy());
  const create = (project: object) => cluster.api<Created>('POST', '/projects', { project });
  assert.equal((await create({})).project.pg_build, 'npm');
  await assert.rejects(create({ pg_build: 'image' }), /has no build/);

  await cluster.start('agent-2', { STRATA_PG_ROOT: root });
  const isUp = async () => (await cluster.nodes()).some(({ name, state }) => name === 'agent-2' && state === 'up');
  await waitUntil(isUp, 'agent-2 is up');
  const { endpoints, connection_uris: uris } = await create({ pg_build: 'image' });
  assert.equal(await cluster.sql(uris[0]!.connection_uri, 'SELECT 1'), '1');
  assert.equal(await cluster.agentOf(endpoints[0]!.id), 'agent-2');

  await cluster.stop('agent-2');
  await waitUntil(async () => !(await isUp()), 'agent-2 is down');
  await assert.rejects(create({ pg_build: 'image' }), /has no build/);
  const isRejected = () =>
    cluster.connect(uris[0]!.connection_uri, 5_000).then(
      () => assert.fail('the endpoint started on an agent without its build'),
      (error: Error) => /the build image of Postgres 17 is not installed/.test(error.message),
    );
  await waitUntil(isRejected, 'the connection is rejected for the missing build');
});
