/**
 * Detects when a newly joined safekeeper has caught up with its group. Its readiness probe reports the result, so a
 * rolling restart does not stop a second member before then. WAL repair and the proposers do the copying.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { SafekeeperClient } from '../../api/safekeeper.ts';
import type { TimelineProgress } from '../../api/safekeeper-protocol.ts';
import type { Token } from '../../base/trust/credentials.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import { HEARTBEAT_MS } from '../link/protocol.ts';
import type { ClusterSafekeepers } from './cluster-safekeepers.ts';

export interface CatchUpOptions {
  readonly safekeepers: Pick<ClusterSafekeepers, 'groupWith'>;
  readonly token: Token;
  /**
   * Returns false for the timeline of a deleted branch. Its WAL is never copied, so a safekeeper need not catch up on
   * it.
   */
  readonly isInUse: (timelineId: string) => boolean;
}

type Progress = Pick<TimelineProgress, 'timelineId' | 'commitLsn' | 'flushLsn'>;

/** Watches a safekeeper until it has caught up or its session ends. Never rejects. */
export async function watchCatchUp(node: ClusterNode, { safekeepers, token, isInUse }: CatchUpOptions): Promise<void> {
  const session = node.session!;
  const { number: id } = node.row;
  let targets: ReadonlyMap<string, Lsn> | undefined;
  const hasCaughtUp = async (): Promise<boolean> => {
    const group = safekeepers.groupWith(id)?.current;
    if (group === undefined || group.configuration.newMembers !== undefined) return false;
    const list = async (member: number): Promise<readonly Progress[]> => {
      const client = new SafekeeperClient({ address: group.addresses.get(member)!, token });
      return client.list().finally(() => client.close());
    };
    const others = group.configuration.members.filter((member) => member !== id);
    targets ??= commitLsnsOf((await Promise.all(others.map(list))).flat());
    return !timelinesBehind(await list(id), targets).some(isInUse);
  };
  do session.isCaughtUp = await hasCaughtUp().catch(() => false);
  while (
    !session.isCaughtUp &&
    (await sleep(HEARTBEAT_MS, true, { signal: session.connection.signal }).catch(() => false))
  );
}

/** Returns the highest commit LSN of each timeline. */
export function commitLsnsOf(all: readonly Progress[]): Map<string, Lsn> {
  const ascending = all.toSorted((a, b) => a.commitLsn - b.commitLsn);
  return new Map(ascending.map(({ timelineId, commitLsn }) => [timelineId, commitLsn]));
}

export function timelinesBehind(own: readonly Progress[], targets: ReadonlyMap<string, Lsn>): string[] {
  const reached = new Map(
    own.map(({ timelineId, commitLsn, flushLsn }) => [timelineId, Math.max(commitLsn, flushLsn)]),
  );
  return [...targets].flatMap(([timelineId, lsn]) => ((reached.get(timelineId) ?? 0) < lsn ? timelineId : []));
}
