/**
 * The roles and the sharded database are the same on all shards, so a change through the API is repeated on each. The
 * home shard goes first, because it decides what exists and who may log in.
 */
import type { CatalogChange } from '../../api/control.ts';
import { forEachLimited } from '../../base/all-done.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { CatalogSync } from '../endpoints/catalog-sync.ts';
import { type Layout, shardNameOf } from '../state/shard-layouts.ts';
import type { BranchRow } from '../state/state.ts';

const CONCURRENCY = 8;

export function rejectShardedDatabase(home: BranchRow, { database }: Layout, change: CatalogChange): void {
  const isRenamed = change.kind === 'change-database' && change.newName !== undefined;
  if ((!isRenamed && change.kind !== 'drop-database') || change.name !== database.name) return;
  const action = isRenamed ? 'rename' : 'delete';
  const message = `cannot ${action} database ${database.name} of branch ${home.name} because it is sharded: run "strata shards remove" first`;
  throw new StrataError('bad-request', message);
}

export async function repeatOnShards(
  catalogSync: CatalogSync,
  { database }: Layout,
  shards: readonly BranchRow[],
  change: CatalogChange,
): Promise<void> {
  const isOfRole = change.kind === 'create-role' || change.kind === 'drop-role';
  if (!isOfRole && change.name !== database.name) return;
  await forEachLimited(shards, CONCURRENCY, (shard) =>
    repeatOn(catalogSync, shard, change).catch((thrown: unknown) => {
      const reason = toStrataError(thrown).message;
      const message = `the change was made on the home shard, but not on shard ${shardNameOf(shard)} (${reason}): ${nextStepOf(change)}`;
      throw new StrataError('unavailable', message, { cause: thrown });
    }),
  );
}

async function repeatOn(catalogSync: CatalogSync, shard: BranchRow, change: CatalogChange): Promise<void> {
  const apply = (each: CatalogChange) => catalogSync.changeCatalog(shard, each);
  try {
    await apply(change);
  } catch (error) {
    const { code } = toStrataError(error);
    if (change.kind === 'drop-role' && code === 'not-found') return;
    if (change.kind !== 'create-role' || code !== 'conflict') throw error;
    // An earlier deletion did not reach this shard.
    await apply({ kind: 'drop-role', name: change.role.name });
    await apply(change);
  }
}

function nextStepOf({ kind }: CatalogChange): string {
  if (kind === 'create-role') return 'delete the role and create it again';
  return kind === 'drop-role' ? 'the role can no longer log in, so nothing more is needed' : 'repeat the request';
}
