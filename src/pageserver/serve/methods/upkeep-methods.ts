/** The RPC methods for leases, retention, garbage collection, sizes and repairs. */
import { basename } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { DataSize, LsnLease, LostObject, ObjectStoreStatus, TimelineSizes } from '../../../api/pageserver.ts';
import { StrataError } from '../../../base/errors.ts';
import type { RpcContext, RpcReply } from '../../../base/net/rpc.ts';
import { LayerCorruptError } from '../../layers/block.ts';
import { StorageSizes } from '../storage-sizes.ts';
import { restoreTimeline } from '../../remote/restore.ts';

import { type LsnParams, type MethodContext, type TimelineParams } from './context.ts';

const SLICE_MS = 5;

export function upkeepMethods({ timelines, remote, log, repairing }: MethodContext) {
  const sizes = new StorageSizes();
  return {
    /** Leases an LSN for `holder`, so that garbage collection keeps it readable. */
    leaseLsn({ timelineId, lsn, holder }: LsnParams & { holder: string }): RpcReply {
      timelines.lease(timelines.get(timelineId), holder, lsn);
      const result: LsnLease = { durationMs: timelines.leases.durationMs };
      return { result };
    },

    releaseLsn({ timelineId, holder }: TimelineParams & { holder: string }): RpcReply {
      const timeline = timelines.find(timelineId);
      if (timeline === undefined) return { result: {} };
      for (const each of [timeline, ...timeline.ancestors()]) timelines.leases.release(each.timelineId, holder);
      return { result: {} };
    },

    setRetention({ tenantId, retentionMs }: { tenantId: string; retentionMs: number }): RpcReply {
      timelines.retention.set(tenantId, retentionMs);
      return { result: {} };
    },

    async collectGarbage({ tenantId }: { tenantId: string }): Promise<RpcReply> {
      const { garbage } = timelines;
      const seconds = Math.ceil(garbage.allowedInMs(tenantId) / 1000);
      if (seconds > 0) {
        throw new StrataError(
          'unavailable',
          'cannot collect garbage until readers have had time to renew their leases after the restart or move: ' +
            `try again in ${seconds} seconds`,
        );
      }
      const own = timelines.ofTenant(tenantId);
      // Flush first, because garbage collection works only on layer files.
      for (const timeline of own) await timeline.flush();
      await garbage.run(own, true);
      return { result: {} };
    },

    async dataSize({ timelineId }: TimelineParams): Promise<RpcReply> {
      const timeline = timelines.get(timelineId);
      const lsn = timeline.lastRecordLsn;
      const { logicalBytes } = await repairing(() => sizes.of(timeline, 0, true));
      const result: DataSize = { bytes: logicalBytes, lsn };
      return { result };
    },

    async storageSizes(
      { timelineIds, skipsSharing }: { timelineIds: readonly string[]; skipsSharing?: boolean },
      { signal }: RpcContext,
    ): Promise<RpcReply> {
      const result: TimelineSizes[] = [];
      let sliceStartMs = performance.now();
      for (const timelineId of timelineIds) {
        if (performance.now() - sliceStartMs > SLICE_MS) {
          await yieldToOthers();
          sliceStartMs = performance.now();
        }
        if (signal.aborted) break;
        const timeline = timelines.find(timelineId);
        if (timeline === undefined) continue;
        try {
          result.push(await repairing(() => sizes.of(timeline, timelines.childCount(timelineId), skipsSharing)));
        } catch (error) {
          if (!timeline.isStopped) throw error; // Ignore the error if the timeline was deleted concurrently.
        }
      }
      return { result };
    },

    objectStoreStatus(): RpcReply {
      const result: ObjectStoreStatus | undefined = remote?.status;
      return { result: result ?? null };
    },

    async repairLayer({
      timelineId,
      file,
      offset,
    }: TimelineParams & { file: string; offset: number }): Promise<RpcReply> {
      const layers = [...timelines.get(timelineId).layerMap.all()];
      const layer = layers.find(({ path }) => basename(path) === basename(file));
      if (layer === undefined) return { result: {} };
      await timelines.repair(new LayerCorruptError(layer.path, offset, 'detected by scrub'));
      return { result: {} };
    },

    async restoreObjects({ timelineId, names }: TimelineParams & { names: readonly string[] }): Promise<RpcReply> {
      const timeline = timelines.get(timelineId);
      if (remote === undefined) return { result: [] };
      const restoring = { remote: remote.of(timeline), repair: timelines.repair, log };
      const result: LostObject[] = await restoreTimeline(restoring, timeline, new Set(names));
      await timelines.stored(timeline);
      return { result };
    },
  };
}
