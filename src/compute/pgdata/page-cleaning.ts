/**
 * Pages that a compute has written may leave its cache only when storage has them as they are, and no running transaction depends on what WAL replay does not restore.
 * This sees to it, in the steps of shim/pages/clean.c, as long as the cache is too large, or others leave in their
 * place. What is new since the start comes into the page map before that (shim/pages/grow.c).
 *
 * All WAL from before the first step has to be in pages, those changes too that leave no LSN on their page.
 *
 *   writtenEnd    of a compute that writes: a record is committed and waited for. And whoever was changing pages then has to have ended, as there are things that a page has for them
 *                 alone and WAL does not: the number of the command that wrote a row, which its own transaction goes by, and what tells a running VACUUM that a page of an index was split.
 *   replayedEnd   of a hot standby: the record that was being replayed then has to be done with. No later LSN will do than that of what is replayed: a page that comes back must not have
 *                 what queries are not to see yet, and replay goes on from it.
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
  /** Read again for each check, because it can change. */
  readonly cacheBytes: number;
  readonly pageserver: PageserverClient;
  readonly timelineId: string;
  /** One of the platform's superuser. */
  readonly session: () => Promise<Client>;
  /** `writtenEnd` or `replayedEnd`. */
  readonly changesEnd: (session: Client, signal: AbortSignal) => Promise<Lsn>;
  readonly postgresExited: Promise<unknown>;
  /** The pageserver no longer has what the compute may ask for. */
  readonly lost: (reason: string) => void;
  readonly log: Logger;
}

const LOOK_MS = 500;
/** While there is little to clean: each time costs a commit. */
const LOOK_MS_MAX = 10_000;
/** Of the cache. */
const WORTHWHILE_SHARE = 0.01;
const POLL_MS = 50;
const STORED_TIMEOUT_MS = 60_000;

/** Until the signal; what it needs of history is kept until Postgres has ended. Never rejects. */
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

/** Where it cannot, as on a full disk, the pages that it has are to leave all the more. */
async function growMap({ pageMap, cacheBytes, session, log }: PageCleaningOptions, signal: AbortSignal): Promise<void> {
  if ((readCacheUse(pageMap)?.writtenBeyond ?? 0) * BLOCK_SIZE <= cacheBytes * WORTHWHILE_SHARE) return;
  try {
    await (await session()).query(`SELECT pg_read_file('strata-pages/grow')`);
  } catch (error) {
    if (!signal.aborted) log.warn({ err: error }, 'could not make newly created pages evictable from the cache yet');
  }
}

/** How many pages may leave now. `leases`: the last is on the LSN at which absent pages are fetched, unless that could not be told to Postgres. */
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

/** `writtenLsn` resolves when all WAL that was written before the call is in the log, to where that ends. */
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

/** What is being replayed has been received. */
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

/** Transactions that have written, and those that change a relation without that, as VACUUM and CREATE INDEX CONCURRENTLY do, by their virtual ids, which do not come back. */
async function changersOf(session: Client): Promise<string[]> {
  const { rows } = await session.query<{ id: string }>(`
    SELECT l.virtualxid AS id FROM pg_locks l JOIN pg_stat_activity a USING (pid)
    WHERE l.locktype = 'virtualxid' AND l.mode = 'ExclusiveLock' AND (a.backend_xid IS NOT NULL
      OR pid IN (SELECT pid FROM pg_locks WHERE mode = 'ShareUpdateExclusiveLock' AND granted))`);
  return rows.map(({ id }) => id);
}
