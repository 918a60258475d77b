/**
 * Undoes a split by moving the rows of one shard (the source) into the preceding shard (the target). See
 * docs/internals/sharding.md.
 *
 * The undo takes effect in the metadata transaction that stores the new layout. Until then, the source has all its
 * rows, and the target does not own the copies that it has received. After a crash before that point, the shard monitor
 * tells the source to stop recording row changes, and deletes the target's copies.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { StrataError } from '../../base/errors.ts';
import { branchOfShard, HOME_SHARD, insertLayout, nextLayout, servingShards } from '../metadata/shard-layouts.ts';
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
  assignAll,
  type AwakeShard,
  rejectReplaced,
  runningEndpoints,
  type ShardJob,
  type ShardParts,
  tryAssign,
  withAwakeShard,
} from './shard-parts.ts';

const READ_POLL_MS = 20;

interface Move extends ShardJob {
  readonly source: AwakeShard;
  readonly target: AwakeShard;
}

export async function undoShard(parts: ShardParts, sharded: ShardJob): Promise<Switched> {
  const { home, layout, index } = sharded;
  if (index === 0) {
    const message =
      `shard ${HOME_SHARD} is the home shard and cannot be undone: ` +
      'undo the others, and then run "strata shards remove"';
    throw new StrataError('bad-request', message);
  }
  const branchAt = (at: number) => branchOfShard(parts.context.metadata, home, layout.shards[at]!);
  return withAwakeShard(parts, branchAt(index), (source) =>
    withAwakeShard(parts, branchAt(index - 1), async (target) => {
      const move = { ...sharded, source, target };
      try {
        return await moveRows(parts, move);
      } catch (error) {
        await abandon(parts, move);
        throw error;
      }
    }),
  );
}

async function moveRows(parts: ShardParts, move: Move): Promise<Switched> {
  const { metadata, computeShards } = parts.context;
  const { home, layout, source, target } = move;
  const { first, end } = layout.shards[move.index]!;
  await assignAll(parts, [home, ...servingShards(metadata, home)]);
  while (!(await computeShards.run(target.endpointId, layout.version, 'clean'))) rejectInterrupted(parts, move);
  const token = await computeShards.run(target.endpointId, layout.version, 'expectMove', { first, end });
  await computeShards.run(source.endpointId, layout.version, 'beginMove');
  await move.job.step('copy');
  // Copy the rows, using the snapshot that `beginMove` took on the source shard. No layout must be sent to that shard
  // (`assign`) during the copy, because that would release the snapshot. Afterwards `assign` is harmless, because the
  // shard continues to record row changes.
  await catchUp(parts, move, token);
  const switched = await untilSwitched(parts, source, move, async () => {
    await move.job.step('drain');
    // Let the pageserver ingest the rows copied to the target shard now, so that the later pause of writes does not
    // have to wait for that.
    await headLsns(parts, move);
    await catchUp(parts, move, token);
    return parts.context.operations.locks.hold('layout', { branchId: home.id }, () => moveBuckets(parts, move, token));
  });
  await retire(parts, move);
  return switched;
}

/**
 * Stops the computes of the shard that an undone split removes, once their running statements have ended or the timeout
 * has passed. Reads may still be running, because the layout switch does not wait for single-statement reads that
 * already have their snapshot.
 */
async function retire(parts: ShardParts, { source, timeoutMs }: Move): Promise<void> {
  const { lifecycle, records, shards } = parts.endpoints;
  const { version } = shards.specOf(source.branch)!;
  const deadlineMs = performance.now() + timeoutMs;
  for (const { id } of runningEndpoints(parts, source.branch)) {
    const isReading = () => parts.context.computeShards.run(id, version, 'hasStatements').catch(() => false);
    while (performance.now() < deadlineMs && !lifecycle.isClosed && (await isReading())) await sleep(READ_POLL_MS);
  }
  for (const endpoint of records.ofBranch(source.branch.id)) lifecycle.remove(endpoint);
}

/**
 * Brings the target shard up to date with the row changes that the source shard has recorded. An empty batch is sent
 * too, because each batch makes the target verify that the transfer identified by `token` is still in progress.
 */
async function catchUp(parts: ShardParts, move: Move, token: string): Promise<void> {
  const { computeShards } = parts.context;
  const { layout, source, target } = move;
  for (;;) {
    rejectInterrupted(parts, move);
    const { rows, isLast } = await computeShards.run(source.endpointId, layout.version, 'readMoved');
    await computeShards.run(target.endpointId, layout.version, 'writeMoved', token, rows);
    if (isLast) return;
  }
}

/**
 * Makes one attempt to move the buckets to the target shard, to undo a split. Writes to the source shard are blocked
 * while this runs.
 */
async function moveBuckets(parts: ShardParts, move: Move, token: string): Promise<Switched | Blocked> {
  const { context, endpoints } = parts;
  const { metadata, computeShards, now } = context;
  const { home, layout, index, source, target } = move;
  const { first, end } = layout.shards[index]!;
  const drain = (allowsReads: boolean) =>
    computeShards.drain(source.endpointId, layout.version, { first, allowsReads, timeoutMs: DRAIN_TIMEOUT_MS });
  const pausedAtMs = performance.now();
  const writers = await drain(true);
  if (writers.length > 0) return { blockers: writers };
  await catchUp(parts, move, token);
  const readers = await drain(false);
  if (readers.length > 0) return { blockers: readers };
  await catchUp(parts, move, token);
  const start = await switchPoint(parts, move, [source, target]);
  // Suspend the target shard's read replicas. A running replica may not have replayed the moved rows yet, and must not
  // serve their buckets without them. When it starts again, it has those rows.
  const replicas = endpoints.records.allOfBranch(target.branch.id).filter(({ type }) => type === 'read_only');
  await Promise.all(replicas.map(({ id }) => endpoints.lifecycle.suspendIf(id, () => Promise.resolve(true))));
  await move.job.step('switch');
  metadata.transaction(() => {
    move.job.commit();
    rejectInterrupted(parts, move);
    const shards = layout.shards.toSpliced(index - 1, 2, { ...layout.shards[index - 1]!, end });
    insertLayout(metadata, nextLayout(layout, now(), { ...start, shards }));
    metadata.update('branches', source.branch.id, { deleted_at: now() });
  });
  const pauseMs = (await announce(parts, home, target.endpointId)) - pausedAtMs;
  // Send the new layout to the removed shard too. It then rejects requests from routers that still have the old layout,
  // which tells them that the layout has changed.
  await Promise.all(runningEndpoints(parts, source.branch).map(({ id }) => tryAssign(parts, id)));
  return { pauseMs };
}

function rejectInterrupted(parts: ShardParts, { home, source, target, job }: Move): void {
  job.signal.throwIfAborted();
  if (parts.endpoints.lifecycle.isClosed) throw new StrataError('unavailable', 'the platform is stopping');
  rejectReplaced(parts, home);
  source.rejectRestarted();
  target.rejectRestarted();
}

/**
 * Cleans up after the undo of a shard split has failed. Never rejects, because the shard monitor retries the cleanup.
 */
async function abandon(parts: ShardParts, { layout, source, target }: Move): Promise<void> {
  const { computeShards, log } = parts.context;
  await Promise.all([tryAssign(parts, source.endpointId), tryAssign(parts, target.endpointId)]);
  await computeShards
    .run(source.endpointId, layout.version, 'endMove')
    .catch((error: unknown) => log.warn({ endpointId: source.endpointId, err: error }, 'could not end a move of rows'));
}
