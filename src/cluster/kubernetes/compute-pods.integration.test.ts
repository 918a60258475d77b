import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { startLinkServer } from '../../../test/harness/link-pair.ts';
import type { WalSealer } from '../../agent/wal-sealer.ts';
import type { ComputeSpec } from '../../api/control.ts';
import { ComputeTable } from '../agents/compute-table.ts';
import { ComputePods, type ComputePodsOptions } from './compute-pods.ts';

test('a wake claims a spare compute pod in one transaction, and another pod after a failed start', async () => {
  await using cluster = await startLinkServer();
  const { server: link, metadata, log } = cluster;
  const tried: string[] = [];
  for (const name of ['first', 'second']) {
    const start = async (): Promise<never> => {
      tried.push(name);
      throw new Error('Postgres did not start');
    };
    const up = once(link, 'up');
    (await cluster.dial('agent')).offer({ services: { host: { start } } });
    await up;
    const node = link.nodes().at(-1)!;
    node.row = { ...node.row, pod_uid: name };
  }
  const sealer = { enter: async () => {}, leave: () => {} } as unknown as WalSealer;
  const table = new ComputeTable({
    link,
    metadata,
    sealer,
    complete: async (spec) => spec,
    headOf: () => assert.fail(),
    log,
  });
  const monitor = { listing: undefined, refresh: () => {} };
  table.pool = new ComputePods({ link, metadata, table, monitor, log } as unknown as ComputePodsOptions);
  const commits: string[] = [];
  metadata.watch((changes) => commits.push(changes.map((change) => change.table).join()));
  const spec = { endpointId: 'ep-a', projectId: 'shop', tenantId: 't', timelineId: 'a' } as ComputeSpec;
  await assert.rejects(table.start(spec));
  assert.deepEqual(commits, ['nodes,placements']);
  await assert.rejects(table.start(spec));
  assert.deepEqual(tried.toSorted(), ['first', 'second']);
});
