/**
 * Changes roles and the sharded database on all shards of a branch. These must be the same on every shard, so each
 * change uses two-phase commit.
 */
import { randomUUID } from 'node:crypto';
import type { CatalogChange, ClusterCatalog } from '../../api/control.ts';
import { COMMIT_PREFIX } from '../../api/shards/layout.ts';
import type { SharedChange } from '../../api/shards/service.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { ControlContext } from '../core/context.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { type Layout, shardNameOf } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';

const CONCURRENCY = 8;

export function rejectShardedDatabase(home: BranchRow, { database }: Layout, change: CatalogChange): void {
  const isRenamed = change.kind === 'change-database' && change.newName !== undefined;
  if ((!isRenamed && change.kind !== 'drop-database') || change.name !== database.name) return;
  const action = isRenamed ? 'rename' : 'delete';
  const message =
    `cannot ${action} database ${database.name} of branch ${home.name} because it is sharded: ` +
    'run "strata shards remove" first';
  throw new StrataError('bad-request', message);
}

/**
 * Returns true if a role or database change must run on every shard. Roles and the sharded database exist on all
 * shards, and other databases only on the home shard.
 */
export function concernsAllShards({ database }: Layout, change: CatalogChange): change is SharedChange {
  return (
    change.kind === 'create-role' ||
    change.kind === 'drop-role' ||
    (change.kind === 'change-database' && change.name === database.name)
  );
}

/**
 * Applies a role or database change to all shards by two-phase commit. If this fails midway, the shard monitor or a
 * shard's next start resolves the prepared transactions that remain.
 */
export async function changeOnAllShards(
  { computeShards, computeAdmin, log }: ControlContext,
  { lifecycle, catalogSync }: Endpoints,
  { homeId, others }: { readonly homeId: string; readonly others: readonly BranchRow[] },
  change: SharedChange,
): Promise<ClusterCatalog> {
  const name = `${COMMIT_PREFIX}${randomUUID()}`;
  const prepared: { readonly shard: BranchRow; readonly endpointId: string; readonly clockUs: number }[] = [];
  const prepare = (shard: BranchRow): Promise<void> =>
    lifecycle
      .withAwakeCompute(shard, async ({ id: endpointId }) => {
        const clockUs = await computeShards.prepareChange(endpointId, name, change);
        prepared.push({ shard, endpointId, clockUs });
      })
      .catch((cause: unknown) => {
        const message =
          `no shard was changed, because shard ${shardNameOf(shard)} failed ` +
          `(${toStrataError(cause).message}): try again`;
        throw new StrataError('unavailable', message, { cause });
      });
  const finish = (decision: 'commit' | 'rollback', afterUs: number): Promise<void> =>
    forEachLimited(prepared, CONCURRENCY, ({ shard, endpointId }) =>
      computeShards.finish(endpointId, name, decision, afterUs).then(
        () => catalogSync.look(shard.id),
        (error: unknown) => log.warn({ endpointId, name, err: error }, 'could not end a prepared transaction'),
      ),
    );
  const committedUs = await computeShards.commitChange(homeId, name, change, async () => {
    try {
      await forEachLimited(others, CONCURRENCY, prepare);
    } catch (error) {
      await finish('rollback', 0);
      throw error;
    }
    return Math.max(0, ...prepared.map(({ clockUs }) => clockUs));
  });
  await finish('commit', committedUs);
  return computeAdmin.catalog(homeId);
}
