/**
 * Makes pages that a compute has written evictable. A written page may be evicted only when storage has the same
 * version, and no running transaction depends on page state that WAL replay does not restore. This module runs the
 * steps of shim/pages/clean.c while the cache exceeds its limit or is evicting other pages. It first adds data created
 * since the start to the page map (shim/pages/grow.c).
 *
 * The pageserver must have ingested all WAL from before the first step, including changes that set no page LSN. Two
 * functions find an LSN that covers that WAL:
 * - `writtenEnd`, for a primary, commits a record and waits for it. It also waits for all transactions that were
 *   changing pages, because pages hold state for them that WAL lacks: the command ID of a row, which its own
 *   transaction uses, and the marker that tells a running VACUUM that an index page was split.
 * - `replayedEnd`, for a hot standby, waits until the record that was being replayed is complete. The LSN must not be
 *   later than the replay position. A refetched page must not show changes that queries may not see yet, and replay
 *   continues from that page.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import type { PageserverClient } from '../../api/pageserver.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { formatLsn, type Lsn, parseLsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { LsnLease } from './lsn-lease.ts';
import { readCacheUse } from './page-map.ts';

export interface PageCleaningOptions {
  readonly pageMap: string;
  /** The size limit of the compute's page cache. It is read again for each check, because it can change. */
  readonly cacheBytes: number;
  readonly pageserver: PageserverClient;
  readonly timelineId: string;
  /** Returns a session of the platform's superuser. */
  readonly session: () => Promise<Client>;
  /**
   * Returns an LSN at or after all page changes made so far. Pass `writtenEnd` for a primary, or `replayedEnd` for a
   * standby.
   */
  readonly changesEnd: (session: Client, signal: AbortSignal) => Promise<Lsn>;
  readonly postgresExited: Promise<unknown>;
  /**
   * Called if the LSN lease is lost, which means that the pageserver can no longer serve the compute's absent pages.
   */
  readonly lost: (reason: string) => void;
  readonly log: Logger;
}

const LOOK_MS = 500;
/**
 * The longest interval between passes that make written pages evictable. Each pass costs a commit, so the interval
 * grows to this value while passes find few pages.
 */
const LOOK_MS_MAX = 10_000;
/**
 * The threshold below which making modified pages evictable is not worth the work, as a fraction of the cache's size
 * limit. If a pass frees fewer pages for eviction, the next pass is delayed. The page map also grows only after more
 * new blocks than this have been written.
 */
const WORTHWHILE_SHARE = 0.01;
const POLL_MS = 50;
const STORED_TIMEOUT_MS = 60_000;

/**
 * Keeps making written pages evictable until `signal` is aborted. Holds its LSN leases until Postgres has exited. Never
 * rejects.
 */
export async function keepCleaning(options: PageCleaningOptions, signal: AbortSignal): Promise<void> {
  const { pageMap, log } = options;
  const leases: LsnLease[] = [];
  let waitMs = LOOK_MS;
  let seenEvictions = Infinity;
  try {
    while (!signal.aborted) {
      await sleep(waitMs, undefined, { signal, ref: false }).catch(() => {});
      if (signal.aborted) break;
      waitMs = Math.min(waitMs * 2, LOOK_MS_MAX);
      try {
        await growMap(options, signal);
        const { cacheBytes } = options;
        const use = readCacheUse(pageMap);
        const isFull = use !== undefined && (use.pages * BLOCK_SIZE > cacheBytes || use.evictions > seenEvictions);
        const cleanedPages = isFull ? await clean(options, leases, signal) : 0;
        if (!isFull || cleanedPages * BLOCK_SIZE >= cacheBytes * WORTHWHILE_SHARE) waitMs = LOOK_MS;
        seenEvictions = readCacheUse(pageMap)?.evictions ?? Infinity;
      } catch (error) {
        if (!signal.aborted) log.warn({ err: error }, 'could not make written pages evictable from the cache yet');
      }
    }
  } finally {
    await options.postgresExited;
    for (const lease of leases) lease.release();
  }
}

/**
 * Adds newly written blocks to the page map, so that they can be evicted. A failure is only logged, so that the pages
 * already in the map can still be evicted. That matters most if the cause is a full disk.
 */
async function growMap({ pageMap, cacheBytes, session, log }: PageCleaningOptions, signal: AbortSignal): Promise<void> {
  if ((readCacheUse(pageMap)?.writtenBeyond ?? 0) * BLOCK_SIZE <= cacheBytes * WORTHWHILE_SHARE) return;
  try {
    await (await session()).query(`SELECT pg_read_file('strata-pages/grow')`);
  } catch (error) {
    if (!signal.aborted) log.warn({ err: error }, 'could not make newly created pages evictable from the cache yet');
  }
}

/**
 * Runs one pass that makes written pages evictable, and returns the number of such pages. After the pass, Postgres
 * fetches pages at a later LSN, so a lease on that LSN is added to `leases`. The earlier leases are released only after
 * Postgres has switched to the new LSN.
 */
async function clean(options: PageCleaningOptions, leases: LsnLease[], signal: AbortSignal): Promise<number> {
  const { pageserver, timelineId, log } = options;
  const session = await options.session();
  await session.query(`SELECT pg_read_file('strata-pages/settle')`);
  const lsn = await options.changesEnd(session, signal);
  await pageserver.waitLsn(timelineId, lsn, STORED_TIMEOUT_MS);
  const lease = await LsnLease.take(pageserver, timelineId, lsn, { signal, log });
  leases.push(lease);
  void lease.lost.then(options.lost);
  const command = `strata-pages/clean/${lsn.toString(16)}`;
  const { rows } = await session.query<{ pages: number }>(`SELECT pg_read_file('${command}')::int AS pages`);
  for (const earlier of leases.splice(0, leases.length - 1)) earlier.release();
  return rows[0]!.pages;
}

/**
 * Returns an LSN at or after all page changes that a primary has made so far. The callback `writtenLsn` must wait until
 * the safekeepers have all WAL written before it was called, and then return the end of that WAL.
 */
export async function writtenEnd(session: Client, writtenLsn: () => Promise<Lsn>): Promise<Lsn> {
  let changers = await changersOf(session);
  while (changers.length > 0) {
    await sleep(POLL_MS, undefined, { ref: false });
    const still = new Set(await changersOf(session));
    changers = changers.filter((changer) => still.has(changer));
  }
  const message = await session.query<{ lsn: string }>(`SELECT pg_logical_emit_message(true, 'strata', '') AS lsn`);
  const messageLsn = parseLsn(message.rows[0]!.lsn);
  const lsn = await writtenLsn();
  if (lsn < messageLsn) {
    const known = `WAL is known to be complete only up to ${formatLsn(lsn)}`;
    throw new StrataError('unavailable', `${known}, which is before ${formatLsn(messageLsn)}; retrying`);
  }
  return lsn;
}

/**
 * Waits until a standby has replayed all WAL received so far, which includes the record now being replayed. Returns the
 * replay position.
 */
export async function replayedEnd(session: Client, signal: AbortSignal): Promise<Lsn> {
  let receivedLsn: Lsn | undefined;
  for (;;) {
    const { rows } = await session.query<{ received: string | null; replayed: string }>(
      'SELECT pg_last_wal_receive_lsn() AS received, pg_last_wal_replay_lsn() AS replayed',
    );
    const { received, replayed } = rows[0]!;
    if (received !== null) receivedLsn ??= parseLsn(received);
    if (receivedLsn !== undefined && parseLsn(replayed) >= receivedLsn) return parseLsn(replayed);
    await sleep(POLL_MS, undefined, { signal, ref: false });
  }
}

/**
 * Lists the transactions that may be changing pages: those with an XID, and those that modify a relation without one,
 * such as VACUUM and CREATE INDEX CONCURRENTLY. Returns virtual transaction IDs, which are not reused.
 */
async function changersOf(session: Client): Promise<string[]> {
  const { rows } = await session.query<{ id: string }>(`
    SELECT l.virtualxid AS id FROM pg_locks l JOIN pg_stat_activity a USING (pid)
    WHERE l.locktype = 'virtualxid' AND l.mode = 'ExclusiveLock' AND (a.backend_xid IS NOT NULL
      OR pid IN (SELECT pid FROM pg_locks WHERE mode = 'ShareUpdateExclusiveLock' AND granted))`);
  return rows.map(({ id }) => id);
}
