/** The RPC methods that return pages, and the other data that a compute needs to start. */
import type { StandbyStart } from '../../../api/pageserver.ts';
import type { BaseRequest } from '../../../api/bases.ts';
import { StrataError } from '../../../base/errors.ts';
import type { RpcContext, RpcReply } from '../../../base/net/rpc.ts';
import { formatLsn, segmentStart } from '../../../postgres/lsn.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import { decodeCheckpointState } from '../../ingest/checkpoint-state.ts';
import { chooseBase, openXidAt } from '../base-choice.ts';
import { type BasebackupRequest, BranchPointBasebackups } from '../branch-point-basebackups.ts';
import { ChangedRanges } from '../changed-ranges.ts';
import { Indexed } from '../../timeline/indexed-timeline.ts';
import { CHECKPOINT_STATE_KEY } from '../../key.ts';

import { LSN_WAIT_MS, type LsnParams, type MethodContext, resolveRecord, type TimelineParams } from './context.ts';

const PAGES_MAX = 1024;

export function readMethods({ timelines, log, repairing }: MethodContext) {
  const changedRanges = new ChangedRanges();
  const basebackups = new BranchPointBasebackups();
  return {
    async standbyStart({ timelineId }: TimelineParams): Promise<RpcReply> {
      const timeline = timelines.get(timelineId);
      const newestLsn = timeline.lastRecordLsn;
      const { startLsn } = timeline.index;
      const result = await repairing((): StandbyStart | null => {
        const bytes = timeline.getImage(CHECKPOINT_STATE_KEY, newestLsn);
        if (bytes === undefined) return null;
        const { checkPoint, checkpointLsn, shutdownLsn } = decodeCheckpointState(bytes);
        // A checkpoint before the timeline's start is in an ancestor's WAL, and a standby cannot start from it.
        if (checkpointLsn < startLsn) return null;
        // Choose the LSN of the standby's starting state. For a shutdown checkpoint, use the end of the checkpoint
        // record, which changes no data. For an online checkpoint, use its redo LSN.
        const lsn = shutdownLsn > 0 ? shutdownLsn : resolveRecord(new Indexed(timeline), checkPoint.redo).endLsn;
        // Check that the standby's starting state and the WAL from the redo LSN are both retained. WAL is retained from
        // the start of the segment that contains the timeline's oldest readable LSN.
        const isRetained =
          lsn >= timeline.oldestLsn && segmentStart(checkPoint.redo) >= segmentStart(timeline.oldestLsn);
        return !isRetained ? null : { lsn, checkpointLsn, redoLsn: checkPoint.redo, newestLsn };
      });
      return { result };
    },

    async basebackup(
      params: TimelineParams & BasebackupRequest & { lsn?: Lsn; timeoutMs: number },
      { signal }: RpcContext,
    ): Promise<RpcReply> {
      const timeline = timelines.get(params.timelineId);
      const lsn = params.lsn ?? timeline.lastRecordLsn;
      if (lsn < timeline.versions.fromLsn) {
        throw new StrataError(
          'bad-request',
          `${formatLsn(lsn)} is before the upgrade to Postgres ${timeline.pgVersion}`,
        );
      }
      await timeline.waitLsn(lsn, params.timeoutMs, signal);
      const startMs = performance.now();
      const { header, attachment } = await repairing(() => basebackups.take(timeline, lsn, params));
      const tookMs = Math.round(performance.now() - startMs);
      log.debug({ timelineId: params.timelineId, bytes: attachment.length, tookMs }, 'basebackup');
      return { result: header, attachment };
    },

    async chooseBase(request: BaseRequest, { signal }: RpcContext): Promise<RpcReply> {
      const timeline = timelines.get(request.timelineId);
      await timeline.waitLsn(request.lsn, LSN_WAIT_MS, signal);
      const { changed, ...choice } = await repairing(() => chooseBase(timeline, request, changedRanges));
      const result = { ...choice, openXid: await openXidAt(timeline, choice.point) };
      return { result, attachment: Buffer.from(changed.buffer, changed.byteOffset, changed.byteLength) };
    },

    async getPages(
      params: LsnParams & { spc: number; db: number; rel: number; fork: number; blk: number; count: number },
      { signal }: RpcContext,
    ): Promise<RpcReply> {
      const { timelineId, lsn, blk, count } = params;
      if (!(count > 0 && count <= PAGES_MAX))
        throw new StrataError('bad-request', `cannot read ${count} pages in one request`);
      const timeline = timelines.get(timelineId);
      await timeline.waitLsn(lsn, LSN_WAIT_MS, signal);
      return { result: {}, attachment: await repairing(() => timeline.getPages(params, blk, count, lsn)) };
    },
  };
}
