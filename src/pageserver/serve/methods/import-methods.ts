/** The RPC methods that create a timeline from a data directory. */
import type { ImportableCluster, ImportTimelineRequest, ImportUpgradeRequest } from '../../../api/pageserver.ts';
import { StrataError } from '../../../base/errors.ts';
import type { RpcContext, RpcReply } from '../../../base/net/rpc.ts';
import type { ByteProgress } from '../../../base/format.ts';
import { segmentStart } from '../../../postgres/lsn.ts';
import { importDataDirectory } from '../../import/import.ts';
import { ImportError, inspectDataDirectory } from '../../import/import-check.ts';
import { importUpgrade, replacedState } from '../../import/upgrade.ts';

import { LSN_WAIT_MS, type MethodContext, type TimelineParams } from './context.ts';

interface RunningImport {
  progress: ByteProgress;
  readonly cancelled: AbortController;
}

export function importMethods({ timelines, receiver, log, repairing }: MethodContext) {
  const imports = new Map<string, RunningImport>();
  return {
    /** Checks a data directory as `importTimeline` would, without changing anything. */
    inspectImport({ dataDirectory }: { dataDirectory: string }): RpcReply {
      const { pgVersion, systemId, relationBytes, notes, usesLz4 } = importable(() =>
        inspectDataDirectory(dataDirectory),
      );
      const result: ImportableCluster = {
        pgVersion,
        systemId: systemId.toString(),
        relationBytes,
        notes,
        ...(usesLz4 && { usesLz4 }),
      };
      return { result };
    },

    async importTimeline(request: ImportTimelineRequest, { signal }: RpcContext): Promise<RpcReply> {
      const { tenantId, timelineId, pgVersion, dataDirectory } = request;
      const existing = timelines.find(timelineId);
      if (existing !== undefined && existing.ancestor === undefined && existing.pgVersion === pgVersion) {
        await timelines.stored(existing);
        return { result: {} };
      }
      const startMs = performance.now();
      const cluster = importable(() => inspectDataDirectory(dataDirectory));
      if (cluster.pgVersion !== pgVersion) {
        throw new StrataError(
          'bad-request',
          `${dataDirectory} is a Postgres ${cluster.pgVersion} data directory, not ${pgVersion}`,
        );
      }
      const { lsn, recordStartLsn, relationBytes: totalBytes } = cluster;
      const cancelled = new AbortController();
      const running: RunningImport = { cancelled, progress: { doneBytes: 0, totalBytes } };
      imports.set(timelineId, running);
      try {
        await timelines.import(
          { tenantId, timelineId, pgVersion: cluster.pgVersion, lsn, recordLsn: recordStartLsn },
          async (target) => {
            await importDataDirectory(dataDirectory, target, {
              onProgress: (doneBytes) => void (running.progress = { doneBytes, totalBytes }),
              signal: AbortSignal.any([signal, cancelled.signal]),
            });
          },
        );
      } catch (error) {
        throw asCoded(error);
      } finally {
        imports.delete(timelineId);
      }
      receiver.timelineAdded(timelineId);
      log.info({ timelineId, pgVersion, tookMs: Math.round(performance.now() - startMs) }, 'cluster imported');
      return { result: {} };
    },

    async importUpgrade(request: ImportUpgradeRequest, { signal }: RpcContext): Promise<RpcReply> {
      const { tenantId, timelineId, ancestorTimelineId, ancestorLsn, newDirectory } = request;
      const source = timelines.get(ancestorTimelineId);
      const { pgVersion, lsn, recordStartLsn: recordLsn } = importable(() => inspectDataDirectory(newDirectory));
      if (pgVersion <= source.pgVersion || segmentStart(recordLsn) <= ancestorLsn) {
        throw new StrataError('bad-request', `${newDirectory} is not an upgrade of timeline ${ancestorTimelineId}`);
      }
      await source.waitLsn(ancestorLsn, LSN_WAIT_MS, signal);
      const replaced = await repairing(() => replacedState(source, ancestorLsn));
      const ancestor = { timelineId: ancestorTimelineId, lsn: ancestorLsn };
      await timelines.import({ tenantId, timelineId, pgVersion, lsn, recordLsn, ancestor }, (target) =>
        importUpgrade(request, replaced, target, signal),
      );
      receiver.timelineAdded(timelineId);
      return { result: {} };
    },

    /** Returns the progress of the timeline's running import, or null if there is none. */
    importProgress({ timelineId }: TimelineParams): RpcReply {
      return { result: imports.get(timelineId)?.progress ?? null };
    },

    /** Cancels a running import, which then fails and leaves nothing behind. */
    cancelImport({ timelineId }: TimelineParams): RpcReply {
      imports.get(timelineId)?.cancelled.abort(new StrataError('unavailable', 'the import was cancelled'));
      return { result: {} };
    },
  };
}

function importable<T>(inspect: () => T): T {
  try {
    return inspect();
  } catch (error) {
    throw asCoded(error);
  }
}

export function asCoded(error: unknown): unknown {
  return error instanceof ImportError ? new StrataError('bad-request', error.message, { cause: error }) : error;
}
