/** Reports the pageserver's current state as metrics. */
import { gauge, type Metric } from '../../base/metrics.ts';
import type { WalReceiver } from '../ingest/wal-receiver.ts';
import type { Remotes } from '../remote/remote.ts';
import type { Timelines } from '../store/timelines.ts';

export interface StateMetricsOptions {
  readonly timelines: Timelines;
  readonly receiver: WalReceiver;
  readonly remote: Remotes | undefined;
}

export function stateMetrics({ timelines, receiver, remote }: StateMetricsOptions): readonly Metric[] {
  let count = 0;
  let stoppedCount = timelines.broken.size;
  const mayLag = receiver.receivingTimelines();
  for (const timeline of timelines.all()) {
    count++;
    if (timeline.ingestError !== undefined) stoppedCount++;
    if (timeline.ingestError !== undefined || timeline.isStopped) mayLag.push(timeline);
  }
  const lagMaxBytes = mayLag.reduce(
    (bytes, { timelineId, lastRecordLsn }) => Math.max(bytes, (receiver.commitLsn(timelineId) ?? 0) - lastRecordLsn),
    0,
  );
  const status = remote?.status;
  return [
    gauge('strata_timelines', 'Branches on the pageserver, including deleted branches that can be recovered', count),
    gauge('strata_timelines_stopped', 'Branches whose WAL ingest has stopped; see the pageserver log', stoppedCount),
    gauge(
      'strata_wal_lag_max_bytes',
      'Committed WAL that has not been ingested yet, for the branch with the largest lag',
      lagMaxBytes,
    ),
    gauge('strata_unwritten_pages_bytes', 'Page changes that are held only in memory', timelines.memoryBytes),
    gauge('strata_compaction_pending_bytes', 'Layers waiting to be compacted', timelines.compaction.pendingBytes),
    ...(status === undefined
      ? []
      : [
          gauge(
            'strata_object_store_pending_bytes',
            'Layers waiting to be uploaded to the object store',
            status.pendingBytes,
          ),
          gauge(
            'strata_object_store_failing',
            '1 while uploads to the object store fail',
            status.failure === undefined ? 0 : 1,
          ),
        ]),
  ];
}
