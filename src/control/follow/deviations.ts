/** Records when a followed branch was not exactly one moment of its source (branches/source-moments.ts). */
import { isDeepStrictEqual } from 'node:util';
import pLimit from 'p-limit';
import type { Deviation } from '../../api/follow/source-state.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { ControlContext } from '../core/context.ts';
import type { FollowRow } from '../metadata/metadata.ts';
import type { FollowRecords } from './follow-records.ts';

/** Beyond this number, the oldest two periods of a message are joined. */
const PERIODS_MAX = 50;

/** Returns a function that durably records each `FollowProgress.deviations` of a run. */
export function deviationRecorder(context: ControlContext, records: FollowRecords, { id, timeline_id }: FollowRow) {
  const [turn, recorded] = [pLimit(1), () => records.recorded(id).deviations ?? []];
  let last: readonly string[] = recorded()
    .filter(isOpen)
    .map(({ message }) => message);
  return (messages: readonly string[] | undefined): Promise<void> =>
    turn(async () => {
      if (messages === undefined || isDeepStrictEqual(messages, last)) return;
      const lsn = await context.storage.headLsn(timeline_id);
      records.record(id, { deviations: continued(recorded(), messages, lsn) });
      last = messages;
    });
}

function continued(known: readonly Deviation[], messages: readonly string[], lsn: Lsn): Deviation[] {
  const added = messages.filter((message) => !known.some((each) => isOpen(each) && each.message === message));
  const all: Deviation[] = [
    ...known.map((each) => (messages.includes(each.message) ? each : { endLsn: lsn, ...each })),
    ...added.map((message) => ({ message, afterLsn: lsn })),
  ];
  return [...Map.groupBy(all, ({ message }) => message).values()].flatMap((periods) =>
    periods.length <= PERIODS_MAX ? periods : [{ ...periods[1]!, afterLsn: periods[0]!.afterLsn }, ...periods.slice(2)],
  );
}

function isOpen({ endLsn }: Deviation): boolean {
  return endLsn === undefined;
}
