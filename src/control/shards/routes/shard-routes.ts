/** The routes for the shards of a branch. Neon's API has none. */
import type { ShardList, ShardSummary } from '../../../api/v2/shards.ts';
import { StrataError } from '../../../base/errors.ts';
import { within } from '../../../base/time-limit.ts';
import type { Control } from '../../control.ts';
import { branchOfShard, currentLayout, type Shard } from '../../metadata/shard-layouts.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import type { ApiScope } from '../../routes/serve.ts';

const STATUS_TIMEOUT_MS = 3000;

export function registerShards({ serve, control }: ApiScope): void {
  const { branches, shards, catalog, endpoints } = control;
  // A layout change responds without the shard sizes, because reading them can take longer than the change itself.
  const list = (home: BranchRow, hasSizes = true) => listShards(control, home, hasSizes);

  serve('GET /projects/:project/branches/:branch/shards', ({ branch }) => list(branch));

  serve('POST /projects/:project/branches/:branch/shards', async (request) => {
    const { params, body } = request;
    const home = branches.ready(params.project, params.branch);
    await endpoints.catalogSync.refreshOrFail(home);
    const { key, sharded = [], reference = [], unsharded = [], functions = [] } = body;
    const database =
      body.database ??
      currentLayout(control.context.metadata, home)?.database.name ??
      catalog.databases(home.id)[0]?.name;
    if (database === undefined)
      throw new StrataError('not-found', `branch ${home.name} has no database: create one first`);
    await shards.init(home, database, { key, sharded, reference, unsharded, functions });
    return list(request.branch);
  });

  serve('DELETE /projects/:project/branches/:branch/shards', async (request) => {
    await shards.remove(request.branch);
    return list(request.branch);
  });

  serve('POST /projects/:project/branches/:branch/shards/:shard/split', async (request) => {
    const change = await shards.change(request.branch, 'split', request.params.shard, request.body?.timeout_ms);
    return { ...(await list(request.branch, false)), ...change };
  });

  serve('POST /projects/:project/branches/:branch/shards/:shard/undo', async (request) => {
    const change = await shards.change(request.branch, 'undo', request.params.shard, request.body?.timeout_ms);
    return { ...(await list(request.branch, false)), ...change };
  });

  serve('POST /projects/:project/branches/:branch/shards/cleanup', async (request) => {
    await shards.cleanUp(request.branch);
    return list(request.branch);
  });
}

async function listShards(control: Control, home: BranchRow, hasSizes: boolean): Promise<ShardList> {
  const layout = currentLayout(control.context.metadata, home);
  if (layout === undefined) return { shards: [] };
  const shards = await Promise.all(layout.shards.map((shard) => summaryOf(control, home, shard, hasSizes)));
  return { database: layout.database.name, version: layout.version, shards };
}

/** Summarizes a shard without waking it. Omits the values that storage or the compute does not report in time. */
async function summaryOf(
  { context, endpoints }: Control,
  home: BranchRow,
  shard: Shard,
  hasSize: boolean,
): Promise<ShardSummary> {
  const { metadata, storage, computes, computeShards } = context;
  const branch = branchOfShard(metadata, home, shard);
  const [writer, reader] = [
    endpoints.shards.find(branch.id, 'read_write'),
    endpoints.shards.find(branch.id, 'read_only'),
  ];
  const ifReported = <T>(work: Promise<T>) => within(STATUS_TIMEOUT_MS, work).catch(() => undefined);
  const [sizes, usage] = await Promise.all([
    hasSize ? ifReported(storage.sizes([branch.timeline_id])) : undefined,
    writer && computes.running(writer.id) && ifReported(computeShards.usage(writer.id)),
  ]);
  return {
    name: shard.name,
    first_bucket: shard.first,
    last_bucket: shard.end - 1,
    state: writer?.state === 'active' ? 'active' : 'idle',
    ...(writer && { endpoint_id: writer.id }),
    ...(reader && { read_only_endpoint_id: reader.id }),
    ...(sizes?.[0] && { logical_size: sizes[0].logicalBytes }),
    ...(usage && { is_clean: usage.isClean, transactions: usage.transactions }),
  };
}
