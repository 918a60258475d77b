/**
 * Splits a shard: a new branch of the shard takes the upper half of its buckets (docs/internals/sharding.md).
 *
 * The split takes effect in the metadata transaction that stores the new layout. An earlier crash leaves two things to
 * clean up. `sweepShards` removes the new shard, which is in no layout. The shard monitor unblocks writes to the
 * buckets that were to move.
 */
import { StrataError, toStrataError } from '../../base/errors.ts';
import { timeLimitSignal } from '../../base/time-limit.ts';
import { insertBranch } from '../branches/branch-row.ts';
import { newBranchId } from '../core/ids.ts';
import { postgresOf } from '../metadata/branch-versions.ts';
import {
  branchOfShard,
  insertLayout,
  isInLayout,
  isShard,
  nextLayout,
  type Shard,
  shardColumns,
  updateShardsOf,
} from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import {
  announce,
  type Blocked,
  DRAIN_TIMEOUT_MS,
  headLsns,
  type Switched,
  switchPoint,
  untilSwitched,
} from './layout-switch.ts';
import {
  assign,
  type AwakeShard,
  rejectReplaced,
  type ShardJob,
  type ShardParts,
  tryAssign,
  withAwakeShard,
} from './shard-parts.ts';

/** The highest shard number. Each shard number has its own block of sequence values. */
const SHARD_NUMBER_MAX = 1024;
/**
 * The timeout for starting the new shard's compute in a split. A start could wait much longer for memory, and writes
 * are blocked meanwhile.
 */
const START_TIMEOUT_MS = 10_000;
/**
 * The upper limit for starting the new shard in a split, even if the start is making progress. The writes that the
 * split blocks fail after 60 seconds (proxy/router/shards.ts).
 */
const PAUSE_MAX_MS = 50_000;

interface Split extends ShardJob {
  /** The first bucket that moves to the new shard. */
  readonly middle: number;
  readonly source: AwakeShard;
}

export async function splitShard(parts: ShardParts, sharded: ShardJob): Promise<Switched> {
  const { home, layout, index } = sharded;
  const shard = layout.shards[index]!;
  rejectUnsplittable(sharded, shard);
  const middle = Math.floor((shard.first + shard.end) / 2);
  return withAwakeShard(parts, branchOfShard(parts.context.metadata, home, shard), async (source) => {
    await assign(parts, source.endpointId);
    const split = { ...sharded, middle, source };
    let added: BranchRow | undefined;
    const attempt = async (): Promise<Switched | Blocked> => {
      await sharded.job.step('drain');
      await headLsns(parts, split); // Let the pageserver catch up before writes are paused.
      const row = (added ??= insertShard(parts, split));
      const result = await parts.context.operations.locks.hold('layout', { branchId: home.id }, () =>
        moveBuckets(parts, split, row),
      );
      // Open transactions blocked this attempt to split, so the source shard will accept writes again. A new shard that
      // was already branched from the source shard would miss those writes, so discard it.
      if ('blockers' in result && parts.context.metadata.byId('branches', row.id)?.state !== 'init') {
        added = undefined;
        discard(parts, row);
      }
      return result;
    };
    try {
      return await untilSwitched(parts, source, split, attempt);
    } catch (error) {
      await tryAssign(parts, source.endpointId);
      if (added !== undefined) discard(parts, added);
      throw error;
    }
  });
}

function rejectUnsplittable({ home, layout }: ShardJob, { name, first, end }: Shard): void {
  if (end - first < 2) {
    throw new StrataError('conflict', `shard ${name} has only bucket ${first}: give it a larger compute instead`);
  }
  if (layout.nextNumber <= SHARD_NUMBER_MAX) return;
  const advice = 'give its shards larger computes instead';
  const message = `branch ${home.name} has used all ${SHARD_NUMBER_MAX} shard numbers: ${advice}`;
  throw new StrataError('conflict', message);
}

/** Inserts the new shard's metadata rows before writes are paused. The branch point is set during the pause. */
function insertShard({ context, catalog, endpoints }: ShardParts, { home, layout, source }: Split): BranchRow {
  const { metadata, now } = context;
  return metadata.transaction(() => {
    const current = metadata.byId('branches', source.branch.id)!;
    const row = insertBranch(metadata, {
      ...shardColumns(home, newBranchId(), `s${layout.nextNumber}`),
      ancestor_timeline_id: source.branch.timeline_id,
      ancestor_lsn: 0,
      ...postgresOf(home),
      parent_id: source.branch.id,
      catalog_is_seen: current.catalog_is_seen,
      inherited_secrets: current.inherited_secrets,
      isolated_lsn: current.isolated_lsn,
      created_at: now(),
    });
    catalog.copy(source.branch.id, row.id, true);
    endpoints.shards.createMissing(home, [row]);
    return row;
  });
}

/**
 * Makes one attempt to move buckets to the new shard of a split. Writes to those buckets are blocked while this runs.
 */
async function moveBuckets(parts: ShardParts, split: Split, added: BranchRow): Promise<Switched | Blocked> {
  const { metadata, storage, computeShards, now } = parts.context;
  const { home, layout, source, middle: first } = split;
  const drain = (allowsReads: boolean) =>
    computeShards.drain(source.endpointId, layout.version, { first, allowsReads, timeoutMs: DRAIN_TIMEOUT_MS });
  const pausedAtMs = performance.now();
  const writers = await drain(true);
  if (writers.length > 0) return { blockers: writers };
  const ancestor = { timelineId: source.branch.timeline_id, lsn: await storage.headLsn(source.branch.timeline_id) };
  const { tenant_id: tenantId } = metadata.byId('projects', home.project_id)!;
  await storage.createTimeline({ tenantId, timelineId: added.timeline_id, pgVersion: added.pg_version, ancestor });
  metadata.update('branches', added.id, { state: 'ready', ancestor_lsn: ancestor.lsn, parent_lsn: ancestor.lsn });
  const switchTo = async (target: AwakeShard): Promise<Switched | Blocked> => {
    await computeShards.run(target.endpointId, layout.version + 1, 'adopt', layout.nextNumber);
    // The layout begins after that commit. An earlier state would have two shards in one block of sequence values.
    const shards = shardsAfter(split, added);
    const start = await switchPoint(parts, { home, layout: { ...layout, shards } }, [source, target]);
    const readers = await drain(false);
    if (readers.length > 0) return { blockers: readers };
    await split.job.step('switch');
    metadata.transaction(() => {
      split.job.commit();
      rejectReplaced(parts, home);
      source.rejectRestarted();
      insertLayout(metadata, nextLayout(layout, now(), { ...start, shards, nextNumber: layout.nextNumber + 1 }));
      updateShardsOf(metadata, home.id);
    });
    return { pauseMs: (await announce(parts, home, target.endpointId)) - pausedAtMs };
  };
  const { records, lifecycle } = parts.endpoints;
  const limit = {
    step: 'starting the compute of the new shard',
    outcome: 'nothing was changed; check the free memory, and try again',
  };
  const endpointId = records.writerOf(added.id)?.id;
  const isProgressing = (): boolean => endpointId !== undefined && lifecycle.wakes.isStarting(endpointId);
  const patience = AbortSignal.any([
    split.job.signal,
    timeLimitSignal({ ...limit, limitMs: START_TIMEOUT_MS, isProgressing }),
    timeLimitSignal({ ...limit, limitMs: PAUSE_MAX_MS }),
  ]);
  return withAwakeShard(parts, added, switchTo, patience).catch((error: unknown) => {
    throw error === patience.reason ? new StrataError('unavailable', toStrataError(error).message) : error;
  });
}

function shardsAfter({ layout, index, middle }: Split, added: BranchRow): Shard[] {
  const source = layout.shards[index]!;
  const upper = { name: `s${layout.nextNumber}`, branchId: added.id, first: middle, end: source.end };
  return layout.shards.toSpliced(index, 1, { ...source, end: middle }, upper);
}

/**
 * Removes the new shard of a failed split. The shard stays if a stored layout includes it, because the metadata commit
 * may have stored the layout even though it reported an error.
 */
function discard({ context: { metadata }, branches }: ShardParts, { id }: BranchRow): void {
  const row = metadata.byId('branches', id);
  if (row !== undefined && isShard(row) && !isInLayout(metadata, row))
    branches.remove(row, ', the shard of a failed split,');
}
