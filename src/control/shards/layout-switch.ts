/**
 * The final phase of a shard split or its undo. It blocks writes to the buckets that move and switches the layout,
 * retrying while open transactions prevent that. It then sends the new layout to the computes.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { StrataError } from '../../base/errors.ts';
import { recordAhead } from '../core/record-ahead.ts';
import { branchOfShard, type Layout, servingShards, type ShardLsns } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import {
  assign,
  type AwakeShard,
  runningEndpoints,
  type ShardedBranch,
  type ShardJob,
  type ShardParts,
  tryAssign,
} from './shard-parts.ts';

/**
 * How long each attempt to switch the shard layout waits for open transactions to finish. Clients are blocked for this
 * long if the attempt fails.
 */
export const DRAIN_TIMEOUT_MS = 100;
const RETRY_MS = 100;
const RETRY_MS_MAX = 1000;

export interface Switched {
  /** How long writes to the buckets that moved between shards had to wait. */
  readonly pauseMs: number;
}

/**
 * The result when a switch of the shard layout times out. `blockers` describes the open transactions that prevented the
 * switch.
 */
export interface Blocked {
  readonly blockers: readonly string[];
}

/**
 * Retries until the shard layout is switched, and allows writes to the source shard's buckets again after each blocked
 * attempt.
 */
export async function untilSwitched(
  parts: ShardParts,
  source: AwakeShard,
  { kind, layout, index, timeoutMs }: ShardJob,
  attempt: () => Promise<Switched | Blocked>,
): Promise<Switched> {
  const deadlineMs = performance.now() + timeoutMs;
  for (let delayMs = RETRY_MS; ; delayMs = Math.min(2 * delayMs, RETRY_MS_MAX)) {
    const result = await attempt();
    if ('pauseMs' in result) return result;
    await assign(parts, source.endpointId);
    const leftMs = deadlineMs - performance.now();
    if (leftMs <= 0) {
      const problem = `could not ${kind} shard ${layout.shards[index]!.name} within ${timeoutMs / 1000} s`;
      const reason = `it was waiting for ${result.blockers.join('; ')}`;
      const hint = 'end these transactions, or try again with a longer timeout';
      throw new StrataError('locked', `${problem} because ${reason}: ${hint}`);
    }
    await sleep(Math.min(delayMs, leftMs));
  }
}

/** Returns the head of each shard of the layout, once the pageserver has it. */
export async function headLsns({ context }: ShardParts, { home, layout }: ShardedBranch): Promise<ShardLsns> {
  const heads = layout.shards.map(async (shard) => {
    const lsn = await context.storage.headLsn(branchOfShard(context.metadata, home, shard).timeline_id);
    return [shard.name, lsn] as const;
  });
  return Object.fromEntries(await Promise.all(heads));
}

/**
 * Returns where the next layout begins, as a time and as an LSN of each shard in `sharded`. Call it after the last
 * commit of the move, while the source's buckets are blocked. No two-phase commit can be decided meanwhile.
 */
export async function switchPoint(
  parts: ShardParts,
  sharded: ShardedBranch,
  movers: readonly [source: AwakeShard, target: AwakeShard],
): Promise<Pick<Layout, 'commitUs'> & { switchLsns: ShardLsns }> {
  const { storage } = parts.context;
  const lastCommitUs = async ({ branch: { timeline_id: id } }: AwakeShard) =>
    storage.timestampOfLsn(id, await storage.headLsn(id));
  const timesUs = (await Promise.all(movers.map(lastCommitUs))).filter((us) => us !== undefined);
  // Read the LSNs after the time, so that the previous layout keeps every commit that was acknowledged by that time.
  const switchLsns = await headLsns(parts, sharded);
  return { commitUs: timesUs.length === 0 ? undefined : Math.max(...timesUs), switchLsns };
}

/**
 * Announces a newly stored shard layout to the computes. The shard that now owns the moved buckets gets it first. The
 * home shard, which the routers poll, gets it second. Resolves to the time at which those two shards had it. Never
 * rejects.
 */
export async function announce(parts: ShardParts, home: BranchRow, ownerId: string): Promise<number> {
  const { context, endpoints } = parts;
  void recordAhead(context.storage); // Writes are blocked, so this must not wait.
  await tryAssign(parts, ownerId);
  const homeId = endpoints.records.writerOf(home.id)?.id;
  if (homeId !== undefined && homeId !== ownerId) await tryAssign(parts, homeId);
  const atMs = performance.now();
  const others = [home, ...servingShards(context.metadata, home)]
    .flatMap((branch) => runningEndpoints(parts, branch))
    .filter(({ id }) => id !== ownerId && id !== homeId);
  await Promise.all(
    others.map(({ id, type }) => {
      if (type === 'read_write') return tryAssign(parts, id);
      // Suspend a replica that cannot be given the layout. It would otherwise keep serving buckets whose new rows no
      // longer reach it.
      return assign(parts, id)
        .catch(() => endpoints.lifecycle.suspendIf(id, () => Promise.resolve(true)))
        .catch((error: unknown) => context.log.warn({ endpointId: id, err: error }, 'could not suspend a replica'));
    }),
  );
  return atMs;
}
