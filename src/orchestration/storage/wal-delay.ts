/** Asks the safekeepers how far the WAL in the object store is behind. */
import type { SafekeeperClient } from '../../api/safekeeper.ts';
import { within } from '../../base/time-limit.ts';
import type { WalTransit } from '../../compute/wal/wal-transit.ts';

/** By the timeline IDs of the running primaries. */
export type WalTransits = ReadonlyMap<string, WalTransit>;

const ANSWER_TIMEOUT_MS = 1_000;

type Group = readonly Pick<SafekeeperClient, 'walStatus'>[];

/** Returns the age of the oldest commit that is not stored, or undefined if no safekeeper of a group responds. */
export async function walDelayMs(groups: readonly Group[], transits?: WalTransits): Promise<number | undefined> {
  const delays = await Promise.all(groups.map((group) => delayOf(group, transits)));
  return delays.every((each) => each !== undefined) ? Math.max(0, ...delays) : undefined;
}

async function delayOf(group: Group, transits: WalTransits | undefined): Promise<number | undefined> {
  const answers = await Promise.allSettled(group.map((each) => within(ANSWER_TIMEOUT_MS, each.walStatus())));
  if (answers.every(({ status }) => status === 'rejected')) return undefined;
  const copies = answers.flatMap((answer) => (answer.status === 'fulfilled' ? answer.value : []));
  let delayMs = 0;
  for (const [timelineId, ofTimeline] of Map.groupBy(copies, (each) => each.timelineId)) {
    // A safekeeper may not know yet what another has uploaded, and a lagging one does not know all commits.
    const uploads = ofTimeline.flatMap(({ upload }) => upload ?? []);
    const [best] = uploads.sort((a, b) => b.storedLsn - a.storedLsn || b.delayMs - a.delayMs);
    if (best !== undefined) delayMs = Math.max(delayMs, transits?.get(timelineId)?.ageMs(best) ?? best.delayMs);
  }
  return delayMs;
}
