/** A project whose branch `main` is sharded, on the in-memory fakes of fake-world.ts. */
import type { World } from './fake-world.ts';
import { currentLayout, servingShards } from '../../src/control/metadata/shard-layouts.ts';
import type { BranchRow } from '../../src/control/metadata/metadata.ts';

export const DECLARATION = { key: 'tenant_id', sharded: [], reference: [], unsharded: [], functions: [] };

export async function shardedShop(world: World, ...splits: readonly string[]) {
  const { project, branch, endpoint } = await world.control.projects.create({});
  await world.control.operations.idle();
  await world.control.shards.init(branch, 'stratadb', DECLARATION);
  const row = (id = branch.id): BranchRow => world.metadata.byId('branches', id)!;
  const shop = {
    project,
    branchId: branch.id,
    homeId: endpoint.id,
    path: `/projects/${project.id}/branches/${branch.id}`,
    row,
    split: (name: string, timeoutMs?: number) => world.control.shards.change(branch, 'split', name, timeoutMs),
    undo: (name: string, timeoutMs?: number) => world.control.shards.change(branch, 'undo', name, timeoutMs),
    /** Returns each shard's name and bucket range, such as `s1 0-2048`. */
    ranges: (id?: string) =>
      currentLayout(world.metadata, row(id))?.shards.map(({ name, first, end }) => `${name} ${first}-${end}`),
    /** Returns the serving shards other than the home shard. */
    shards: (id?: string) => servingShards(world.metadata, row(id)),
    writerIds: (id?: string) => shop.shards(id).map((shard) => world.control.endpoints.records.writerOf(shard.id)?.id),
  };
  for (const name of splits) {
    world.nowMs += 1000;
    await shop.split(name);
  }
  world.nowMs += 1000;
  world.shards.calls.length = 0;
  return shop;
}
