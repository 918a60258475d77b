/** The RPC methods that wait for an LSN, or find one by position or by time. */
import type { LsnForTimestamp, ResolvedLsn } from '../../../api/pageserver.ts';
import { StrataError } from '../../../base/errors.ts';
import type { RpcContext, RpcReply } from '../../../base/net/rpc.ts';
import { formatLsn } from '../../../postgres/lsn.ts';
import { openSince } from '../open-transactions.ts';
import { lastCommitEnd, lsnForTimestamp, rivalState, stateOfTime, timestampOfLsn } from '../../timeline/wal-search.ts';
import { Indexed } from '../../timeline/indexed-timeline.ts';
import { timeGone } from '../../timeline/retention.ts';

import { LSN_WAIT_MS, type LsnParams, type MethodContext, resolveRecord, type TimelineParams } from './context.ts';

const UNIX_TO_POSTGRES_EPOCH_US = 946_684_800_000_000;

export function lsnMethods({ timelines, repairing }: MethodContext) {
  return {
    async waitLsn(params: LsnParams & { timeoutMs: number }, { signal }: RpcContext): Promise<RpcReply> {
      await timelines.get(params.timelineId).waitLsn(params.lsn, params.timeoutMs, signal);
      return { result: {} };
    },

    async resolveLsn({ timelineId, lsn }: LsnParams): Promise<RpcReply> {
      const timeline = timelines.get(timelineId);
      const { startLsn, endLsn } = await repairing(() => resolveRecord(new Indexed(timeline), lsn));
      timeline.assertReadable(endLsn);
      const result: ResolvedLsn = { lsn: endLsn, prevRecordLsn: startLsn };
      return { result };
    },

    async lsnForTimestamp(
      params: TimelineParams & { timestampUs: number; includesPrepared?: boolean },
    ): Promise<RpcReply> {
      const { timelineId, timestampUs, includesPrepared } = params;
      const timeline = timelines.get(timelineId);
      const search = includesPrepared === true ? lsnForTimestamp : stateOfTime;
      const timeUs = timestampUs - UNIX_TO_POSTGRES_EPOCH_US;
      const result: LsnForTimestamp = await repairing(() => search(new Indexed(timeline), timeUs));
      if (result.lsn < timeline.oldestLsn || (result.kind === 'past' && timeline.oldestHorizon !== undefined)) {
        throw timeGone(timelineId, timestampUs / 1000, timeline.oldestLsn, timeline.oldestHorizon);
      }
      const rivalLsn = await repairing(() => rivalState(new Indexed(timeline), timeUs, result.lsn));
      if (rivalLsn !== undefined) {
        const time = new Date(timestampUs / 1000).toISOString();
        const problem = `time ${time} occurred twice, because a clock was set back`;
        const states = `${formatLsn(rivalLsn)} for the first occurrence, or ${formatLsn(result.lsn)} for the second`;
        throw new StrataError('bad-request', `${problem}: specify LSN ${states}`);
      }
      return { result };
    },

    async timestampOfLsn({ timelineId, lsn }: LsnParams): Promise<RpcReply> {
      const timeline = timelines.get(timelineId);
      timeline.assertReadable(lsn);
      const timeUs = await repairing(() => timestampOfLsn(new Indexed(timeline), lsn));
      return { result: timeUs === undefined ? {} : { timestampUs: timeUs + UNIX_TO_POSTGRES_EPOCH_US } };
    },

    async lastCommitLsn({ timelineId, lsn }: LsnParams): Promise<RpcReply> {
      const timeline = timelines.get(timelineId);
      timeline.assertReadable(lsn);
      return { result: { lsn: await repairing(() => lastCommitEnd(new Indexed(timeline), lsn)) } };
    },

    async openSince({ timelineId, lsn }: LsnParams, { signal }: RpcContext): Promise<RpcReply> {
      const timeline = timelines.get(timelineId);
      await timeline.waitLsn(lsn, LSN_WAIT_MS, signal);
      return { result: { lsn: await repairing(() => openSince(timeline, lsn)) } };
    },
  };
}
