/**
 * Implements `strata safekeepers rebuild`. If a majority of the safekeepers is permanently lost, an operator uses it to
 * abandon the unreachable ones.
 *
 * The files of the abandoned safekeepers are moved aside, and they restart with empty disks, so their old WAL can never
 * reappear. Each timeline's WAL that a majority now lacks is then rebuilt, as after a loss of disks (log-rebuild.ts).
 * After a crash between these two steps, the next repair pass (wal-repairer.ts) finishes the work.
 *
 * The command is rejected while a majority has the WAL of every timeline. Nothing is lost then, and failed safekeepers
 * should be replaced instead.
 *
 * The command can also run without abandoning any safekeeper. Automatic repair does not rebuild a timeline's WAL if a
 * surviving copy is corrupt, and the command then rebuilds it and accepts the data loss. A rebuild always preserves at
 * least the WAL that the command's preview reported.
 */
import type { PageserverClient } from '../api/pageserver.ts';
import type { PlannedRebuild, RebuiltLog } from '../api/files/rebuilt-wal.ts';
import type { RebuildReport, SafekeeperList } from '../api/v2/safekeepers.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import type { LogRebuild } from '../orchestration/quorum/log-rebuild.ts';
import { formatLsn } from '../postgres/lsn.ts';
import type { Safekeepers } from './safekeepers.ts';

export interface LostSafekeepersWorld {
  readonly safekeepers: Pick<Safekeepers, 'list' | 'abandon'>;
  readonly rebuild: Pick<LogRebuild, 'exclusively' | 'written' | 'preview' | 'rebuild'>;
  readonly pageserver: Pick<PageserverClient, 'listTimelines'>;
  readonly onRebuilt: (rebuilt: RebuiltLog) => void;
  readonly log: Logger;
}

/**
 * Abandons the safekeepers `ids` and rebuilds the lost WAL. Without `acceptsLoss`, only reports what would happen.
 * Throws `bad-request`, `conflict` or `unavailable`.
 */
export async function rebuildWithout(
  world: LostSafekeepersWorld,
  ids: readonly number[],
  acceptsLoss: boolean,
): Promise<RebuildReport> {
  return world.rebuild.exclusively(async () => {
    const listing = await world.safekeepers.list();
    assertUnreachable(listing, ids);
    const timelines = await world.rebuild.written(await world.pageserver.listTimelines());
    const lost = new Set(ids);
    const planned = await each(timelines, async (timelineId) => world.rebuild.preview(timelineId, lost));
    const others = listing.safekeepers.map(({ id }) => id).filter((id) => !lost.has(id));
    const isMajorityThere = others.length > listing.safekeepers.length / 2;
    if (isMajorityThere && planned.logs.length === 0 && planned.failed.length === 0) {
      throw new StrataError(
        'conflict',
        `safekeepers ${others.join(', ')} are a majority and have the WAL of every branch: nothing is lost${
          ids.length === 0 ? '' : `. Run "strata safekeepers replace ${ids.join(' ')}" to replace the lost safekeepers`
        }`,
      );
    }
    if (!acceptsLoss) return { done: false, logs: planned.logs.map(reported), failed: planned.failed };
    if (ids.length > 0) {
      world.log.warn({ safekeepers: ids }, 'abandoning lost safekeepers');
      await world.safekeepers.abandon(ids);
    }
    const plans = new Map(planned.logs.map((log) => [log.timelineId, log]));
    const done = await each(timelines, async (timelineId): Promise<PlannedRebuild | undefined> => {
      const plan = plans.get(timelineId);
      const rebuilt = await world.rebuild.rebuild(timelineId, plan?.keptLsn);
      if (rebuilt === undefined) return undefined;
      world.onRebuilt(rebuilt);
      return { ...rebuilt, heardLsn: plan?.heardLsn };
    });
    return { done: true, logs: done.logs.map(reported), failed: done.failed };
  });
}

/**
 * Throws unless `ids`, the safekeepers to abandon, are exactly the unreachable ones. An unreachable safekeeper that was
 * not abandoned could return later, with more WAL than the rebuild preserved.
 */
function assertUnreachable({ safekeepers, change }: SafekeeperList, ids: readonly number[]): void {
  if (change !== undefined) {
    throw new StrataError(
      'conflict',
      'a safekeeper membership change is in progress: cancel it first with "strata safekeepers cancel"',
    );
  }
  for (const id of ids) {
    const found = safekeepers.find((each) => each.id === id);
    if (found === undefined) {
      const known = safekeepers.map((each) => each.id).join(', ');
      throw new StrataError('bad-request', `there is no safekeeper ${id} (safekeepers: ${known})`);
    }
    if (found.state === 'up') {
      throw new StrataError(
        'conflict',
        `cannot abandon safekeeper ${id}: it is still reachable. Run "strata safekeepers replace ${id}" to replace ` +
          'a working safekeeper',
      );
    }
  }
  const silent = safekeepers.filter(({ id, state }) => state === 'down' && !ids.includes(id)).map(({ id }) => id);
  if (silent.length > 0) {
    throw new StrataError(
      'unavailable',
      `safekeeper ${silent.join(', ')} does not respond${ids.length === 0 ? '' : ' either'} and may have more WAL ` +
        'than the others: wait until it responds, or abandon it too',
    );
  }
}

async function each(timelineIds: readonly string[], work: (timelineId: string) => Promise<PlannedRebuild | undefined>) {
  const logs: PlannedRebuild[] = [];
  const failed: { timeline_id: string; reason: string }[] = [];
  for (const timelineId of timelineIds) {
    try {
      const log = await work(timelineId);
      if (log !== undefined) logs.push(log);
    } catch (error) {
      failed.push({ timeline_id: timelineId, reason: toStrataError(error).message });
    }
  }
  return { logs, failed };
}

function reported({ keptLsn, lastCommitMs, heardLsn, damage = [], ...log }: PlannedRebuild) {
  return {
    timeline_id: log.timelineId,
    kept_lsn: formatLsn(keptLsn),
    last_commit_at: lastCommitMs === undefined ? null : new Date(lastCommitMs).toISOString(),
    lost_lsn: heardLsn !== undefined && heardLsn > keptLsn ? formatLsn(heardLsn) : null,
    source: log.source,
    safekeepers: log.safekeepers,
    damage: damage.map((each) => ({ ...each, lsn: formatLsn(each.lsn) })),
  };
}
