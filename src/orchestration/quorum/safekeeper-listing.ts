/** Lists the safekeepers of a configuration, and how much WAL each of them has for each timeline. */
import { setTimeout as sleep } from 'node:timers/promises';
import { SafekeeperClient, type SafekeeperEndpoint, type TimelineProgress } from '../../api/safekeeper.ts';
import type { SafekeeperSet } from '../../api/safekeeper-set.ts';
import type { SafekeeperList } from '../../api/v2/safekeepers.ts';
import { nodesOf } from '../../consensus/configuration.ts';

const LIST_TIMEOUT_MS = 2_000;

export async function listSafekeepers(
  { configuration, addresses }: SafekeeperSet,
  token: SafekeeperEndpoint['token'],
): Promise<Omit<SafekeeperList, 'change'>> {
  const { version, members, newMembers } = configuration;
  const nodes = nodesOf(configuration);
  const lists = await Promise.all(
    nodes.map(async (nodeId) => {
      const address = addresses.get(nodeId);
      return address === undefined ? undefined : timelinesOf({ address, token });
    }),
  );
  const newest = new Map<string, number>();
  for (const { timelineId, commitLsn } of lists.flatMap((list) => list ?? [])) {
    newest.set(timelineId, Math.max(newest.get(timelineId) ?? 0, commitLsn));
  }
  return {
    version,
    safekeepers: nodes.map((nodeId, index) => {
      const list = lists[index];
      const address = addresses.get(nodeId);
      const behind = (list ?? []).map(({ timelineId, commitLsn }) => newest.get(timelineId)! - commitLsn);
      const stays = newMembers === undefined || (members.includes(nodeId) && newMembers.includes(nodeId));
      const missingCount = list === undefined ? 0 : newest.size - list.length;
      return {
        id: nodeId,
        address: address === undefined ? 'none' : `${address.host}:${address.port}`,
        state: list === undefined ? 'down' : 'up',
        role: stays ? 'member' : members.includes(nodeId) ? 'leaving' : 'joining',
        timeline_count: list?.length ?? 0,
        behind_count: behind.filter((bytes) => bytes > 0).length + missingCount,
        behind_bytes: behind.reduce((sum, bytes) => sum + bytes, 0),
      };
    }),
  };
}

/** Lists one safekeeper's timelines. Returns undefined if it does not respond in time. */
async function timelinesOf(endpoint: SafekeeperEndpoint): Promise<readonly TimelineProgress[] | undefined> {
  const client = new SafekeeperClient(endpoint);
  const timeout = sleep(LIST_TIMEOUT_MS, undefined, { ref: false });
  try {
    return await Promise.race([client.list().catch(() => undefined), timeout]);
  } finally {
    client.close();
  }
}
