/** The RPC methods that tell diff and merge what changed between two LSNs. */
import type { ChangedRowsRequest, ChangesRequest } from '../../../api/pageserver.ts';
import { StrataError } from '../../../base/errors.ts';
import type { RpcContext, RpcReply } from '../../../base/net/rpc.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import { changedRows } from '../changed-rows.ts';
import { changesPage } from '../changes-page.ts';
import { commonPoint } from '../changes.ts';

import { LSN_WAIT_MS, type LsnParams, type MethodContext } from './context.ts';

export function changeMethods({ timelines, repairing }: MethodContext) {
  return {
    async changes(request: ChangesRequest, { signal }: RpcContext): Promise<RpcReply> {
      const timeline = timelines.get(request.timelineId);
      await timeline.waitLsn(request.toLsn, LSN_WAIT_MS, signal);
      const result = await repairing(() => changesPage(timeline, request, timelines.leases));
      return { result };
    },

    async changedRows(request: ChangedRowsRequest, { signal }: RpcContext): Promise<RpcReply> {
      const timeline = timelines.get(request.timelineId);
      await timeline.waitLsn(request.toLsn, LSN_WAIT_MS, signal);
      return { result: await repairing(() => changedRows(timeline, request)) };
    },

    async commonLsn(
      params: LsnParams & { otherTimelineId: string; otherLsn: Lsn },
      { signal }: RpcContext,
    ): Promise<RpcReply> {
      const { timelineId, lsn, otherTimelineId, otherLsn } = params;
      const timeline = timelines.get(timelineId);
      const other = timelines.get(otherTimelineId);
      await Promise.all([timeline.waitLsn(lsn, LSN_WAIT_MS, signal), other.waitLsn(otherLsn, LSN_WAIT_MS, signal)]);
      const common = commonPoint(timeline, lsn, other, otherLsn);
      if (common === undefined) {
        throw new StrataError(
          'bad-request',
          `timelines ${timelineId} and ${otherTimelineId} have no ancestor in common`,
        );
      }
      return { result: { lsn: common.lsn } };
    },
  };
}
