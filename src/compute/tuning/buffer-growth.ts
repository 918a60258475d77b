/** Grows the shared buffers of a running primary with its data (shim/buffers/). No session notices that. */
import { setTimeout as sleep } from 'node:timers/promises';
import { DatabaseError } from 'pg';
import type { DataSize } from '../../api/pageserver.ts';
import type { Logger } from '../../base/log.ts';
import { tunable } from '../../base/process/tunable.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { ADMIN_DATABASE } from '../admin/admin.ts';
import type { AdminSessions } from '../admin/admin-sessions.ts';
import { expectedDataBytes } from './tuning-decision.ts';
import type { Tuning } from './tuning.ts';

export interface BufferGrowthOptions {
  readonly tuning: Tuning;
  readonly sessions: Pick<AdminSessions, 'visit'>;
  /** The size of the data at the start, and the end of the WAL then. */
  readonly startSize: DataSize;
  readonly commitLsn: () => Lsn;
  /** Resolves when WAL beyond `lsn` is committed. */
  readonly committedBeyond: (lsn: Lsn, signal: AbortSignal) => Promise<void> | undefined;
  /** Resolves to the size of the data that storage has ingested, or to undefined if storage does not respond. */
  readonly measure: () => Promise<DataSize | undefined>;
  /** Gives Postgres the settings that follow the buffers. */
  readonly reloadSettings: () => void;
  readonly log: Logger;
}

const INTERVAL_MS = 500;
/** The pause after a failure, if the host has no room, or without commits. */
const RETRY_MS = tunable('GROWTH_RETRY_MS', 10_000);
/** The data is measured again after this much WAL. */
const MEASURE_BYTES = 256 * 1024;
/** While the WAL keeps coming, it must also be this share of the data, because a measurement visits every relation. */
const MEASURE_SHARE = 1 / 256;
/** After this time, any WAL suffices, because one record can copy a database. */
const MEASURE_MS = tunable('DATA_MEASURE_MS', 10_000);
/** The WAL of so much more time counts as data already, so that a load does not fill the buffers before they grow. */
const AHEAD_MS = 2_000;
const FEATURE_NOT_SUPPORTED = '0A000';
/** A process of Postgres is busy, and the next attempt continues the growth. */
const LOCK_NOT_AVAILABLE = '55P03';

/** Runs until `signal` is aborted, or until the buffers cannot grow further. Never rejects. */
export async function keepGrowingBuffers(options: BufferGrowthOptions, signal: AbortSignal): Promise<void> {
  const { tuning, commitLsn, log } = options;
  let size = options.startSize;
  let measuredAtMs = performance.now();
  let lsn = commitLsn();
  let pauseMs = INTERVAL_MS;
  let busyCount = 0;
  while (tuning.canGrow && (await sleep(pauseMs, true, { signal, ref: false }).catch(() => {}))) {
    const aheadBytes = ((commitLsn() - lsn) * AHEAD_MS) / pauseMs;
    lsn = commitLsn();
    const staleBytes = Math.max(MEASURE_BYTES, aheadBytes > 0 ? size.bytes * MEASURE_SHARE : 0);
    const isStale = lsn - size.lsn >= (performance.now() - measuredAtMs >= MEASURE_MS ? 1 : staleBytes);
    if (isStale) [size, measuredAtMs] = [(await options.measure()) ?? size, performance.now()];
    const dataBytes = expectedDataBytes(size.bytes, lsn - size.lsn + aheadBytes);
    try {
      pauseMs = tuning.grow(dataBytes) ? INTERVAL_MS : RETRY_MS;
      const buffersBytes = tuning.pendingBytes;
      if (buffersBytes === undefined || signal.aborted) {
        if (isStale || aheadBytes > 0 || pauseMs !== INTERVAL_MS) continue;
        await options.committedBeyond(lsn, AbortSignal.any([signal, AbortSignal.timeout(RETRY_MS)]))?.catch(() => {});
        continue;
      }
      await growTo(options.sessions, buffersBytes);
      busyCount = 0;
      tuning.completeGrowth();
      if (!signal.aborted) options.reloadSettings();
      log.info({ buffersBytes }, 'shared buffers have grown');
    } catch (error) {
      const code = error instanceof DatabaseError ? error.code : undefined;
      if (code === FEATURE_NOT_SUPPORTED) tuning.endGrowth();
      pauseMs = code === LOCK_NOT_AVAILABLE ? Math.min(INTERVAL_MS * ++busyCount, RETRY_MS) : RETRY_MS;
      if (code !== LOCK_NOT_AVAILABLE && !signal.aborted) log.warn({ err: error }, 'could not grow the shared buffers');
    }
  }
}

function growTo(sessions: BufferGrowthOptions['sessions'], bytes: number): Promise<void> {
  return sessions.visit(ADMIN_DATABASE, async (client) => {
    // Users read Postgres' log, and an attempt that must be repeated is no error for them.
    await client.query('SET log_min_messages = fatal');
    await client.query(`LOAD 'strata: grow buffers ${bytes / BLOCK_SIZE}'`);
  });
}
