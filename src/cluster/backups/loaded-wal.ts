/**
 * A backup has no WAL. At the first start after `strata cluster load`, the control plane starts each timeline's WAL at
 * the LSN where its pages end. After `strata cluster recover`, the WAL continues from the bucket's.
 *
 * This happens only while the metadata setting `loaded-backup` is `needs-wal`, and no compute starts until it is
 * `done`. At any later time, empty safekeepers could mean that the wrong disks are mounted, and starting the WAL anew
 * would lose commits.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { RebuiltLog } from '../../api/files/rebuilt-wal.ts';
import { SafekeeperClient } from '../../api/safekeeper.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { LogRebuild, type LogRebuildOptions } from '../../orchestration/quorum/log-rebuild.ts';
import { OffloadedWal } from '../../safekeeper/offloaded-wal.ts';
import type { ClusterObjectStore } from '../link/protocol.ts';
import { openBucket } from './backup-service.ts';

export interface LoadedWalOptions extends Omit<LogRebuildOptions, 'wal'> {
  readonly settings: Settings;
  readonly objectStore: ClusterObjectStore;
  readonly progress: (text: string) => void;
  readonly signal: AbortSignal;
}

const LOGS_AT_A_TIME = 16;
const RETRY_MS = 1_000;

export function expectLoadedWal(settings: Settings): void {
  settings.set('loaded-backup', 'needs-wal');
}

export function rebuiltLogsOf(settings: Settings): readonly RebuiltLog[] {
  return JSON.parse(settings.get('rebuilt-logs') ?? '[]') as RebuiltLog[];
}

/** Initializes the WAL of every loaded timeline, retrying until it succeeds. A new leader can resume the work. */
export async function beginLoadedWal(options: LoadedWalOptions): Promise<void> {
  const { settings, progress, signal } = options;
  let reported = '';
  while (settings.get('loaded-backup') === 'needs-wal') {
    try {
      settings.set('rebuilt-logs', JSON.stringify(await beginLogs(options)));
      settings.set('loaded-backup', 'done');
    } catch (error) {
      signal.throwIfAborted();
      const { message } = toStrataError(error);
      if (message !== reported) progress(`waiting to begin the WAL of the loaded branches (${message})`);
      reported = message;
      await sleep(RETRY_MS, undefined, { signal });
    }
  }
}

/**
 * Initializes the WAL of the timelines loaded from a backup, and returns those timelines, including any that an earlier
 * attempt already initialized.
 */
async function beginLogs(options: LoadedWalOptions): Promise<RebuiltLog[]> {
  const timelines = (await options.pageserver.listTimelines()).map((timeline) => {
    if (timeline.kind === 'loaded') return timeline;
    throw new StrataError('unavailable', `timeline ${timeline.timelineId} cannot be read: ${timeline.reason}`);
  });
  const rebuild = new LogRebuild({ ...options, wal: new OffloadedWal(await openBucket(options.objectStore)) });
  const keptLsns = new Map(timelines.map(({ timelineId, lastRecordLsn }) => [timelineId, lastRecordLsn]));
  let written: string[];
  try {
    written = await rebuild.written(timelines);
    await forEachLimited(written, LOGS_AT_A_TIME, async (timelineId) => {
      options.signal.throwIfAborted();
      const rebuilt = await rebuild.rebuild(timelineId);
      if (rebuilt !== undefined) keptLsns.set(timelineId, rebuilt.keptLsn);
    });
  } finally {
    rebuild.close();
  }
  // Verify that a majority of safekeepers has each timeline, because the rebuild above reports no error if no
  // safekeeper responds.
  const members = await listMembers(options);
  return written.map((timelineId) => {
    const safekeepers = members.flatMap(({ id, timelineIds }) => (timelineIds.has(timelineId) ? id : []));
    if (safekeepers.length <= members.length / 2) {
      throw new StrataError('unavailable', `no majority of the safekeepers has timeline ${timelineId} yet`);
    }
    return {
      timelineId,
      keptLsn: keptLsns.get(timelineId)!,
      safekeepers,
      source: 'backup',
      atMs: Date.now(),
      lastCommitMs: undefined,
    };
  });
}

function listMembers({ safekeepers, token }: LoadedWalOptions) {
  const { configuration, addresses } = safekeepers.current;
  return Promise.all(
    configuration.members.map(async (id) => {
      const client = new SafekeeperClient({ address: addresses.get(id)!, token });
      const logs = await client.list().finally(() => client.close());
      return { id, timelineIds: new Set(logs.map(({ timelineId }) => timelineId)) };
    }),
  );
}
