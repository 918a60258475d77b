/**
 * Lists the timelines that the pageserver and the safekeepers store, so that control/doctor.ts can compare them. It is
 * normal for a safekeeper to have no WAL of a timeline that was never written to.
 *
 * The pageserver is queried before the safekeepers. Any WAL that it reports as ingested must therefore appear in the
 * safekeepers' responses.
 */
import type { LogFault, StoredTimeline, StoredTimelines } from '../../api/control.ts';
import type { ListedTimeline, PageserverClient } from '../../api/pageserver.ts';
import type { SafekeeperClient, TimelineWalStatus } from '../../api/safekeeper.ts';
import { toStrataError } from '../../base/errors.ts';
import { within } from '../../base/time-limit.ts';
import { TEMPLATE_TENANT_ID } from '../../api/cluster/attachments.ts';

const ANSWER_TIMEOUT_MS = 5_000;

/**
 * Asks the pageserver and the safekeepers which timelines they store. `safekeepers` is keyed by node ID. `membersOf`
 * returns the node IDs of the safekeepers that are expected to have a timeline's WAL.
 */
export async function storedTimelines(
  pageserver: Pick<PageserverClient, 'listTimelines'>,
  safekeepers: ReadonlyMap<number, Pick<SafekeeperClient, 'walStatus'>>,
  membersOf: (timelineId: string) => readonly number[],
): Promise<Omit<StoredTimelines, 'safekeeperCount'>> {
  const silent = new Map<string, string>();
  const ask = async <T extends { readonly timelineId: string }>(place: string, answer: Promise<readonly T[]>) => {
    try {
      return new Map((await within(ANSWER_TIMEOUT_MS, answer)).map((each) => [each.timelineId, each]));
    } catch (error) {
      silent.set(place, toStrataError(error).message);
      return undefined;
    }
  };
  const pages = await ask('pageserver', pageserver.listTimelines());
  const asked = Array.from(safekeepers, async ([id, client]) => {
    const logs = await ask(`safekeeper ${id}`, client.walStatus());
    return logs === undefined ? [] : [{ id, logs }];
  });
  const keepers = (await Promise.all(asked)).flat();
  const ids = new Set([...(pages?.keys() ?? []), ...keepers.flatMap(({ logs }) => [...logs.keys()])]);
  const timelines = Array.from(ids, (timelineId): StoredTimeline => {
    const listed = pages?.get(timelineId);
    const members = membersOf(timelineId);
    const failure = listed?.kind === 'broken' ? listed.reason : (listed?.ingestError ?? listed?.flushError);
    return {
      timelineId,
      isTemplate: listed?.kind === 'loaded' && listed.tenantId === TEMPLATE_TENANT_ID,
      places: [
        ...(listed === undefined ? [] : ['pageserver']),
        ...keepers.flatMap(({ id, logs }) => (logs.has(timelineId) ? [`safekeeper ${id}`] : [])),
      ],
      ...(failure === undefined ? {} : { failure }),
      logFaults: keepers.flatMap(({ id, logs }) =>
        members.includes(id) ? faultsOf(id, logs.get(timelineId), listed) : [],
      ),
    };
  });
  return { timelines, silent };
}

function faultsOf(
  safekeeper: number,
  log: TimelineWalStatus | undefined,
  pages: ListedTimeline | undefined,
): LogFault[] {
  if (log === undefined) {
    return pages?.kind === 'loaded' && pages.lastRecordLsn > pages.startLsn ? [{ safekeeper, kind: 'missing' }] : [];
  }
  if (log.damage !== undefined) return [{ safekeeper, kind: 'damaged', reason: log.damage }];
  return log.failure === undefined ? [] : [{ safekeeper, kind: 'refused', reason: log.failure }];
}
